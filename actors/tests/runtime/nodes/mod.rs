//! Whole nodes for tests: their worker kinds and settings, and functions that start them and wait for them.

// Each test file uses a part of this module.
#![allow(dead_code, unreachable_pub, missing_docs)]

pub mod adder;
pub mod counting_child;
pub mod gatherer;
pub mod sides;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tumen_actors::calls::{Kinds, RunningWorker, WorkerFactory, WorkerInfo, WorkerKind};
use tumen_actors::clock::Clock;
use tumen_actors::cluster::consensus;
use tumen_actors::names::NameFailure;
use tumen_actors::names::children::child::ChildKinds;
use tumen_actors::names::registry::conflicts::Resolver;
use tumen_actors::node::{Runtime, Settings};
use tumen_actors::partitions::router::CallOptions;
use tumen_actors::replication::Pace;
use tumen_actors::supervision::Failure;
use tumen_actors::transport::{self, Cookie};
use tumen_core::cluster::health;
use tumen_core::cluster::membership::gossip;
use tumen_core::cluster::membership::loopback::Loopback;
use tumen_core::cluster::membership::sides::SplitPolicy;
use tumen_core::cluster::placement::coordinator;
use tumen_core::cluster::placement::snapshot::{GroupSpec, Mode};
use tumen_core::ids::{ClusterName, GroupId, Kind, NodeName};
use tumen_core::names::children::placement_registry::PlacementRegistry;
use tumen_core::partitioner::Partitioner;
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::supervision::Supervision;
use tumen_lab::network::SimulatedNetwork;

/// A worker that counts its messages and replies with its node, epoch and count.
pub struct Counter {
    info: WorkerInfo,
    count: u64,
}

impl RunningWorker for Counter {
    fn handle(&mut self, _: MessageId, body: Bytes) -> BoxFuture<'_, Reply> {
        Box::pin(async move {
            if body.as_ref() == b"panic" {
                panic!("as requested");
            }
            if body.as_ref() == b"wait" {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            self.count += 1;
            Ok(Bytes::from(format!("{} {} {}", self.info.node, self.info.fence.epoch, self.count)))
        })
    }
}

pub fn message() -> MessageId {
    MessageId::of("count")
}

pub fn kinds() -> Kinds {
    let start = Arc::new(|info: WorkerInfo| -> BoxFuture<'static, Result<Box<dyn RunningWorker>, Failure>> {
        Box::pin(async move { Ok(Box::new(Counter { info, count: 0 }) as Box<dyn RunningWorker>) })
    });
    let hosted = WorkerKind {
        name: Kind::new("counter").expect("valid"),
        messages: vec![(message(), "count")],
        queries: Vec::new(),
        mode: None,
        can_merge: false,
        streams_casts: false,
        self_contained: Vec::new(),
        state_type: None,
        has_start: false,
        supervision: Supervision::new(),
        factory: WorkerFactory::Unreplicated(start),
    };
    Kinds::new(vec![hosted]).expect("valid")
}

pub fn settings(world: &SimulatedNetwork, n: usize, seeds: &[usize], min_nodes: usize) -> Settings {
    let world = world.clone();
    let spec = GroupSpec {
        partitions: 16,
        replication: 2,
        strategy: "balanced".into(),
        mode: Mode::Async,
        partitioner: Partitioner::Hash,
        replicated: false,
    };
    // All nodes of a world are on one machine.
    let loopback = Loopback::new("world", "net");
    Settings {
        awaits_restore: false,
        name: name(n),
        cluster: ClusterName::new("test").expect("valid"),
        address: format!("127.0.0.1:{}", 7000 + n),
        listens_on: Some(loopback),
        http: None,
        zone: None,
        labels: Default::default(),
        weight: 100,
        is_caller: false,
        credentials: None,
        names: Default::default(),
        extension: None,
        supervisor: None,
        groups: vec![(GroupId::Users, spec)],
        seeds: seeds.iter().map(|n| format!("127.0.0.1:{}", 7000 + n)).collect(),
        discover: None,
        may_bootstrap: seeds.is_empty(),
        bootstrap_expect: 1,
        consistency: SplitPolicy::Majority,
        resolver: Resolver::default(),
        coordinator: coordinator::Config {
            min_nodes,
            loopback: Some(loopback),
            // These tests freeze and isolate nodes to have them replaced.
            silence_grace: Duration::ZERO,
            ..coordinator::Config::default()
        },
        membership: gossip::Config::default(),
        consensus: consensus::Settings::default(),
        data_dir: None,
        simulated_disk: None,
        is_findable: false,
        is_for_development: false,
        small_size: None,
        arbiter: None,
        own_lease: None,
        state_dir: None,
        runtime_dir: None,
        rejoin_grace: Duration::from_secs(60),
        stop_within: Duration::from_secs(5),
        capacity: tumen_actors::overload::capacity::Settings::default(),
        key_retention: Duration::from_secs(3600),
        pace: Pace::default(),
        strategies: Arc::new(Vec::new),
        child_kinds: ChildKinds::default(),
        rebalance_children_after: None,
        placements: PlacementRegistry::default(),
        clock: Clock::tokio(),
        health: health::Config::default(),
        connect: Box::new(move |greet| {
            Box::pin(async move { Ok(world.node(greet, Cookie::none(), transport::Settings::default())) })
        }),
    }
}

pub fn name(n: usize) -> NodeName {
    NodeName::new(&format!("node-{n}")).expect("valid")
}

/// Shows the nodes' logs if `TUMEN_LOG` is set, for example to `debug`.
pub fn show_logs() {
    if let Ok(filter) = std::env::var("TUMEN_LOG") {
        drop(tracing_subscriber::fmt().with_env_filter(filter).with_test_writer().try_init());
    }
}

pub async fn start(world: &SimulatedNetwork, n: usize, seeds: &[usize], min_nodes: usize) -> Runtime {
    Runtime::start(settings(world, n, seeds, min_nodes), kinds()).await.expect("valid")
}

/// Starts nodes with a replicated worker. Each partition has three replicas.
pub async fn replicated(world: &SimulatedNetwork, n: usize, mode: Mode) -> Vec<Runtime> {
    show_logs();
    let mut nodes = Vec::new();
    for at in 1..=n {
        let (seeds, min_nodes) = if at == 1 { (&[][..], n) } else { (&[1][..], 1) };
        nodes.push(start_replicated(world, at, seeds, min_nodes, mode).await);
    }
    all_ready(&nodes).await;
    // After this time all replicas count. The snapshot doesn't show that.
    tokio::time::sleep(Duration::from_secs(3)).await;
    nodes
}

pub async fn start_replicated(
    world: &SimulatedNetwork,
    n: usize,
    seeds: &[usize],
    min_nodes: usize,
    mode: Mode,
) -> Runtime {
    let mut settings = settings(world, n, seeds, min_nodes);
    replicate(&mut settings, mode);
    Runtime::start(settings, adder::kinds()).await.expect("valid")
}

/// Sets three replicas for each partition.
pub fn replicate(settings: &mut Settings, mode: Mode) {
    for (_, spec) in &mut settings.groups {
        (spec.replication, spec.mode, spec.replicated) = (3, mode, true);
    }
}

/// Waits until a condition holds, for a minute of virtual time at most.
pub async fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    for _ in 0..12_000 {
        if is_so() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    panic!("still not so: {what}");
}

pub async fn cluster(world: &SimulatedNetwork, n: usize) -> Vec<Runtime> {
    show_logs();
    let mut nodes = vec![start(world, 1, &[], n).await];
    for n in 2..=n {
        nodes.push(start(world, n, &[1], 1).await);
    }
    all_ready(&nodes).await;
    nodes
}

pub async fn all_ready(nodes: &[Runtime]) {
    until("all nodes are ready", || nodes.iter().all(|node| node.complete().is_ok())).await;
}

pub async fn three_vote(nodes: &[Runtime]) {
    let settled = |node: &Runtime| {
        let metrics = node.raft_metrics().borrow().clone();
        metrics.voters.len() == 3 && !metrics.joint
    };
    until("three nodes vote", || nodes.iter().all(settled)).await;
}

/// Waits until three nodes vote, in a cluster with more members.
pub async fn three_of_them_vote(nodes: &[Runtime]) {
    let settled = |node: &Runtime| node.voters().len() == 3;
    until("three nodes vote", || nodes.iter().all(settled)).await;
}

/// Converts the error of a call by name into that of a call by key. Panics if it has no equivalent.
pub fn of_call(err: NameFailure) -> CallError {
    match err {
        NameFailure::Call(failure) => failure.into(),
        other => panic!("{other}"),
    }
}

pub async fn call(node: &Runtime, key: &str) -> Reply {
    let options = CallOptions { within: Duration::from_secs(10), idempotent: true, ..CallOptions::default() };
    node.router().call(key.as_bytes(), message(), Bytes::new(), options).await
}

pub async fn call_all(node: &Runtime) -> Vec<String> {
    let mut responses = Vec::new();
    for n in 0..50 {
        let reply =
            call(node, &format!("user:{n}")).await.unwrap_or_else(|error| panic!("user:{n}: {error}"));
        responses.push(String::from_utf8(reply.to_vec()).expect("valid"));
    }
    responses
}
