//! Settings that are a length of time.

use std::ops::RangeInclusive;
use std::time::Duration;

use humantime::{DurationError, parse_duration};

use super::Value;

const NOT_A_DURATION: &str =
    "is not a duration; write a number with its unit, such as 1500ms, 1.5s, 30s or 2m";

/// Maximum length of a number. `humantime` panics on some sums of longer ones.
const NUMBER_LEN_MAX: usize = 12;

/// Months and years have no fixed length, and settings have no use for less than a millisecond.
const UNITS: RangeInclusive<Duration> = Duration::from_millis(1)..=Duration::from_hours(7 * 24);

impl Value for Duration {
    const SHAPE: &'static str = "TIME";

    fn parse(text: &str) -> Result<Self, String> {
        // Zero is the same in every unit.
        if text == "0" {
            return Ok(Self::ZERO);
        }
        check_unambiguous(text)?;
        match parse_duration(&text.to_ascii_lowercase()) {
            Ok(time) if u64::try_from(time.as_millis()).is_err() => Err("is too long".into()),
            Ok(time) if time.subsec_nanos().is_multiple_of(1_000_000) => Ok(time),
            Ok(_) | Err(DurationError::NumberOverflow) => {
                Err("is too precise; use a smaller unit, down to ms".into())
            }
            Err(_) => Err(NOT_A_DURATION.into()),
        }
    }

    fn show(&self) -> String {
        let millis = self.as_millis();
        match (millis / 1_000, millis % 1_000) {
            (0, millis) if millis > 0 => format!("{millis}ms"),
            (seconds, 0) => format!("{seconds}s"),
            (seconds, rest) => format!("{seconds}.{}s", format!("{rest:03}").trim_end_matches('0')),
        }
    }

    fn within(&self, low: &str, high: &str) -> bool {
        let bound = |text| Self::parse(text).expect("the bounds in the table are durations");
        (bound(low)..=bound(high)).contains(self)
    }
}

/// Rejects what `humantime` would read as something that the user may not mean: `1 5s` as 15 s, `1m5m` as 6 min, and `1M` as a
/// month.
fn check_unambiguous(text: &str) -> Result<(), String> {
    let words = |belongs: fn(char) -> bool| text.split(move |c| !belongs(c)).filter(|word| !word.is_empty());
    let numbers: Vec<&str> = words(|c| c.is_ascii_digit() || c == '.').collect();
    let units: Vec<&str> = words(char::is_alphabetic).collect();
    if numbers == [text] {
        return Err(format!("has no unit; write {text}ms or {text}s"));
    }
    if text.ends_with(|c: char| c.is_ascii_digit()) {
        return Err("has no unit after its last number; write it like 1h30m".into());
    }
    if let ([number], ["M"]) = (&numbers[..], &units[..]) {
        return Err(format!("can mean minutes or months; write {number}m, or days such as 30d"));
    }

    let length_of = |unit: &&str| {
        parse_duration(&format!("1{}", unit.to_ascii_lowercase()))
            .ok()
            .filter(|length| UNITS.contains(length))
    };
    let lengths: Vec<Duration> = units.iter().map(length_of).collect::<Option<_>>().ok_or(NOT_A_DURATION)?;
    if numbers.len() != lengths.len() {
        return Err(NOT_A_DURATION.into());
    }
    if !lengths.is_sorted_by(|one, next| one > next) {
        return Err("repeats a unit, or has a smaller one first; write it like 1h30m".into());
    }
    if numbers.iter().any(|number| number.len() > NUMBER_LEN_MAX) {
        return Err("is too long".into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn time(text: &str) -> Result<u128, String> {
        Duration::parse(text).map(|time| time.as_millis())
    }

    #[test]
    fn lengths_of_time_need_a_unit_and_are_exact() {
        for (text, millis) in [
            ("1500ms", 1_500),
            ("1.5s", 1_500),
            ("30s", 30_000),
            ("0s", 0),
            ("0.1s", 100),
            ("0.001s", 1),
            ("1.50s", 1_500),
            ("1.0ms", 1),
            ("2m", 120_000),
            ("0.5m", 30_000),
            ("0.25h", 900_000),
            ("0.06m", 3_600),
            ("0", 0),
            ("1h30m", 5_400_000),
            ("1H 30M", 5_400_000),
            ("1m0.5s", 60_500),
            ("14d", 1_209_600_000),
            ("2w", 1_209_600_000),
            ("5 min", 300_000),
            ("10S", 10_000),
        ] {
            assert_eq!(time(text), Ok(millis), "{text}");
        }
        for text in [
            "", "s", "ms", "-1s", "1 5s", "1,5s", "1y", "1.s", ".5s", "1.2.3s", "1e3s", "5x", "soon", "1µs",
            "1us", "1month",
        ] {
            assert!(time(text).unwrap_err().contains("is not a duration"), "{text}");
        }
        assert!(time("1500").unwrap_err().contains("has no unit; write 1500ms"));
        assert!(time("1h30").unwrap_err().contains("has no unit"));
        assert!(time("1M").unwrap_err().contains("minutes or months"));
        assert!(time("1m5m").unwrap_err().contains("repeats a unit"));
        assert!(time("0.0005s").unwrap_err().contains("too precise"));
        assert!(time("0.5ms").unwrap_err().contains("too precise"));
        assert!(time("99999999999999999999s").unwrap_err().contains("too long"));
        assert!(time("999999999999w").unwrap_err().contains("too long"));
        assert!(time("18446744073709551615s 1000ms").unwrap_err().contains("too long"));
    }

    #[test]
    fn lengths_of_time_are_shown_as_they_are_read() {
        for text in ["0s", "1ms", "50ms", "1s", "1.5s", "1.05s", "1.001s", "30s", "86400s"] {
            assert_eq!(Duration::parse(text).unwrap().show(), text);
        }
    }
}
