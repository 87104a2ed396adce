//! One application with every feature lives through deploys, other operations and faults. Even seeds run it with disks, and
//! odd ones as pods with an arbiter. `TUMEN_SEEDS` and `TUMEN_FIRST_SEED` select the seeds, and `RUST_LOG` shows the logs.
//!
//! ```text
//!  for each step of the plan:  the step, beside clients ─▶ rest ─▶ a write to each actor ─▶ promises
//!                                       └─ actors and clients report to the model ──────────────┘
//! ```
//!
//! Each life ends with a `disaster`: a backup under load, and its restore.
//!
//! A new feature goes into `application`, and reports to `model`. A new event is a `Step` in `plan`, with its `Terms`, and
//! `steps` takes it. A new promise is a function in `promises`, or in `rest` if it may take some time to hold.

mod application;
mod backup;
mod changes;
mod clients;
pub(crate) mod disaster;
mod health;
mod long_effects;
mod model;
mod optional_moves;
mod plan;
mod presence;
mod projections;
mod promises;
mod rest;
mod rollout;
mod steps;
mod streams;
mod succession;
mod waits;

use std::cell::RefCell;
use std::panic::catch_unwind;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tumen::testing::TestCluster;

use self::application::Release;
use self::backup::{Backup, Dump};
use self::model::model;
use self::plan::{Service, Step};
use self::promises::Outcome;

/// Number of seeds without `TUMEN_SEEDS`.
const SEEDS: u64 = 8;
/// The numbers of pods with which successive lives begin. Large fleets take long to simulate.
const PODS: [usize; 10] = [2, 3, 1, 2, 3, 2, 1, 3, 2, 5];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Platform {
    Disks,
    Pods,
}

/// What the team has ordered so far.
#[derive(Clone, Copy, Debug)]
struct Orders {
    release: Release,
    shards: u32,
    has_job: bool,
}

struct Life {
    cluster: TestCluster,
    platform: Platform,
    begun: Instant,
    orders: RefCell<Orders>,
    backup: RefCell<Option<Backup>>,
    dump: RefCell<Option<Dump>>,
    failures: RefCell<health::Failures>,
    visitors: RefCell<presence::Visitors>,
}

#[test]
fn saved_state_stays_nothing_runs_twice_and_operations_fail_no_call() {
    let _logs = crate::show_logs();

    let mut seeds = tumen_harness::storm_seeds(0, 200);
    if std::env::var_os("TUMEN_SEEDS").is_none() {
        seeds.end = seeds.end.max(seeds.start + SEEDS);
    }
    let failures: Vec<String> = seeds.filter_map(failure_of).collect();
    assert!(failures.is_empty(), "{} seeds failed:\n{}", failures.len(), failures.join("\n"));
}

fn failure_of(seed: u64) -> Option<String> {
    let outcome = catch_unwind(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(Box::pin(Life::run(seed)));
    });
    let panic = outcome.err()?;
    let message = panic.downcast_ref::<String>().map_or("see its output", String::as_str);
    Some(format!("seed {seed}: {message}"))
}

impl Life {
    async fn run(seed: u64) {
        model(std::mem::take);
        let life = Self::start(seed).await;
        for step in life.draw_plan() {
            life.live_through(step).await;
        }
        life.live_through_unknown_fault().await;
        life.wait_for_schedules().await;
        let begun = life.begun;
        Box::pin(life.live_through_disaster()).await;
        eprintln!("seed {seed} has passed after {:.3?}", begun.elapsed());
    }

    async fn start(seed: u64) -> Self {
        let platform = if seed.is_multiple_of(2) { Platform::Disks } else { Platform::Pods };
        let builder = match platform {
            Platform::Disks => TestCluster::new(3).disks(),
            Platform::Pods => TestCluster::new(PODS[seed as usize / 2 % PODS.len()]).fleet().arbiter(),
        };
        let projection = (seed % 5 != 4).then_some(1);
        let release = Release { rebalances: !seed.is_multiple_of(3), projection, ..Release::FIRST };
        let life = Self {
            begun: Instant::now(),
            cluster: builder.seed(seed).start(release.setup(platform)).await,
            platform,
            orders: RefCell::new(Orders { release, shards: release.shards, has_job: false }),
            backup: RefCell::default(),
            dump: RefCell::default(),
            failures: RefCell::default(),
            visitors: RefCell::default(),
        };
        life.start_job().await;
        life.come_to_rest("the start").await;
        life
    }

    async fn live_through(&self, step: Step) {
        let nodes = self.cluster.numbers();
        eprintln!("seed {} at {:.3?}: {step:?} on {nodes:?}", self.cluster.seed(), self.begun.elapsed());
        let terms = step.terms(self.platform, nodes.len());
        let previous_loss = self.last_loss();
        let saved_before = model(|model| model.values());
        model(|model| model.events.hooks_send = terms.service == Service::Full);
        let waits = self.begin_waits().await;
        let speaker = self.start_speaker(terms).await;

        let is_over = CancellationToken::new();
        let taking = async {
            Box::pin(self.take(step)).await;
            is_over.cancel();
        };
        let reading = self.run_readers(terms.service, &is_over);
        let visiting = self.run_visitors(&is_over);
        let metering = self.run_meters(terms.service, &is_over);
        let transfers = self.run_transfers(terms.service, &is_over);
        let (unchanged, ..) = tokio::join!(biased; transfers, metering, self.run_clients(terms.service, &is_over), reading, visiting, taking);
        self.come_to_rest(&format!("{step:?}")).await;

        let events = model(|model| std::mem::take(&mut model.events));
        let is_store_restored = matches!(step, Step::RestoreDatabase);
        let outcome = Outcome {
            platform: self.platform,
            terms,
            is_store_restored,
            events,
            saved_before,
            previous_loss,
        };
        if let Err(err) = self.check_promises(&outcome).await {
            panic!("after {step:?}: {err}");
        }
        if let Err(err) = self.check_speaker(speaker, terms).await {
            panic!("after {step:?}: {err}");
        }
        if let Err(err) = self.check_transfers(unchanged).await {
            panic!("after {step:?}: {err}");
        }
        if let Err(err) = self.check_waits(waits).await {
            panic!("after {step:?}: {err}");
        }
        if let Err(err) = self.check_meters(terms).await {
            panic!("after {step:?}: {err}");
        }
        if let Err(err) = self.check_presence().await {
            panic!("after {step:?}: {err}");
        }
        if let Err(err) = self.health_returns().await {
            panic!("after {step:?}: {err}");
        }
        self.cluster.assert_invariants();
    }

    fn orders(&self) -> Orders {
        *self.orders.borrow()
    }

    fn pick<T: Clone>(&self, choices: &[T]) -> T {
        choices[self.cluster.random(choices.len())].clone()
    }
}
