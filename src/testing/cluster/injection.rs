//! Injects failures into the application's handlers and hooks.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tumen_actors::supervision::Fault;
use tumen_core::supervision::{ActorName, HandlerKind};
use tumen_core::wire::stable_hash;

use super::TestCluster;
use crate::node::Node;
use crate::testing::injection::{InjectedFault, Injection};

/// An injected failure. Dropping this value does not end the failure.
#[derive(Clone, Debug)]
pub struct Injected(Arc<Rule>);

#[derive(Debug)]
struct Rule {
    failure: Injection,
    seed: usize,
    runs: AtomicU64,
    hits: AtomicU64,
    ended: CancellationToken,
}

/// The failures of one cluster, the oldest first.
pub(super) type Injections = Arc<Mutex<Vec<Injected>>>;

impl TestCluster {
    /// Makes handlers and hooks panic, fail, hang or run slowly from now on. If several failures match the same run,
    /// the oldest one applies.
    ///
    /// ```
    /// use tumen::prelude::*;
    /// use tumen::testing::{Injection, Hook, TestCluster};
    /// # #[derive(Default, Serialize, Deserialize)]
    /// # struct Counter(u64);
    /// # #[tumen::entity("counter")]
    /// # impl Counter { fn add(&mut self, n: u64) -> u64 { self.0 += n; self.0 } }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<()> {
    ///
    /// let cluster = TestCluster::new(3).start(|node| node.register::<Counter>()).await;
    /// let panics = cluster.inject(Injection::panic().kind("counter").hook(Hook::Message));
    /// assert!(cluster.node(0).entity::<Counter>("ann").add(2).await.is_err());
    /// panics.end();
    /// assert_eq!(cluster.node(0).entity::<Counter>("ann").add(1).await?, 1);
    /// # Ok(())
    /// # }
    /// ```
    pub fn inject(&self, failure: Injection) -> Injected {
        self.note(format_args!("inject {failure}"));
        let nth = self.state.lock().faults.len() as u64;
        let injected = Injected(Arc::new(Rule {
            failure,
            seed: self.draw("failure", nth, usize::MAX),
            runs: AtomicU64::new(0),
            hits: AtomicU64::new(0),
            ended: CancellationToken::new(),
        }));
        self.injections.lock().push(injected.clone());
        (0..self.count()).for_each(|number| self.install_injector(number, &self.node(number)));
        injected
    }

    /// [Ends](Injected::end) all injected failures.
    pub fn end_failures(&self) {
        self.note(format_args!("end all injected failures"));
        self.injections.lock().drain(..).for_each(|injected| injected.end());
    }

    /// A node has no injector before the first failure, because one changes the timing of hosted actors.
    pub(super) fn install_injector(&self, number: usize, node: &Node) {
        if self.injections.lock().is_empty() {
            return;
        }
        let injections = Arc::clone(&self.injections);
        let injector = move |actor: &ActorName, activity: HandlerKind| {
            let injections = injections.lock();
            let applying = injections.iter().filter(|it| it.0.failure.applies_to(number, actor, activity));
            applying.map(|it| &it.0).find_map(|rule| rule.next_fault())
        };
        node.runtime().lease_guard().actor_tracker().set_injector(Arc::new(injector));
    }
}

impl Injected {
    /// Ends the failure. Code that was hanging resumes.
    pub fn end(&self) {
        self.0.ended.cancel();
    }

    /// Returns the number of runs that this failure has affected. Assert that it is not zero, because a misspelt kind
    /// matches nothing.
    pub fn hits(&self) -> u64 {
        self.0.hits.load(Ordering::Relaxed)
    }
}

impl Rule {
    fn next_fault(&self) -> Option<Fault> {
        let run = self.runs.fetch_add(1, Ordering::Relaxed);
        let is_spent = self.failure.times.is_some_and(|times| self.hits.load(Ordering::Relaxed) >= times);
        let is_chosen =
            stable_hash(format!("{} {run}", self.seed).as_bytes()).is_multiple_of(self.failure.one_in);
        if self.ended.is_cancelled() || is_spent || !is_chosen {
            return None;
        }
        self.hits.fetch_add(1, Ordering::Relaxed);
        Some(match self.failure.effect {
            InjectedFault::Panic => Fault::Panic("injected panic".into()),
            InjectedFault::Error => Fault::Fail("injected error".into()),
            InjectedFault::Hang => Fault::Wait(Box::pin(self.ended.clone().cancelled_owned())),
            InjectedFault::Slow(by) => Fault::Wait(Box::pin(sleep(by))),
        })
    }
}
