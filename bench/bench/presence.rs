//! `bench presence`: the cost of a join among 1,000 and 10,000 entries, in one room and in rooms of ten, on three processes.
//!
//! One node has all entries, because that is the most work for a node.

use std::fmt;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tumen::Node;
use tumen::topics::{Presence, PresenceEvent};

use super::measuring::{load_average, median, print_step, round_to_hundredths};
use super::order_error::OrderError;
use super::processes::{BenchProcess, ProcessError};
use super::protocol::{BenchCommand, Contestant, Role, reject, write_result};
use super::pubsub::timed;

/// Numbers of entries and of rooms.
const CASES: [(usize, usize); 4] = [(1000, 1), (1000, 100), (10_000, 1), (10_000, 1000)];
const NODES: usize = 3;
/// Number of joins for each median.
const JOINS: u64 = 100;
const CONNECTED_WITHIN: Duration = Duration::from_secs(60);

type Watcher = tumen::node::Subscription<PresenceEvent<u64>>;

/// Results.
#[derive(Debug, Serialize)]
pub(crate) struct Figures {
    rounds: usize,
    threads: usize,
    load_average: Option<f64>,
    cases: Vec<Case>,
}

/// Times in microseconds.
#[derive(Debug, Serialize, Deserialize)]
struct Case {
    entries: usize,
    rooms: usize,
    /// Time per entry until all nodes know all entries, when they join in one burst.
    burst_us: f64,
    /// One further join, until all nodes know it.
    join_us: f64,
    /// A new watcher, until it has the list of its room.
    watch_us: f64,
    /// One join with as many watchers as a room has entries, until all of these have read it too.
    watched_join_us: f64,
}

/// Runs the benchmark for `rounds` rounds.
pub(crate) fn measure(rounds: usize, threads: usize) -> Result<Figures, ProcessError> {
    let mut figures = Figures { rounds, threads, load_average: load_average(), cases: Vec::new() };

    let mut first = BenchProcess::start(Contestant::Presence, Role::Caller, threads, None)?;
    let address: String = first.read_result()?;
    let mut others = Vec::new();
    for _ in 1..NODES {
        let mut other = BenchProcess::start(Contestant::Presence, Role::Echo, threads, Some(&address))?;
        let _: String = other.read_result()?;
        others.push(other);
    }
    for process in others.iter_mut().chain([&mut first]) {
        process.execute::<()>(&BenchCommand::Connect)?;
    }

    for (entries, rooms) in CASES {
        print_step(&format!("entries: {entries}, rooms: {rooms}"));
        let mut results: Vec<Case> = Vec::new();
        for _ in 0..rounds {
            results.push(first.execute(&BenchCommand::JoinRooms { entries, rooms })?);
        }
        let of = |time: fn(&Case) -> f64| round_to_hundredths(median(results.iter().map(time)));
        figures.cases.push(Case {
            entries,
            rooms,
            burst_us: of(|it| it.burst_us),
            join_us: of(|it| it.join_us),
            watch_us: of(|it| it.watch_us),
            watched_join_us: of(|it| it.watched_join_us),
        });
    }
    Ok(figures)
}

/// Founds a cluster, or joins the node at `to`.
pub(super) async fn run_commands(
    to: Option<String>,
    mut commands: mpsc::UnboundedReceiver<BenchCommand>,
) -> Result<(), OrderError> {
    let name = format!("node-{}", std::process::id());
    let mut builder = Node::builder("bench", name).memory_only(true).listen("127.0.0.1:0").partitions(1);
    if let Some(to) = to {
        builder = builder.join([to]);
    }
    let node = builder.start().await?;

    write_result(&Ok(node.address()))?;
    while let Some(command) = commands.recv().await {
        match command {
            BenchCommand::Connect => write_result(&wait_for_nodes(&node).await)?,
            BenchCommand::JoinRooms { entries, rooms } => {
                write_result(&run_case(&node, entries, rooms).await)?;
            }
            other => reject(other)?,
        }
    }
    Ok(())
}

async fn wait_for_nodes(node: &Node) -> Result<(), OrderError> {
    let begun = Instant::now();
    while node
        .snapshot()
        .is_none_or(|it| it.members.iter().filter(|it| it.status.may_serve()).count() < NODES)
    {
        if begun.elapsed() > CONNECTED_WITHIN {
            return Err(OrderError::failed("not all nodes have joined"));
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    Ok(())
}

async fn run_case(node: &Node, entries: usize, rooms: usize) -> Result<Case, OrderError> {
    let room = node.presence::<u64>("room/0")?;
    // The entries of the previous case leave first.
    room.await_visible().await?;

    let begun = Instant::now();
    let mut tracked = Vec::new();
    for number in 0..entries {
        tracked.push(
            node.presence::<u64>(format!("room/{}", number % rooms))?.track(format!("user-{number}"), 0)?,
        );
    }
    room.await_visible().await?;
    let burst_us = begun.elapsed().as_secs_f64() * 1e6 / entries as f64;

    let size = entries / rooms;
    let watch_us = timed(JOINS / 10, async |_| read_list(&room, size).await).await?.p50_us;
    let join_us = time_joins(&room, &mut []).await?;

    // These watchers begin in an empty room, which spares each of them the long list.
    let watched = node.presence::<u64>("watched")?;
    let mut watchers: Vec<Watcher> = (0..size).map(|_| watched.watch()).collect();
    for watcher in &mut watchers {
        watcher.next().await;
    }
    let watched_join_us = time_joins(&watched, &mut watchers).await?;

    Ok(Case { entries, rooms, burst_us, join_us, watch_us, watched_join_us })
}

async fn read_list(room: &Presence<u64>, size: usize) -> Result<(), OrderError> {
    match room.watch().next().await {
        Some(PresenceEvent::Present(list)) if list.len() == size => Ok(()),
        _ => Err(OrderError::failed("a watcher did not receive the whole list")),
    }
}

/// Returns the median time until all nodes know a join, and all watchers have read it.
async fn time_joins(room: &Presence<u64>, watchers: &mut [Watcher]) -> Result<f64, OrderError> {
    let mut guests = Vec::new();
    let times = timed(JOINS, async |number| {
        guests.push(room.track("guest", number)?);
        room.await_visible().await?;
        for watcher in &mut *watchers {
            if !matches!(watcher.next().await, Some(PresenceEvent::Joined(it)) if it.value == Some(number)) {
                return Err(OrderError::failed("a watcher has missed a join"));
            }
        }
        Ok(())
    });
    Ok(times.await?.p50_us)
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "entries  rooms  each join of a burst  one join  first list  one join with watchers")?;
        for Case { entries, rooms, burst_us, join_us, watch_us, watched_join_us } in &self.cases {
            writeln!(
                f,
                "{entries:7} {rooms:6} {burst_us:21.1} {join_us:9.0} {watch_us:11.0} {watched_join_us:23.0}"
            )?;
        }
        write!(f, "in µs, joins until all {NODES} nodes know them; medians of {} rounds", self.rounds)
    }
}
