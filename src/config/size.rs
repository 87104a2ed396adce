//! Settings that are a number of bytes.

use super::Value;

/// A number of bytes, written as a plain number or with a unit. `500MB` and `500M` are decimal units, while
/// `2GiB` and `2Gi` are binary units.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Size(pub u64);

/// The units in which sizes are shown, the largest first.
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
        // The library would read a unit alone as a size.
        let has_number = text.starts_with(|c: char| c.is_ascii_digit());
        match parse_size::parse_size(text) {
            Ok(bytes) if has_number => Ok(Self(bytes)),
            Err(parse_size::Error::PosOverflow) => Err("is too large".into()),
            _ => Err("is not a size; write a number with its unit, such as 500MB, 1.5GB or 512Mi".into()),
        }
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
    fn sizes_are_shown_as_they_are_read() {
        for (text, bytes) in [("500MB", 500_000_000), ("2GiB", 2 << 30), ("17B", 17)] {
            assert_eq!((Size::parse(text), Size(bytes).show()), (Ok(Size(bytes)), text.to_owned()));
        }
    }

    #[test]
    fn sizes_have_fractions_and_the_units_of_kubernetes() {
        for (text, bytes) in [
            ("512Mi", 512 << 20),
            ("512M", 512_000_000),
            ("1.5GB", 1_500_000_000),
            ("536870912", 512 << 20),
            ("5 mb", 5_000_000),
            ("2gib", 2 << 30),
        ] {
            assert_eq!(Size::parse(text), Ok(Size(bytes)), "{text}");
        }
        for (unit, factor) in UNITS {
            assert_eq!(Size::parse(&format!("3{}", unit.to_uppercase())), Ok(Size(3 * factor)), "{unit}");
        }
        for text in ["", "MB", "1,5GB", "-1MB", "50%", "1GB500MB", "99999999999TB"] {
            assert!(Size::parse(text).is_err(), "{text}");
        }
    }
}
