//! One node of `bench names` and `bench children`, which carries out orders.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::mpsc;
use tumen::Node;
use tumen::names::echo::{Echo, Say};
use tumen_actors::task;
use tumen_core::cluster::placement::snapshot::GroupPlan;
use tumen_core::names::{ActorAddress, Name, directory_of};
use tumen_demo::millis;

use crate::bench::children::shards;
use crate::bench::load::for_each_number;
use crate::bench::order_error::OrderError;
use crate::bench::protocol::{BenchCommand, reject, write_result};

/// Timeout of a claim or a start.
pub(in crate::bench) const WITHIN: Duration = Duration::from_secs(60);
/// Polling interval.
const POLL_EVERY: Duration = Duration::from_micros(200);
/// A cluster is settled when its snapshot has not changed for this long.
const SETTLED_AFTER: Duration = Duration::from_millis(300);
/// Number of names fetched before each timed batch of lookups.
const BATCH_LEN: usize = 64;

#[derive(Clone)]
struct Client {
    node: Node,
    address: ActorAddress,
}

/// Founds a cluster, or joins the node at `to`, then carries out orders.
pub(in crate::bench) async fn run_commands(
    to: Option<String>,
    mut commands: mpsc::UnboundedReceiver<BenchCommand>,
) -> Result<(), OrderError> {
    let name = to.as_ref().map_or_else(|| "node-1".to_owned(), |_| format!("node-{}", std::process::id()));
    // Lost replicas are rebuilt immediately, because killed nodes never return here.
    let builder = Node::builder("bench", name).memory_only(true).listen("127.0.0.1:0").replication(3).echo();
    let builder = builder.rebuild_after(Duration::ZERO).shards::<Echo>(shards::SET, 0, String::new());
    let builder = match to {
        Some(to) => builder.join([to]),
        None => builder,
    };
    let node = builder.start().await?;

    let address = node.runtime().names().host(|delivery| delivery.reply(Ok(Bytes::new())));
    let client = Client { node, address };
    write_result(&Ok(client.node.address()))?;

    while let Some(command) = commands.recv().await {
        match command {
            BenchCommand::Connect => write_result(&client.wait_until_ready().await)?,
            BenchCommand::Register { from, count, outstanding } => {
                let claim = |client: Client, number| async move { client.claim(number).await };
                write_result(&for_each_number(&client, from..from + count, outstanding, claim).await)?;
            }
            BenchCommand::Start { from, count, outstanding } => {
                let start = |client: Client, number| async move { client.start(number).await };
                write_result(&for_each_number(&client, from..from + count, outstanding, start).await)?;
            }
            BenchCommand::Await { names } => write_result(&client.wait_for_names(names).await)?,
            BenchCommand::Whole { nodes } => write_result(&client.wait_until_complete(nodes).await)?,
            BenchCommand::LookUp { names, times } => write_result(&client.look_up(names, times))?,
            BenchCommand::Where { child } => write_result(&client.locate(child).await)?,
            BenchCommand::Kill { process, from, count } => {
                write_result(&client.kill(process, from, count).await)?;
            }
            BenchCommand::Move { child } => write_result(&client.relocate(child).await)?,
            BenchCommand::Resize { count } => write_result(&shards::resize(&client.node, count).await)?,
            BenchCommand::KillShards { process } => write_result(&shards::kill(&client.node, process).await)?,
            other => reject(other)?,
        }
    }
    Ok(())
}

pub(in crate::bench) fn kill_process(process: u32) -> Result<(), OrderError> {
    let pid =
        rustix::process::Pid::from_raw(process as i32).ok_or_else(|| OrderError::failed("no process"))?;
    Ok(rustix::process::kill_process(pid, rustix::process::Signal::KILL).map_err(std::io::Error::from)?)
}

fn name(number: u64) -> Name {
    Name::new(format!("user/{number:08}")).expect("short")
}

impl Client {
    async fn wait_until_ready(&self) -> Result<(), OrderError> {
        match tokio::time::timeout(WITHIN, self.node.ready()).await {
            Ok(ready) => Ok(ready?),
            Err(_) => self.node.not_ready().map_or(Ok(()), |reason| {
                Err(OrderError::Failed(format!("not ready after {WITHIN:?}: {reason}")))
            }),
        }
    }

    async fn claim(&self, number: u64) -> Result<(), OrderError> {
        let claimed =
            self.node.runtime().names().claim(self.address.actor, &name(number), Bytes::new(), WITHIN).await;
        claimed
            .map(drop)
            .map_err(|err| OrderError::Failed(format!("cannot register {}: {err}", name(number))))
    }

    async fn start(&self, number: u64) -> Result<(), OrderError> {
        self.node.spawn_child::<Echo>(name(number).as_bytes(), String::new()).await?;
        Ok(())
    }

    async fn wait_for_names(&self, names: usize) -> Result<(), OrderError> {
        let begun = Instant::now();
        while self.node.runtime().names().table().len() < names {
            if begun.elapsed() > WITHIN {
                return Err(OrderError::Failed(format!("{names} names are not visible after {WITHIN:?}")));
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
        Ok(())
    }

    async fn wait_until_complete(&self, nodes: usize) -> Result<(), OrderError> {
        let begun = Instant::now();
        let is_complete = || {
            let Some(snapshot) = self.node.snapshot() else { return false };
            let serving = snapshot.members.iter().filter(|member| member.status.may_serve()).count();
            let has_all = |group: &GroupPlan| {
                let replicas = nodes.min(group.spec.replication as usize);
                group.assignments.iter().all(|it| !group.spec.replicated || it.members.len() == replicas)
            };
            serving == nodes
                && snapshot.groups.iter().all(has_all)
                && self.node.runtime().voters().len() == nodes
        };

        // After all replicas exist, primaries may still move to their intended nodes.
        let snapshot_version = || self.node.snapshot().map(|plan| (plan.version, plan.steps));
        let mut settled = (snapshot_version(), Instant::now());
        while !is_complete() || settled.1.elapsed() < SETTLED_AFTER {
            if settled.0 != snapshot_version() {
                settled = (snapshot_version(), Instant::now());
            }
            if begun.elapsed() > WITHIN {
                return Err(OrderError::Failed(format!(
                    "the cluster does not have all replicas after {WITHIN:?}"
                )));
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
        Ok(())
    }

    /// Time of a lookup, and of one in a `HashMap` with as many names, in nanoseconds.
    fn look_up(&self, names: u64, times: u64) -> Result<(f64, f64), OrderError> {
        let all: Vec<Name> = (0..names).map(name).collect();
        let plain: HashMap<&[u8], u64> = all.iter().map(Name::as_bytes).zip(0..).collect();
        let lookup_ns =
            time_lookups(&all, times, |name| self.node.lookup(name.as_bytes()).ok().flatten().is_some())?;
        Ok((lookup_ns, time_lookups(&all, times, |name| plain.contains_key(name.as_bytes()))?))
    }

    /// Waits until a child runs. Returns its node, and the node with the primary of its directory.
    async fn locate(&self, child: u64) -> Result<(String, String), OrderError> {
        let begun = Instant::now();
        let found = loop {
            match self.node.runtime().names().lookup(&name(child)) {
                Some(found) => break found,
                None if begun.elapsed() < WITHIN => tokio::time::sleep(POLL_EVERY).await,
                None => return Err(OrderError::Failed(format!("child {child} is not running"))),
            }
        };
        let snapshot = self.node.snapshot().ok_or_else(|| OrderError::failed("there is no snapshot"))?;
        let (primary, _) = snapshot
            .primary_of(directory_of(&name(child)))
            .ok_or_else(|| OrderError::failed("the directory of the child has no primary"))?;
        Ok((found.holder.node.node.to_string(), primary.node.to_string()))
    }

    /// Kills a process and waits until its children reply from other nodes. Returns their number, and the milliseconds until
    /// the last of them replied.
    async fn kill(&self, process: u32, from: u64, count: u64) -> Result<(u64, f64), OrderError> {
        let node = format!("node-{process}");
        let runs_there = |number: &u64| {
            let found = self.node.runtime().names().lookup(&name(*number));
            found.is_some_and(|found| found.holder.node.node.as_str() == node)
        };
        let affected: Vec<u64> = (from..from + count).filter(runs_there).collect();
        let begun = Instant::now();
        kill_process(process)?;
        let waits = affected.iter().map(|number| {
            let client = self.clone();
            let number = *number;
            let node = node.clone();
            task::spawn(async move { client.wait_for_reply_elsewhere(number, &node).await })
        });
        let waits: Vec<_> = waits.collect();
        for task in waits {
            task.await??;
        }
        Ok((affected.len() as u64, millis(begun.elapsed())))
    }

    async fn wait_for_reply_elsewhere(&self, number: u64, previous_node: &str) -> Result<(), OrderError> {
        let begun = Instant::now();
        loop {
            match self.call_child(number).await {
                Ok(node) if node != previous_node => return Ok(()),
                Ok(_) | Err(_) if begun.elapsed() < WITHIN => tokio::time::sleep(POLL_EVERY).await,
                Ok(_) => {
                    return Err(OrderError::Failed(format!(
                        "child {number} still replies from its former node"
                    )));
                }
                Err(err) => return Err(err),
            }
        }
    }

    /// Returns the node from which the child replies.
    async fn call_child(&self, number: u64) -> Result<String, OrderError> {
        let child = self.node.child::<Echo>(name(number).as_bytes());
        let reply = child.call(Say { text: String::new() }).await?;
        Ok(reply.node)
    }

    /// Moves a child while calling it continuously. Returns the longest wait for a reply in milliseconds.
    async fn relocate(&self, number: u64) -> Result<f64, OrderError> {
        let before = self.call_child(number).await?;
        let mover = (self.node.clone(), name(number));
        let moving = task::spawn(async move {
            tokio::time::sleep(Duration::from_millis(20)).await;
            mover.0.admin().move_child(mover.1.as_bytes()).await
        });
        let begun = Instant::now();
        let mut longest = Duration::ZERO;
        let mut last = Instant::now();
        let mut moved_at: Option<Instant> = None;
        while moved_at.is_none_or(|at| at.elapsed() < Duration::from_millis(50)) {
            let node = self.call_child(number).await?;
            longest = longest.max(last.elapsed());
            last = Instant::now();
            if node != before && moved_at.is_none() {
                moved_at = Some(last);
            }
            if begun.elapsed() > WITHIN {
                return Err(OrderError::Failed(format!("child {number} did not move")));
            }
        }
        moving.await??;
        Ok(millis(longest))
    }
}

/// Time to find one of these names in nanoseconds, in an order that defeats the caches. The names are fetched beforehand, so
/// that fetching them is not timed.
fn time_lookups(all: &[Name], times: u64, find: impl Fn(&Name) -> bool) -> Result<f64, OrderError> {
    let mut took = Duration::ZERO;
    let mut found = 0_u64;
    let mut at = 0_usize;
    let mut batch: Vec<Name> = Vec::with_capacity(BATCH_LEN);
    for _ in 0..times / BATCH_LEN as u64 {
        batch.clear();
        for _ in 0..BATCH_LEN {
            at = (at + 7_919) % all.len();
            batch.push(all[at].clone());
        }
        let begun = Instant::now();
        found += batch.iter().map(|name| u64::from(find(name))).sum::<u64>();
        took += begun.elapsed();
    }
    let times = times / BATCH_LEN as u64 * BATCH_LEN as u64;
    if found == times {
        Ok(took.as_nanos() as f64 / times as f64)
    } else {
        Err(OrderError::Failed(format!("{} of {times} lookups found nothing", times - found)))
    }
}
