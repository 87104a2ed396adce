//! Requests between nodes about names. They are long polls: the receiver keeps each request open until it has a
//! response.
//!
//! ```text
//!  Follow{directory, have}     ─▶ the next steps              for nodes without a replica of a directory; if these steps
//!         └ and a mark         ─▶ and the next part           are gone, they receive the whole directory in parts
//!  Reached{directory, at}      ─▶ this node knows that too    to wait until all nodes see a name
//!  MonitorActor{actor}         ─▶ reason for its end          to monitor an actor of another node
//!  RollCall{fence, era}        ─▶ Present                     before a directory starts children after a loss
//!  StopStage                   ─▶ StopStage                   before the last copy goes to the arbiter
//!  BusyChildren                ─▶ their names                 before a rebalance picks children
//!  Handed{name, number, from}  ─▶ the next piece              before the start that follows a large handover
//!  LostHandovers               ─▶ their kinds                 before a rebalance, and after the first move of each kind
//!  AwaitCopy(change)           ─▶ Copied                      before a change is acknowledged that needs the arbiter's copy
//! ```

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tumen_core::SortedMap;
use tumen_core::cluster::arbiter::is_copy_awaited;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::cluster::recovery::lost_majority::Lineage;
use tumen_core::ids::{Boot, ClusterId, NodeBoot, NodeName, PartitionId};
use tumen_core::names::arbiter::cluster_copy::CopyPoint;
use tumen_core::names::children::running_children::RunningChildren;
use tumen_core::names::registry::era::Era;
use tumen_core::names::{ActorAddress, FencingToken, Name, Reason, directory_of};
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::supervision::ActorName;

use super::copy_waits::{Admission, Awaited, CopyWaits, NotAdmitted, Room};
use super::local_actors::LocalActors;
use super::partial_directory::{EncodedPart, EncodedStep};
use super::pending_reclaims::PendingReclaims;
use super::table::{DirectoryProgress, Mark, NameTable};
use crate::cluster::snapshots::Snapshots;
use crate::codec;
use crate::maintenance_timer;
use crate::names::children::supervision_link::{DistributedSupervisorMsg, SupervisionLink};
use crate::names::failure::NameFailure;
use crate::task;
use crate::transport::{Deadline, IncomingRequest, Serve, Service, Transport};

/// Maximum time for which the receiver keeps a request open.
const HOLD_MAX: Duration = Duration::from_secs(5);
/// Delay before the empty response to a request from another cluster.
const OTHER_CLUSTER_DELAY: Duration = Duration::from_millis(50);
/// The sender's timeout for a response.
const REQUEST_WITHIN: Duration = Duration::from_secs(8);
/// Delay before a request that got no response is retried.
const RETRY_AFTER: Duration = Duration::from_millis(20);
/// Delay before a member that is not on this node's side is looked up again: it may be about to join.
const MEMBER_CHECK_AFTER: Duration = Duration::from_millis(500);
/// Maximum length of a response. Most are far shorter: see [`Part`](super::table::Part).
const REPLY_LEN_MAX: usize = 8 << 20;
/// Maximum length of a request. It has to hold the longest name.
const REQUEST_LEN_MAX: usize = 4 << 10;
/// Length of one piece of a handover. It is small, because on a slow link, lease renewals wait behind the pieces in
/// flight.
const PIECE_LEN: usize = 32 << 10;

/// A request to another node.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum PeerRequest {
    /// Requests the steps of a directory after `have`. `mark`: the sender knows the directory only up to this mark, and
    /// needs the next part too.
    Follow { directory: PartitionId, have: LogPosition, mark: Option<Mark> },
    /// Checks whether the receiver knows a directory up to this position.
    Reached { directory: PartitionId, at: LogPosition },
    /// Checks whether an actor of this boot of the receiver still exists.
    MonitorActor { boot: Boot, actor: u64 },
    /// Checks whether this boot has stopped a directory's instances from before this era.
    RollCall { boot: Boot, fence: Fence, era: Era },
    /// Requests the progress of the receiver's shutdown. Needs `Mark::KeepsCopy`.
    StopStage,
    /// Requests the children that have long work in progress.
    BusyChildren,
    /// Requests a piece of the bytes that this instance has handed over.
    Handed {
        name: Name,
        #[serde(rename = "number")]
        claim_number: FencingToken,
        from: usize,
    },
    /// Requests the kinds of which that node has recently lost a handover.
    LostHandovers,
    /// Waits at most this long until the arbiter's copy has a change. Needs a cluster of 0.2.0.
    AwaitCopy(Awaited, Duration),
}

/// The response to a request.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum PeerReply {
    /// Nothing yet. The sender sends the request again.
    NotYet,
    /// The steps after the known position.
    Steps(Vec<EncodedStep>),
    /// One part of a directory.
    Part(Box<EncodedPart>),
    /// The node knows the directory up to this position.
    Reached,
    /// The actor has exited. `None` if the reason is no longer known.
    ActorEnded(Option<Reason>),
    /// The old instances have stopped. `is_vacated` means that the node has no other instances either.
    Present { is_vacated: bool },
    /// The progress of the node's stop.
    StopStage(StopStage),
    /// The node's busy children.
    BusyChildren(Vec<Name>),
    /// A piece of a handover. `None`: the node doesn't have it.
    Handed(Option<Bytes>),
    /// The kinds of the handovers that the node has recently lost.
    LostHandovers(Vec<String>),
    /// Whether the copy has the change, and its room.
    Copied(Result<(), String>, Room),
}

/// The bytes of a large [handover](crate::names::children::handovers), on the previous instance's node.
pub(crate) struct KeptHandover {
    pub(crate) actor: ActorName,
    pub(crate) bytes: Bytes,
}

impl KeptHandover {
    fn piece(&self, from: usize) -> Option<Bytes> {
        let len = self.bytes.len();
        (from < len).then(|| self.bytes.slice(from..len.min(from + PIECE_LEN)))
    }
}

/// The progress of a node's stop.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum StopStage {
    /// It has not begun.
    #[default]
    Running,
    /// The application's code on the node may still change names and saved state.
    Stopping,
    /// The node's children, workers and entities have stopped.
    HooksEnded,
}

/// Sends requests to other nodes, and responds to their requests. Cheap to clone.
#[derive(Clone)]
pub(crate) struct PeerRequests {
    pub(crate) me: NodeBoot,
    pub(crate) table: NameTable,
    pub(crate) actors: LocalActors,
    pub(crate) running_children: Arc<Mutex<RunningChildren>>,
    pub(crate) reclaims: Arc<PendingReclaims>,
    pub(crate) stop_stage: Arc<Mutex<StopStage>>,
    pub(crate) copy_waits: Arc<CopyWaits>,
    pub(crate) link: Arc<SupervisionLink>,
    /// By the name and the number of their instances.
    pub(crate) handovers: Arc<Mutex<SortedMap<(Name, FencingToken), KeptHandover>>>,
    /// Time until which the last lost handover of each kind counts.
    pub(crate) lost_until: Arc<Mutex<SortedMap<String, Instant>>>,
    pub(crate) snapshots: Snapshots,
    pub(crate) transport: Transport,
    /// True if each side of a network partition keeps serving.
    pub(crate) each_side_serves: bool,
}

impl PeerRequests {
    /// Sends a request to another node once. Returns `None` if the node did not respond in time.
    pub(crate) async fn send(&self, node: &NodeName, request: &PeerRequest) -> Option<PeerReply> {
        let frame = codec::pack(&(self.snapshots.cluster(), request));
        let encode = |buffer: &mut bytes::BytesMut| buffer.extend_from_slice(&frame);
        let deadline = Deadline::after(REQUEST_WITHIN);
        let reply =
            self.transport.send_request(node, Service::Directory, deadline, encode).await.ok()?.ok()?;
        match codec::decode(&reply, REPLY_LEN_MAX) {
            Ok(decoded) => Some(decoded),
            Err(error) => {
                tracing::warn!(from = %node, %error, "malformed reply of a directory dropped");
                None
            }
        }
    }

    /// As [`Self::send`], but the node may be this one.
    pub(crate) async fn ask(&self, node: &NodeBoot, request: PeerRequest) -> Option<PeerReply> {
        if *node == self.me {
            return Some(self.handle_request(request).await);
        }
        self.send(&node.node, &request).await
    }

    /// Waits until every member has applied all that this node knows about a name now.
    pub(crate) async fn await_visible(&self, name: &Name, within: Duration) -> Result<(), NameFailure> {
        let directory = directory_of(name);
        let at = self.table.position(directory);
        let deadline = Instant::now() + within;
        let members = self.snapshots.newest().map(|snapshot| snapshot.members.clone()).unwrap_or_default();
        let others = members.into_iter().filter(|member| *member.id() != self.me);
        let confirmations = others.filter(|member| member.status.may_serve()).map(|member| async move {
            let request = PeerRequest::Reached { directory, at };
            while !matches!(self.send(member.name(), &request).await, Some(PeerReply::Reached)) {
                // A node that is no longer a member is not waited for.
                if !self.table.is_member(member.id()) {
                    return;
                }
                tokio::time::sleep(RETRY_AFTER).await;
            }
        });
        let all = task::join_all(confirmations);
        tokio::time::timeout_at(deadline, all).await.map(drop).map_err(|_| NameFailure::NotVisible)
    }

    /// Returns whether the cluster relies on the arbiter's copy.
    pub(crate) fn is_copy_awaited(&self) -> bool {
        self.snapshots.newest().is_some_and(|it| is_copy_awaited(&it))
    }

    /// Reserves room in the arbiter's copy for the number of bytes that `added_len` returns, if the cluster relies on the copy.
    pub(crate) async fn admit_to_copy(
        &self,
        added_len: impl FnOnce() -> usize,
        deadline: Instant,
    ) -> Result<Option<Admission<'_>>, NotAdmitted> {
        match self.is_copy_awaited().then(added_len) {
            None | Some(0) => Ok(None),
            Some(len) => self.copy_waits.admit(len, deadline).await.map(Some),
        }
    }

    /// Waits until the arbiter's copy has a change, if the cluster relies on the copy. The error says why it doesn't.
    pub(crate) async fn await_copy(
        &self,
        point: CopyPoint,
        is_deletion: bool,
        deadline: Instant,
    ) -> Result<(), String> {
        let Some(snapshot) = self.snapshots.newest().filter(|it| is_copy_awaited(it)) else { return Ok(()) };
        let awaited = Awaited { lineage: Lineage::from(&*snapshot), point, is_deletion };
        let is_caller = snapshot.member(self.me.node.as_str()).is_some_and(|it| it.info.is_caller());

        let mut failure = "the leader has not written it in time".to_owned();
        while let Some(leader) = self.snapshots.newest().map(|it| it.leader.clone()) {
            let left = deadline.saturating_duration_since(Instant::now());
            if leader == self.me.node {
                break;
            }
            if left < 2 * RETRY_AFTER {
                return Err(failure);
            }

            match self.ask_leader_for_copy(&leader, awaited, left).await {
                Some(Ok(())) => return Ok(()),
                Some(Err(reason)) if !is_deletion && matches!(self.copy_waits.room(), Room::Exceeded) => {
                    return Err(reason);
                }
                Some(Err(reason)) => failure = reason,
                // The leader is gone or has stopped, so a member writes the copy itself.
                None if !is_caller => break,
                None => {}
            }
            tokio::time::sleep(RETRY_AFTER).await;
        }
        self.copy_waits.wait(awaited, deadline).await
    }

    /// Returns `None` if the leader doesn't respond, or is replaced.
    async fn ask_leader_for_copy(
        &self,
        leader: &NodeName,
        awaited: Awaited,
        within: Duration,
    ) -> Option<Result<(), String>> {
        // The response needs time too.
        let request = PeerRequest::AwaitCopy(awaited, within.saturating_sub(RETRY_AFTER));
        let mut snapshots = self.snapshots.subscribe();
        let reply = tokio::select! {
            biased;
            reply = tokio::time::timeout(within, self.send(leader, &request)) => reply.ok()??,
            _ = snapshots.wait_for(|it| it.as_ref().is_none_or(|it| it.leader != *leader)) => return None,
        };
        let PeerReply::Copied(outcome, room) = reply else { return None };
        self.copy_waits.set_room(room);
        Some(outcome)
    }

    /// Waits until an actor on any node has exited, and returns the reason.
    pub(crate) async fn monitor(&self, holder: &ActorAddress) -> Reason {
        let unknown_reason =
            || Reason::Crashed("the actor no longer exists, and its exit reason is unknown".into());
        if holder.node == self.me {
            return self.actors.wait_for_exit(holder.actor).await.unwrap_or_else(unknown_reason);
        }

        let request = PeerRequest::MonitorActor { boot: holder.node.boot, actor: holder.actor };
        loop {
            if self.is_gone(&holder.node) {
                return Reason::NodeDown;
            }
            let reply = tokio::select! {
                biased;
                reply = self.send(&holder.node.node, &request) => reply,
                () = self.wait_until_removed(&holder.node) => {
                    if !self.each_side_serves {
                        return Reason::NodeDown;
                    }
                    // The actor's node may be moving from one side to another, as this node may be.
                    tokio::time::sleep(MEMBER_CHECK_AFTER).await;
                    continue;
                }
            };

            match reply {
                Some(PeerReply::ActorEnded(reason)) => return reason.unwrap_or_else(unknown_reason),
                Some(_) => {}
                None => tokio::time::sleep(RETRY_AFTER).await,
            }
        }
    }

    /// Returns true if a boot of a node is gone, as far as this node knows.
    fn is_gone(&self, node: &NodeBoot) -> bool {
        let may_rejoin = self.each_side_serves && self.has_session(node);
        !self.table.is_member(node) && !may_rejoin
    }

    /// Returns true if this node has a session with that boot.
    pub(crate) fn has_session(&self, node: &NodeBoot) -> bool {
        self.transport.sessions().iter().any(|session| session.peer == *node)
    }

    /// Waits until a boot is no longer a member.
    async fn wait_until_removed(&self, node: &NodeBoot) {
        let mut snapshots = self.snapshots.subscribe();
        let is_serving = |snapshot: &Snapshot| {
            let member = snapshot.member(node.node.as_str());
            member.is_some_and(|member| member.id() == node && member.status.may_serve())
        };
        let is_removed = |snapshot: &Snapshot| !is_serving(snapshot);
        // The channel closes only when this node stops.
        drop(snapshots.wait_for(|snapshot| snapshot.as_deref().is_some_and(is_removed)).await);
    }

    /// Returns the response as soon as there is one.
    async fn handle_request(&self, request: PeerRequest) -> PeerReply {
        match request {
            PeerRequest::Follow { directory, have, mark: None } => self.next_steps(directory, have).await,
            PeerRequest::Follow { directory, have, mark: Some(mark) } => {
                let part = self.table.part(directory, Some(DirectoryProgress { have, mark: &mark }));
                PeerReply::Part(Box::new(EncodedPart::of(part)))
            }
            PeerRequest::Reached { directory, at } => {
                if self.reaches_position(directory, at).await {
                    PeerReply::Reached
                } else {
                    PeerReply::NotYet
                }
            }
            PeerRequest::AwaitCopy(awaited, within) => {
                let copied = self.copy_waits.wait(awaited, Instant::now() + within.min(HOLD_MAX)).await;
                PeerReply::Copied(copied, self.copy_waits.room())
            }
            PeerRequest::StopStage => PeerReply::StopStage(*self.stop_stage.lock()),
            PeerRequest::BusyChildren => {
                let (reply, names) = tokio::sync::oneshot::channel();
                self.link.supervisor.cast(DistributedSupervisorMsg::ListBusy(reply));
                PeerReply::BusyChildren(names.await.unwrap_or_default())
            }
            PeerRequest::Handed { name, claim_number, from } => PeerReply::Handed(
                self.handovers.lock().get(&(name, claim_number)).and_then(|kept| kept.piece(from)),
            ),
            PeerRequest::LostHandovers => {
                let mut lost = self.lost_until.lock();
                lost.retain(|_, until| Instant::now() < *until);
                PeerReply::LostHandovers(lost.keys().cloned().collect())
            }
            PeerRequest::RollCall { boot, .. } if boot != self.me.boot => PeerReply::NotYet,
            PeerRequest::RollCall { fence, era, .. } => self.respond_to_roll_call(fence, era),
            PeerRequest::MonitorActor { boot, .. } if boot != self.me.boot => {
                PeerReply::ActorEnded(Some(Reason::NodeDown))
            }
            PeerRequest::MonitorActor { actor, .. } => {
                match maintenance_timer::timeout(HOLD_MAX, self.actors.wait_for_exit(actor)).await {
                    Some(reason) => PeerReply::ActorEnded(reason),
                    None => PeerReply::NotYet,
                }
            }
        }
    }

    pub(crate) fn respond_to_roll_call(&self, fence: Fence, era: Era) -> PeerReply {
        // Check the pending claims second, because claims are marked as pending before the running children get the new
        // era.
        let response = self.running_children.lock().handle_roll_call(fence.partition, era, fence.epoch);
        match response {
            Some(is_vacated) if !self.reclaims.has_pending_in(fence.partition) => {
                PeerReply::Present { is_vacated }
            }
            _ => PeerReply::NotYet,
        }
    }

    async fn reaches_position(&self, directory: PartitionId, at: LogPosition) -> bool {
        let Some(mut positions) = self.table.positions(directory) else { return false };
        let reached = positions.wait_for(|known| *known >= at);
        matches!(maintenance_timer::timeout(HOLD_MAX, reached).await, Some(Ok(_)))
    }

    async fn next_steps(&self, directory: PartitionId, have: LogPosition) -> PeerReply {
        let next = LogPosition::new(have.epoch, have.sequence + 1);
        if !self.reaches_position(directory, next).await {
            return PeerReply::NotYet;
        }
        match self.table.steps_after(directory, have) {
            Some(steps) => {
                PeerReply::Steps(steps.iter().map(|(last, step)| EncodedStep::of(*last, step)).collect())
            }
            None => PeerReply::Part(Box::new(EncodedPart::of(self.table.part(directory, None)))),
        }
    }
}

impl Serve for PeerRequests {
    fn serve(&self, batch: &mut Vec<IncomingRequest>) {
        for IncomingRequest { body, reply, .. } in batch.drain(..) {
            let Ok((of, request)) = codec::decode::<(Option<ClusterId>, PeerRequest)>(&body, REQUEST_LEN_MAX)
            else {
                tracing::warn!("malformed directory request dropped");
                continue;
            };

            let this = self.clone();
            // Responding with the contents of another cluster's directory would be wrong.
            let watches = matches!(request, PeerRequest::MonitorActor { .. });
            let fits = move |this: &Self| watches || of == this.snapshots.cluster();
            // Spawning is safe: the task finishes in bounded time, and the data lane limits the number of open
            // requests.
            task::spawn(async move {
                let response = if fits(&this) {
                    let response = this.handle_request(request).await;
                    if fits(&this) { Some(response) } else { None }
                } else {
                    tokio::time::sleep(OTHER_CLUSTER_DELAY).await;
                    None
                };
                let response = response.unwrap_or(PeerReply::NotYet);

                match codec::try_pack(&response, REPLY_LEN_MAX) {
                    Ok(frame) => reply.send(&frame),
                    Err(error) => {
                        tracing::error!(%error, "directory reply is too long, not sent");
                    }
                }
            });
        }
    }
}

#[cfg(test)]
mod pinned {
    use super::*;

    #[test]
    fn these_types_keep_their_bytes() {
        crate::pinned::assert_bytes::<PeerRequest>("peer_requests::PeerRequest");
        crate::pinned::assert_bytes::<PeerReply>("peer_requests::PeerReply");
        crate::pinned::assert_bytes::<StopStage>("peer_requests::StopStage");
    }
}
