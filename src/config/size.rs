//! Settings that are a number of bytes.

use super::Value;

/// A number of bytes. It is written with a unit, such as `500MB` or `2GiB`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Size(pub u64);

/// The largest first.
const UNITS: [(&str, u64); 9] = [
    ("TiB", 1 << 40),
    ("TB", 1_000_000_000_000),
    ("GiB", 1 << 30),
    ("GB", 1_000_000_000),
    ("MiB", 1 << 20),
    ("MB", 1_000_000),
    ("KiB", 1 << 10),
    ("kB", 1_000),
    ("B", 1),
];

impl Value for Size {
    const SHAPE: &'static str = "SIZE";

    fn parse(text: &str) -> Result<Self, String> {
        let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
        let Some((_, factor)) =
            UNITS.iter().find(|(name, _)| !number.is_empty() && name.eq_ignore_ascii_case(unit))
        else {
            return Err("is not a size; write a whole number with its unit, such as 500MB or 2GiB".into());
        };
        let bytes = number.parse::<u64>().ok().and_then(|number| number.checked_mul(*factor));
        bytes.map(Self).ok_or_else(|| "is too large".into())
    }

    fn show(&self) -> String {
        let (unit, factor) =
            UNITS.into_iter().find(|(_, factor)| self.0.is_multiple_of(*factor)).unwrap_or(("B", 1));
        format!("{}{unit}", self.0 / factor)
    }

    fn within(&self, low: &str, high: &str) -> bool {
        let bound = |text| Self::parse(text).expect("the bounds in the table are sizes");
        (bound(low)..=bound(high)).contains(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_need_a_unit_and_are_shown_as_they_are_read() {
        for (text, bytes) in [("500MB", 500_000_000), ("2GiB", 2 << 30), ("17B", 17)] {
            assert_eq!((Size::parse(text), Size(bytes).show()), (Ok(Size(bytes)), text.to_owned()));
        }
        for text in ["", "500", "MB", "1.5GB", "-1MB", "5 MB", "99999999999TB"] {
            assert!(Size::parse(text).is_err(), "{text}");
        }
    }
}
