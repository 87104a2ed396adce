//! `bench projections`: events a second and their lag, for one hot entity and for many, on three processes in the mode `sync`.
//!
//! The projection only notes the time, so the figures are tumen's share. The same writes to a kind without it are the reference.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use tokio::sync::mpsc;
use tumen::EffectContext;
use tumen::entity::{Change, Projected};
use tumen::prelude::*;

use super::load::for_each_number;
use super::measuring::{Percentiles, load_average, median, print_step, round_to_hundredths};
use super::order_error::OrderError;
use super::processes::{BenchProcess, ProcessError};
use super::protocol::{BenchCommand, Contestant, Role, reject, write_result};

const NODES: usize = 3;
/// Number of entities in the second case, unless there are fewer events.
const MANY: u64 = 100_000;
/// Number of writes in flight.
const OUTSTANDING: usize = 256;
/// Time for the cluster to form, and for the projection to catch up after the last write.
const PATIENCE: Duration = Duration::from_secs(300);

/// An order to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Order {
    /// Write to the entities in turn. Return the seconds until the last reply, and until the projection has caught up.
    Write { is_projected: bool, entities: u64, events: u64 },
    /// Return the lag of each event that this node has projected since the last such order, in microseconds.
    TakeLags,
}

/// Results.
#[derive(Debug, Serialize)]
pub(crate) struct Figures {
    events: u64,
    rounds: usize,
    threads: usize,
    load_average: Option<f64>,
    cases: Vec<Case>,
}

/// Medians of the rounds.
#[derive(Debug, Serialize)]
struct Case {
    entities: u64,
    /// Writes that each emit an event, without a projection.
    plain_writes_per_s: f64,
    writes_per_s: f64,
    /// From the first write until the projection has caught up.
    projected_per_s: f64,
    /// From an event's handler to the projection's function.
    lag_p50_ms: f64,
    lag_p99_ms: f64,
}

#[derive(Clone, Default)]
struct Lags(Arc<Mutex<Vec<u64>>>);

#[derive(Default, Serialize, Deserialize)]
struct Plain {
    count: u64,
}

#[tumen::entity("plain")]
impl Plain {
    type Event = u64;

    fn add(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        self.count += 1;
        cx.emit(&unix_micros())
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Followed {
    count: u64,
}

#[tumen::entity("followed")]
impl Followed {
    type Event = u64;

    fn add(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        self.count += 1;
        cx.emit(&unix_micros())
    }

    #[projection]
    async fn lags(cx: &EffectContext, changes: Vec<Projected<Self>>) -> Result<()> {
        let now = unix_micros();
        let lags = cx.get::<Lags>()?;
        let mut lags = lags.0.lock().unwrap_or_else(PoisonError::into_inner);
        for Projected { change, .. } in changes {
            if let Change::Event(emitted) = change {
                lags.push(now.saturating_sub(emitted));
            }
        }
        Ok(())
    }
}

fn unix_micros() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| u64::try_from(time.as_micros()).unwrap_or(u64::MAX))
}

/// Runs the benchmark with this many events in each of `rounds` rounds.
pub(crate) fn measure(events: u64, rounds: usize, threads: usize) -> Result<Figures, ProcessError> {
    let load_average = load_average();
    let mut nodes = vec![BenchProcess::start(Contestant::Projections, Role::Caller, threads, None)?];
    let address: String = nodes[0].read_result()?;
    for _ in 1..NODES {
        let mut other = BenchProcess::start(Contestant::Projections, Role::Echo, threads, Some(&address))?;
        let _: String = other.read_result()?;
        nodes.push(other);
    }
    for node in &mut nodes {
        node.execute::<()>(&BenchCommand::Connect)?;
    }

    let mut cases = Vec::new();
    for entities in [1, MANY.min(events)] {
        print_step(&format!("entities: {entities}"));
        let results: Vec<Case> =
            (0..rounds).map(|_| run_round(&mut nodes, entities, events)).collect::<Result<_, _>>()?;
        let of = |figure: fn(&Case) -> f64| round_to_hundredths(median(results.iter().map(figure)));
        cases.push(Case {
            entities,
            plain_writes_per_s: of(|it| it.plain_writes_per_s),
            writes_per_s: of(|it| it.writes_per_s),
            projected_per_s: of(|it| it.projected_per_s),
            lag_p50_ms: of(|it| it.lag_p50_ms),
            lag_p99_ms: of(|it| it.lag_p99_ms),
        });
    }
    Ok(Figures { events, rounds, threads, load_average, cases })
}

fn run_round(nodes: &mut [BenchProcess], entities: u64, events: u64) -> Result<Case, ProcessError> {
    let mut write = |is_projected| {
        nodes[0].execute::<[f64; 2]>(&BenchCommand::Projections(Order::Write {
            is_projected,
            entities,
            events,
        }))
    };
    let [plain_s, _] = write(false)?;
    let [written_s, projected_s] = write(true)?;

    let mut lags: Vec<f64> = Vec::new();
    for node in nodes {
        lags.extend(node.execute::<Vec<f64>>(&BenchCommand::Projections(Order::TakeLags))?);
    }
    if (lags.len() as u64) < events {
        let reason = format!("only {} of {events} events were projected", lags.len());
        return Err(ProcessError::Failed {
            contestant: Contestant::Projections,
            part: Role::Caller,
            why: reason,
        });
    }

    let lag = Percentiles::of(lags);
    Ok(Case {
        entities,
        plain_writes_per_s: events as f64 / plain_s,
        writes_per_s: events as f64 / written_s,
        projected_per_s: events as f64 / projected_s,
        lag_p50_ms: lag.p50_us / 1e3,
        lag_p99_ms: lag.p99_us / 1e3,
    })
}

/// Founds a cluster, or joins the node at `to`.
pub(super) async fn run_commands(
    to: Option<String>,
    mut commands: mpsc::UnboundedReceiver<BenchCommand>,
) -> Result<(), OrderError> {
    let lags = Lags::default();
    let name = format!("node-{}", std::process::id());
    let mut builder = Node::builder("bench", name)
        .memory_only(true)
        .listen("127.0.0.1:0")
        .mode(Mode::Sync)
        .provide(lags.clone());
    if let Some(to) = to {
        builder = builder.join([to]);
    }
    let node = builder.register::<Plain>().register::<Followed>().start().await?;

    write_result(&Ok(node.address()))?;
    while let Some(command) = commands.recv().await {
        match command {
            BenchCommand::Connect => write_result(&wait_for_rest(&node).await)?,
            BenchCommand::Projections(Order::Write { is_projected, entities, events }) => {
                write_result(&write(&node, is_projected, entities, events).await)?;
            }
            BenchCommand::Projections(Order::TakeLags) => {
                let taken = std::mem::take(&mut *lags.0.lock().unwrap_or_else(PoisonError::into_inner));
                write_result(&Ok(taken))?;
            }
            other => reject(other)?,
        }
    }
    Ok(())
}

async fn write(node: &Node, is_projected: bool, entities: u64, events: u64) -> Result<[f64; 2], OrderError> {
    let add = move |node: Node, number: u64| async move {
        let key = (number % entities).to_string();
        if is_projected {
            Ok(node.entity::<Followed>(key).add().await?)
        } else {
            Ok(node.entity::<Plain>(key).add().await?)
        }
    };

    let begun = Instant::now();
    let written_s = for_each_number(node, 0..events, OUTSTANDING, add).await?;
    wait_for_rest(node).await?;
    Ok([written_s, begun.elapsed().as_secs_f64()])
}

/// Waits until all nodes lead partitions, the cluster is healthy, and the projection has caught up.
async fn wait_for_rest(node: &Node) -> Result<(), OrderError> {
    let begun = Instant::now();
    loop {
        let is_whole = node.snapshot().is_some_and(|snapshot| {
            let primaries = snapshot.users().assignments.iter().filter_map(|it| snapshot.primary(it));
            primaries.map(|primary| primary.name()).collect::<std::collections::BTreeSet<_>>().len() == NODES
        });
        if is_whole
            && node.health().status == tumen::health::Status::Healthy
            && node.admin().projections().await?.iter().all(|it| it.has_caught_up())
        {
            return Ok(());
        }
        if begun.elapsed() > PATIENCE {
            return Err(OrderError::failed("the cluster has not come to rest"));
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "entities  writes/s without  writes/s with  projected/s  lag p50 ms  lag p99 ms")?;
        for Case { entities, plain_writes_per_s, writes_per_s, projected_per_s, lag_p50_ms, lag_p99_ms } in
            &self.cases
        {
            writeln!(
                f,
                "{entities:8} {plain_writes_per_s:17.0} {writes_per_s:14.0} {projected_per_s:12.0} {lag_p50_ms:11.1} {lag_p99_ms:11.1}"
            )?;
        }
        write!(f, "{} events, {OUTSTANDING} writes at once; medians of {} rounds", self.events, self.rounds)
    }
}
