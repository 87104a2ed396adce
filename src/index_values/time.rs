//! A point in time as a part of a value, and as a text of RFC 3339.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use toml::value::{Date, Datetime, Offset};

const TAG: u8 = b't';
/// Added to the nanoseconds, so that each time is a positive number of 12 bytes.
const BIAS: i128 = 1 << 95;
const SECOND_NANOS: i128 = 1_000_000_000;
const DAY_SECONDS: i128 = 86_400;
/// Number of days after which the calendar repeats: 400 years.
const ERA_DAYS: i128 = 146_097;
/// Number of days from 0000-03-01 to 1970-01-01. A year that begins in March ends with its leap day.
const EPOCH_DAY: i128 = 719_468;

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
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let Datetime { date, time, offset } = text.parse().ok()?;
        let time = time?;
        let offset_minutes = match offset? {
            Offset::Z => 0,
            Offset::Custom { minutes } => i128::from(minutes),
        };

        let minutes = i128::from(time.hour) * 60 + i128::from(time.minute) - offset_minutes;
        let seconds = days_of(date?) * DAY_SECONDS + minutes * 60 + i128::from(time.second.unwrap_or(0));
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
        let (year, month, day) = date_of(seconds.div_euclid(DAY_SECONDS));
        match year {
            0..=9999 => write!(f, "{year:04}")?,
            _ => write!(f, "{year:+07}")?,
        }

        let of_day = seconds.rem_euclid(DAY_SECONDS);
        write!(f, "-{month:02}-{day:02}T{:02}:{:02}:{:02}", of_day / 3600, of_day / 60 % 60, of_day % 60)?;
        let fraction = format!(".{:09}", self.0.rem_euclid(SECOND_NANOS));
        write!(f, "{}Z", fraction.trim_end_matches('0').trim_end_matches('.'))
    }
}

/// Returns the number of days since 1970, by Howard Hinnant's `days_from_civil`.
fn days_of(Date { year, month, day }: Date) -> i128 {
    let year = i128::from(year) - i128::from(month < 3);
    let month_from_march = (i128::from(month) + 9) % 12;
    let day_of_year = (153 * month_from_march + 2) / 5 + i128::from(day) - 1;
    year.div_euclid(400) * ERA_DAYS + days_before(year.rem_euclid(400)) + day_of_year - EPOCH_DAY
}

/// The inverse of [`days_of`]: year, month and day.
fn date_of(days: i128) -> (i128, i128, i128) {
    let era = (days + EPOCH_DAY).div_euclid(ERA_DAYS);
    let day_of_era = (days + EPOCH_DAY).rem_euclid(ERA_DAYS);
    let year_of_era = (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - days_before(year_of_era);
    let month_from_march = (5 * day_of_year + 2) / 153;

    let month = (month_from_march + 2) % 12 + 1;
    let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
    (era * 400 + year_of_era + i128::from(month < 3), month, day)
}

const fn days_before(year_of_era: i128) -> i128 {
    year_of_era * 365 + year_of_era / 4 - year_of_era / 100
}
