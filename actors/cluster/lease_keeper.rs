//! Requests this node's lease, and opens and closes its lease guard accordingly.
//!
//! The lease itself belongs to the node, not to this actor. Releasing a partition is final, so a restarted actor must
//! still know the releases that it has reported.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::task::AbortHandle;
use tumen_core::MonotonicTime;
use tumen_core::cluster::arbiter::{Permit, has_outsiders};
use tumen_core::cluster::consensus::frames::LeaseFrame;
use tumen_core::cluster::consensus::lease::{
    Action, Config, Decision, Holder, LeaseDenial, Need, Release, Reply, Request, Tuner,
};
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::cluster::recovery::lost_majority::Lineage;
use tumen_core::ids::{NodeBoot, NodeName, Version};

use crate::clock::Clock;
use crate::cluster::LeaseGuard;
use crate::codec;
use crate::maintenance_timer;
use crate::task;
use crate::transport::{Channel, Transport};

/// Time without a lease from which the node logs a warning.
const LONG_PAUSE: Duration = Duration::from_secs(1);

/// Receives the frames that this node sends to itself while it leads.
pub type LocalRequestHandler = Arc<dyn Fn(LeaseFrame) + Send + Sync>;

/// This node's lease, shared by the components that need it. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Lease {
    holder: Arc<Mutex<Holder>>,
    has_arbiter: bool,
    permit: Arc<Mutex<Permit>>,
    /// The generation of the applied snapshot, if its members need the arbiter's permit to serve.
    arbitrated: Arc<Mutex<Option<Lineage>>>,
}

impl Lease {
    /// Creates the lease of a boot that has just started.
    pub fn new(me: NodeBoot, config: Config, has_arbiter: bool) -> Self {
        let holder = Arc::new(Mutex::new(Holder::new(me, config)));
        Self { holder, has_arbiter, permit: Arc::default(), arbitrated: Arc::default() }
    }

    /// Locks the arbiter's permit. Send [`LeaseKeeperMsg::Wake`] after a change.
    pub fn permit(&self) -> MutexGuard<'_, Permit> {
        self.permit.lock()
    }

    /// Returns whether the leader has granted a lease, even if the node doesn't have the arbiter's permit to use it.
    pub fn is_granted(&self, now: MonotonicTime) -> bool {
        self.with(|holder| holder.holds(now))
    }

    /// Returns the time until which the node may serve, given the end of its lease and the arbiter's permit.
    fn permitted_end(&self, lease_end: MonotonicTime) -> MonotonicTime {
        let arbitrated = *self.arbitrated.lock();
        arbitrated.map_or(lease_end, |ours| lease_end.min(self.permit().end(ours)))
    }

    /// Records partitions that were stopped permanently. This is a direct call and not a message: a later call of
    /// [`Self::releases`] includes them, even if an actor crashes in between.
    pub fn record_released(&self, now: MonotonicTime, releases: Vec<Release>) {
        self.with(|holder| holder.record_releases(now, releases));
    }

    fn with<T>(&self, act: impl FnOnce(&mut Holder) -> T) -> T {
        // A panic under the lock leaves a valid state, because the holder has no partial updates.
        let mut holder = self.holder.lock();
        let result = act(&mut holder);
        tumen_core::check!(holder);
        result
    }

    /// Returns the settings of leases.
    pub fn config(&self) -> Config {
        self.with(|holder| holder.config())
    }

    /// Returns the releases that no snapshot has acknowledged yet.
    pub fn releases(&self) -> Vec<Release> {
        self.with(|holder| holder.releases().collect())
    }

    /// Returns why the last lease request was denied, if it was.
    pub fn rejection(&self) -> Option<LeaseDenial> {
        self.with(|holder| holder.rejection().cloned())
    }

    /// Returns the version of the newest snapshot that this node has applied.
    pub fn applied_version(&self) -> Version {
        self.with(|holder| holder.applied_snapshot().version)
    }
}

/// Message to the lease keeper.
#[derive(Debug)]
pub enum LeaseKeeperMsg {
    /// A timer of the decision logic has fired.
    Wake,
    /// A new leader is known.
    Leader(NodeName),
    /// A reply to a lease request.
    Reply(Reply),
    /// This node has applied the snapshot: the partitions that it takes away no longer send replies.
    SnapshotApplied(Arc<Snapshot>),
    /// This node left its cluster.
    LeftCluster,
}

crate::supervision::counted_message!(LeaseKeeperMsg);

/// The actor.
pub struct LeaseKeeper {
    me: NodeName,
    lease: Lease,
    lease_guard: LeaseGuard,
    clock: Clock,
    transport: Transport,
    to_self: LocalRequestHandler,
    /// Receives the version of the newest snapshot that a grant mentions, so that a node that missed it can request it.
    on_newer_snapshot: Arc<dyn Fn(Version) + Send + Sync>,
    /// Returns true if the node is stopping permanently.
    is_stopping: Arc<dyn Fn() -> bool + Send + Sync>,
    asking: GrantorFilter,
}

/// Returns under which condition this node requests its lease from a given peer.
pub type GrantorFilter = Arc<dyn Fn(&NodeBoot) -> Asking + Send + Sync>;

/// Under which condition this node requests its lease from a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asking {
    /// Even while no leader is known.
    Freely,
    /// Only if the peer is known to be the leader.
    IfLeader,
    /// Not at all.
    Never,
}

/// State of the lease keeper.
#[derive(Debug, Default)]
pub struct LeaseKeeperState {
    timer: Option<AbortHandle>,
    /// Index of the next node to ask, while no leader is known.
    next_node: usize,
    need: Need,
    /// Time at which the last request was sent.
    requested_at: MonotonicTime,
    /// Time at which the lease expired, until the next one is granted.
    paused_at: Option<MonotonicTime>,
}

impl LeaseKeeper {
    /// Creates the keeper of `lease`.
    pub fn new(
        lease: Lease,
        lease_guard: LeaseGuard,
        transport: Transport,
        to_self: LocalRequestHandler,
        on_newer_snapshot: Arc<dyn Fn(Version) + Send + Sync>,
        is_stopping: Arc<dyn Fn() -> bool + Send + Sync>,
        asking: GrantorFilter,
    ) -> Self {
        let me = transport.local().node.clone();
        let clock = lease_guard.clock();
        Self { me, lease, lease_guard, clock, transport, to_self, on_newer_snapshot, is_stopping, asking }
    }

    fn run_actions(
        &self,
        myself: &ActorRef<LeaseKeeperMsg>,
        state: &mut LeaseKeeperState,
        actions: Vec<Action>,
    ) {
        for action in actions {
            match action {
                Action::SendRequest { to, request } => self.send_request(state, to, request),
                Action::PublishLeaseEnd { lease_end: until } => {
                    self.lease_guard.set_lease_end(self.lease.permitted_end(until));
                }
                Action::Pause => {
                    let now = self.clock.now();
                    let was_stalled = now.since(state.requested_at) > self.lease.config().length / 2;
                    state.need.handle_pause(
                        self.lease.with(|holder| holder.lease_end()).max(state.requested_at),
                        was_stalled,
                    );
                    let reason = self.lease.rejection().map(tracing::field::display);
                    // Only `info`, because any change of leader may cause a short pause. Health reports a pause that
                    // persists.
                    tracing::info!(node = %self.me, reason, "lease expired, worker replies are held back");
                    state.paused_at = Some(now);
                }
                Action::Resume => {
                    state.need.handle_resume(self.clock.now(), self.lease.config().length);
                    match state.paused_at.take().map(|at| self.clock.now().since(at)) {
                        Some(pause) if pause >= LONG_PAUSE => {
                            tracing::warn!(node = %self.me, ?pause, "lease granted after a long pause, serving");
                        }
                        _ => tracing::info!(node = %self.me, "lease granted, serving"),
                    }
                }
            }
        }

        // The arbiter's permit can change without any event for the lease's state machine.
        if self.lease.has_arbiter && !self.lease_guard.is_leaving() {
            let until = self.lease.permitted_end(self.lease.with(|holder| holder.lease_end()));
            if until != self.lease_guard.lease_end() {
                self.lease_guard.set_lease_end(until);
            }
        }

        let at = self.lease.with(|holder| holder.wake_at());
        if let Some(previous) = state.timer.take() {
            previous.abort();
        }

        // At least 1 ms, so that messages in the mailbox are handled between two timers.
        let wait = self.clock.until(at).max(Duration::from_millis(1));
        let myself = myself.clone();
        let waking = task::spawn(async move {
            maintenance_timer::sleep(wait).await;
            drop(myself.cast(LeaseKeeperMsg::Wake));
        });
        state.timer = Some(waking.abort_handle());
    }

    fn send_request(&self, state: &mut LeaseKeeperState, to: Option<NodeName>, request: Request) {
        // Don't request a lease while leaving. A leader that admitted this node now would rely on data that the node is
        // about to drop.
        if self.lease_guard.is_leaving() {
            return;
        }
        let mut sessions = self.transport.sessions();
        sessions.retain(|session| (self.asking)(&session.peer) != Asking::Never);
        // Ignore a leader that is no longer connected. It won't respond, and no message may ever arrive that names its
        // successor.
        let to = to.filter(|to| *to == self.me || sessions.iter().any(|session| session.peer.node == *to));
        let to = to.or_else(|| {
            sessions.retain(|session| (self.asking)(&session.peer) == Asking::Freely);
            state.next_node = state.next_node.wrapping_add(1);
            // This node is included, because it may lead a cluster of its own.
            let at = state.next_node % (sessions.len() + 1);
            sessions.get(at).map(|session| session.peer.node.clone())
        });
        let now = self.clock.now();
        state.requested_at = now;
        state.need.handle_request(now, request.number);
        let need = state.need.length(now);
        if Tuner::is_relevant(need) {
            self.send(to.as_ref(), LeaseFrame::Need(need));
        }
        self.send(to.as_ref(), LeaseFrame::Request(request));
    }

    fn send(&self, to: Option<&NodeName>, frame: LeaseFrame) {
        match to {
            Some(to) if *to != self.me => {
                if let Err(error) = self.transport.cast(to, Channel::Lease, &codec::pack(&frame)) {
                    tracing::trace!(%to, %error, "lease request not sent");
                }
            }
            _ => (self.to_self)(frame),
        }
    }
}

/// Decodes a lease message from a peer. Invalid ones are logged and dropped.
pub fn read_frame(from: &NodeBoot, body: &Bytes) -> Option<LeaseFrame> {
    match codec::decode(body, crate::transport::CONTROL_LEN_MAX) {
        Ok(frame) => Some(frame),
        Err(error) => {
            tracing::warn!(%from, %error, "malformed lease message dropped");
            None
        }
    }
}

#[cfg_attr(feature = "async-trait", ractor::async_trait)]
impl Actor for LeaseKeeper {
    type Msg = LeaseKeeperMsg;
    type State = LeaseKeeperState;
    type Arguments = ();

    async fn pre_start(
        &self,
        myself: ActorRef<Self::Msg>,
        (): (),
    ) -> Result<Self::State, ActorProcessingErr> {
        drop(myself.cast(LeaseKeeperMsg::Wake));
        Ok(LeaseKeeperState::default())
    }

    async fn handle(
        &self,
        myself: ActorRef<Self::Msg>,
        message: Self::Msg,
        state: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        let now = self.clock.now();
        if matches!(message, LeaseKeeperMsg::LeftCluster) {
            self.lease_guard.handle_left();
        }
        if let LeaseKeeperMsg::SnapshotApplied(snapshot) = &message {
            let needs_permit = self.lease.has_arbiter && !has_outsiders(snapshot);
            *self.lease.arbitrated.lock() = needs_permit.then(|| Lineage::from(&**snapshot));
        }
        if let LeaseKeeperMsg::Reply(Reply { decision: response, number, .. }) = &message {
            let granted_in = match response {
                Decision::Granted { term, .. } => Some(*term),
                Decision::Rejected(_) => None,
            };
            state.need.handle_reply(now, *number, granted_in);

            let newest = match response {
                Decision::Granted { newest, .. } => Some(newest.version),
                Decision::Rejected(LeaseDenial::Expired { after: Some(snapshot) }) => Some(snapshot.version),
                Decision::Rejected(_) => None,
            };
            if let Decision::Rejected(denial) = response {
                tracing::debug!(rejection = %denial, "lease request denied");
            }
            if let Some(newest) = newest.filter(|newest| *newest > self.lease.applied_version()) {
                (self.on_newer_snapshot)(newest);
            }
        }
        let actions = self.lease.with(|holder| match message {
            LeaseKeeperMsg::Wake => holder.handle_wake(now),
            LeaseKeeperMsg::LeftCluster => holder.handle_cluster_left(now),
            LeaseKeeperMsg::Leader(leader) => holder.handle_leader(now, leader),
            LeaseKeeperMsg::Reply(reply) => holder.handle_reply(now, reply),
            LeaseKeeperMsg::SnapshotApplied(snapshot) => holder.handle_snapshot_applied(now, &snapshot),
        });
        self.run_actions(&myself, state, actions);
        Ok(())
    }

    async fn post_stop(
        &self,
        _: ActorRef<Self::Msg>,
        state: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        if let Some(wake) = state.timer.take() {
            wake.abort();
        }
        if (self.is_stopping)() {
            // This is the last of the node's actors to stop. The node serves nothing any longer, and returns its lease.
            let now = self.clock.now();
            for action in self.lease.with(|holder| holder.handle_stopping(now)) {
                match action {
                    Action::SendRequest { to, request } => self.send_request(state, to, request),
                    Action::PublishLeaseEnd { lease_end: until } => self.lease_guard.set_lease_end(until),
                    Action::Pause | Action::Resume => {}
                }
            }
        }
        Ok(())
    }
}
