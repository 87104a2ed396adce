//! Parts that several benchmarks share: statistics, the state of the machine, and progress on stderr.

use std::fs;
use std::io::{self, Write};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::load::LoadResult;

/// Median and 99th percentile, in microseconds.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Percentiles {
    pub(super) p50_us: f64,
    pub(super) p99_us: f64,
}

impl Percentiles {
    /// Computes the percentiles of single times in microseconds.
    pub(super) fn of(mut times: Vec<f64>) -> Self {
        times.sort_by(f64::total_cmp);
        let at = |part: usize| times.get((times.len() * part / 100).min(times.len().saturating_sub(1)));
        let one = |part| round_to_hundredths(at(part).copied().unwrap_or_default());
        Self { p50_us: one(50), p99_us: one(99) }
    }
}

/// The median of the ratios per round.
pub(super) fn ratio(ours: &[LoadResult], theirs: &[LoadResult], of: impl Fn(&LoadResult) -> f64) -> f64 {
    round_to_hundredths(median(ours.iter().zip(theirs).map(|(ours, theirs)| of(ours) / of(theirs))))
}

pub(super) fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or_default()
}

pub(super) fn round_to_hundredths(value: f64) -> f64 {
    (value * 100.0).round() / 100.0
}

pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Half of the cores for each of the two active processes, but at least one.
pub(crate) fn default_threads() -> usize {
    std::thread::available_parallelism().map_or(1, |cores| (cores.get() / 2).max(1))
}

pub(super) fn load_average() -> Option<f64> {
    fs::read_to_string("/proc/loadavg").ok()?.split_whitespace().next()?.parse().ok()
}

/// Total time, summed over all processors since the machine's start, for which the hypervisor ran other guests although this
/// machine had work. The kernel counts whole ticks and updates them late. `None`: the system does not report it.
pub(super) fn stolen_time() -> Option<Duration> {
    let stat = fs::read_to_string("/proc/stat").ok()?;
    let ticks: u64 = stat.lines().next()?.split_whitespace().nth(8)?.parse().ok()?;
    Some(Duration::from_secs_f64(ticks as f64 / rustix::param::clock_ticks_per_second() as f64))
}

/// Prints the current step to stderr.
pub(super) fn print_step(what: &str) {
    // A closed stderr leaves no place to report the error to.
    drop(writeln!(io::stderr(), "{what}"));
}

/// Resident memory of a process in MB.
pub(super) fn resident_mb(id: u32) -> Option<f64> {
    status_mb(id, "VmRSS:")
}

/// Highest resident memory of a process so far, in MB.
pub(super) fn peak_resident_mb(id: u32) -> Option<f64> {
    status_mb(id, "VmHWM:")
}

fn status_mb(id: u32, label: &str) -> Option<f64> {
    let status = fs::read_to_string(format!("/proc/{id}/status")).ok()?;
    let line = status.lines().find(|line| line.starts_with(label))?;
    Some(round_to_hundredths(line.split_whitespace().nth(1)?.parse::<f64>().ok()? / 1024.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hundredth_is_longer_than_the_ninety_ninth() {
        let times = Percentiles::of((1..=200).rev().map(f64::from).collect());
        assert_eq!((times.p50_us, times.p99_us), (101.0, 199.0));
        assert_eq!(Percentiles::of(Vec::new()).p99_us, 0.0);
        assert_eq!(Percentiles::of(vec![3.0]).p99_us, 3.0);
    }
}
