//! Keeps calls in flight and counts the replies.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tumen_actors::task;

use super::order_error::OrderError;
use super::protocol::{BenchCommand, reject, write_result};

/// Maximum time until the first reply.
const CONNECT_WITHIN: Duration = Duration::from_secs(20);

/// A client that can make calls.
pub(super) trait Caller: Clone + Send + Sync + 'static {
    /// Sends 64 bytes that contain `number`, and checks the reply.
    fn call(&self, number: u64) -> impl Future<Output = Result<(), OrderError>> + Send;
}

/// Result of one turn.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct LoadResult {
    /// Number of successful calls.
    calls: u64,
    /// Duration in seconds.
    seconds: f64,
    /// Median round-trip time in microseconds; zero if calls were not timed.
    pub(super) p50_us: f64,
    /// 99th percentile of the round-trip time in microseconds; zero if calls were not timed.
    pub(super) p99_us: f64,
}

impl LoadResult {
    /// Calls per second.
    pub(super) fn rate(&self) -> f64 {
        self.calls as f64 / self.seconds
    }
}

/// Reports that this process is ready, then carries out the orders that every caller supports.
pub(super) async fn run_commands<C: Caller>(
    caller: &C,
    mut commands: mpsc::UnboundedReceiver<BenchCommand>,
) -> Result<(), OrderError> {
    write_result(&Ok("ready"))?;
    while let Some(command) = commands.recv().await {
        match command {
            BenchCommand::Connect => write_result(&connect(caller).await)?,
            BenchCommand::Load { outstanding, millis, timed } => {
                write_result(&load(caller, outstanding, Duration::from_millis(millis), timed).await)?;
            }
            other => reject(other)?,
        }
    }
    Ok(())
}

/// Retries a call until it succeeds.
pub(super) async fn connect(caller: &impl Caller) -> Result<(), OrderError> {
    let begun = Instant::now();
    loop {
        match caller.call(0).await {
            Ok(()) => return Ok(()),
            Err(err) if begun.elapsed() > CONNECT_WITHIN => {
                return Err(OrderError::Failed(format!("no process answers: {err}")));
            }
            Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    }
}

/// Runs `one` for each number, `outstanding` at a time. Returns the duration in seconds.
pub(super) async fn for_each_number<C, F>(
    client: &C,
    numbers: Range<u64>,
    outstanding: usize,
    operation: impl Fn(C, u64) -> F + Clone + Send + 'static,
) -> Result<f64, OrderError>
where
    C: Clone + Send + Sync + 'static,
    F: Future<Output = Result<(), OrderError>> + Send,
{
    let begun = Instant::now();
    let next = Arc::new(AtomicU64::new(numbers.start));
    let tasks: Vec<_> = (0..outstanding)
        .map(|_| {
            let client = client.clone();
            let next = Arc::clone(&next);
            let operation = operation.clone();
            task::spawn(async move {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= numbers.end {
                        return Ok::<_, OrderError>(());
                    }
                    operation(client.clone(), number).await?;
                }
            })
        })
        .collect();

    for task in tasks {
        task.await??;
    }
    Ok(begun.elapsed().as_secs_f64())
}

/// Keeps `outstanding` calls in flight for `time`. Each call is timed if `timed`, which costs time itself.
pub(super) async fn load<C: Caller>(
    caller: &C,
    outstanding: usize,
    time: Duration,
    timed: bool,
) -> Result<LoadResult, OrderError> {
    let stopping = Arc::new(AtomicBool::new(false));
    let begun = Instant::now();
    let tasks: Vec<_> = (0..outstanding as u64)
        .map(|task| {
            let caller = caller.clone();
            let stopping = Arc::clone(&stopping);
            task::spawn(async move {
                let mut calls = 0;
                let mut times = Vec::new();
                while !stopping.load(Ordering::Relaxed) {
                    // The offset keeps the tasks from using the same keys at the same time.
                    let number = task.wrapping_mul(7919).wrapping_add(calls);
                    if timed {
                        let begun = Instant::now();
                        caller.call(number).await?;
                        times.push(begun.elapsed());
                    } else {
                        caller.call(number).await?;
                    }
                    calls += 1;
                }
                Ok::<_, OrderError>((calls, times))
            })
        })
        .collect();

    tokio::time::sleep(time).await;
    stopping.store(true, Ordering::Relaxed);
    let mut calls = 0;
    let mut times = Vec::new();
    for task in tasks {
        let (more, longer) = task.await??;
        calls += more;
        times.extend(longer);
    }
    let seconds = begun.elapsed().as_secs_f64();

    times.sort_unstable();
    let at = |index: usize| times.get(index).map_or(0.0, |time| time.as_secs_f64() * 1e6);
    Ok(LoadResult { calls, seconds, p50_us: at(times.len() / 2), p99_us: at(times.len() * 99 / 100) })
}
