//! Starts, moves and terminates children, wherever they run. The children's directories choose the nodes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use tumen_core::backoff::Backoff;
use tumen_core::call_chain::child_label;
use tumen_core::cluster::membership::member::child_kinds_of;
use tumen_core::ids::{Kind, NodeBoot, NodeName};
use tumen_core::names::children::commands::{fitting_hosts, missing_labels};
use tumen_core::names::children::jobs::JobOrder;
use tumen_core::names::children::permanently_failed;
use tumen_core::names::children::specification::is_same_child;
use tumen_core::names::children::tree::Record;
use tumen_core::names::registry::request::Request;
use tumen_core::names::{ChildStatus, FencingToken, Name, Reason, Specification};
use tumen_core::partitions::request::CallError;
use tumen_core::supervision::Restart;

use super::child::ChildKinds;
use super::departing_children::has_children_for_others;
use super::directory_agent::member_facts;
use super::supervision_link::SupervisionLink;
use crate::call_chain::delays_stop_of;
use crate::cluster::snapshots::Snapshots;
use crate::names::failure::NameFailure;
use crate::names::registry::directory_client::DirectoryClient;
use crate::names::registry::table::{NameHolder, NameTable, NameWatch};
use crate::supervision::ActorTracker;

/// Delays between resending a new specification. It is resent because the primary keeps it only in memory until the
/// child has stopped.
const RESPECIFY_PAUSES: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));

/// The children of the cluster, as one node controls them.
#[derive(Clone)]
pub(crate) struct Children {
    pub(crate) me: NodeBoot,
    /// Kinds for which this node has a factory.
    pub(crate) kinds: ChildKinds,
    pub(crate) table: NameTable,
    pub(crate) directories: DirectoryClient,
    pub(crate) snapshots: Snapshots,
    pub(crate) link: Arc<SupervisionLink>,
    pub(crate) actor_tracker: ActorTracker,
}

impl Children {
    /// Starts a child under a name on some node, and waits until it runs. `request_within` is the timeout for the
    /// directory's response. If no member has the child's labels, the child stays recorded and `StartTimeout` is
    /// returned immediately. Returns `None` if the child has started and already exited.
    pub(crate) async fn start(
        &self,
        name: &Name,
        spec: Specification,
        value: Bytes,
        record: Option<Box<Record>>,
        request_within: Duration,
        within: Duration,
    ) -> Result<Option<NameHolder>, NameFailure> {
        let deadline = Instant::now() + within;
        if !self.kinds.iter().any(|kind| *kind == spec.kind) {
            let known = self.child_kinds();
            if !known.contains(&spec.kind) {
                return Err(NameFailure::NoSuchKind { kind: spec.kind, known });
            }
        }

        let mut watch = self.table.watch(name);
        // An older primary recognises a child only by exactly its stored specification.
        let stored = self.table.claim(name).and_then(|claim| Some(Arc::clone(&claim.child()?.spec)));
        let spec = match stored.filter(|stored| is_same_child(stored, &spec)) {
            Some(stored) => stored,
            None => Arc::new(spec),
        };
        let request = if self.missing_labels(&spec).is_some() {
            // By the time a node with the labels joins, no caller is waiting, so a failed first start must not
            // terminate the child.
            Request::KeepRunning { name: name.clone(), spec: Arc::clone(&spec), value, from: self.me.clone() }
        } else {
            Request::Start { name: name.clone(), spec: Arc::clone(&spec), value }
        };
        let request = request.in_tree(record);

        let request_deadline = deadline.min(Instant::now() + request_within);
        let mut left_count = self.directories.reclaims.left_count();
        let mut accepted = self.directories.send(&request, request_deadline).await?;

        loop {
            if let Some(found) = self.table.lookup(name) {
                return Ok(Some(found));
            }
            if self.directories.reclaims.left_count() != left_count {
                // The request went to a cluster that this node has left.
                left_count = self.directories.reclaims.left_count();
                accepted = self.directories.send(&request, deadline).await?;
                continue;
            }

            if self.table.claim(name).is_none() {
                return check_ended(&watch, accepted.number, spec.restart).map(|()| None);
            }
            if self.missing_labels(&spec).is_some() {
                return Err(NameFailure::StartTimeout);
            }

            let changed = self.link.urging(&self.table, name, watch.changed());
            match tokio::time::timeout_at(deadline, changed).await {
                Ok(()) => {}
                Err(_) => return Err(NameFailure::StartTimeout),
            }
        }
    }

    /// Gracefully restarts a child with a new specification, and waits until its directory has recorded it.
    pub(crate) async fn respecify(
        &self,
        name: &Name,
        spec: &Specification,
        deadline: Instant,
    ) -> Result<(), NameFailure> {
        let request =
            Request::Respecify { name: name.clone(), spec: Arc::new(spec.clone()), from: self.me.clone() };
        let mut watch = self.table.watch(name);
        let mut pause = RESPECIFY_PAUSES.first;
        while self
            .table
            .claim(name)
            .is_some_and(|claim| claim.child().is_some_and(|child| !is_same_child(&child.spec, spec)))
        {
            if Instant::now() >= deadline {
                return Err(NameFailure::StartTimeout);
            }
            self.directories.send(&request, deadline).await?;
            drop(tokio::time::timeout_at(deadline.min(Instant::now() + pause), watch.changed()).await);
            pause = RESPECIFY_PAUSES.next(pause);
        }
        Ok(())
    }

    /// If a child requires labels and no member accepts it, returns a readable description of the node that it needs.
    pub(crate) fn missing_labels(&self, spec: &Specification) -> Option<String> {
        if spec.needs().requires.is_empty() {
            return None;
        }
        let snapshot = self.snapshots.newest()?;
        missing_labels(&member_facts(&snapshot), spec)
    }

    /// The members that suit a child best.
    pub(crate) fn fitting_hosts(&self, spec: &Specification) -> Vec<NodeName> {
        let Some(snapshot) = self.snapshots.newest() else { return Vec::new() };
        let members = member_facts(&snapshot);
        fitting_hosts(&members, spec).into_iter().map(|member| member.node.node.clone()).collect()
    }

    /// Terminates a child permanently, and waits until it no longer runs, unless the child is itself waiting for the
    /// caller. Also dismisses a child that has permanently failed.
    pub(crate) async fn terminate(&self, name: &Name, within: Duration) -> Result<(), NameFailure> {
        let deadline = Instant::now() + within;
        let record = permanently_failed::key_of(name);
        if self.table.meta(&record).is_some() {
            self.directories.remove_meta(&record, within).await?;
            if self.table.claim(name).is_none() {
                return Ok(());
            }
        }
        let done = self.directories.send(&Request::Terminate { name: name.clone() }, deadline).await?;
        let Some(number) = done.number else { return Ok(()) };
        if delays_stop_of(&child_label(name)) {
            return Ok(());
        }

        let mut watch = self.table.watch(name);
        let deadline = deadline + self.stop_time_of(name);
        while self.table.claim(name).is_some_and(|claim| claim.number <= number) {
            tokio::time::timeout_at(deadline, watch.changed()).await.map_err(|_| NameFailure::NotVisible)?;
        }
        Ok(())
    }

    /// Pauses a declared singleton or job, and waits until its instance has stopped, unless that is waiting for the caller.
    pub(crate) async fn pause(&self, name: &Name, within: Duration) -> Result<(), NameFailure> {
        let deadline = Instant::now() + within;
        let mut watch = self.table.watch(name);
        let request = Request::Job { name: name.clone(), order: JobOrder::SetPaused(true) };
        self.directories.send(&request, deadline).await?;

        let deadline = deadline + self.stop_time_of(name);
        let is_stopping = || matches!(self.table.child_status(name), Some((_, ChildStatus::Stopping { .. })));
        while is_stopping() && !delays_stop_of(&child_label(name)) {
            tokio::time::timeout_at(deadline, watch.changed()).await.map_err(|_| NameFailure::NotVisible)?;
        }
        Ok(())
    }

    /// The longest time for which a child's queued messages, its tasks and its stop hook may delay its exit.
    fn stop_time_of(&self, name: &Name) -> Duration {
        let claim = self.table.claim(name);
        let child = claim.as_ref().and_then(|claim| claim.child());
        child.map_or(Duration::ZERO, |child| 3 * self.kinds.policy(&child.spec.kind).stop_limit())
    }

    /// Moves a child to another node, if there is a suitable one. Doesn't wait for the move.
    pub(crate) async fn relocate(&self, name: &Name, within: Duration) -> Result<(), NameFailure> {
        self.directories.send(&Request::Move { name: name.clone() }, Instant::now() + within).await.map(drop)
    }

    /// Returns whether this node has the code for a child.
    pub(crate) fn can_run(&self, kind: &Kind, child: &Name) -> bool {
        self.kinds.factory_of(kind, child).is_some()
    }

    pub(crate) fn child_kinds(&self) -> Vec<Kind> {
        let Some(snapshot) = self.snapshots.newest() else {
            return self.kinds.iter().cloned().collect();
        };
        let mut kinds: Vec<Kind> = snapshot
            .members
            .iter()
            .flat_map(|member| child_kinds_of(&member.info))
            .filter_map(|name| Kind::new(name).ok())
            .collect();
        kinds.sort();
        kinds.dedup();
        kinds
    }

    /// Members with a factory for a kind of child.
    pub(crate) fn hosts_of(&self, kind: &Kind) -> Vec<NodeName> {
        let Some(snapshot) = self.snapshots.newest() else { return Vec::new() };
        let hosts = snapshot
            .members
            .iter()
            .filter(|member| child_kinds_of(&member.info).any(|name| name == kind.as_str()));
        hosts.map(|member| member.name().clone()).collect()
    }

    /// Returns whether a child that another node could run is running here or starting.
    pub(crate) fn has_children_for_others(&self) -> bool {
        let Some(snapshot) = self.snapshots.newest() else { return false };
        has_children_for_others(&self.table, &snapshot, &self.me, |name| self.is_withheld(name))
    }

    /// Returns whether a child is a job that this stopping node doesn't hand over.
    pub(crate) fn is_withheld(&self, name: &Name) -> bool {
        self.actor_tracker.jobs().is_withheld(name)
    }
}

/// For a child that no longer has its name, returns an error if it never started.
fn check_ended(watch: &NameWatch, since: Option<FencingToken>, restart: Restart) -> Result<(), NameFailure> {
    if watch.has_run(since) {
        return Ok(());
    }

    // The report of an exit can overtake the report of the start. A permanent child never terminates on its own.
    match watch.exit_reason(since) {
        Some(Reason::Normal | Reason::Crashed(_)) if restart != Restart::Permanent => Ok(()),
        Some(Reason::Ignored) => Err(NameFailure::Ignored),
        Some(Reason::StartFailed(reason)) => Err(NameFailure::StartFailed(reason)),
        Some(other) => Err(NameFailure::StartFailed(other.to_string())),
        None => {
            let reason = "the child has ended, and this node has missed whether it had started";
            Err(CallError::WorkerFailed(reason.into()).into())
        }
    }
}
