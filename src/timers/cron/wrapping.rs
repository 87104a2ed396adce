//! Splits a range that wraps, such as `22-6` or `FRI-MON`, into the two ranges that croner reads.

/// The values of one field.
pub(super) struct Cycle {
    first: u32,
    /// Number of values.
    pub(super) len: u32,
    /// Names of the values, in order.
    pub(super) names: &'static [&'static str],
}

const SIXTY: Cycle = Cycle { first: 0, len: 60, names: &[] };
const HOURS: Cycle = Cycle { first: 0, len: 24, names: &[] };
const DAYS: Cycle = Cycle { first: 1, len: 31, names: &[] };
const MONTHS: Cycle = Cycle {
    first: 1,
    len: 12,
    names: &["JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC"],
};
pub(super) const WEEK: Cycle =
    Cycle { first: 0, len: 7, names: &["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"] };

/// The fields from the second to the day of the week. Years don't wrap.
pub(super) const CYCLES: [Cycle; 6] = [SIXTY, SIXTY, HOURS, DAYS, MONTHS, WEEK];

impl Cycle {
    /// Returns a field, given in capitals, without ranges that wrap. Invalid entries stay, so that croner rejects them.
    pub(super) fn split_ranges(&self, field: &str) -> String {
        let list = field.trim_start_matches('+');
        let plus = &field[..field.len() - list.len()];
        let entries =
            list.split(',').map(|entry| self.split_range(entry).unwrap_or_else(|| entry.to_owned()));
        format!("{plus}{}", entries.collect::<Vec<_>>().join(","))
    }

    /// Both parts keep the step, because it decides what happens when the clocks change.
    fn split_range(&self, entry: &str) -> Option<String> {
        let (range, step) = entry.split_once('/').unwrap_or((entry, "1"));
        let (start, end) = range.split_once('-')?;
        let start = self.value(start)?;
        let end = self.value(end)?;
        let step = u32::from(step.parse::<u16>().ok()?);
        if start <= end || step == 0 {
            return None;
        }

        let beyond = self.first + self.len;
        let resumed = start + (beyond - start).next_multiple_of(step) - self.len;
        let mut parts = Vec::new();
        for (from, to) in [(start, beyond - 1), (resumed, end)] {
            if from <= to {
                parts.push(format!("{from}-{to}/{step}"));
            }
        }
        Some(parts.join(","))
    }

    fn value(&self, text: &str) -> Option<u32> {
        if let Some(at) = self.names.iter().position(|name| *name == text) {
            return Some(self.first + at as u32);
        }
        let value = text.parse().ok()?;
        let is_sunday = self.names == WEEK.names && value == 7;
        (is_sunday || (self.first..self.first + self.len).contains(&value)).then_some(value)
    }
}
