//! Measures the share of the application's threads that is in use, or that of the process's CPUs if it is higher.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use tokio::runtime::{Handle, RuntimeMetrics};

use crate::{clock, platform};

/// Number of readings whose mean is the result.
const READINGS: usize = 10;

/// Reads the threads at a steady interval, from a thread of its own.
pub(crate) struct ThreadMeter {
    metrics: RuntimeMetrics,
    /// Number of CPUs that the process may use. Its threads look idle while `spawn_blocking` fills these, or a limit is near.
    cpus: f64,
    last: Reading,
    shares: VecDeque<f64>,
}

struct Reading {
    at: Instant,
    cpu_time: Duration,
    threads: Vec<Thread>,
}

struct Thread {
    busy: Duration,
    /// tokio counts each start and each end of a sleep, so this is even while the thread is awake.
    switches: u64,
}

impl ThreadMeter {
    /// `None` in a simulation, whose threads take no time.
    pub(crate) fn new(application: &Handle) -> Option<Self> {
        if clock::is_seeded() {
            return None;
        }
        let metrics = application.metrics();
        let last = Reading::take(&metrics);
        Some(Self { metrics, cpus: usable_cpus(), last, shares: VecDeque::new() })
    }

    /// Returns the mean share of the last readings, from 0 to 1.
    pub(crate) fn read(&mut self) -> f64 {
        let before = std::mem::replace(&mut self.last, Reading::take(&self.metrics));
        let time = (self.last.at - before.at).max(Duration::from_millis(1));

        let mut busy = Duration::ZERO;
        for (thread, before) in self.last.threads.iter().zip(&before.threads) {
            // A thread reports its time only between tasks, so a blocked one reports nothing.
            let has_not_slept = thread.switches == before.switches && thread.switches.is_multiple_of(2);
            busy += if has_not_slept { time } else { thread.busy.saturating_sub(before.busy).min(time) };
        }
        let of_threads = busy.div_duration_f64(time) / before.threads.len() as f64;
        let of_cpus = self.last.cpu_time.saturating_sub(before.cpu_time).div_duration_f64(time) / self.cpus;

        self.shares.push_front(of_threads.max(of_cpus).min(1.0));
        self.shares.truncate(READINGS);
        self.shares.iter().sum::<f64>() / self.shares.len() as f64
    }
}

impl Reading {
    fn take(metrics: &RuntimeMetrics) -> Self {
        let threads = (0..metrics.num_workers()).map(|at| Thread {
            busy: metrics.worker_total_busy_duration(at),
            switches: metrics.worker_park_unpark_count(at),
        });
        Self { at: Instant::now(), cpu_time: platform::processor_time(), threads: threads.collect() }
    }
}

fn usable_cpus() -> f64 {
    let whole = std::thread::available_parallelism().map_or(1, usize::from) as f64;
    // That number includes a container's limit, but without its fraction.
    platform::cpu_limit().filter(|limit| *limit < whole + 1.0).unwrap_or(whole)
}
