//! Measures the cost of calls to a frozen node: the memory growth, and the result of each call.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, watch};
use tumen::Error;
use tumen_actors::task;
use tumen_core::partitions::public_error::CallError;

use super::tumen_nodes::{CallingNode, Discard, Echo};
use crate::bench::order_error::OrderError;

/// Number of concurrent callers: twice the capacity of a lane.
const CALLERS: u64 = 32_768;
/// One of this many callers sends long messages.
const LONG_MESSAGE_EVERY: u64 = 16;
/// Length of a long message in bytes.
const LONG_MESSAGE_LEN: usize = 16 << 10;
/// Timeout of each call.
const CALL_WITHIN: Duration = Duration::from_secs(1);
/// Pause of a caller after each call, so that the callers fill queues without saturating a core.
const PAUSE: Duration = Duration::from_millis(10);
/// Interval at which the memory usage is sampled.
const SAMPLE_EVERY: Duration = Duration::from_millis(20);

/// Results of the calls to a frozen node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct FloodFigures {
    /// Maximum growth of the calling process's memory in MB; zero if the system does not report it.
    pub(crate) flood_rss_growth_mb: f64,
    /// Total number of calls.
    pub(crate) flood_calls: u64,
    /// Number of calls that failed with `Overloaded`.
    pub(crate) flood_overloaded: u64,
    /// Number of calls that failed with `Timeout`.
    pub(crate) flood_timeout: u64,
    /// Number of calls that failed with `NotReady`.
    pub(crate) flood_not_ready: u64,
    /// Number of calls with any other result. There should be none.
    pub(crate) flood_ended_otherwise: u64,
    /// Duration of the slowest call in milliseconds. The timeout is one second.
    pub(crate) flood_slowest_ms: f64,
}

/// Result of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum CallOutcome {
    Overloaded,
    Timeout,
    NotReady,
    Otherwise,
}

#[derive(Default)]
struct CallOutcomes {
    counts: BTreeMap<CallOutcome, u64>,
    slowest: Duration,
}

/// Runs all callers for `time`, whatever the results are.
pub(super) async fn flood(nodes: &CallingNode, time: Duration) -> Result<FloodFigures, OrderError> {
    let stopping = Arc::new(AtomicBool::new(false));
    let total = Arc::new(Mutex::new(CallOutcomes::default()));
    let (start, started) = watch::channel(false);

    let callers: Vec<_> = (0..CALLERS)
        .map(|number| {
            let nodes = nodes.clone();
            let stopping = Arc::clone(&stopping);
            let total = Arc::clone(&total);
            let mut started = started.clone();
            task::spawn(async move {
                let mut outcomes = CallOutcomes::default();
                // The flood begins when all callers exist, so that their own memory is not counted.
                drop(started.wait_for(|go| *go).await);
                while !stopping.load(Ordering::Relaxed) {
                    let begun = Instant::now();
                    let outcome = call(&nodes, number).await;
                    outcomes.slowest = outcomes.slowest.max(begun.elapsed());
                    *outcomes.counts.entry(outcome).or_default() += 1;
                    tokio::time::sleep(PAUSE).await;
                }

                let mut total = total.lock().await;
                outcomes
                    .counts
                    .into_iter()
                    .for_each(|(outcome, count)| *total.counts.entry(outcome).or_default() += count);
                total.slowest = total.slowest.max(outcomes.slowest);
            })
        })
        .collect();

    tokio::time::sleep(Duration::from_millis(200)).await;
    let before = resident_mb();
    start.send_replace(true);
    let begun = Instant::now();
    let mut peak = before;
    while begun.elapsed() < time {
        tokio::time::sleep(SAMPLE_EVERY).await;
        peak = peak.max(resident_mb());
    }

    stopping.store(true, Ordering::Relaxed);
    for caller in callers {
        caller.await?;
    }

    let total = total.lock().await;
    let count = |outcome| total.counts.get(&outcome).copied().unwrap_or_default();
    Ok(FloodFigures {
        flood_rss_growth_mb: ((peak - before) * 10.0).round() / 10.0,
        flood_calls: total.counts.values().sum(),
        flood_overloaded: count(CallOutcome::Overloaded),
        flood_timeout: count(CallOutcome::Timeout),
        flood_not_ready: count(CallOutcome::NotReady),
        flood_ended_otherwise: count(CallOutcome::Otherwise),
        flood_slowest_ms: (total.slowest.as_secs_f64() * 1e3).round(),
    })
}

async fn call(nodes: &CallingNode, number: u64) -> CallOutcome {
    let result = if number.is_multiple_of(LONG_MESSAGE_EVERY) {
        let message = Discard(Bytes::from(vec![7; LONG_MESSAGE_LEN]));
        nodes.call_within(number, message, CALL_WITHIN).await.map(drop)
    } else {
        nodes.call_within(number, Echo([number; 8]), CALL_WITHIN).await.map(drop)
    };
    match result {
        Err(Error::Call(CallError::Overloaded)) => CallOutcome::Overloaded,
        Err(Error::Call(CallError::Timeout { .. })) => CallOutcome::Timeout,
        Err(Error::Call(CallError::NotReady)) => CallOutcome::NotReady,
        Ok(()) | Err(_) => CallOutcome::Otherwise,
    }
}

/// Resident memory of this process in MB.
fn resident_mb() -> f64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find(|line| line.starts_with("VmRSS:"));
    let kilobytes = line.and_then(|line| line.split_whitespace().nth(1)?.parse::<f64>().ok());
    kilobytes.unwrap_or_default() / 1024.0
}
