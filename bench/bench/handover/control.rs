//! Checks that messages on the topic `control` do not wait behind a handover. It measures round trips between two nodes
//! while one of them takes over half of the other's partitions, each with its whole state.
//!
//! ```text
//! founder: ping ──── topic `control` ────▶ newcomer: pong ──▶ founder       sequentially, with pauses of a millisecond
//!          1 GB ════ state transfers ════▶ then half of the primaries
//! ```

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tumen::kv::{Put, Value};
use tumen::partitions::Partition;
use tumen::{Builder, Node};
use tumen_actors::cluster::pubsub::{Subscription, TopicEvent};
use tumen_actors::task;
use tumen_core::cluster::topics::Topic;

use super::Size;
use super::writers::{VALUE_LEN, keys, value};
use crate::bench::load::for_each_number;
use crate::bench::measuring::{round_to_hundredths, stolen_time};
use crate::bench::order_error::OrderError;
use crate::bench::processes::{BenchProcess, ProcessError};
use crate::bench::protocol::{BenchCommand, Contestant, Role, reject, write_result};

/// Worker threads per process.
const THREADS: usize = 2;
/// Duration of the measurement on an idle cluster.
const IDLE_TIME: Duration = Duration::from_secs(2);
/// Maximum delay until the system reports stolen time.
const STOLEN_REPORTED_WITHIN: Duration = Duration::from_millis(20);
/// Pause between two round trips.
const PAUSE: Duration = Duration::from_millis(1);
/// Timeout of a round trip.
const PONG_WITHIN: Duration = Duration::from_secs(10);
/// Timeout of the handover.
const WITHIN: Duration = Duration::from_secs(600);
/// A cluster is settled when its snapshot has not changed for this long.
const SETTLED_AFTER: Duration = Duration::from_secs(1);
/// Number of concurrent writers that fill the partitions.
const FILLERS: usize = 8;
/// Queue length of the subscribers.
const QUEUE_LEN: usize = 1_024;
const PING: &[u8] = b"bench ping ";
const PONG: &[u8] = b"bench pong ";
/// Suffix of a pong from a node that has all its replicas.
const READY: &[u8] = b" ready";

/// Round trips on the topic `control`, in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct TopicLatency {
    /// Median while all partitions are copied to the other node and half of the primaries move there.
    pub(crate) control_p50_ms: f64,
    /// 99th percentile of the same times.
    pub(crate) control_p99_ms: f64,
    /// Maximum of the same times.
    pub(crate) control_worst_ms: f64,
    /// Maximum of those round trips during which the hypervisor took no time from this machine.
    pub(crate) control_worst_undisturbed_ms: f64,
    /// Number of these round trips.
    pub(crate) control_round_trips: usize,
    /// Number of round trips that may have waited for the machine itself.
    pub(crate) control_disturbed: usize,
    /// Time that the hypervisor took from this machine in the meantime, summed over all processors, in milliseconds.
    pub(crate) control_stolen_ms: f64,
    /// Duration of the handover in seconds.
    pub(crate) control_handover_s: f64,
    /// Amount of copied state in MB.
    pub(crate) control_handover_mb: f64,
    /// Number of moved primaries.
    pub(crate) control_moves: usize,
    /// Median on an idle cluster.
    pub(crate) control_alone_p50_ms: f64,
    /// 99th percentile on an idle cluster.
    pub(crate) control_alone_p99_ms: f64,
    /// Maximum on an idle cluster.
    pub(crate) control_alone_worst_ms: f64,
}

/// One round trip.
#[derive(Clone, Copy, Debug)]
struct RoundTrip {
    sent: Instant,
    took: Duration,
    /// Stolen time since the machine's start, read at the end of the trip.
    stolen: Duration,
}

/// Results of the founder.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct RoundTripFigures {
    p50_ms: f64,
    p99_ms: f64,
    worst_ms: f64,
    worst_undisturbed_ms: f64,
    count: usize,
    disturbed: usize,
    stolen_ms: f64,
    seconds: f64,
    moves: usize,
}

/// Runs the measurement in two separate processes.
///
/// # Errors
/// A process cannot be started, or it fails.
pub(super) fn measure(size: Size) -> Result<TopicLatency, ProcessError> {
    let start = |part, to| BenchProcess::start(Contestant::Handover, part, THREADS, to);
    let mut bootstrapper = start(Role::Caller, None)?;
    let _: String = bootstrapper.read_result()?;
    let Size { partitions, partition_bytes } = size;
    let address: String = bootstrapper.execute(&BenchCommand::Fill { partitions, partition_bytes })?;

    bootstrapper.send(&BenchCommand::WatchHandover)?;
    let mut newcomer = start(Role::Echo, Some(&address))?;
    let _: String = newcomer.read_result()?;
    let _: String = newcomer.execute(&BenchCommand::Join { partitions })?;

    let during: RoundTripFigures = bootstrapper.read_result()?;
    let alone: RoundTripFigures = bootstrapper.execute(&BenchCommand::WatchAlone)?;
    Ok(TopicLatency {
        control_p50_ms: during.p50_ms,
        control_p99_ms: during.p99_ms,
        control_worst_ms: during.worst_ms,
        control_worst_undisturbed_ms: during.worst_undisturbed_ms,
        control_round_trips: during.count,
        control_disturbed: during.disturbed,
        control_stolen_ms: during.stolen_ms,
        control_handover_s: during.seconds,
        control_handover_mb: super::megabytes(partition_bytes.saturating_mul(partitions.into())),
        control_moves: during.moves,
        control_alone_p50_ms: alone.p50_ms,
        control_alone_p99_ms: alone.p99_ms,
        control_alone_worst_ms: alone.worst_ms,
    })
}

fn control() -> Topic {
    Topic::new("control").expect("a short name")
}

/// The founder: fills its partitions and measures.
pub(in crate::bench) async fn run_founder(
    mut commands: mpsc::UnboundedReceiver<BenchCommand>,
) -> Result<(), OrderError> {
    write_result(&Ok("ready"))?;
    let mut bootstrapped = None;
    while let Some(command) = commands.recv().await {
        match (command, &bootstrapped) {
            (BenchCommand::Fill { partitions, partition_bytes }, None) => {
                let node = bootstrap_cluster(Size { partitions, partition_bytes }).await;
                write_result(&node.as_ref().map(Node::address).map_err(OrderError::failed))?;
                bootstrapped = node.ok();
            }
            (BenchCommand::WatchHandover, Some(node)) => write_result(&measure_handover(node).await)?,
            (BenchCommand::WatchAlone, Some(node)) => write_result(&measure_idle(node).await)?,
            (other, _) => reject(other)?,
        }
    }
    Ok(())
}

/// The newcomer: joins, takes over its share of the partitions and replies to pings.
pub(in crate::bench) async fn run_newcomer(
    to: &str,
    mut commands: mpsc::UnboundedReceiver<BenchCommand>,
) -> Result<(), OrderError> {
    write_result(&Ok("ready"))?;
    let mut joined = None;
    while let Some(command) = commands.recv().await {
        match (command, &joined) {
            (BenchCommand::Join { partitions }, None) => {
                let node = builder("newcomer", partitions).join([to]).start().await;
                write_result(&node.as_ref().map(Node::address).map_err(OrderError::failed))?;
                joined = node.ok();
                if let Some(node) = &joined {
                    task::spawn(reply_to_pings(node.clone()));
                }
            }
            (other, _) => reject(other)?,
        }
    }
    Ok(())
}

/// Both nodes need the same number of partitions, otherwise the founder rejects the newcomer.
fn builder(name: &str, partitions: u32) -> Builder {
    let builder = Node::builder("bench", name).memory_only(true).listen("127.0.0.1:0").partitions(partitions);
    builder.replication(2).rebuild_after(Duration::ZERO).kv()
}

async fn reply_to_pings(node: Node) {
    let hub = node.runtime().hub();
    let mut pings = hub.subscribe(&control(), QUEUE_LEN);
    while let Some(event) = pings.recv().await {
        let TopicEvent::Message(message) = event else { continue };
        if let Some(number) = message.body.strip_prefix(PING) {
            let ready: &[u8] = if node.not_ready().is_none() { READY } else { b"" };
            // The founder detects a missing pong by its timeout.
            let _ = hub.publish(&control(), [PONG, number, ready].concat().into());
        }
    }
}

/// Starts a single node and fills its partitions.
async fn bootstrap_cluster(size: Size) -> Result<Node, OrderError> {
    let node = builder("founder", size.partitions).start().await?;
    node.ready().await?;
    let values_each = usize::try_from(size.partition_bytes / VALUE_LEN as u64).unwrap_or(usize::MAX).max(1);
    let keys: Arc<[String]> = keys("fill", size.partitions, values_each).into_iter().flatten().collect();
    let count = keys.len() as u64;
    let put = |(node, keys): (Node, Arc<[String]>), number: u64| async move {
        let bytes = value(number).into();
        let value = Value { bytes, content_type: String::new() };
        let key = &keys[number as usize];
        let put = Put { key: Bytes::copy_from_slice(key.as_bytes()), value };
        node.call(key, put)
            .await
            .map(drop)
            .map_err(|err| OrderError::Failed(format!("cannot write {key}: {err}")))
    };
    for_each_number(&(node.clone(), keys), 0..count, FILLERS, put).await?;
    Ok(node)
}

/// Measures round trips from the other node's first pong until that node has all replicas and its share of the primaries.
async fn measure_handover(node: &Node) -> Result<RoundTripFigures, OrderError> {
    let mut pongs = node.runtime().hub().subscribe(&control(), QUEUE_LEN);
    let begun = Instant::now();
    while measure_round_trip(node, &mut pongs, 0, Duration::from_millis(5)).await?.is_none() {
        if begun.elapsed() > WITHIN {
            return Err(OrderError::failed("the other node does not join"));
        }
    }

    let begun = Instant::now();
    let snapshot_version = || node.snapshot().map(|snapshot| (snapshot.version, snapshot.steps));
    let mut settled = (snapshot_version(), Instant::now());
    let mut trips = Vec::new();
    for number in 1.. {
        let sent = Instant::now();
        let (took, is_complete) =
            measure_round_trip(node, &mut pongs, number, PONG_WITHIN).await?.ok_or_else(no_pong_error)?;
        trips.push(RoundTrip { sent, took, stolen: stolen_time().unwrap_or_default() });

        let now = Instant::now();
        // Copying a replica without moving a primary does not change the snapshot.
        if settled.0 != snapshot_version() || !is_complete {
            settled = (snapshot_version(), now);
        }
        if now - settled.1 > SETTLED_AFTER && primaries_on_newcomer(node) > 0 {
            break;
        }
        if now - begun > WITHIN {
            return Err(OrderError::failed("the other node does not receive all replicas"));
        }
        tokio::time::sleep(PAUSE).await;
    }

    // Trips after the last change do not belong to the handover.
    trips.retain(|trip: &RoundTrip| trip.sent <= settled.1);
    let seconds = round_to_hundredths((settled.1 - begun).as_secs_f64());
    Ok(RoundTripFigures { seconds, moves: primaries_on_newcomer(node), ..RoundTripFigures::of(&trips) })
}

async fn measure_idle(node: &Node) -> Result<RoundTripFigures, OrderError> {
    let mut pongs = node.runtime().hub().subscribe(&control(), QUEUE_LEN);
    let begun = Instant::now();
    let mut trips = Vec::new();
    for number in 0.. {
        if begun.elapsed() > IDLE_TIME {
            break;
        }
        let sent = Instant::now();
        let (took, _) =
            measure_round_trip(node, &mut pongs, number, PONG_WITHIN).await?.ok_or_else(no_pong_error)?;
        trips.push(RoundTrip { sent, took, stolen: stolen_time().unwrap_or_default() });
        tokio::time::sleep(PAUSE).await;
    }
    Ok(RoundTripFigures {
        seconds: round_to_hundredths(begun.elapsed().as_secs_f64()),
        ..RoundTripFigures::of(&trips)
    })
}

fn no_pong_error() -> OrderError {
    OrderError::failed("no pong arrived")
}

/// Number of primaries on the newcomer.
fn primaries_on_newcomer(node: &Node) -> usize {
    let is_on_newcomer = |partition: &Partition| {
        partition.primary_node.as_ref().is_some_and(|node| node.as_str() == "newcomer")
    };
    node.admin().list_partitions().iter().filter(|partition| is_on_newcomer(partition)).count()
}

/// Sends a ping and waits for the pong. Returns the time and whether the other node has all its replicas, or `None` after a
/// timeout.
async fn measure_round_trip(
    node: &Node,
    pongs: &mut Subscription,
    number: u64,
    within: Duration,
) -> Result<Option<(Duration, bool)>, OrderError> {
    let sent = Instant::now();
    let number = number.to_string();
    let ping = [PING, number.as_bytes()].concat();
    node.runtime().hub().publish(&control(), ping.into()).map_err(OrderError::failed)?;

    let reply = async {
        loop {
            match pongs.recv().await {
                Some(TopicEvent::Message(message)) => {
                    let Some(payload) = message.body.strip_prefix(PONG) else { continue };
                    let ready = payload.strip_suffix(READY);
                    if ready.unwrap_or(payload) == number.as_bytes() {
                        return Ok(Some((sent.elapsed(), ready.is_some())));
                    }
                }
                Some(_) => {}
                None => return Err(OrderError::failed("the node ended")),
            }
        }
    };
    tokio::time::timeout(within, reply).await.unwrap_or(Ok(None))
}

impl RoundTripFigures {
    fn of(trips: &[RoundTrip]) -> Self {
        let mut times: Vec<Duration> = trips.iter().map(|trip| trip.took).collect();
        times.sort_unstable();
        let at = |percent| super::percentile(&times, percent);
        // Time stolen before a trip was sent is contained in the reading of the previous trip.
        let before = |of: usize| trips[of.saturating_sub(1)].stolen;
        let stolen_after = |of: &RoundTrip| {
            let later = trips.partition_point(|trip| trip.sent < of.sent + of.took + STOLEN_REPORTED_WITHIN);
            trips[later.min(trips.len() - 1)].stolen
        };
        let is_disturbed = |of: usize| before(of) < stolen_after(&trips[of]);
        let disturbed = (0..trips.len()).filter(|of| is_disturbed(*of)).count();
        let undisturbed = (0..trips.len()).filter(|of| !is_disturbed(*of)).map(|of| trips[of].took);
        let stolen = trips.last().map_or(Duration::ZERO, |last| last.stolen.saturating_sub(trips[0].stolen));
        Self {
            p50_ms: at(50),
            p99_ms: at(99),
            worst_ms: at(100),
            worst_undisturbed_ms: super::percentile(&undisturbed.max().into_iter().collect::<Vec<_>>(), 100),
            count: times.len(),
            disturbed,
            stolen_ms: round_to_hundredths(stolen.as_secs_f64() * 1e3),
            ..Self::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_machine_was_held_up_for_is_told_apart() {
        let begun = Instant::now();
        let ms = Duration::from_millis;
        let trip = |at, took, stolen| RoundTrip { sent: begun + ms(at), took: ms(took), stolen: ms(stolen) };
        let trips = RoundTripFigures::of(&[
            trip(0, 1, 40),
            trip(10, 6, 40),
            trip(50, 30, 40),
            // By now the stolen time is reported.
            trip(85, 2, 70),
            trip(120, 3, 70),
            trip(160, 5, 70),
        ]);
        assert_eq!((trips.worst_ms, trips.worst_undisturbed_ms), (30.0, 6.0));
        assert_eq!((trips.count, trips.disturbed, trips.stolen_ms), (6, 2, 30.0));
        assert_eq!(RoundTripFigures::of(&[]).worst_undisturbed_ms, 0.0);
    }
}
