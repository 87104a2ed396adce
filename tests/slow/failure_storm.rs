//! A storm in which the application's code panics, fails, hangs and is slow in every hook and handler, combined with
//! node faults. While calls keep failing, health names their kind. Afterwards every actor runs exactly once, without an
//! operator.
//!
//! A seed aims at each hook of each kind, and four consecutive ones do so with each effect. `TUMEN_SEEDS` and
//! `TUMEN_FIRST_SEED` select the seeds.

mod application;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use tracing_subscriber::EnvFilter;
use tumen::ChildSpec;
use tumen::health::Reason;
use tumen::names::Restart;
use tumen::prelude::*;
use tumen::testing::{Hook, Injected, Injection, TestCluster};

use self::application::{Account, HANDLED, Job, TICKS};
use crate::SECOND;

const PARTITIONS: u32 = 3;
const KEYS: [&str; 3] = ["a", "b", "c"];
const KINDS: [&str; 6] = ["cache", "ledger", "account", "job", "clock", "DeskMsg"];
const HOOKS: [Hook; 5] = [Hook::Start, Hook::Message, Hook::Timer, Hook::HandOver, Hook::Stop];
/// Longest time for which all calls of a client may fail without a reason in health. That takes three late replies,
/// each of a handler that is almost stuck.
const EXPLAINED_WITHIN: Duration = Duration::from_secs(30);
/// Longest time for which health reports an actor's restarts after the last one. Only time shows that a slow loop has
/// stopped.
const RESTARTS_SHOWN_FOR: Duration = Duration::from_secs(600);

messages! {
    Add(u64) -> ();
    Record(u64) -> ();
    List -> Vec<u64>;
    Tick -> ();
}

struct Storm<const LIMITED: bool> {
    cluster: TestCluster,
    begun: Instant,
    last_number: Cell<u64>,
    /// The numbers whose calls have succeeded.
    confirmed: RefCell<Vec<u64>>,
    /// The numbers whose errors said that nothing changed.
    refused: RefCell<Vec<u64>>,
    /// The kinds whose handlers return an injected error now. That is the application's response, not a health problem.
    rejecting: RefCell<Vec<&'static str>>,
    last_failure: RefCell<Option<String>>,
}

#[test]
fn health_explains_failing_calls_and_everything_runs_once_afterwards() {
    let logs = tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::from_default_env())
        .without_time()
        .with_test_writer();
    let _logs = tracing::subscriber::set_default(logs.finish());
    let fails = |&seed: &u64| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let run = || match seed % 3 {
            1 => runtime.block_on(Box::pin(Storm::<true>::run(seed))),
            _ => runtime.block_on(Box::pin(Storm::<false>::run(seed))),
        };
        std::panic::catch_unwind(AssertUnwindSafe(run)).is_err()
    };
    let failed: Vec<u64> = tumen_harness::storm_seeds(0, 20).filter(fails).collect();
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
}

#[tokio::test]
async fn health_names_handlers_that_are_too_slow_for_their_calls_and_not_stuck() {
    let storm = Storm::<false>::start(0).await;
    storm.cluster.inject(Injection::slow(6 * SECOND).hook(Hook::Message));
    let node = storm.cluster.node(0);
    let client = async |kind: &'static str| {
        for _ in 0..3 {
            // No call waits behind another.
            sleep(2 * SECOND).await;
            let result = match kind {
                "job" => node.call_name("a", Add(0)).await,
                "DeskMsg" => node.call_name("desk", Add(0)).await,
                _ => storm.call(kind, "a", 0).await,
            };
            assert!(result.is_err(), "{kind}");
        }
        sleep(3 * SECOND).await;
        let troubled = node.admin().troubled_actors();
        assert!(troubled.iter().any(|actor| actor.kind == kind), "{kind}: {troubled:?}");
    };
    tokio::select! {
        biased;
        _ = join_all(["cache", "ledger", "account", "job", "DeskMsg"].map(client)) => {}
        () = application::supervise_desk(&storm.cluster, false) => {}
    }
}

fn is_about_past_restarts(reason: &Reason) -> bool {
    matches!(reason, Reason::WorkFailing { details, .. } if details.iter().all(|it| it.starts_with("restart ")))
}

impl<const LIMITED: bool> Storm<LIMITED> {
    async fn start(seed: u64) -> Self {
        HANDLED.take();
        let builder = TestCluster::new(3).seed(seed);
        let builder = if seed % 5 < 2 { builder } else { builder.disks() };
        let storm = Self {
            begun: Instant::now(),
            // Most faults outlast this grace, and some don't.
            cluster: builder
                .start(|node| application::setup::<LIMITED>(node).silence_grace(SECOND / 2))
                .await,
            last_number: Cell::new(0),
            confirmed: RefCell::default(),
            refused: RefCell::default(),
            rejecting: RefCell::default(),
            last_failure: RefCell::default(),
        };
        for name in KEYS {
            let spec = ChildSpec::new().restart(Restart::Transient);
            storm.cluster.node(0).start_child_with::<Job<LIMITED, false>>(name, (), spec).await.unwrap();
        }
        storm
    }

    async fn run(seed: u64) {
        let storm = Self::start(seed).await;
        let mut clients = vec![storm.client("clock", "clock"), storm.client("DeskMsg", "desk")];
        for kind in &KINDS[..4] {
            clients.extend(KEYS.map(|key| storm.client(kind, key)));
        }
        let rounds = async {
            for round in 0..HOOKS.len() {
                storm.round(round).await;
            }
            storm.assert_everything_runs_once().await;
        };
        tokio::select! {
            biased;
            () = Box::pin(rounds) => {}
            _ = join_all(clients) => {}
            () = application::supervise_desk(&storm.cluster, LIMITED) => {}
        }
        storm.assert_each_message_counts_once().await;
        storm.cluster.assert_invariants();
    }

    /// Injects one failure into each kind, and makes all hooks run.
    async fn round(&self, round: usize) {
        let cluster = &self.cluster;
        sleep(2 * SECOND).await;
        let restarted = cluster.random(3);
        let injected: Vec<_> = (0..KINDS.len()).map(|nth| self.inject(round, nth, restarted)).collect();
        let faults = async {
            // The directory may be unreachable.
            drop(cluster.any_node().admin().move_child("clock").await);
            cluster.restart(restarted).await;
            cluster.settle().await;
            cluster.random_fault().await;
        };
        // A node is not ready while one of its workers fails to start, so the cluster may settle only after this.
        let failures = async {
            sleep(EXPLAINED_WITHIN + 8 * SECOND).await;
            cluster.end_failures();
            self.rejecting.take();
        };
        tokio::join!(faults, failures);
        let hits: Vec<_> = injected.iter().map(Injected::hits).collect();
        assert!(hits.iter().any(|hits| *hits > 0), "round {round} hit nothing");
        eprintln!("round {round}: hits {hits:?}");
    }

    fn inject(&self, round: usize, nth: usize, restarted: usize) -> Injected {
        let cluster = &self.cluster;
        let kind = KINDS[nth];
        let seed = cluster.seed() as usize;
        // The stride changes which hooks of different kinds meet.
        let hook = match (kind, HOOKS[(round + nth * (1 + seed / 4)) % HOOKS.len()]) {
            ("DeskMsg", _) => Hook::Message,
            ("cache" | "account", Hook::HandOver) => Hook::Stop,
            (_, hook) => hook,
        };
        let injection = match (seed + round + nth / 2) % 4 {
            0 => Injection::panic(),
            1 => Injection::hang(),
            2 => Injection::slow(Duration::from_millis([700, 1300, 4000, 7000, 12_000][cluster.random(5)])),
            _ => {
                self.rejecting.borrow_mut().extend((hook == Hook::Message).then_some(kind));
                Injection::error()
            }
        };
        let injection = match cluster.random(4) {
            0 => injection.node(restarted),
            1 => injection.one_in(2),
            _ => injection,
        };
        if hook == Hook::Start {
            cluster.inject(Injection::panic().kind(kind).hook(Hook::Message).times(2));
        }
        cluster.inject(injection.kind(kind).hook(hook))
    }

    /// Calls one actor again and again. Never returns.
    async fn client(&self, kind: &'static str, key: &str) {
        let mut explained_at = Instant::now();
        loop {
            sleep(SECOND).await;
            let number = self.next_number();
            let Err(reason) = self.call(kind, key, number).await else {
                self.confirmed.borrow_mut().push(number);
                explained_at = Instant::now();
                continue;
            };
            if matches!(&reason, Error::Call(reason) if !reason.maybe_changed()) {
                self.refused.borrow_mut().push(number);
            }
            let node = self.cluster.any_node();
            let troubled = node.admin().troubled_actors();
            let health = node.health();
            let is_named = !health.reasons.is_empty() && troubled.iter().any(|actor| actor.kind == kind);
            let is_answer =
                self.rejecting.borrow().contains(&kind) && reason.to_string().contains("injected error");
            if is_named || is_answer {
                explained_at = Instant::now();
            }
            let failure = format!("at {:.1?}, {kind} {key}: {reason}", self.begun.elapsed());
            tracing::info!(failure);
            assert!(
                explained_at.elapsed() < EXPLAINED_WITHIN,
                "calls keep failing {failure}; health is {:?} with {troubled:?}",
                health.status
            );
            self.last_failure.replace(Some(failure));
        }
    }

    async fn call(&self, kind: &str, key: &str, number: u64) -> Result<()> {
        let node = self.cluster.any_node();
        match kind {
            "cache" => node.call(key, Add(number)).await,
            "ledger" => node.call(key, Record(number)).await,
            "account" => node.entity::<Account<LIMITED>>(key).call(Add(number)).await,
            _ => {
                let cast = self.next_number();
                if node.cast_name(key, Add(cast)).is_err() {
                    self.refused.borrow_mut().push(cast);
                }
                node.call_name(key, Add(number)).await
            }
        }
    }

    fn next_number(&self) -> u64 {
        self.last_number.replace(self.last_number.get() + 1)
    }

    async fn assert_everything_runs_once(&self) {
        let calm_since = Instant::now();
        while let Err(err) = self.check_five_seconds().await {
            assert!(calm_since.elapsed() < 120 * SECOND, "the cluster does not recover: {err}");
        }

        let recovered_at = Instant::now();
        while let Some(reason) = self.reasons().first() {
            assert!(recovered_at.elapsed() < RESTARTS_SHOWN_FOR, "health does not recover: {reason:?}");
            sleep(5 * SECOND).await;
        }
    }

    fn reasons(&self) -> Vec<Reason> {
        (0..3).flat_map(|number| self.cluster.node(number).health().reasons.clone()).collect()
    }

    async fn check_five_seconds(&self) -> Result<(), String> {
        TICKS.take();
        self.last_failure.take();
        sleep(5 * SECOND).await;
        let ticks = TICKS.take();
        // Two workers for each partition; a timer, a reminder and a child for each key; the singleton.
        let actors = 2 * PARTITIONS as usize + 3 * KEYS.len() + 1;
        let runs_once = |nodes: &Vec<String>| {
            (4..=6).contains(&nodes.len()) && nodes.iter().all(|node| *node == nodes[0])
        };
        if ticks.len() != actors || !ticks.values().all(runs_once) {
            return Err(format!("{} of {actors} tick: {ticks:?}", ticks.len()));
        }
        if let Some(reason) = self.reasons().iter().find(|it| !is_about_past_restarts(it)) {
            return Err(format!("{reason:?}"));
        }
        self.last_failure.take().map_or(Ok(()), Err)
    }

    async fn assert_each_message_counts_once(&self) {
        let node = self.cluster.any_node();
        let mut numbers = HANDLED.take();
        // The last changes of the clients end, so keys of one partition return the same list.
        sleep(SECOND).await;
        let mut ledgers = BTreeSet::new();
        for key in KEYS {
            ledgers.insert(node.call(key, List).await.unwrap());
            numbers.extend(node.entities::<Account<LIMITED>>().get(key).await.unwrap().unwrap().0);
        }
        numbers.extend(ledgers.into_iter().flatten());
        let mut handled = BTreeSet::new();
        assert_eq!(numbers.into_iter().find(|number| !handled.insert(*number)), None, "it counts twice");
        assert_eq!(
            self.confirmed.borrow().iter().find(|number| !handled.contains(number)),
            None,
            "it is lost"
        );
        assert_eq!(
            self.refused.borrow().iter().find(|number| handled.contains(number)),
            None,
            "it was refused"
        );
    }
}
