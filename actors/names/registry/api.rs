//! The methods of [`Names`] that read the table of names, change metadata, and register the actors of this node.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use ractor::ActorCell;
use tokio::sync::broadcast;
use tumen_core::ids::PartitionId;
use tumen_core::names::registry::directory::DirectoryEvent;
use tumen_core::names::registry::request::Request;
use tumen_core::names::{ActorAddress, Claim, FencingToken, Meta, Name, Reason};
use tumen_core::partitions::request::CallError;

use super::conflicts::NameLost;
use super::name_monitor::NameMonitor;
use super::table::{NameHolder, NameTable};
use crate::calls::delivery::Delivery;
use crate::names::Parts;
use crate::names::delivery::mailbox::hosted::{Converted, HostedMailbox};
use crate::names::failure::NameFailure;
use crate::names::{Figures, Names};
use crate::transport::Deadline;

/// Local reads of what the directories have recorded.
impl Names {
    /// Returns this node's replica of all names.
    pub fn table(&self) -> &NameTable {
        &self.parts.table
    }

    /// Subscribes to changes of names.
    pub fn events(&self) -> broadcast::Receiver<Arc<DirectoryEvent>> {
        self.parts.table.events()
    }

    /// Monitors a name from now on.
    pub fn monitor_name(&self, name: Name) -> NameMonitor {
        NameMonitor::new(name, self.parts.directories.clone())
    }

    /// Returns the actor that currently holds a name.
    pub fn lookup(&self, name: &Name) -> Option<NameHolder> {
        self.parts.table.lookup(name)
    }

    /// Returns the names with this prefix and their claims, in order, at most `limit`.
    pub fn select(&self, prefix: &[u8], limit: usize) -> Vec<(Name, Claim)> {
        self.parts.table.select(prefix, limit, |_, _| true)
    }

    /// Returns the children whose names have this prefix, in order, at most `limit`.
    pub fn children(&self, prefix: &[u8], limit: usize) -> Vec<(Name, Claim)> {
        self.parts.table.select(prefix, limit, |_, entry| entry.child().is_some())
    }

    /// Returns the metadata of a key. Keys are separate from names.
    pub fn meta(&self, key: &Name) -> Option<Meta> {
        self.parts.table.meta(key)
    }

    /// The first `limit` keys with this prefix, in order, with their metadata.
    pub fn select_meta(&self, prefix: &[u8], limit: usize) -> Vec<(Name, Meta)> {
        self.parts.table.select_meta(prefix, limit)
    }

    /// Returns this node's current metrics.
    pub fn figures(&self) -> Figures {
        let Parts { table, actors, supervisor, supervision_link, .. }: &Parts = &self.parts;
        let (children, singletons) = supervisor.running_counts();
        Figures {
            known: table.len(),
            held: actors.count(),
            children,
            singletons,
            directories: supervision_link.agents.len(),
            rejected: table.counters().rejected(),
            restarts: table.counters().restarts(),
        }
    }
}

/// Metadata of the cluster: small values under keys. The directory of a key changes them, and each node reads them from its
/// own table.
impl Names {
    /// Sets the metadata of a key. After it returns, this node reads the new value, and other nodes do a moment later.
    /// [`Self::await_visible`] waits for all of them. Repeating the call has no further effect.
    ///
    /// # Errors
    /// The value is too long, the directory is full, or it was unreachable.
    pub fn put_meta<'a>(
        &'a self,
        key: &'a Name,
        value: Bytes,
        within: Duration,
    ) -> BoxFuture<'a, Result<FencingToken, NameFailure>> {
        Box::pin(self.parts.directories.put_meta(key, value, within))
    }

    /// Stores the record of a child's schedules for its instance with this number.
    ///
    /// # Errors
    /// That instance has been replaced, or as [`Self::put_meta`].
    pub fn put_schedules(
        &self,
        child: &Name,
        claim_number: FencingToken,
        value: Bytes,
        within: Duration,
    ) -> BoxFuture<'_, Result<(), NameFailure>> {
        self.send(Request::PutSchedules { name: child.clone(), claim_number, value }, within)
    }

    /// Sends a request to its directory, and waits until this node has applied the result.
    ///
    /// # Errors
    /// The directory rejected the request, or was unreachable.
    pub fn send(&self, request: Request, within: Duration) -> BoxFuture<'_, Result<(), NameFailure>> {
        Box::pin(async move {
            self.parts.directories.send(&request, Deadline::after(within).instant()).await.map(drop)
        })
    }

    /// Waits until this node has applied all that a directory has logged until now.
    ///
    /// # Errors
    /// The directory was unreachable.
    pub fn catch_up(
        &self,
        directory: PartitionId,
        within: Duration,
    ) -> BoxFuture<'_, Result<(), NameFailure>> {
        Box::pin(self.parts.directories.catch_up(directory, Deadline::after(within).instant()))
    }

    /// Removes the metadata of a key. Returns whether there was any.
    ///
    /// # Errors
    /// The directory was unreachable.
    pub fn remove_meta<'a>(
        &'a self,
        key: &'a Name,
        within: Duration,
    ) -> BoxFuture<'a, Result<bool, NameFailure>> {
        Box::pin(self.parts.directories.remove_meta(key, within))
    }

    /// Waits until every member has applied all that this node knows about a name now.
    ///
    /// # Errors
    /// [`NameFailure::NotVisible`]: a member did not confirm it in time.
    pub fn await_visible<'a>(
        &'a self,
        name: &'a Name,
        within: Duration,
    ) -> BoxFuture<'a, Result<(), NameFailure>> {
        Box::pin(async move { self.parts.peers.await_visible(name, within).await })
    }
}

/// Actors of this node and their names.
impl Names {
    /// Gives an actor on this node a number by which other nodes can reach it. `deliver` passes a message to the actor,
    /// and responds to the message if that fails. The actor's replies are sent only while this node has a lease.
    pub fn host(&self, deliver: impl Fn(Delivery) + Send + Sync + 'static) -> ActorAddress {
        self.parts.registry.host(deliver)
    }

    /// Like [`Self::host`], for a ractor actor whose mailbox and handlers are watched under `kind`.
    pub fn host_watched(
        &self,
        cell: ActorCell,
        kind: String,
        convert: impl Fn(&Delivery) -> Result<Converted, CallError> + Send + Sync + 'static,
    ) -> (ActorAddress, Arc<HostedMailbox>) {
        self.parts.registry.host_watched(cell, kind, convert)
    }

    /// Releases the names of a local actor that has exited.
    pub fn unhost(&self, actor: u64, reason: Reason) {
        self.parts.registry.unhost(actor, reason);
    }

    /// Monitors a hosted actor until `until` completes. If the actor exits before that, its names are released.
    pub fn monitor_hosted(
        &self,
        cell: &ActorCell,
        actor: u64,
        until: impl Future<Output = ()> + Send + 'static,
    ) {
        self.parts.registry.monitor_hosted(cell, actor, until);
    }

    /// Waits until an actor on any node has exited, and returns the reason. The reason is [`Reason::NodeDown`] if the
    /// actor's node, or that boot of the node, is no longer a member.
    pub fn monitor<'a>(&'a self, holder: &'a ActorAddress) -> BoxFuture<'a, Reason> {
        Box::pin(self.parts.peers.monitor(holder))
    }

    /// Claims a name for an actor of this node.
    ///
    /// # Errors
    /// Another actor holds it, or the directory was unreachable; see [`NameFailure`].
    pub fn claim<'a>(
        &'a self,
        actor: u64,
        name: &'a Name,
        value: Bytes,
        within: Duration,
    ) -> BoxFuture<'a, Result<FencingToken, NameFailure>> {
        Box::pin(self.parts.registry.claim(actor, name, value, within))
    }

    /// Releases a name that an actor of this node holds. Does nothing if the actor doesn't hold it.
    ///
    /// # Errors
    /// The directory was unreachable. It releases the name later, when it checks the holder on this node.
    pub fn release<'a>(
        &'a self,
        actor: u64,
        name: &'a Name,
        within: Duration,
    ) -> BoxFuture<'a, Result<(), NameFailure>> {
        Box::pin(self.parts.registry.release(actor, name, within))
    }

    /// Changes the value of a name. An actor of this node must hold it, or run as the child of that name.
    ///
    /// # Errors
    /// The actor doesn't hold the name, or the directory was unreachable.
    pub fn update<'a>(
        &'a self,
        actor: u64,
        name: &'a Name,
        value: Bytes,
        within: Duration,
    ) -> BoxFuture<'a, Result<(), NameFailure>> {
        Box::pin(self.parts.registry.update(actor, name, value, within))
    }

    /// Names that an actor of this node holds or is claiming, sorted.
    pub fn names_of(&self, actor: u64) -> Vec<Name> {
        self.parts.actors.names_of(actor)
    }

    /// Subscribes to the names that an actor of this node loses to others. `None`: there is no such actor.
    pub fn subscribe_lost_names(&self, actor: u64) -> Option<broadcast::Receiver<NameLost>> {
        self.parts.actors.subscribe_lost_names(actor)
    }
}
