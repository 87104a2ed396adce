//! The registry: which actor has each name. This file claims and releases the names of this node's actors.
//!
//! ```text
//!  claim ─▶ LocalActors: wanted ─▶ directory: held
//!  the actor ends ─┬─ supervision event, with a reason ─▶ RegistryActor ─▶ its names are released, with the reason
//!                  └─ its cell ended, reason unknown ───────────┘
//! ```
//!
//! A registration goes through these steps:
//!
//! 1. `local_actors` notes that the actor wants the name, and `directory_client` sends the claim to the name's directory.
//! 2. The [`directory_worker`] on the primary logs the claim.
//! 3. Each node adds the claim to its [`table`]. A node without a replica of that directory reads the log with `log_follower`, and
//!    assembles its first copy in `partial_directory`.
//! 4. [`name_monitor`] tells subscribers when the actor exits.
//!
//! After the node has joined another cluster, `reclaim` and `pending_reclaims` register its names again, and [`conflicts`] resolves
//! duplicates. `peer_requests` carries the remaining requests between nodes.

mod api;
pub mod conflicts;
pub(crate) mod copy_waits;
pub(crate) mod directory_client;
pub mod directory_worker;
pub(crate) mod local_actors;
pub(crate) mod log_follower;
pub mod name_monitor;
pub(crate) mod partial_directory;
pub(crate) mod peer_requests;
pub(crate) mod pending_reclaims;
pub(crate) mod reclaim;
pub mod table;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dashmap::DashMap;
use ractor::{Actor, ActorCell, ActorId, ActorProcessingErr, ActorRef, SupervisionEvent};
use tokio::time::Instant;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::NodeBoot;
use tumen_core::names::registry::directory::Refused;
use tumen_core::names::registry::request::{EntryState, Request};
use tumen_core::names::{ActorAddress, FencingToken, Name, Reason};
use tumen_core::partitions::request::CallError;

use self::directory_client::DirectoryClient;
use self::local_actors::{LocalActor, LocalActors, PendingClaim};
use self::log_follower::{LogFollower, LogFollowers};
use super::delivery::mailbox::hosted::{Converted, HostedMailbox};
use super::failure::NameFailure;
use crate::actor_port::ActorPort;
use crate::calls::delivery::{AttemptOutcome, Delivery};
use crate::calls::mailbox::Mailbox;
use crate::clock::Clock;
use crate::cluster::LeaseGuard;
use crate::task;

/// Timeout for releasing a name of an actor that has exited. If it passes, the directory releases the name when it next
/// checks this node.
const RELEASE_WITHIN: Duration = Duration::from_secs(5);
/// Timeout for releasing a name whose actor exited during the claim.
const UNDO_WITHIN: Duration = Duration::from_secs(2);

/// Hosts actors on this node, and claims names for them. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Registry {
    shared: Arc<RegistryParts>,
}

struct RegistryParts {
    me: NodeBoot,
    actors: LocalActors,
    directories: DirectoryClient,
    port: ActorPort<RegistryMsg>,
    lease_guard: LeaseGuard,
    clock: Clock,
    /// The monitored actors, each with the numbers under which it is hosted.
    monitored: DashMap<ActorId, (ActorCell, Vec<u64>)>,
    /// Runtime for the tasks that wait for an actor to exit. A user's thread may have no runtime.
    runtime: tokio::runtime::Handle,
}

impl Registry {
    pub(super) fn new(
        me: NodeBoot,
        actors: LocalActors,
        directories: DirectoryClient,
        lease_guard: LeaseGuard,
        clock: Clock,
    ) -> Self {
        let port = ActorPort::default();
        let monitored = DashMap::new();
        let runtime = tokio::runtime::Handle::current();
        let shared = RegistryParts { me, actors, directories, port, lease_guard, clock, monitored, runtime };
        Self { shared: Arc::new(shared) }
    }

    /// Port of the registry's actor.
    pub(super) fn port(&self) -> &ActorPort<RegistryMsg> {
        &self.shared.port
    }

    /// Gives an actor of this node a number by which other nodes reach it.
    pub(super) fn host(&self, deliver: impl Fn(Delivery) + Send + Sync + 'static) -> ActorAddress {
        self.add(self.shared.actors.next_number(), Arc::default(), deliver)
    }

    /// Like `host`, for a ractor actor whose mailbox and handlers are supervised under `kind`.
    pub(super) fn host_watched(
        &self,
        cell: ActorCell,
        kind: String,
        convert: impl Fn(&Delivery) -> Result<Converted, CallError> + Send + Sync + 'static,
    ) -> (ActorAddress, Arc<HostedMailbox>) {
        let actor = self.shared.actors.next_number();
        let mailbox = Arc::<Mailbox>::default();
        let actor_tracker = self.shared.lease_guard.actor_tracker().clone();
        let runtime = self.shared.runtime.clone();
        let hosted =
            Arc::new(HostedMailbox::new(cell, kind, actor, Arc::clone(&mailbox), actor_tracker, runtime));
        let entrance = Arc::clone(&hosted);
        let deliver = move |delivery: Delivery| {
            // Catch panics, which would abort a batch halfway although it has casts for other actors.
            match catch_unwind(AssertUnwindSafe(|| convert(&delivery))) {
                Ok(Ok(converted)) => entrance.deliver(delivery, converted),
                Ok(Err(reason)) => delivery.reply(Err(reason)),
                Err(_) => delivery
                    .reply(Err(CallError::WorkerFailed("the conversion of the message panicked".into()))),
            }
        };
        (self.add(actor, mailbox, deliver), hosted)
    }

    fn add(
        &self,
        actor: u64,
        mailbox: Arc<Mailbox>,
        deliver: impl Fn(Delivery) + Send + Sync + 'static,
    ) -> ActorAddress {
        let lease_guard = self.shared.lease_guard.clone();
        let guarded = move |delivery: Delivery| {
            deliver(if delivery.is_cast() { delivery } else { guard_reply(delivery, lease_guard.clone()) });
        };
        let local = LocalActor::hosted(Arc::new(guarded), self.shared.clock.unix());
        self.shared.actors.add(actor, local.with_mailbox(mailbox));
        self.address(actor)
    }

    /// Releases the names of a local actor that has exited.
    pub(super) fn unhost(&self, actor: u64, reason: Reason) {
        self.shared.port.cast(RegistryMsg::ActorEnded { actor, reason });
    }

    /// Monitors a hosted actor until `until` completes. If the actor exits before that, its names are released.
    pub(super) fn monitor_hosted(
        &self,
        cell: &ActorCell,
        actor: u64,
        until: impl Future<Output = ()> + Send + 'static,
    ) {
        self.shared.actors.set_cell(actor, cell.clone());
        let monitored = &self.shared.monitored;
        monitored.entry(cell.get_id()).or_insert_with(|| (cell.clone(), Vec::new())).1.push(actor);
        if let Some(registry) = self.shared.port.current() {
            registry.get_cell().monitor(cell.clone());
        }

        let registry = self.clone();
        let cell = cell.clone();
        task::spawn_on(&self.shared.runtime, async move {
            tokio::select! {
                biased;
                _ = cell.wait(None) => {}
                () = until => {
                    registry.shared.monitored.remove(&cell.get_id());
                    return;
                }
            }
            // A supervision event with the reason would have reached the registry before this message.
            registry.shared.port.cast(RegistryMsg::EndedWithoutReason(cell.get_id()));
        });
    }

    /// Claims a name for an actor of this node.
    pub(super) async fn claim(
        &self,
        actor: u64,
        name: &Name,
        value: Bytes,
        within: Duration,
    ) -> Result<FencingToken, NameFailure> {
        let deadline = Instant::now() + within;
        let _claiming = self.begin_claim(deadline).await?;
        let is_new = self
            .shared
            .actors
            .add_name(name, actor, self.shared.clock.unix())
            .ok_or(NameFailure::NoSuchActor)?;

        let request =
            Request::Claim { name: name.clone(), holder: self.address(actor), value: value.clone() };
        let mut claimed = self.shared.directories.send(&request, deadline).await;
        // A supervisor may register a restarted actor before the directory has learnt that the previous instance has
        // exited.
        if let Err(NameFailure::Refused(Refused::AlreadyRegistered { holder: Some(previous), .. })) = &claimed
            && let Some(reason) = self.wait_if_ending(previous, deadline).await
        {
            drop(self.send_release(name, previous.actor, reason, deadline - Instant::now()).await);
            claimed = self.shared.directories.send(&request, deadline).await;
        }

        if matches!(claimed, Ok(_) | Err(NameFailure::NotVisible)) {
            self.shared.actors.confirm(name, actor, value);
        }
        match claimed {
            Ok(EntryState { number: Some(number) }) => {
                if self.shared.actors.holds(name, actor) {
                    return Ok(number);
                }
                // The actor has exited or released the name during the claim. That release may have reached the
                // directory before the claim did.
                drop(self.send_release(name, actor, Reason::Normal, UNDO_WITHIN).await);
                Err(NameFailure::NoSuchActor)
            }
            Ok(EntryState { number: None }) => Err(NameFailure::NoSuchActor),
            Err(NameFailure::NotVisible) => Err(NameFailure::NotVisible),
            Err(failure) => {
                if is_new {
                    self.shared.actors.remove_name(name, actor);
                    if matches!(&failure, NameFailure::Call(call) if call.maybe_changed()) {
                        self.release_later(name, actor);
                    }
                }
                Err(failure)
            }
        }
    }

    /// Returns the exit reason of a local actor that has exited or is exiting.
    async fn wait_if_ending(&self, holder: &ActorAddress, deadline: Instant) -> Option<Reason> {
        let actors = &self.shared.actors;
        if holder.node != self.shared.me || actors.is_running(holder.actor) {
            return None;
        }
        tokio::time::timeout_at(deadline, actors.wait_for_exit(holder.actor)).await.ok()?
    }

    /// Starts a claim. If this node is joining another cluster, it first waits until it is a member.
    async fn begin_claim(&self, deadline: Instant) -> Result<PendingClaim, NameFailure> {
        let arrived = self.shared.directories.reclaims.wait_until_arrived();
        drop(tokio::time::timeout_at(deadline, arrived).await);
        let rejected = || NameFailure::Refused(Refused::NoMember(self.shared.me.clone()));
        self.shared.actors.begin_claim().ok_or_else(rejected)
    }

    /// Releases a name that an actor of this node holds.
    pub(super) async fn release(&self, actor: u64, name: &Name, within: Duration) -> Result<(), NameFailure> {
        self.shared.actors.remove_name(name, actor);
        self.send_release(name, actor, Reason::Normal, within).await
    }

    /// Releases a name that the actor doesn't want but may hold. Doesn't wait for the directory.
    pub(super) fn release_later(&self, name: &Name, actor: u64) {
        self.shared.port.cast(RegistryMsg::ReleaseName { actor, name: name.clone() });
    }

    async fn send_release(
        &self,
        name: &Name,
        actor: u64,
        reason: Reason,
        within: Duration,
    ) -> Result<(), NameFailure> {
        let request = Request::Release { name: name.clone(), holder: self.address(actor), reason };
        self.shared.directories.send(&request, Instant::now() + within).await.map(drop)
    }

    /// Changes the value of a name.
    pub(super) async fn update(
        &self,
        actor: u64,
        name: &Name,
        value: Bytes,
        within: Duration,
    ) -> Result<(), NameFailure> {
        let request =
            Request::Update { name: name.clone(), holder: self.address(actor), value: value.clone() };
        let updated = self.shared.directories.send(&request, Instant::now() + within).await;
        if matches!(updated, Ok(_) | Err(NameFailure::NotVisible)) {
            self.shared.actors.confirm(name, actor, value);
        }
        updated.map(drop)
    }

    fn address(&self, actor: u64) -> ActorAddress {
        ActorAddress { node: self.shared.me.clone(), actor }
    }
}

/// Wraps a call so that its reply is sent only while the node has a lease.
fn guard_reply(mut call: Delivery, lease_guard: LeaseGuard) -> Delivery {
    let Delivery { message, deadline, .. } = call;
    let place = call.place.take();
    let body = call.take_body();
    let on_outcome = move |outcome: AttemptOutcome| {
        let reply = outcome.into_reply();
        let maybe_applied = reply.as_ref().map_or_else(CallError::maybe_changed, |_| true);
        let may_leave = lease_guard.is_open() || !maybe_applied;
        call.reply(if may_leave { reply } else { Err(CallError::Timeout { maybe_applied }) });
    };
    let mut guarded = Delivery::with_callback(message, body, deadline, Box::new(on_outcome));
    guarded.place = place;
    guarded
}

/// Messages of the registry's actor.
#[derive(Debug)]
pub enum RegistryMsg {
    /// A snapshot was committed.
    Snapshot(Arc<Snapshot>),
    /// This node left its cluster.
    LeftCluster,
    /// An actor on this node has exited.
    ActorEnded {
        /// Number of the actor.
        actor: u64,
        /// The exit reason.
        reason: Reason,
    },
    /// One of the user's actors has exited. The registry ignores this if a supervision event has already given the
    /// reason.
    EndedWithoutReason(ActorId),
    /// An actor may hold a name that it doesn't want.
    ReleaseName {
        /// Number of the actor.
        actor: u64,
        /// The name.
        name: Name,
    },
}

crate::supervision::counted_message!(RegistryMsg);

/// State of the registry's actor.
pub struct RegistryState {
    followers: LogFollowers,
}

/// The actor that follows the directories without a replica on this node, and releases the names of actors that have
/// exited.
pub struct RegistryActor {
    registry: Registry,
    follower: LogFollower,
}

impl RegistryActor {
    /// Creates the actor of this node's registry.
    pub(super) const fn new(registry: Registry, follower: LogFollower) -> Self {
        Self { registry, follower }
    }

    fn record_failure(&self, id: ActorId, reason: &str) {
        let RegistryParts { monitored, actors, lease_guard, .. } = &*self.registry.shared;
        let number = monitored.get(&id).and_then(|entry| entry.1.first().copied());
        if let Some(actor) = number.and_then(|number| actors.watched_name(number)) {
            lease_guard.actor_tracker().record_failure(&actor, reason);
        }
    }

    fn handle_ended(&self, id: ActorId, reason: &Reason) {
        let Some((_, (_, actors))) = self.registry.shared.monitored.remove(&id) else { return };
        for actor in actors {
            self.release_all(actor, reason);
        }
    }

    fn release_all(&self, actor: u64, reason: &Reason) {
        for name in self.registry.shared.actors.remove(actor, reason.clone()) {
            self.release(name, actor, reason.clone());
        }
    }

    fn release(&self, name: Name, actor: u64, reason: Reason) {
        let registry = self.registry.clone();
        task::spawn(async move {
            if let Err(err) = registry.send_release(&name, actor, reason, RELEASE_WITHIN).await {
                tracing::debug!(%name, error = %err, "name not released yet, its directory releases it later");
            }
        });
    }
}

#[cfg_attr(feature = "async-trait", ractor::async_trait)]
impl Actor for RegistryActor {
    type Msg = RegistryMsg;
    type State = RegistryState;
    type Arguments = ();

    async fn pre_start(
        &self,
        myself: ActorRef<Self::Msg>,
        (): (),
    ) -> Result<RegistryState, ActorProcessingErr> {
        let monitored = self.registry.shared.monitored.iter().map(|entry| entry.value().0.clone());
        for cell in monitored.collect::<Vec<_>>() {
            myself.get_cell().monitor(cell);
        }
        Ok(RegistryState { followers: LogFollowers::new(self.follower.clone()) })
    }

    async fn handle(
        &self,
        _: ActorRef<Self::Msg>,
        message: Self::Msg,
        state: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            RegistryMsg::Snapshot(snapshot) => state.followers.handle_snapshot(&snapshot),
            RegistryMsg::LeftCluster => state.followers.clear(),
            RegistryMsg::ActorEnded { actor, reason } => self.release_all(actor, &reason),
            RegistryMsg::EndedWithoutReason(id) => {
                let reason =
                    Reason::Crashed("the actor no longer exists, and its exit reason is unknown".into());
                self.handle_ended(id, &reason);
            }
            RegistryMsg::ReleaseName { actor, name } => self.release(name, actor, Reason::Normal),
        }
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        _: ActorRef<Self::Msg>,
        event: SupervisionEvent,
        _: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        if let SupervisionEvent::ActorFailed(actor, cause) = &event {
            self.record_failure(actor.get_id(), &cause.to_string());
        }
        if let Some((id, reason)) = exit_reason(event) {
            self.handle_ended(id, &reason);
        }
        Ok(())
    }
}

/// Returns the actor's exit reason, if the event reports one.
fn exit_reason(event: SupervisionEvent) -> Option<(ActorId, Reason)> {
    match event {
        SupervisionEvent::ActorFailed(actor, cause) => {
            Some((actor.get_id(), Reason::Crashed(cause.to_string())))
        }
        SupervisionEvent::ActorTerminated(actor, _, reason) => {
            let reason = match reason.as_deref() {
                Some(cause @ ("killed" | "actor_task_cancelled")) => {
                    Reason::Crashed(format!("it was {cause}"))
                }
                Some(_) | None => Reason::Normal,
            };
            Some((actor.get_id(), reason))
        }
        SupervisionEvent::ActorStarted(_)
        | SupervisionEvent::ProcessGroupChanged(_)
        | SupervisionEvent::PidLifecycleEvent(_) => None,
    }
}
