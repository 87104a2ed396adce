//! Carries the bytes from `on_handover` to the next instance. Up to 16 KiB travel in the directory's log. Larger
//! handovers work like this:
//!
//! ```text
//!  the old node      keeps the bytes, logs a record ─▶ reports the exit ···········▶ a later instance runs: drops them
//!  the next node                                       reads the record ─▶ fetches ─▶ starts ─▶ removes the record
//! ```
//!
//! If a handover is lost, the next node reports that in health, because the old node may have stopped by then.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};
use tumen_core::names::children::handover::{HANDOVER_LEN_MAX, Record, key_of};
use tumen_core::names::registry::directory::VALUE_LEN_MAX;
use tumen_core::names::{FencingToken, Name};
use tumen_core::supervision::{ActorName, Trouble};

use crate::names::registry::directory_client::DirectoryClient;
use crate::names::registry::peer_requests::{KeptHandover, PeerReply, PeerRequest, PeerRequests};
use crate::supervision::{ActorTracker, Count};
use crate::task;

/// Maximum number of concurrent fetches, each with one piece in flight. They share the data lane with calls.
const FETCHES_MAX: usize = 4;
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// Deadline for the removal of a record.
const REMOVE_WITHIN: Duration = Duration::from_secs(2);
/// Time for which health reports a loss, and for which the kind accepts no optional move.
const LOSS_COUNTS_FOR: Duration = Duration::from_secs(600);

/// The handovers from and to one node.
pub(crate) struct Handovers {
    peers: PeerRequests,
    directories: DirectoryClient,
    actor_tracker: ActorTracker,
    fetches: Semaphore,
}

impl Handovers {
    pub(crate) fn new(
        peers: PeerRequests,
        directories: DirectoryClient,
        actor_tracker: ActorTracker,
    ) -> Self {
        Self { peers, directories, actor_tracker, fetches: Semaphore::new(FETCHES_MAX) }
    }

    /// Takes the handover of a moving child. Returns the bytes to include in the report of the child's exit.
    pub(crate) async fn send(
        self: &Arc<Self>,
        actor: &ActorName,
        name: &Name,
        bytes: Bytes,
        within: Duration,
    ) -> Bytes {
        if bytes.len() <= VALUE_LEN_MAX {
            return bytes;
        }
        if let Err(err) = self.keep(actor, name, bytes, within).await {
            self.count_loss(actor, &err);
            self.report_loss(actor, &err);
        }
        Bytes::new()
    }

    /// Returns the large handover for an instance whose claim is in this node's table.
    pub(crate) async fn fetch(&self, actor: &ActorName, name: &Name) -> Option<Bytes> {
        let Record { node, number: claim_number, len } = self.record_of(name)?;
        if len > HANDOVER_LEN_MAX {
            self.report_loss(actor, &too_large(len));
            return None;
        }

        let _place = self.fetches.acquire().await;
        let mut bytes = Vec::with_capacity(len);
        while self.peers.table.is_member(&node) || self.peers.has_session(&node) {
            let request = PeerRequest::Handed { name: name.clone(), claim_number, from: bytes.len() };
            match self.peers.ask(&node, request).await {
                Some(PeerReply::Handed(Some(piece))) => bytes.extend_from_slice(&piece),
                Some(PeerReply::Handed(None)) => break,
                _ => sleep(RETRY_AFTER).await,
            }
            if bytes.len() >= len {
                return Some(bytes.into());
            }
        }

        let reason =
            format!("{} no longer had the {len} bytes of `on_handover` when the child started", node.node);
        self.count_loss(actor, &reason);
        self.report_loss(actor, &reason);
        None
    }

    /// Removes the handover's record once an instance has started, so that no later instance receives the same bytes.
    pub(crate) async fn handle_started(&self, name: &Name) {
        if self.record_of(name).is_some() {
            self.remove_record(name).await;
        }
    }

    /// Returns whether a child that has left this node may still need bytes from it.
    pub(crate) fn are_pending(&self) -> bool {
        !self.peers.handovers.lock().is_empty()
    }

    /// Returns whether this node has recently dropped a handover of this kind.
    pub(crate) fn has_lost_one_of(&self, kind: &str) -> bool {
        self.peers.lost_until.lock().get(kind).is_some_and(|until| Instant::now() < *until)
    }

    /// Called when this node stops. Any handover that it still has counts as lost.
    pub(crate) fn handle_stopped(&self) {
        let all = std::mem::take(&mut *self.peers.handovers.lock());
        for kept in all.values() {
            self.count_loss(&kept.actor, "its node stopped before the next instance ran");
        }
    }

    async fn keep(
        self: &Arc<Self>,
        actor: &ActorName,
        name: &Name,
        bytes: Bytes,
        within: Duration,
    ) -> Result<(), String> {
        let len = bytes.len();

        // The command to stop may arrive before its log entry, but the instance has seen its own claim.
        let node = self.peers.me.clone();
        let claim = self.peers.table.claim(name).filter(|claim| claim.node() == Some(&node));
        let number = claim.ok_or("another instance had replaced it before `on_handover` returned")?.number;
        let record = Record { node, number, len };
        let logged = self.directories.put_meta(&key_of(name), record.encode(), within).await;

        // A request that has failed may still take effect.
        if len <= HANDOVER_LEN_MAX {
            self.peers
                .handovers
                .lock()
                .insert((name.clone(), number), KeptHandover { actor: actor.clone(), bytes });
        }
        task::spawn(Arc::clone(self).drop_after_use(name.clone(), number));
        if len > HANDOVER_LEN_MAX {
            return Err(too_large(len));
        }
        logged.map(drop).map_err(|error| format!("its name directory did not record the handover: {error}"))
    }

    /// Drops the bytes once a later instance is running, or the child has terminated.
    async fn drop_after_use(self: Arc<Self>, name: Name, claim_number: FencingToken) {
        let table = &self.peers.table;
        let is_recorded = || self.record_of(&name).is_some_and(|record| record.number == claim_number);
        let mut watch = table.watch(&name);
        while let Some((present, status)) = table.child_status(&name)
            && (present == claim_number || (status.holder().is_none() && is_recorded()))
        {
            watch.changed().await;
        }

        self.peers.handovers.lock().remove(&(name.clone(), claim_number));
        if is_recorded() {
            self.remove_record(&name).await;
        }
    }

    fn record_of(&self, name: &Name) -> Option<Record> {
        let table = &self.peers.table;
        // Most directories have no such record, and the search for a key takes some time.
        if !table.has_handovers_beside(name) {
            return None;
        }
        Record::decode(&table.meta(&key_of(name))?)
    }

    async fn remove_record(&self, name: &Name) {
        if let Err(error) = self.directories.remove_meta(&key_of(name), REMOVE_WITHIN).await {
            tracing::debug!(%name, %error, "record of a handover not removed");
        }
    }

    fn count_loss(&self, actor: &ActorName, reason: &str) {
        self.peers.lost_until.lock().insert(actor.kind.clone(), Instant::now() + LOSS_COUNTS_FOR);
        self.actor_tracker.count(actor, Count::LostHandover);
        tracing::warn!(%actor, why = reason, "state of a moving child dropped");
    }

    fn report_loss(&self, actor: &ActorName, reason: &str) {
        let reported = self.actor_tracker.report(actor.clone(), Trouble::StateDropped, reason);
        task::spawn(async move {
            sleep(LOSS_COUNTS_FOR).await;
            drop(reported);
        });
    }
}

fn too_large(len: usize) -> String {
    format!("`on_handover` returned {len} bytes, and the limit is {HANDOVER_LEN_MAX}; keep more in an entity")
}
