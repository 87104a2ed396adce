//! The methods of [`Names`] that start, move and terminate children on any node.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tumen_core::ids::{Kind, NodeName};
use tumen_core::names::children::commands::MemberFacts;
use tumen_core::names::{Name, Specification};

use super::aliases::Aliases;
use super::directory_agent::member_facts;
use super::mover::Mover;
use super::trees::Trees;
use crate::names::Names;
use crate::names::failure::NameFailure;
use crate::names::registry::table::NameHolder;
use crate::transport::Deadline;

/// Children on any node.
impl Names {
    /// Starts a child under a name on some node, and waits until it runs. Repeating the request has no further effect.
    ///
    /// # Errors
    /// As [`Self::start_with_timeouts`]. It also fails if the child has already exited, because there is no holder then.
    pub fn start<'a>(
        &'a self,
        name: &'a Name,
        spec: Specification,
        value: Bytes,
        within: Duration,
    ) -> BoxFuture<'a, Result<NameHolder, NameFailure>> {
        Box::pin(async move {
            let holder = self.start_with_timeouts(name, spec, value, within, within).await?;
            holder.ok_or(NameFailure::NoSuchActor)
        })
    }

    /// Like [`Self::start`], with two timeouts: `request_within` for the directory's response, and `within` for the
    /// whole start. Returns `None` if the child has started and already exited.
    ///
    /// # Errors
    /// See [`NameFailure`]: the name is taken, no node can start the child, its factory failed or decided that it
    /// should not run, or the deadline has passed.
    pub fn start_with_timeouts<'a>(
        &'a self,
        name: &'a Name,
        spec: Specification,
        value: Bytes,
        request_within: Duration,
        within: Duration,
    ) -> BoxFuture<'a, Result<Option<NameHolder>, NameFailure>> {
        Box::pin(self.parts.children.start(name, spec, value, None, request_within, within))
    }

    /// Terminates a child permanently, and waits until it no longer runs.
    ///
    /// # Errors
    /// There is no child of that name, or the directory was unreachable.
    pub fn terminate<'a>(
        &'a self,
        name: &'a Name,
        within: Duration,
    ) -> BoxFuture<'a, Result<(), NameFailure>> {
        Box::pin(self.parts.trees.terminate(name, within))
    }

    /// Pauses a declared singleton or job, and waits until its instance has stopped.
    ///
    /// # Errors
    /// There is no such singleton, or the directory was unreachable.
    pub fn pause<'a>(&'a self, name: &'a Name, within: Duration) -> BoxFuture<'a, Result<(), NameFailure>> {
        Box::pin(self.parts.children.pause(name, within))
    }

    /// Moves a child to another node, if there is a suitable one. The child may hand over data. Doesn't wait for the
    /// move.
    ///
    /// # Errors
    /// The directory was unreachable.
    pub fn relocate<'a>(
        &'a self,
        name: &'a Name,
        within: Duration,
    ) -> BoxFuture<'a, Result<(), NameFailure>> {
        Box::pin(self.parts.children.relocate(name, within))
    }

    /// Gracefully restarts a child with a new specification. The child keeps its records.
    ///
    /// # Errors
    /// The directory was unreachable, or the present instance did not end in time.
    pub fn respecify<'a>(
        &'a self,
        name: &'a Name,
        spec: &'a Specification,
        within: Duration,
    ) -> BoxFuture<'a, Result<(), NameFailure>> {
        Box::pin(self.parts.children.respecify(name, spec, Deadline::after(within).instant()))
    }

    /// Returns the part that moves children.
    pub fn mover(&self) -> &Mover {
        &self.parts.mover
    }

    /// Returns the previous names of the singletons that have not been renamed yet.
    pub fn aliases(&self) -> &Aliases {
        &self.parts.aliases
    }

    /// Returns the part that manages trees: children that are the parents of other children.
    pub fn trees(&self) -> &Trees {
        &self.parts.trees
    }

    /// Returns this node's kinds that keep the state of a terminated child only for a limited time, each with that
    /// time.
    pub fn state_retentions(&self) -> Vec<(Kind, Duration)> {
        let kinds = &self.parts.children.kinds;
        kinds.iter().filter_map(|kind| Some((kind.clone(), kinds.policy(kind).state_retention()?))).collect()
    }

    /// Facts about the members that matter for placing children.
    pub fn member_facts(&self) -> Vec<MemberFacts> {
        self.parts.children.snapshots.newest().map(|snapshot| member_facts(&snapshot)).unwrap_or_default()
    }

    /// Kinds of children for which some member has a factory, sorted.
    pub fn child_kinds(&self) -> Vec<Kind> {
        self.parts.children.child_kinds()
    }

    /// Returns whether this node has the code for a child. The kind of a job is not enough, because its form must match too.
    pub fn can_run(&self, kind: &Kind, child: &Name) -> bool {
        self.parts.children.can_run(kind, child)
    }

    /// Members with a factory for a kind of child.
    pub fn hosts_of(&self, kind: &Kind) -> Vec<NodeName> {
        self.parts.children.hosts_of(kind)
    }

    /// The members that accept a child, have its required labels, and meet most of its preferences.
    pub fn fitting_hosts(&self, spec: &Specification) -> Vec<NodeName> {
        self.parts.children.fitting_hosts(spec)
    }

    /// If a child requires labels and no member accepts it, returns a readable description of the node that it needs.
    pub fn missing_labels(&self, spec: &Specification) -> Option<String> {
        self.parts.children.missing_labels(spec)
    }
}
