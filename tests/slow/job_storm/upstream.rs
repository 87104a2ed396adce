//! A job that keeps one connection to an upstream service for each instance, while a release is broken, the service admits
//! connections slowly, bans a node, or is down.
//!
//! Doing nothing closes no working connection. So tumen may close one only if the next attempt succeeds, apart from the one
//! trial of a release. `RUST_LOG=info` shows the decisions and the attempts.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use tokio::time::{Instant, sleep};
use tumen::Builder;
use tumen::prelude::*;
use tumen::supervision::ActorId;
use tumen::tasks::TaskContext;
use tumen::testing::TestCluster;
use tumen_harness::storm_seeds;

use super::Form;
use crate::SECOND;
use crate::http_client::http;

/// What a deploy can change.
#[derive(Clone, Copy, Debug)]
struct Release {
    form: Form,
    count: u32,
    calls_ready: bool,
    has_wrong_address: bool,
}

#[derive(Default)]
struct Service {
    banned: Option<String>,
    is_down: bool,
    /// Set if the service admits one connection a second: the time of the next one.
    admits_at: Option<Instant>,
    /// The node of each open connection, by the name of its instance.
    connections: BTreeMap<String, String>,
    /// The instances whose last connection tumen has closed.
    closed: Vec<String>,
    /// The attempts that failed after tumen had closed a working connection.
    wasted: Vec<String>,
    /// The number of shards that each attempt has seen.
    counts: Vec<u32>,
}

type Upstream = Arc<Mutex<Service>>;

impl Service {
    fn serves(&self, node: &str) -> bool {
        !self.is_down && self.banned.as_deref() != Some(node)
    }

    fn connect(&mut self, name: &str, node: &str, release: Release) -> Result<()> {
        let was_closed = self.closed.iter().any(|it| it == name);
        self.closed.retain(|it| it != name);
        tracing::info!(name, node, was_closed, is_served = self.serves(node), "an attempt to connect");
        if release.has_wrong_address || !self.serves(node) {
            self.wasted.extend(was_closed.then(|| format!("{name} on {node}")));
            return Err(Error::failed("connection refused"));
        }

        if let Some(at) = &mut self.admits_at {
            if Instant::now() < *at {
                return Err(Error::failed("too many new connections"));
            }
            *at = Instant::now() + SECOND;
        }
        self.connections.insert(name.to_owned(), node.to_owned());
        Ok(())
    }
}

async fn keep_connection<T>(cx: TaskContext<T>, release: Release, count: u32) -> Result<()> {
    let upstream = Upstream::clone(&*cx.node_handle().resource()?);
    let name = cx.name().to_string();
    let node = cx.node_handle().name().to_string();
    sleep(SECOND / 200).await;
    upstream.lock().unwrap().counts.push(count);
    upstream.lock().unwrap().connect(&name, &node, release)?;
    let _open = scopeguard::guard((), |()| drop(upstream.lock().unwrap().connections.remove(&name)));
    if release.calls_ready {
        cx.ready();
    }

    while upstream.lock().unwrap().serves(&node) {
        if tokio::time::timeout(SECOND / 2, cx.stopping()).await.is_ok() {
            // A stopping node has to hand its instances over.
            if !cx.node_handle().runtime().is_stopping() {
                upstream.lock().unwrap().closed.push(name.clone());
            }
            return Ok(());
        }
        if release.form == Form::Scheduled {
            return Ok(());
        }
    }
    Err(Error::failed("connection closed"))
}

impl Release {
    fn setup(self, upstream: &Upstream) -> impl Fn(Builder) -> Builder + Send + Sync + use<> {
        let upstream = Arc::clone(upstream);
        move |node| {
            let node = node.partitions(1).provide(Arc::clone(&upstream));
            let node = match self.form {
                Form::Scheduled => {
                    return node.scheduled_task("job", 5 * SECOND, move |cx| keep_connection(cx, self, 1));
                }
                Form::Sharded => node.sharded_task("job", self.count, move |cx| {
                    let count = cx.shard().count();
                    keep_connection(cx, self, count)
                }),
                _ => node.singleton_task("job", move |cx| keep_connection(cx, self, 1)),
            };
            if self.calls_ready { node.task_ready_within("job", 10 * SECOND) } else { node }
        }
    }
}

struct Storm {
    cluster: TestCluster,
    upstream: Upstream,
    release: Release,
}

impl Storm {
    fn with<T>(&self, change: impl FnOnce(&mut Service) -> T) -> T {
        change(&mut self.upstream.lock().unwrap())
    }

    /// Checks that all instances work, and that tumen has closed at most `trials` connections in vain.
    fn check(&self, trials: usize) -> Result<(), String> {
        let wasted = self.with(|service| std::mem::take(&mut service.wasted));
        if wasted.len() > trials {
            return Err(format!("tumen closed working connections for {wasted:?}"));
        }

        let connections = self.with(|service| service.connections.clone());
        let expected = match self.release.form {
            Form::Sharded => self.release.count as usize,
            Form::Scheduled => return Ok(()),
            _ => 1,
        };
        if connections.len() == expected { Ok(()) } else { Err(format!("only {connections:?} are open")) }
    }

    fn check_spread(&self) -> Result<(), String> {
        let connections = self.with(|service| service.connections.clone());
        let has_share = |number: usize| {
            let own = connections.values().filter(|it| *it == self.cluster.node(number).name().as_str());
            own.count() >= self.release.count as usize / self.cluster.numbers().len()
        };
        if self.release.form != Form::Sharded || self.cluster.numbers().into_iter().all(has_share) {
            return Ok(());
        }
        Err(format!("the shards stay piled up: {connections:?}"))
    }

    async fn passes_probe(&self, node: usize) -> bool {
        for _ in 0..60 {
            if http(&self.cluster, node, "GET /ready?replicas=all&actors=tried", &[], "").await.0 == 200 {
                return true;
            }
            sleep(SECOND / 2).await;
        }
        false
    }

    async fn roll_out_broken_release(&self) -> Result<(), String> {
        let cluster = &self.cluster;
        cluster.deploy(Release { has_wrong_address: true, ..self.release }.setup(&self.upstream));
        let canary = cluster.add_node().await;
        // No run of a scheduled job has to be due during a rollout.
        if self.passes_probe(canary).await && self.release.form != Form::Scheduled {
            return Err("the broken release has passed".to_owned());
        }
        sleep(90 * SECOND).await;
        self.check(1)?;

        cluster.deploy(self.release.setup(&self.upstream));
        cluster.remove_node(canary).await;
        sleep(20 * SECOND).await;
        self.check(0)
    }

    async fn grow_with_slow_admission(&mut self) -> Result<(), String> {
        self.release.count *= 2;
        self.with(|service| service.admits_at = Some(Instant::now()));
        self.with(|service| service.counts.clear());
        self.cluster.deploy(self.release.setup(&self.upstream));
        self.cluster.rolling_restart().await;
        sleep(90 * SECOND).await;

        if !self.with(|service| service.counts.is_sorted()) {
            return Err("the set went back to its previous count".to_owned());
        }
        self.with(|service| service.admits_at = None);
        self.check(0)
    }

    async fn ban_a_node(&self) -> Result<(), String> {
        let hosts = self.cluster.any_node().admin().job("job").unwrap().nodes;
        let banned = hosts.get(self.cluster.random(hosts.len().max(1))).ok_or("the job has no node")?;
        self.with(|service| service.banned = Some(banned.clone()));
        sleep(90 * SECOND).await;
        self.check(0)?;

        let node = self.cluster.any_node();
        let health = format!("{:?}", node.health().reasons);
        if self.release.form == Form::Sharded && !health.contains(banned) {
            return Err(format!("health doesn't name {banned}: {health}"));
        }

        self.with(|service| service.banned = None);
        // Only a set has a report, and so something to restart.
        let restarted = node.admin().restart_actor(ActorId::kind("job")).await;
        sleep(40 * SECOND).await;
        self.check(0)?;
        self.check_spread().map_err(|problem| format!("{problem}, after {restarted:?}"))
    }

    async fn outage(&self) -> Result<(), String> {
        self.with(|service| service.is_down = true);
        sleep(SECOND * (1 + self.cluster.random(20) as u32)).await;
        self.with(|service| service.is_down = false);
        sleep(90 * SECOND).await;
        self.check(0)?;
        self.check_spread()
    }
}

async fn run_storm(seed: u64) -> Result<(), String> {
    let form = [Form::Sharded, Form::Singleton, Form::Sharded, Form::Scheduled][(seed / 2 % 4) as usize];
    let release = Release { form, count: 4, calls_ready: seed % 3 == 1, has_wrong_address: false };
    let upstream = Upstream::default();
    let builder = match seed % 2 {
        0 => TestCluster::new(3).disks(),
        _ => TestCluster::new(2).fleet().arbiter(),
    };
    let cluster = builder.seed(seed).start(release.setup(&upstream)).await;
    sleep(20 * SECOND).await;

    let mut storm = Storm { cluster, upstream, release };
    let mut steps = vec!["a broken release", "slow admission", "a ban", "an outage"];
    while !steps.is_empty() {
        let step = steps.remove(storm.cluster.random(steps.len()));
        tracing::info!(step, "the next step begins");
        let result = match step {
            "a broken release" => storm.roll_out_broken_release().await,
            "slow admission" => storm.grow_with_slow_admission().await,
            "a ban" => storm.ban_a_node().await,
            _ => storm.outage().await,
        };
        result.map_err(|problem| format!("{form:?}, {step}: {problem}"))?;
    }
    Ok(())
}

#[tokio::test]
async fn no_decision_closes_a_working_connection_in_vain() {
    let _logs = crate::show_logs();
    let seeds = storm_seeds(1, 48);
    let mut failures = Vec::new();
    // Even the shortest run has a set and a singleton, on disks and on pods.
    for seed in seeds.start..seeds.end.max(seeds.start + 4) {
        if let Err(problem) = run_storm(seed).await {
            failures.push(format!("seed {seed}: {problem}"));
        }
    }
    assert!(failures.is_empty(), "{} seeds failed: {failures:#?}", failures.len());
}

#[tokio::test]
async fn an_operators_rebalance_tries_a_banned_node_once_and_names_it() {
    let release = Release { form: Form::Sharded, count: 4, calls_ready: false, has_wrong_address: false };
    let upstream = Upstream::default();
    let cluster = TestCluster::new(3).seed(1).disks().start(release.setup(&upstream)).await;
    let storm = Storm { cluster, upstream, release };
    sleep(20 * SECOND).await;
    storm.with(|service| service.banned = Some("node-1".to_owned()));
    sleep(20 * SECOND).await;

    let node = storm.cluster.node(0);
    crate::assert_fails(node.admin().rebalance_children().await, "do not start on node-1");
    storm.check(1).unwrap();

    storm.with(|service| service.banned = None);
    node.admin().rebalance_children().await.unwrap();
    sleep(10 * SECOND).await;
    storm.check(0).unwrap();
    storm.check_spread().unwrap();
}
