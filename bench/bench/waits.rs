//! `bench waits`: CPU and memory while many queries wait, and the time from a change to the end of its wait.
//!
//! One process waits, each time for another entity. Two others have the replicas, in the mode `sync`.

use std::fmt;
use std::time::{Duration, Instant, SystemTime};

use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tumen::prelude::*;
use tumen_actors::task;

use super::measuring::{Percentiles, load_average, print_step, resident_mb, round_to_hundredths};
use super::order_error::OrderError;
use super::processes::{BenchProcess, ProcessError};
use super::protocol::{BenchCommand, Contestant, Role, reject, write_result};

/// Time for which the CPU time of idle processes is measured.
const IDLE_FOR: Duration = Duration::from_secs(12);
/// Number of waits that are completed one after the other, and timed.
const TIMED: usize = 1000;
const WAIT_WITHIN: Duration = Duration::from_secs(3600);
const PARKED_WITHIN: Duration = Duration::from_secs(120);

/// Results.
#[derive(Debug, Serialize)]
pub(crate) struct Figures {
    threads: usize,
    load_average: Option<f64>,
    cases: Vec<Case>,
}

#[derive(Debug, Serialize)]
struct Case {
    waits: u64,
    /// Seconds until the primaries have all of them.
    begin_s: f64,
    caller: Usage,
    /// The sum of both nodes with replicas.
    primaries: Usage,
    /// From the start of a handler to the end of its wait. That includes the commit.
    delay: Percentiles,
}

/// `None`: the system doesn't report it.
#[derive(Debug, Serialize)]
struct Usage {
    idle_cpu_percent: Option<f64>,
    resident_mb: Option<f64>,
}

/// Runs the benchmark without waits, with a tenth of them, and with all.
pub(crate) fn measure(waits: u64, threads: usize) -> Result<Figures, ProcessError> {
    let load_average = load_average();
    let cases = [0, waits / 10, waits].into_iter().map(|waits| measure_case(waits, threads));
    Ok(Figures { threads, load_average, cases: cases.collect::<Result<_, _>>()? })
}

/// Each case has new processes, because the allocator keeps memory.
fn measure_case(waits: u64, threads: usize) -> Result<Case, ProcessError> {
    print_step(&format!("waits: {waits}"));
    let mut caller = BenchProcess::start(Contestant::Waits, Role::Caller, threads, None)?;
    let address: String = caller.read_result()?;
    let mut primaries = Vec::new();
    for _ in 0..2 {
        let mut primary = BenchProcess::start(Contestant::Waits, Role::Echo, threads, Some(&address))?;
        let _: String = primary.read_result()?;
        primaries.push(primary);
    }
    for process in primaries.iter_mut().chain([&mut caller]) {
        process.execute::<()>(&BenchCommand::Connect)?;
    }

    let begun = Instant::now();
    caller.execute::<()>(&BenchCommand::BeginWaits { count: waits })?;
    while count_parked(&mut primaries)? < waits {
        if begun.elapsed() > PARKED_WITHIN {
            let reason = format!("not all waits have reached their primaries within {PARKED_WITHIN:?}");
            return Err(ProcessError::Failed {
                contestant: Contestant::Waits,
                part: Role::Caller,
                why: reason,
            });
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    let begin_s = round_to_hundredths(begun.elapsed().as_secs_f64());

    let caller_ids = [caller.id()];
    let primary_ids: Vec<u32> = primaries.iter().map(BenchProcess::id).collect();
    // The last replies are still in flight.
    std::thread::sleep(Duration::from_secs(1));
    let caller_before = cpu_seconds(&caller_ids);
    let primaries_before = cpu_seconds(&primary_ids);
    std::thread::sleep(IDLE_FOR);

    Ok(Case {
        waits,
        begin_s,
        caller: Usage::since(caller_before, &caller_ids),
        primaries: Usage::since(primaries_before, &primary_ids),
        delay: caller.execute(&BenchCommand::EndWaits)?,
    })
}

fn count_parked(primaries: &mut [BenchProcess]) -> Result<u64, ProcessError> {
    primaries.iter_mut().map(|primary| primary.execute::<u64>(&BenchCommand::CountWaits)).sum()
}

impl Usage {
    fn since(cpu_before: Option<f64>, ids: &[u32]) -> Self {
        let seconds = cpu_seconds(ids).zip(cpu_before).map(|(after, before)| after - before);
        Self {
            idle_cpu_percent: seconds.map(|it| round_to_hundredths(100.0 * it / IDLE_FOR.as_secs_f64())),
            resident_mb: ids.iter().map(|id| resident_mb(*id)).sum(),
        }
    }
}

/// CPU time of these processes so far.
fn cpu_seconds(ids: &[u32]) -> Option<f64> {
    let mut ticks = 0;
    for id in ids {
        let stat = std::fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
        // The times in user and kernel mode. The name before them may have spaces.
        for field in stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2) {
            ticks += field.parse::<u64>().ok()?;
        }
    }
    Some(ticks as f64 / rustix::param::clock_ticks_per_second() as f64)
}

/// Founds a cluster as the node that waits, or joins the node at `to`.
pub(super) async fn run_commands(
    to: Option<String>,
    mut commands: mpsc::UnboundedReceiver<BenchCommand>,
) -> Result<(), OrderError> {
    let builder = Node::builder("bench", format!("node-{}", std::process::id())).memory_only(true);
    let builder = match to {
        Some(to) => builder.join([to]),
        None => builder.weight(0),
    };
    let builder = builder.listen("127.0.0.1:0").replication(2).mode(Mode::Sync).min_nodes(3);
    let node = builder.register::<Order>().start().await?;

    write_result(&Ok(node.address()))?;
    let mut waits = Vec::new();
    while let Some(command) = commands.recv().await {
        match command {
            BenchCommand::Connect => write_result(&node.ready().await.map_err(OrderError::from))?,
            BenchCommand::BeginWaits { count } => {
                waits.extend((0..count).map(|number| Wait::begin(&node, number)));
                write_result(&Ok(()))?;
            }
            BenchCommand::CountWaits => write_result(&Ok(node.runtime().parked_waits()))?,
            BenchCommand::EndWaits => write_result(&end_waits(&node, std::mem::take(&mut waits)).await)?,
            other => reject(other)?,
        }
    }
    Ok(())
}

/// A task that returns the time from the change to the end of its wait.
struct Wait(JoinHandle<Result<Duration, OrderError>>);

impl Wait {
    fn begin(node: &Node, number: u64) -> Self {
        let order = node.entity::<Order>(number.to_string()).within(WAIT_WITHIN);
        Self(task::spawn(async move {
            let paid_at = order.paid_at().await?.ok_or(OrderError::UnexpectedReply)?;
            paid_at.elapsed().map_err(OrderError::failed)
        }))
    }
}

async fn end_waits(node: &Node, waits: Vec<Wait>) -> Result<Percentiles, OrderError> {
    if waits.iter().any(|Wait(task)| task.is_finished()) {
        return Err(OrderError::failed("a wait has ended without a change"));
    }

    let mut times = Vec::new();
    for (number, Wait(task)) in waits.into_iter().enumerate().take(TIMED) {
        node.entity::<Order>(number.to_string()).pay().await?;
        times.push(task.await??.as_secs_f64() * 1e6);
    }
    Ok(Percentiles::of(times))
}

#[derive(Default, Serialize, Deserialize)]
struct Order {
    /// All processes have the same clock.
    paid_at: Option<SystemTime>,
}

#[tumen::entity("order")]
impl Order {
    fn pay(&mut self) {
        self.paid_at = Some(SystemTime::now());
    }

    #[waits]
    fn paid_at(&self) -> Option<SystemTime> {
        self.paid_at
    }
}

impl fmt::Display for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.idle_cpu_percent.zip(self.resident_mb) {
            Some((cpu, memory)) => write!(f, "{cpu:7.1} % {memory:6.0} MB"),
            None => write!(f, "{:>19}", "not reported"),
        }
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "  waits  all parked         caller, idle  two primaries, idle  handler to end of wait")?;
        for Case { waits, begin_s, caller, primaries, delay } in &self.cases {
            write!(f, "{waits:7} {begin_s:9.2} s  {caller}  {primaries}")?;
            if *waits > 0 {
                write!(f, "  p50 {:.0} µs, p99 {:.0} µs", delay.p50_us, delay.p99_us)?;
            }
            writeln!(f)?;
        }
        write!(f, "CPU in per cent of one core; the last column includes the commit in the mode sync")
    }
}
