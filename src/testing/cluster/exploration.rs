//! Runs a test with many seeds, each with faults of its own.
//!
//! ```text
//!  explore ─ for each seed ─▶ a thread and a runtime ─▶ ExploredCluster ─┬─ the test
//!     ▲                                                                  └─ faults of nodes, one at a time
//!     └─ Journal ◀─ Saboteur ◀─ each step of the application's code, each call, save and attempt
//! ```

mod cluster;
mod journal;
mod node_faults;
mod saboteur;
#[cfg(feature = "entities")]
mod stored_work;
mod trail;

use std::any::Any;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, stream};
use tokio::runtime::Handle;
use tumen_actors::maintenance_timer;

pub use self::cluster::ExploredCluster;
use self::journal::Journal;
pub(super) use self::saboteur::Saboteur;
use super::{SEED_VARIABLE, Setup, TestCluster, TestClusterBuilder, number_in};
use crate::builder::Builder;

/// Name of the node through which the test calls.
pub(super) const CLIENT: &str = "client";
/// Environment variable that sets the number of seeds.
const SEEDS_VARIABLE: &str = "TUMEN_TEST_SEEDS";
const SEEDS: u64 = 30;
/// Virtual time that one seed may take by default.
const WITHIN: Duration = Duration::from_secs(300);
/// Real time for which the virtual time may stand still.
const STANDS_STILL_MAX: Duration = Duration::from_secs(60);
/// As much as a main thread has. The futures of a debug build are large.
const STACK_LEN: usize = 8 << 20;

type Test = Arc<dyn for<'a> Fn(&'a ExploredCluster) -> LocalBoxFuture<'a, ()> + Send + Sync>;
type Resource = Arc<dyn Any + Send + Sync>;

/// A test that [`explore`] has prepared. Its methods set options, and `.await` runs it.
#[derive(Clone)]
#[must_use = "an exploration does nothing until it is awaited"]
pub struct Exploration {
    application: Setup,
    test: Test,
    cluster: TestClusterBuilder,
    resources: Vec<Arc<dyn Fn() -> Resource + Send + Sync>>,
    allows_panics: bool,
    allows_dead_letters: bool,
    exhausts_effects: Option<bool>,
    is_parallel: bool,
    within: Duration,
}

/// Runs a test with 30 seeds, each on a new three-node cluster, and injects the faults that tumen's guarantees allow.
/// Nodes crash and freeze, calls time out or are shed, effects fail permanently, and work is interrupted, repeated or
/// delayed. As in production, the nodes use the mode `strong` unless `application` sets another mode.
///
/// `TUMEN_TEST_SEEDS=200` in the environment sets the number of seeds, and `TUMEN_TEST_SEED=7` runs only that one.
///
/// ```
/// use tumen::prelude::*;
/// # #[derive(Default, Serialize, Deserialize)]
/// # struct Counter(u64);
/// # #[tumen::entity("counter")]
/// # impl Counter { fn add(&mut self, n: u64) -> u64 { self.0 += n; self.0 } }
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() {
///
/// let application = |node: tumen::Builder| node.register::<Counter>();
/// tumen::testing::explore(application, async |cluster| {
///     let counter = cluster.client().entity::<Counter>("ann");
///     while counter.once_for("the first").unwrap().add(2).await.is_err() {}
///
///     cluster.end_faults().await;
///     assert_eq!(counter.add(0).await.unwrap(), 2);
/// })
/// .await;
/// # }
/// ```
///
/// # The faults
/// A *step* is the code between two `.await`s. Each seed gives each step of your code its own probability of a fault.
///
/// | What can happen in a real cluster | How `explore` causes it |
/// |---|---|
/// | A handler runs again, or an actor loses its in-memory state | It interrupts your code before a step, or after the last step |
/// | A call or a save has an unknown outcome | It returns a timeout, sometimes after applying the change and sometimes without applying it |
/// | A call is shed | It returns `Overloaded` |
/// | The in-memory state of a child (a supervised actor) differs from its saved state | It makes a save fail, and restarts the child before a later save can hide the difference |
/// | An effect, a projection or a scheduled run is executed again | It drops the result of an attempt that has succeeded |
/// | An attempt's request reaches the other system late | It abandons the attempt, but still runs the attempt's next step later. That step runs sooner if other code waits for 0.5 s, because that code may need a lock that the attempt still holds |
/// | An instance that has been replaced still writes | It freezes a node after the node has checked its lease, until other nodes have taken over |
/// | The mode `async` loses writes, or casts and topic messages are lost | It crashes, stops and isolates nodes, and breaks connections, either exactly at a step or shortly afterwards |
/// | Messages overtake each other, and clocks differ | It delays steps and messages, and sets wall clocks up to 2 s ahead |
///
/// The cluster has 8 partitions unless you set another number. Normally only one node fails at a time. Half of the seeds
/// give the nodes disks, and these seeds may also kill all nodes together. `explore` doesn't simulate a power failure on
/// all machines, a paused virtual machine, or a takeover by an arbiter (an external tie-breaker).
///
/// A panic in a job of `tokio::task::spawn_blocking` fails the seed like any other panic. A panic on a thread from
/// `std::thread::spawn` does not.
///
/// A seed can also use a task that your test has spawned before `explore`, such as a mock server or the connection of a
/// Postgres client. Virtual time keeps running while the seed waits for real I/O, so such a seed sees additional timeouts
/// and doesn't replay exactly.
///
/// # Panics
/// When awaited, it panics at the first seed in which the test or the application panics, a message becomes a dead
/// letter or keeps failing, or the [time](Exploration::within) runs out. The panic message includes the seed, the last
/// faults and the last log lines.
#[doc(alias("buggify", "fuzz", "simulation"))]
pub fn explore(
    application: impl Fn(Builder) -> Builder + Send + Sync + 'static,
    test: impl AsyncFn(&ExploredCluster) + Send + Sync + 'static,
) -> Exploration {
    let test = Arc::new(test);
    Exploration {
        application: Arc::new(application),
        test: Arc::new(move |cluster| {
            let test = Arc::clone(&test);
            Box::pin(async move { test(cluster).await })
        }),
        cluster: TestCluster::new(3),
        resources: Vec::new(),
        allows_panics: false,
        allows_dead_letters: false,
        exhausts_effects: None,
        is_parallel: false,
        within: WITHIN,
    }
}

impl Exploration {
    /// Creates a resource for each seed, such as a mock database. All nodes share the resource, and it survives their
    /// crashes. It replaces the [application's](Builder::provide) resource of the same type. The test reads it with
    /// [`ExploredCluster::get`].
    pub fn provide<T: Send + Sync + 'static>(
        mut self,
        create: impl Fn() -> T + Send + Sync + 'static,
    ) -> Self {
        self.resources.push(Arc::new(move || Arc::new(create())));
        self
    }

    /// Replaces the default cluster, `TestCluster::new(3)`, for example to give nodes labels. If `cluster`
    /// has a [seed](TestClusterBuilder::seed), the test runs only with that seed.
    pub fn on(mut self, cluster: TestClusterBuilder) -> Self {
        self.cluster = cluster;
        self
    }

    /// Allows the application to panic. A panic in the test itself still fails the test, but a panic in a task that the
    /// test has spawned does not.
    pub const fn allow_panics(mut self) -> Self {
        self.allows_panics = true;
        self
    }

    /// Lets the test pass even if dead letters remain, or if messages, effects and projections don't finish.
    pub const fn allow_dead_letters(mut self) -> Self {
        self.allows_dead_letters = true;
        self
    }

    /// Chooses which effects fail permanently in some seeds. This only ever happens to an effect with a
    /// result handler (`then`).
    ///
    /// - By default, it happens to effects whose `attempts` are limited, except for long-running work with
    ///   `finishes_in_place`.
    /// - With `true`, it happens to every effect that could fail permanently on a real cluster, because
    ///   `attempts` or `retry_for` is limited.
    /// - With `false`, no effect fails permanently. Use this if your test expects every effect to succeed
    ///   eventually.
    ///
    /// The result handler then gets one of three errors: the other system has rejected the first attempt, all attempts
    /// have timed out and none arrived, or all have timed out although the other system acted. These failures continue
    /// until `end_faults` returns, so they also hit the last step of a saga.
    pub const fn exhaust_effects(mut self, exhausts: bool) -> Self {
        self.exhausts_effects = Some(exhausts);
        self
    }

    /// Runs as many seeds concurrently as the machine has cores. Don't use it if your seeds share a `static` or a real server.
    pub const fn in_parallel(mut self) -> Self {
        self.is_parallel = true;
        self
    }

    /// Sets the virtual time that each seed may take, excluding the time that [`TestCluster::advance`] skips. Default:
    /// 5 minutes.
    ///
    /// A seed also fails if its virtual time doesn't advance for one to two real minutes. `Duration::MAX` turns both
    /// limits off, which you need when you use a debugger.
    pub const fn within(mut self, limit: Duration) -> Self {
        self.within = limit;
        self
    }

    /// Results are read in the order of the seeds, so a parallel run reports the same seed as a sequential one.
    async fn run(self) {
        let seeds = match number_in(SEED_VARIABLE).or(self.cluster.seed) {
            Some(seed) => seed..=seed,
            None => {
                let last = number_in(SEEDS_VARIABLE).unwrap_or(SEEDS).checked_sub(1);
                0..=last.unwrap_or_else(|| panic!("{SEEDS_VARIABLE} must be at least 1"))
            }
        };

        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let concurrency = if self.is_parallel { cores } else { 1 };
        let mut outcomes = stream::iter(seeds).map(|seed| self.clone().report_of(seed)).buffered(concurrency);
        while let Some(outcome) = outcomes.next().await {
            if let Err(report) = outcome {
                panic!("{report}");
            }
        }
    }

    /// Leaves the test's own thread free, because the seed may need a task that runs there, such as a mock server.
    async fn report_of(self, seed: u64) -> Result<(), String> {
        let run = move || {
            let journal = Arc::new(Journal::default());
            self.run_on_thread(seed, &journal).map_err(|err| {
                format!(
                    "seed {seed} has failed: {err}\n\n{journal}\nrepeat this run with {SEED_VARIABLE}={seed}"
                )
            })
        };

        let Ok(runtime) = Handle::try_current() else { return run() };
        runtime.spawn_blocking(run).await.unwrap_or_else(|err| Err(format!("seed {seed} did not run: {err}")))
    }

    /// With a thread and a runtime of its own, a seed runs the same after other seeds as alone.
    fn run_on_thread(&self, seed: u64, journal: &Arc<Journal>) -> Result<(), String> {
        let (done, outcome) = mpsc::channel();
        let exploration = self.clone();
        let own_journal = Arc::clone(journal);
        let thread = std::thread::Builder::new().name(format!("seed {seed}")).stack_size(STACK_LEN);
        let started = thread.spawn(move || drop(done.send(exploration.run_seed(seed, &own_journal))));
        started.map_err(|reason| format!("its thread did not start: {reason}"))?;

        let mut reached = None;
        loop {
            match outcome.recv_timeout(STANDS_STILL_MAX) {
                Ok(outcome) => return outcome,
                Err(RecvTimeoutError::Disconnected) => return Err("its thread has panicked".to_owned()),
                Err(RecvTimeoutError::Timeout) => {}
            }
            if reached.replace(journal.time()) == reached && self.within != Duration::MAX {
                let reason = "the virtual time stands still; a loop never sleeps, or code blocks the thread";
                journal.fail(reason.to_owned());
                return Err(reason.to_owned());
            }
        }
    }

    fn run_seed(&self, seed: u64, journal: &Arc<Journal>) -> Result<(), String> {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        // These are the threads of `spawn_blocking`.
        let own_journal = Arc::clone(journal);
        builder.on_thread_start(move || own_journal.watch_panics());
        let runtime = builder.enable_all().start_paused(true).build();
        let runtime = runtime.map_err(|err| format!("its runtime did not start: {err}"))?;

        let _watching = journal.watch_thread(self.allows_panics);
        let ended = catch_unwind(AssertUnwindSafe(|| runtime.block_on(self.run_cluster(seed, journal))));
        if ended.is_err() {
            journal.fail_with_last_panic();
        }
        journal.close()
    }

    async fn run_cluster(&self, seed: u64, journal: &Arc<Journal>) {
        journal.begin();
        let cluster = ExploredCluster::start(self, seed, journal).await;
        let test = async {
            (self.test)(&cluster).await;
            cluster.check_end().await;
        };

        tokio::select! {
            biased;
            () = journal.wait_for_failure() => {}
            () = maintenance_timer::sleep(self.within) => journal.fail(format!(
                "it has not ended after {:?} of virtual time, so it waits for something that doesn't come; if it needs \
                 more time, set `within`",
                self.within
            )),
            () = test => {}
            () = cluster.cause_node_faults() => {}
        }
    }
}

impl IntoFuture for Exploration {
    type Output = ();
    type IntoFuture = futures_util::future::BoxFuture<'static, ()>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}

impl fmt::Debug for Exploration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Exploration").field("cluster", &self.cluster).finish_non_exhaustive()
    }
}
