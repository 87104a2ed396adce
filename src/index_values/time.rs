//! A point in time as a part of a value, and as a text of RFC 3339.
//!
//! humantime's calendar covers the years from 1970 to 9999, and a `SystemTime` covers far more. The calendar repeats after an *era*
//! of 400 years, so each date is shifted by whole eras into that range.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

#[cfg(feature = "http")]
use toml::value::{Date, Datetime, Offset};

const TAG: u8 = b't';
/// Added to the nanoseconds, so that each time is a positive number of 12 bytes.
const BIAS: i128 = 1 << 95;
const SECOND_NANOS: i128 = 1_000_000_000;
const ERA_YEARS: i128 = 400;
const ERA_SECONDS: i128 = 146_097 * 86_400;

/// Nanoseconds since 1970.
#[derive(Clone, Copy)]
pub(crate) struct Time(i128);

impl Time {
    pub(crate) fn of(time: SystemTime) -> Self {
        Self(match time.duration_since(UNIX_EPOCH) {
            Ok(after) => after.as_nanos() as i128,
            Err(before) => -(before.duration().as_nanos() as i128),
        })
    }

    /// Reads a date with a time and an offset. TOML takes their form from RFC 3339.
    #[cfg(feature = "http")]
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let Datetime { date, time, offset } = text.parse().ok()?;
        let time = time?;
        let offset_minutes = match offset? {
            Offset::Z => 0,
            Offset::Custom { minutes } => i128::from(minutes),
        };

        let minutes = i128::from(time.hour) * 60 + i128::from(time.minute) - offset_minutes;
        let seconds = start_of(date?)? + minutes * 60 + i128::from(time.second.unwrap_or(0));
        Some(Self(seconds * SECOND_NANOS + i128::from(time.nanosecond.unwrap_or(0))))
    }

    pub(crate) fn read(from: &mut &[u8]) -> Option<Self> {
        let (bytes, rest) = from.strip_prefix(&[TAG])?.split_first_chunk::<12>()?;
        *from = rest;
        Some(Self(bytes.iter().fold(0, |number, byte| (number << 8) | i128::from(*byte)) - BIAS))
    }

    pub(crate) fn write(self, into: &mut Vec<u8>) {
        into.push(TAG);
        into.extend_from_slice(&(self.0 + BIAS).to_be_bytes()[4..]);
    }

    pub(crate) fn to_system_time(self) -> Option<SystemTime> {
        let nanos = self.0.abs();
        let distance = Duration::new((nanos / SECOND_NANOS).try_into().ok()?, (nanos % SECOND_NANOS) as u32);
        if self.0 < 0 { UNIX_EPOCH.checked_sub(distance) } else { UNIX_EPOCH.checked_add(distance) }
    }
}

/// Writes the time in UTC. A year outside the range of RFC 3339 has a sign, as in ISO 8601.
impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.0.div_euclid(SECOND_NANOS);
        let shifted = UNIX_EPOCH + Duration::from_secs(seconds.rem_euclid(ERA_SECONDS) as u64);
        let shifted = humantime::format_rfc3339_seconds(shifted).to_string();
        let (year, rest) = shifted.trim_end_matches('Z').split_at(4);

        let year =
            year.parse::<i128>().map_err(|_| fmt::Error)? + seconds.div_euclid(ERA_SECONDS) * ERA_YEARS;
        match year {
            0..=9999 => write!(f, "{year:04}")?,
            _ => write!(f, "{year:+07}")?,
        }

        let fraction = format!(".{:09}", self.0.rem_euclid(SECOND_NANOS));
        write!(f, "{rest}{}Z", fraction.trim_end_matches('0').trim_end_matches('.'))
    }
}

/// Returns the start of a day, in seconds since 1970.
#[cfg(feature = "http")]
fn start_of(Date { year, month, day }: Date) -> Option<i128> {
    let eras = (i128::from(year) - 1970).div_euclid(ERA_YEARS);
    let year = i128::from(year) - eras * ERA_YEARS;
    let shifted = humantime::parse_rfc3339(&format!("{year}-{month:02}-{day:02}T00:00:00Z")).ok()?;
    Some(Time::of(shifted).0 / SECOND_NANOS + eras * ERA_SECONDS)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Index keys are stored, so these numbers must never change.
    #[test]
    fn texts_keep_their_nanoseconds() {
        for (text, nanos) in [
            ("0000-01-01T00:00:00Z", -62_167_219_200_000_000_000),
            ("0000-02-29T00:00:00Z", -62_162_121_600_000_000_000),
            ("1900-03-01T00:00:00Z", -2_203_891_200_000_000_000),
            ("1969-12-31T23:59:59.999999999Z", -1),
            ("1970-01-01T00:00:00Z", 0),
            ("2000-02-29T12:00:00.5Z", 951_825_600_500_000_000),
            ("2369-12-31T23:59:59Z", 12_622_780_799_000_000_000),
            ("2370-01-01T00:00:00Z", 12_622_780_800_000_000_000),
            ("9999-12-31T23:59:59Z", 253_402_300_799_000_000_000),
        ] {
            assert_eq!(Time::parse(text).unwrap().0, nanos, "{text}");
            assert_eq!(Time(nanos).to_string(), text);
        }
    }

    #[test]
    fn offsets_and_leap_seconds_may_leave_the_year() {
        for (text, shown) in [
            ("2016-12-31T23:59:60Z", "2017-01-01T00:00:00Z"),
            ("0000-01-01T00:00:00+01:00", "-000001-12-31T23:00:00Z"),
            ("9999-12-31T23:59:59-00:01", "+010000-01-01T00:00:59Z"),
        ] {
            assert_eq!(Time::parse(text).unwrap().to_string(), shown);
        }
    }
}
