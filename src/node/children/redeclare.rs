//! Gives a singleton or a set of shards the declaration that the members agree on, unless that can't start.
//!
//! ```text
//!  former ─ all agree, a node fits ─▶ declared ─ it runs ─▶ done
//!     ▲                                  └ it fails ─▶ former ─ it fails as much ─▶ declared, for good
//!     └────────────── a pause, in which health reports it ───┘
//! ```
//!
//! Each node that declares the singleton or set remembers the previous version, and the oldest of these nodes acts. So
//! the next node continues after a crash.

mod declared_target;
mod first_start;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tumen_actors::maintenance_timer;
use tumen_actors::supervision::Reported;
use tumen_core::backoff::Backoff;
use tumen_core::supervision::{ActorName, Trouble};

pub(crate) use self::declared_target::DeclaredTarget;
use self::declared_target::Version;
pub(crate) use self::first_start::delay_outdated;
use crate::error::Result;
use crate::node::handle::Node;

const REVIEW_EVERY: Duration = Duration::from_millis(500);
/// Pauses before a declaration is tried again. Each attempt interrupts actors that work.
const RETRIES: Backoff = Backoff::new(Duration::from_secs(60), Duration::from_secs(3600));

/// The change from a previous version to the declared one.
struct Change<'a> {
    node: &'a Node,
    subject: &'a DeclaredTarget,
    previous: Option<Version>,
    /// True from when the declared version is in force until its failure is counted.
    is_tried: bool,
    failures: u32,
    last_error: String,
    /// An operator's restart cancels the pause.
    retry_at: Arc<Mutex<Instant>>,
    reported: Option<Reported>,
}

/// Runs for as long as the node. It begins before the node is ready, because first starts wait for it.
pub(crate) async fn follow(node: Node, subject: DeclaredTarget) {
    let mut change = Change {
        node: &node,
        subject: &subject,
        previous: None,
        is_tried: false,
        failures: 0,
        last_error: "see the nodes' logs".to_owned(),
        retry_at: Arc::new(Mutex::new(Instant::now())),
        reported: None,
    };
    while !node.runtime().is_ending() {
        if let Err(error) = change.review().await {
            tracing::debug!(name = %subject.name, %error, "declaration not applied, retrying");
        }
        maintenance_timer::pause(REVIEW_EVERY).await;
    }
}

impl Change<'_> {
    async fn review(&mut self) -> Result<()> {
        let Self { node, subject, .. } = *self;
        if let Some(previous) = subject.outdated(node) {
            self.previous = Some(previous);
            if self.is_tried {
                // The eldest has taken it back. Its pause holds if a rollback stops that node.
                self.count_failure();
            }
            if !self.may_apply().await {
                return Ok(());
            }
            tracing::info!(name = %subject.name, "singleton or set restarts with the declaration that all nodes agree on");
            subject.apply(node, &subject.declared).await?;
        }

        let Some(previous) = self.previous.clone() else { return Ok(()) };
        self.is_tried = subject.is_declared_in_force(node);
        let Some(failed) = subject.failed_starts(node, &subject.declared).await else {
            self.end_report();
            return Ok(());
        };
        let Some(first) = failed.first() else {
            self.finish();
            return Ok(());
        };

        self.last_error = subject.last_error(node, first);
        tracing::debug!(name = %subject.name, failed = failed.len(), "new declaration does not start");
        if self.is_eldest().await && subject.may_change(node) && subject.obstacle(node, &previous).is_none() {
            self.take_back(&previous, failed.len()).await?;
        }
        Ok(())
    }

    /// Returns whether this node applies the declaration now. Reports why one that is due does not apply.
    async fn may_apply(&mut self) -> bool {
        let Self { node, subject, .. } = *self;
        if !subject.may_change(node) || !self.is_eldest().await {
            self.end_report();
            return false;
        }

        if let Some(reason) = subject.obstacle(node, &subject.declared) {
            self.report(&reason);
            return false;
        }
        if Instant::now() < *self.retry_at.lock() {
            self.report(&self.last_error.clone());
            return false;
        }
        if self.failures == 0 {
            self.end_report();
        }
        node.inquiries().declarations.all_agree_on(&subject.key).await
    }

    /// Returns to the previous version, if fewer than `failed` of its children fail.
    async fn take_back(&mut self, previous: &Version, failed: usize) -> Result<()> {
        let Self { node, subject, .. } = *self;
        self.count_failure();
        self.report(&self.last_error.clone());
        subject.apply(node, previous).await?;

        let Some(failed_before) = subject.failed_starts(node, previous).await else { return Ok(()) };
        if failed_before.len() >= failed.min(previous.wanted.max(1) as usize) {
            // Both versions fail, as in an outage of a database. The previous version must not be the one that runs
            // after the outage.
            tracing::warn!(name = %subject.name, "previous declaration fails too, applying the new one");
            *self.retry_at.lock() = Instant::now();
            subject.apply(node, &subject.declared).await?;
            self.finish();
        }
        Ok(())
    }

    fn count_failure(&mut self) {
        self.is_tried = false;
        self.failures += 1;
        *self.retry_at.lock() = Instant::now() + RETRIES.after(self.failures);
    }

    async fn is_eldest(&self) -> bool {
        self.node.inquiries().declarations.eldest_alike(&self.subject.key).await.as_ref()
            == Some(self.node.id())
    }

    fn report(&mut self, reason: &str) {
        let DeclaredTarget { name, key, declared, .. } = self.subject;
        self.node.inquiries().declarations.set_held_back(key, true);

        let actor = ActorName::singleton(&declared.spec.kind, name);
        let detail = format!("it keeps its previous declaration, because the new one can't start: {reason}");
        let reported =
            self.node.runtime().lease_guard().actor_tracker().report(actor, Trouble::FailsToStart, detail);
        let retry_at = Arc::clone(&self.retry_at);
        self.reported = Some(reported.on_restart(move || *retry_at.lock() = Instant::now()));
    }

    fn end_report(&mut self) {
        if self.reported.take().is_some() {
            self.node.inquiries().declarations.set_held_back(&self.subject.key, false);
        }
    }

    fn finish(&mut self) {
        self.previous = None;
        self.is_tried = false;
        self.failures = 0;
        self.end_report();
    }
}
