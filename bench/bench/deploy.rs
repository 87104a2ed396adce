//! `bench deploy`: what callers and children notice while each of three nodes is replaced.
//!
//! ```text
//!  start children ─▶ begin calls ─▶ three times: stop and join, or join and stop ─▶ until even and calm ─▶ end calls
//! ```

mod calls;
pub(super) mod nodes;

use std::fmt;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde::Serialize;
use serde::de::DeserializeOwned;

use self::calls::Calls;
use self::nodes::{Children, Order, Tally};
use super::measuring::{print_step, round_to_hundredths};
use super::processes::{BenchProcess, ProcessError};
use super::protocol::{BenchCommand, Contestant, Role};

const NODES: usize = 3;
/// Time after a deploy at which the spread is read at the latest.
const EVEN_WITHIN: Duration = Duration::from_secs(60);
/// It is read earlier if no child has started for this long, and no node is further than [`EVEN_PERCENT`] from its share.
const CALM_FOR: Duration = Duration::from_secs(3);
const EVEN_PERCENT: f64 = 10.0;

/// The size of a run.
#[derive(Clone, Copy)]
pub(crate) struct Options {
    /// Number of children whose start needs a connection of their node's pool.
    pub(crate) pooled_children: u64,
    /// Number of children that start concurrently.
    pub(crate) children: u64,
    /// Time for which a new node is ready before the deploy continues.
    pub(crate) min_ready: Duration,
    pub(crate) threads: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Strategy {
    Rolling,
    Surge,
}

/// The results of each deploy.
#[derive(Debug, Serialize)]
pub(crate) struct Figures(Vec<Deploy>);

#[derive(Debug, Serialize)]
struct Deploy {
    strategy: Strategy,
    children: Children,
    calls: Calls,
    /// Longest time from a child's last hook to the end of its next start.
    longest_pause_ms: u64,
    failed_starts: u64,
    moves_per_child: f64,
    longest_stop_s: f64,
    /// Number of children on each node.
    spread: Vec<u64>,
    /// Largest distance of a node from its share.
    off_share_percent: f64,
    /// Time from the end of the deploy until the spread was read.
    spread_after_s: f64,
}

struct Server {
    process: BenchProcess,
    address: String,
}

struct Cluster {
    options: Options,
    /// The oldest is first.
    servers: Vec<Server>,
    stopped: Vec<Tally>,
    longest_stop: Duration,
}

/// Runs both deploys with both sorts of children, each on a new cluster.
///
/// # Errors
/// A child process cannot be started, or it fails.
pub(crate) fn measure(options: Options) -> Result<Figures, ProcessError> {
    let pooled = Children { count: options.pooled_children, is_pooled: true };
    let plain = Children { count: options.children, is_pooled: false };

    let mut deploys = Vec::new();
    for children in [pooled, plain].into_iter().filter(|children| children.count > 0) {
        for strategy in [Strategy::Rolling, Strategy::Surge] {
            print_step(&format!("{strategy:?} deploy of {children}"));
            deploys.push(measure_deploy(options, children, strategy)?);
        }
    }
    Ok(Figures(deploys))
}

fn measure_deploy(options: Options, children: Children, strategy: Strategy) -> Result<Deploy, ProcessError> {
    let mut cluster =
        Cluster { options, servers: Vec::new(), stopped: Vec::new(), longest_stop: Duration::ZERO };
    for _ in 0..NODES {
        cluster.add_server()?;
    }
    let mut caller = cluster.join(Role::Caller)?.process;
    execute::<f64>(&mut caller, Order::Start(children))?;
    let starts_before = starts(&cluster.settle(children)?);

    execute::<()>(&mut caller, Order::BeginCalls(children))?;
    for _ in 0..NODES {
        cluster.replace_oldest(strategy)?;
    }
    let deployed_at = Instant::now();
    let present = cluster.settle(children)?;
    let spread_after_s = round_to_hundredths(deployed_at.elapsed().as_secs_f64());

    let all = [&present[..], &cluster.stopped[..]].concat();
    Ok(Deploy {
        strategy,
        children,
        calls: execute(&mut caller, Order::EndCalls)?,
        longest_pause_ms: all.iter().map(|tally| tally.longest_pause_ms).max().unwrap_or_default(),
        failed_starts: all.iter().map(|tally| tally.failed_starts).sum(),
        moves_per_child: round_to_hundredths((starts(&all) - starts_before) as f64 / children.count as f64),
        longest_stop_s: round_to_hundredths(cluster.longest_stop.as_secs_f64()),
        spread: present.iter().map(|tally| tally.running).collect(),
        off_share_percent: off_share_percent(&present, children),
        spread_after_s,
    })
}

impl Cluster {
    /// Starts a node, and waits until it is ready.
    fn join(&self, role: Role) -> Result<Server, ProcessError> {
        let seed = self.servers.last().map(|server| server.address.as_str());
        let mut process = BenchProcess::start(Contestant::Deploy, role, self.options.threads, seed)?;
        Ok(Server { address: process.read_result()?, process })
    }

    fn add_server(&mut self) -> Result<(), ProcessError> {
        self.servers.push(self.join(Role::Echo)?);
        Ok(())
    }

    fn replace_oldest(&mut self, strategy: Strategy) -> Result<(), ProcessError> {
        if strategy == Strategy::Rolling {
            self.stop_oldest()?;
        }
        self.add_server()?;
        sleep(self.options.min_ready);
        if strategy == Strategy::Surge {
            self.stop_oldest()?;
        }
        Ok(())
    }

    fn stop_oldest(&mut self) -> Result<(), ProcessError> {
        let mut server = self.servers.remove(0);
        let begun = Instant::now();
        self.stopped.push(execute(&mut server.process, Order::Stop)?);
        self.longest_stop = self.longest_stop.max(begun.elapsed());
        Ok(())
    }

    /// Waits until the nodes are even and calm, at most for [`EVEN_WITHIN`].
    fn settle(&mut self, children: Children) -> Result<Vec<Tally>, ProcessError> {
        let begun = Instant::now();
        loop {
            let before = self.tallies()?;
            sleep(CALM_FOR);
            let after = self.tallies()?;

            let is_even = off_share_percent(&after, children) <= EVEN_PERCENT;
            if (is_even && starts(&before) == starts(&after)) || begun.elapsed() >= EVEN_WITHIN {
                return Ok(after);
            }
        }
    }

    fn tallies(&mut self) -> Result<Vec<Tally>, ProcessError> {
        self.servers.iter_mut().map(|server| execute(&mut server.process, Order::Tally)).collect()
    }
}

fn execute<T: DeserializeOwned>(process: &mut BenchProcess, order: Order) -> Result<T, ProcessError> {
    process.execute(&BenchCommand::Deploy(order))
}

fn starts(tallies: &[Tally]) -> u64 {
    tallies.iter().map(|tally| tally.starts).sum()
}

fn off_share_percent(tallies: &[Tally], children: Children) -> f64 {
    let share = children.count as f64 / NODES as f64;
    let distances = tallies.iter().map(|tally| (tally.running as f64 - share).abs());
    round_to_hundredths(100.0 * distances.fold(0.0, f64::max) / share)
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.iter().map(Deploy::to_string).collect::<Vec<_>>().join("\n"))
    }
}

impl fmt::Display for Deploy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Calls { made, failed, slowest_ms, first_error } = &self.calls;
        writeln!(f, "{:?} deploy of {}", self.strategy, self.children)?;
        writeln!(f, "  failed calls: {failed} of {made}; slowest call: {slowest_ms} ms")?;
        if let Some(error) = first_error {
            writeln!(f, "  first error: {error}")?;
        }
        writeln!(
            f,
            "  longest pause of a child: {} ms; longest stop of a node: {:.1} s",
            self.longest_pause_ms, self.longest_stop_s
        )?;
        writeln!(
            f,
            "  moves for each child: {:.2}; failed starts: {}",
            self.moves_per_child, self.failed_starts
        )?;
        write!(
            f,
            "  spread {:.0} s later: {:?}, at most {:.1} % from the share",
            self.spread_after_s, self.spread, self.off_share_percent
        )
    }
}
