//! The side of tumen and kameo in `python3 bench/compare overload`. `overload.erl` has the same constants and output.
//!
//! The first line of the output is the capacity in calls a second. Each further one is a call: its receiver, its planned start
//! and its duration in seconds, and its outcome.

use std::time::Duration;

use kameo::actor::Spawn;
use kameo::error::SendError;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tumen::{CallError, Error, Node};

use super::{Result, USAGE};

/// Time for which a handler waits, as for a database.
const WORK: Duration = Duration::from_millis(10);
const DEADLINE: Duration = Duration::from_secs(1);
/// Load of the quiet actor, as a part of its capacity.
const QUIET_LOAD: f64 = 0.5;
/// Number of calls that measure the capacity.
const TRIAL_CALLS: usize = 50;

pub(crate) async fn run(actor: &str, load: f64, seconds: f64) -> Result {
    let (busy, quiet) = start_pair(actor).await?;

    // The busy actor takes no part, so it meets its load unprepared.
    let mut trials = [Duration::ZERO; TRIAL_CALLS];
    for took in &mut trials {
        let begun = Instant::now();
        assert_eq!(quiet.call().await, "answered");
        *took = begun.elapsed();
    }
    // The median ignores the moments in which the other systems start.
    trials.sort_unstable();
    let capacity = 1.0 / trials[TRIAL_CALLS / 2].as_secs_f64();

    let (busy_calls, quiet_calls) = tokio::join!(
        arrive("busy", busy, capacity * load, seconds),
        arrive("quiet", quiet, capacity * QUIET_LOAD, seconds)
    );
    println!("{capacity}\n{busy_calls}\n{quiet_calls}");
    Ok(())
}

async fn start_pair(actor: &str) -> Result<(Receiver, Receiver)> {
    if actor == "kameo" {
        // Its default mailbox holds 64 messages.
        return Ok((Receiver::Kameo(InKameo::spawn(())), Receiver::Kameo(InKameo::spawn(()))));
    }

    let builder = Node::builder("bench", "server")
        .memory_only(true)
        .listen("127.0.0.1:0")
        .partitions(8)
        .replication(1)
        .call_deadline(DEADLINE);
    let node = builder.register::<InWorker>().register::<InChild>().register::<InEntity>().start().await?;
    node.ready().await?;
    assert_ne!(
        node.partition_for_key("busy")?.id,
        node.partition_for_key("quiet")?.id,
        "two workers need two partitions"
    );
    Ok((Receiver::start(&node, actor, "busy").await?, Receiver::start(&node, actor, "quiet").await?))
}

/// Starts calls at even intervals, whether or not replies come. Returns a line for each.
async fn arrive(name: &'static str, receiver: Receiver, rate: f64, seconds: f64) -> String {
    let begun = Instant::now();
    let mut calls = JoinSet::new();
    for start in (0..u32::MAX).map(|number| f64::from(number) / rate).take_while(|start| *start < seconds) {
        let planned = begun + Duration::from_secs_f64(start);
        sleep_until(planned).await;

        let receiver = receiver.clone();
        calls.spawn(async move {
            let outcome = receiver.call().await;
            format!("{name} {start} {} {outcome}", planned.elapsed().as_secs_f64())
        });
    }
    calls.join_all().await.join("\n")
}

#[derive(Clone)]
enum Receiver {
    Worker(tumen::WorkerRef<InWorker>),
    Child(tumen::ChildClient<InChild>),
    Entity(tumen::EntityRef<InEntity>),
    Kameo(kameo::actor::ActorRef<InKameo>),
}

impl Receiver {
    async fn start(node: &Node, actor: &str, key: &str) -> Result<Self> {
        match actor {
            "worker" => Ok(Self::Worker(node.worker::<InWorker>(key))),
            "child" => Ok(Self::Child(node.spawn_child::<InChild>(key, ()).await?)),
            "entity" => Ok(Self::Entity(node.entity::<InEntity>(key))),
            _ => Err(USAGE.into()),
        }
    }

    /// Returns the outcome.
    async fn call(&self) -> &'static str {
        let reply = match self {
            Self::Worker(worker) => worker.work().await,
            Self::Child(child) => child.work().await,
            Self::Entity(entity) => entity.work().await,
            Self::Kameo(actor) => return call_kameo(actor).await,
        };
        match reply {
            Ok(()) => "answered",
            Err(Error::Call(CallError::Overloaded)) => "refused",
            Err(Error::Call(CallError::Timeout { .. })) => "late",
            // On a busy machine the node can lose its lease for a moment.
            Err(_) => "failed",
        }
    }
}

async fn call_kameo(actor: &kameo::actor::ActorRef<InKameo>) -> &'static str {
    match timeout(DEADLINE, actor.ask(()).try_send()).await {
        Ok(Ok(())) => "answered",
        Ok(Err(SendError::MailboxFull(()))) => "refused",
        Err(_) => "late",
        Ok(Err(reason)) => panic!("{reason}"),
    }
}

#[derive(Default)]
struct InWorker(u64);

#[tumen::worker("worker")]
impl InWorker {
    async fn work(&mut self) {
        sleep(WORK).await;
        self.0 += 1;
    }
}

#[derive(Default)]
struct InChild(u64);

#[tumen::child("child")]
impl InChild {
    async fn work(&mut self) {
        sleep(WORK).await;
        self.0 += 1;
    }
}

#[derive(Default, Serialize, Deserialize)]
struct InEntity(u64);

#[tumen::entity("entity")]
impl InEntity {
    async fn work(&mut self) {
        sleep(WORK).await;
        self.0 += 1;
    }
}

struct InKameo;

impl kameo::Actor for InKameo {
    type Args = ();
    type Error = kameo::error::Infallible;

    async fn on_start((): (), _: kameo::actor::ActorRef<Self>) -> std::result::Result<Self, Self::Error> {
        Ok(Self)
    }
}

impl kameo::message::Message<()> for InKameo {
    type Reply = ();

    async fn handle(&mut self, (): (), _: &mut kameo::message::Context<Self, ()>) {
        sleep(WORK).await;
    }
}
