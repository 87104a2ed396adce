//! The cluster of one seed, as its test sees it: the client, and the beginning and the end of the faults.

use std::any::type_name;
use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tumen_actors::watch;
use tumen_core::cluster::placement::snapshot::Mode;
use tumen_lab::network::NetworkConditions;

use super::journal::Journal;
use super::saboteur::Saboteur;
use super::{CLIENT, Exploration};
use crate::node::Node;
use crate::testing::cluster::{CHECK_EVERY, Operation, SETTLE_WITHIN, TestCluster};

/// The number from which the client's address follows. No other node reaches it.
const CLIENT_NUMBER: usize = 50_000;

/// The entities that keep starting effects, each with the kind of effect. Later waits ignore these effects.
type EndlessEffects = parking_lot::Mutex<BTreeSet<(String, String)>>;

/// The cluster for one seed of [`explore`](super::explore). Faults are injected from the test's first line on, so any
/// call can fail.
///
/// It has all the methods of a [`TestCluster`]. Call [`Self::end_faults`] before you call a method that injects another
/// fault, because the cluster may not survive two faults at a time.
#[cfg_attr(not(feature = "entities"), expect(dead_code, reason = "only entities store work"))]
pub struct ExploredCluster {
    cluster: TestCluster,
    pub(super) saboteur: Arc<Saboteur>,
    /// Held during each fault of a node, and each operation.
    pub(super) turn: tokio::sync::Mutex<()>,
    phase: watch::Sender<Phase>,
    pub(super) allows_dead_letters: bool,
    pub(super) endless_effects: EndlessEffects,
}

/// Only entities store work.
#[cfg(not(feature = "entities"))]
impl ExploredCluster {
    async fn wait_for_stored_work(&self) {}

    async fn assert_no_dead_letters(&self) {}
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Faults,
    /// The last fault of a node is still in progress.
    Ending,
    Calm,
}

impl ExploredCluster {
    pub(super) async fn start(exploration: &Exploration, seed: u64, journal: &Arc<Journal>) -> Self {
        let saboteur = Arc::new(Saboteur::new(exploration, seed, Arc::clone(journal)));

        let setup = Arc::clone(&exploration.application);
        let config = setup(Node::builder("test", "node-0")).peek_config();
        let may_have_disks = config.is_some_and(|config| !config.consistency.is_available());
        let mut builder = exploration.cluster.clone().seed(seed);
        builder.has_disks |= may_have_disks && saboteur.fixed("disks", 2) == 0;

        let cluster = builder.start_nodes(setup, Some(Arc::clone(&saboteur))).await;
        let cluster = Self {
            cluster,
            saboteur,
            turn: Default::default(),
            phase: watch::Sender::new(Phase::Calm),
            allows_dead_letters: exploration.allows_dead_letters,
            endless_effects: EndlessEffects::default(),
        };
        journal.set_title(cluster.describe());
        cluster.start_client().await;
        cluster.wait_until_ready().await;

        // Messages on different connections overtake each other.
        if cluster.saboteur.fixed("latency", 2) == 0 {
            let latency = Duration::from_millis(1)..Duration::from_millis(4);
            cluster.network.set_conditions(NetworkConditions { latency, ..NetworkConditions::default() });
        }
        cluster.begin_faults();
        cluster
    }

    /// Returns a caller node that never fails and runs no actors. Its calls can still time out.
    ///
    /// The handle of any other node becomes useless when that node crashes.
    pub fn client(&self) -> Node {
        self.state.lock().client.clone().expect("the client starts before the test")
    }

    /// Returns the resource of this type that the test has [provided](Exploration::provide).
    ///
    /// # Panics
    /// The test has provided no resource of this type.
    #[track_caller]
    pub fn get<T: Send + Sync + 'static>(&self) -> Arc<T> {
        let Ok(resource) = self.client().resource() else {
            panic!("the test has no resource of the type {}: use `Exploration::provide`", type_name::<T>());
        };
        resource
    }

    /// Lets the seed finish its faults, and waits until the cluster has settled. The method then waits for
    /// sent (durable) messages, effects and projections, and lets late requests arrive. It doesn't wait
    /// for tasks, timers, schedules or delayed messages.
    ///
    /// The method also waits for follow-up work, such as the next steps of a saga, for up to 10 minutes of
    /// skipped time. Work that never finishes, such as a long poll whose result starts the next poll, is not
    /// a failure.
    ///
    /// If an entity has started 1,000 effects of one kind since the faults stopped, `end_faults()` assumes that the chain
    /// of effects is endless, and stops waiting for it. If your test has a longer chain that does finish, wait for its
    /// last effect yourself.
    ///
    /// # Panics
    /// The cluster doesn't [settle](TestCluster::settle). The method also panics if, after those 10 minutes,
    /// work from before this call is unfinished or any work keeps failing, unless you [allow
    /// that](Exploration::allow_dead_letters).
    pub async fn end_faults(&self) {
        if self.phase() == Phase::Faults {
            self.record(format_args!("end the faults, after those that are due"));
            self.saboteur.set_on(false);
            self.set_phase(Phase::Ending);
        }
        self.wait_for_phase(|phase| phase == Phase::Calm).await;
        self.wait_until_ready().await;

        // A late request does the most harm after all others.
        self.wait_for_stored_work().await;
        if self.saboteur.finish_late_steps().await {
            self.wait_for_stored_work().await;
        }
        self.saboteur.end_final_failures();
        self.record(format_args!("the faults have ended"));
    }

    /// Resumes the faults after [`Self::end_faults`], for example once the test has stored its initial data.
    pub fn begin_faults(&self) {
        self.record(format_args!("begin the faults"));
        self.saboteur.set_on(true);
        self.set_phase(Phase::Faults);
    }

    /// Like [`TestCluster::operate`]. The operation takes turns with faults that affect nodes, while all
    /// other faults continue during the operation.
    ///
    /// # Panics
    /// As [`TestCluster::operate`].
    pub async fn operate(&self, operation: Operation) {
        let _turn = self.turn.lock().await;
        self.cluster.operate(operation).await;
    }

    /// Like [`TestCluster::random_operation`], but takes turns with node faults as [`Self::operate`] does.
    ///
    /// # Panics
    /// As [`TestCluster::operate`].
    pub async fn random_operation(&self) -> Operation {
        let _turn = self.turn.lock().await;
        self.cluster.random_operation().await
    }

    /// The checks that follow each test. A cluster that can't answer them fails too.
    pub(super) async fn check_end(&self) {
        self.end_faults().await;
        self.assert_invariants();
        self.assert_no_dead_letters().await;
    }

    pub(super) fn phase(&self) -> Phase {
        *self.phase.borrow()
    }

    pub(super) fn set_phase(&self, phase: Phase) {
        self.phase.send_replace(phase);
    }

    pub(super) async fn wait_for_phase(&self, is_wanted: fn(Phase) -> bool) {
        // The sender outlives the wait.
        drop(self.phase.subscribe().wait_for(|phase| is_wanted(*phase)).await);
    }

    /// Returns `None` if the test has stopped the faults first.
    pub(super) async fn unless_ending<T>(&self, future: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            output = future => Some(output),
            () = self.wait_for_phase(|phase| phase == Phase::Ending) => None,
        }
    }

    async fn start_client(&self) {
        let (builder, mut simulation) = self.prepare_boot(CLIENT_NUMBER, CLIENT.to_owned());
        simulation.always_uses_disk = false;
        let client = self.saboteur.start(None, builder.into_client(), simulation).await;
        let client = client.unwrap_or_else(|err| panic!("the client did not start: {err}"));
        self.state.lock().client = Some(client);
    }

    async fn wait_until_ready(&self) {
        self.settle().await;
        let begun = Instant::now();
        while let Some(reason) = self.client().not_ready() {
            assert!(
                begun.elapsed() < SETTLE_WITHIN,
                "the client is not ready after {SETTLE_WITHIN:?}: {reason}"
            );
            sleep(CHECK_EVERY).await;
        }
    }

    fn describe(&self) -> String {
        let disks = if self.disk(0).is_some() { "with" } else { "without" };
        let clocks = if self.saboteur.do_clocks_differ() { "differ" } else { "agree" };
        let mode = match self.node(0).config().mode {
            Mode::Async => "async, in which a failover can lose acknowledged writes",
            Mode::Sync => "sync",
            Mode::Strong => "strong",
        };
        format!("The nodes run {disks} disks, and their wall clocks {clocks}. The mode is {mode}.")
    }
}

impl Deref for ExploredCluster {
    type Target = TestCluster;

    fn deref(&self) -> &TestCluster {
        &self.cluster
    }
}

impl std::fmt::Debug for ExploredCluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ExploredCluster(seed {})", self.seed())
    }
}
