//! Clients that write continuously, one per partition. Each records the longest time between two acknowledgements, in total
//! and across a change of the partition's epoch, as after a cut-over.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tumen_core::partitioner::Partitioner;
use tumen_demo::DemoError;
use tumen_demo::http_client::{HttpClient, RequestOutcome};

use super::Size;

/// Pause of a client after a write. With it, all clients together keep two cores busy.
const PAUSE: Duration = Duration::from_millis(10);
/// Pause before a retry.
const RETRY_DELAY: Duration = Duration::from_millis(1);
/// Size of each value that the partitions are filled with, in bytes.
pub(super) const VALUE_LEN: usize = 64 << 10;
/// Number of clients that fill the partitions.
const FILLERS: usize = 4;
/// Maximum time for a write including its retries.
const STOP_AFTER: Duration = Duration::from_secs(60);

/// Running clients. Dropping it stops them.
#[derive(Debug)]
pub(super) struct Writers {
    progress: Arc<Progress>,
    clients: Vec<JoinHandle<()>>,
}

#[derive(Debug)]
struct Progress {
    stopping: AtomicBool,
    done: AtomicU64,
    failed: AtomicU64,
    /// The gaps by partition.
    gaps: Vec<Mutex<Gap>>,
}

#[derive(Clone, Copy, Debug)]
struct Gap {
    last: Instant,
    /// The epoch of the last acknowledged write.
    epoch: Option<u64>,
    longest: Duration,
    cut_over: Duration,
}

impl Gap {
    /// Updates the longest gap with the time since the last acknowledgement.
    fn extend(&mut self, now: Instant) -> Duration {
        let gap = now.saturating_duration_since(self.last);
        self.longest = self.longest.max(gap);
        gap
    }

    fn record_write(&mut self, now: Instant, epoch: Option<u64>) {
        let gap = self.extend(now);
        if epoch != self.epoch {
            self.cut_over = self.cut_over.max(gap);
        }
        self.last = now;
        self.epoch = epoch;
    }
}

/// The gaps of one partition during a measurement.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriteGaps {
    /// The longest time between two acknowledgements.
    pub(super) longest: Duration,
    /// The longest time between two acknowledgements of different epochs.
    pub(super) cut_over: Duration,
}

impl Writers {
    /// Starts one client per partition, distributed over these nodes.
    ///
    /// # Errors
    /// The system cannot start another thread.
    pub(super) fn start(nodes: &[String], partitions: u32) -> std::io::Result<Self> {
        let gap = || {
            let longest = Duration::ZERO;
            let cut_over = Duration::ZERO;
            Mutex::new(Gap { last: Instant::now(), epoch: None, longest, cut_over })
        };
        let progress = Arc::new(Progress {
            stopping: AtomicBool::new(false),
            done: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            gaps: (0..partitions).map(|_| gap()).collect(),
        });
        let start = |(number, key): (usize, String)| {
            let progress = Arc::clone(&progress);
            let node = nodes[number % nodes.len()].clone();
            let run = move || progress.run(number, &node, &key);
            std::thread::Builder::new().name(format!("writer-{number}")).spawn(run)
        };
        let keys = keys("probe", partitions, 1).into_iter().flatten();
        let clients = keys.enumerate().map(start).collect::<std::io::Result<_>>()?;
        Ok(Self { progress, clients })
    }

    /// Starts a measurement of gaps.
    pub(super) fn begin_window(&self) {
        let now = Instant::now();
        for gap in &self.progress.gaps {
            let mut gap = gap.lock();
            gap.longest = Duration::ZERO;
            gap.cut_over = Duration::ZERO;
            // Gaps before the measurement do not count.
            gap.last = gap.last.max(now.checked_sub(PAUSE).unwrap_or(now));
        }
    }

    /// Returns the gaps of these partitions since the start of the measurement.
    pub(super) fn end_window(&self, partitions: &[usize]) -> Vec<WriteGaps> {
        let now = Instant::now();
        let longest = |partition: &usize| {
            let mut gap = self.progress.gaps[*partition].lock();
            gap.extend(now);
            WriteGaps { longest: gap.longest, cut_over: gap.cut_over }
        };
        partitions.iter().map(longest).collect()
    }

    /// Stops the clients. Returns the numbers of acknowledged and of failed writes.
    pub(super) fn stop(mut self) -> (u64, u64) {
        self.end();
        (self.progress.done.load(Ordering::Relaxed), self.progress.failed.load(Ordering::Relaxed))
    }

    fn end(&mut self) {
        self.progress.stopping.store(true, Ordering::Relaxed);
        for client in self.clients.drain(..) {
            if client.join().is_err() {
                self.progress.failed.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        self.end();
    }
}

impl Progress {
    fn run(&self, partition: usize, node: &str, key: &str) {
        let client = HttpClient::new();
        let mut number = 0_u64;
        while !self.stopping.load(Ordering::Relaxed) {
            number += 1;
            match client.put_with_epoch(node, key, &number.to_string()) {
                (RequestOutcome::Done, epoch) => {
                    self.done.fetch_add(1, Ordering::Relaxed);
                    let now = Instant::now();
                    let mut gap = self.gaps[partition].lock();
                    gap.record_write(now, epoch);
                    drop(gap);
                    std::thread::sleep(PAUSE);
                }
                (RequestOutcome::Retry, _) => std::thread::sleep(RETRY_DELAY),
                (RequestOutcome::Unreachable | RequestOutcome::Failed(_), _) => {
                    self.failed.fetch_add(1, Ordering::Relaxed);
                    std::thread::sleep(RETRY_DELAY);
                }
            }
        }
    }
}

/// Writes `partition_bytes` bytes to each partition.
///
/// # Errors
/// Reason why a value could not be written.
pub(super) fn fill(nodes: &[String], size: Size) -> Result<(), DemoError> {
    let per_partition = usize::try_from(size.partition_bytes / VALUE_LEN as u64).unwrap_or(usize::MAX).max(1);
    let keys: Vec<String> = keys("fill", size.partitions, per_partition).into_iter().flatten().collect();
    std::thread::scope(|scope| {
        let fillers: Vec<_> = (0..FILLERS)
            .map(|number| {
                let own_keys: Vec<&String> = keys.iter().skip(number).step_by(FILLERS).collect();
                let node = &nodes[number % nodes.len()];
                scope.spawn(move || fill_with(node, &own_keys))
            })
            .collect();
        fillers
            .into_iter()
            .try_for_each(|one| one.join().map_err(|_| DemoError::Unexpected("a client panicked".into()))?)
    })
}

fn fill_with(node: &str, keys: &[&String]) -> Result<(), DemoError> {
    let client = HttpClient::new();
    for (number, key) in keys.iter().enumerate() {
        let value = value(number as u64);
        let begun = Instant::now();
        loop {
            match client.put(node, key, &value) {
                RequestOutcome::Done => break,
                _ if begun.elapsed() < STOP_AFTER => std::thread::sleep(RETRY_DELAY),
                refused => return Err(DemoError::Unexpected(format!("cannot write {key}: {refused:?}"))),
            }
        }
    }
    Ok(())
}

/// A value of [`VALUE_LEN`] bytes, different for each number.
pub(super) fn value(number: u64) -> String {
    format!("{number:016x}").repeat(VALUE_LEN / 16)
}

/// `each` keys per partition.
pub(super) fn keys(prefix: &str, partitions: u32, each: usize) -> Vec<Vec<String>> {
    let mut keys = vec![Vec::with_capacity(each); partitions as usize];
    let mut left = keys.len();
    for number in 0_u64.. {
        if left == 0 || each == 0 {
            break;
        }
        let key = format!("{prefix}-{number}");
        let Ok(partition) = Partitioner::Hash.partition_of(key.as_bytes(), partitions) else { continue };
        let partition_keys = &mut keys[partition as usize];
        if partition_keys.len() < each {
            partition_keys.push(key);
            left -= usize::from(partition_keys.len() == each);
        }
    }
    keys
}
