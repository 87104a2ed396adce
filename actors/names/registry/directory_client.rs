//! Sends requests to the directories of names and metadata, from any node.
//!
//! ```text
//!  Request ─▶ Router ─▶ primary of the name's directory ─▶ done at p ─▶ wait until the table of this node has reached p
//!     ▲                              └─ this node is no member there yet ─┐
//!     └───────────── this node has left that cluster ◀────────────────────┴─ retried
//! ```

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;
use tumen_core::backoff::Backoff;
use tumen_core::ids::{NodeBoot, PartitionId};
use tumen_core::names::arbiter::cluster_copy::CopyPoint;
use tumen_core::names::children::tree;
use tumen_core::names::registry::directory::Refused;
use tumen_core::names::registry::request::{CopyEffect, DirectoryReply, EntryState, Request};
use tumen_core::names::{ActorAddress, FencingToken, Name, Reason, directory_of};
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::request::CallError;

use super::copy_waits::NotAdmitted;
use super::directory_worker::{encode_body, request_message};
use super::peer_requests::PeerRequests;
use super::pending_reclaims::PendingReclaims;
use super::table::NameTable;
use crate::codec;
use crate::names::failure::NameFailure;
use crate::partitions::Router;
use crate::partitions::router::CallOptions;

/// Delays before a request is retried if the directory rejected it because the directory's snapshot doesn't list this
/// node yet.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(320));

/// Sends requests to directories. Cheap to clone.
#[derive(Clone)]
pub(crate) struct DirectoryClient {
    pub(crate) me: NodeBoot,
    pub(crate) table: NameTable,
    pub(crate) router: Router,
    pub(crate) reclaims: Arc<PendingReclaims>,
    pub(crate) peers: PeerRequests,
}

impl DirectoryClient {
    /// Sends a request to the name's directory, and waits until this node has applied the result. In a cluster that relies
    /// on the arbiter's copy, it also waits until the copy has the result.
    pub(crate) async fn send(&self, request: &Request, deadline: Instant) -> Result<EntryState, NameFailure> {
        let effect = request.copy_effect();
        let added_len = || if effect == CopyEffect::Changes { self.added_len(request) } else { 0 };
        let _admission = self.peers.admit_to_copy(added_len, deadline).await.map_err(|err| match err {
            NotAdmitted::Full => NameFailure::CopyFull,
            NotAdmitted::Busy => CallError::Overloaded.into(),
        })?;

        let directory = directory_of(request.name());
        let (outcome, position) = match self.commit(request, deadline).await {
            Ok((state, position)) => (Ok(state), position),
            // An earlier attempt may have made this deletion, and the copy may not have it yet.
            Err(err @ NameFailure::Refused(Refused::NotFound(_)))
                if effect == CopyEffect::Deletes && self.peers.is_copy_awaited() =>
            {
                (Err(err), self.commit(&self.no_change(directory), deadline).await?.1)
            }
            Err(err) => return Err(err),
        };
        if effect != CopyEffect::None {
            let point = CopyPoint::Directory(directory, position);
            let copying = self.peers.await_copy(point, effect == CopyEffect::Deletes, deadline);
            copying.await.map_err(NameFailure::NotDurable)?;
        }
        outcome
    }

    /// Estimates the number of bytes that a request adds to its directory.
    fn added_len(&self, request: &Request) -> usize {
        match request {
            Request::InTree { request, .. } => self.added_len(request),
            Request::Start { name, spec, value } if self.table.claim(name).is_none() => {
                name.as_bytes().len() + spec.args.len() + value.len()
            }
            Request::PutMeta { key, value } => {
                value.len().saturating_sub(self.table.meta(key).map_or(0, |meta| meta.value.len()))
            }
            Request::Save { saved, .. } => saved
                .state
                .len()
                .saturating_sub(self.table.saved_state(&saved.name).map_or(0, |state| state.len())),
            _ => 0,
        }
    }

    /// Like [`Self::send`], but doesn't wait for the copy. Also returns the position of the result.
    pub(super) async fn commit(
        &self,
        request: &Request,
        deadline: Instant,
    ) -> Result<(EntryState, LogPosition), NameFailure> {
        let directory = directory_of(request.name());
        let body = encode_body(request);

        let mut delay = RETRY_BACKOFF.first;
        loop {
            let left_count = self.reclaims.left_count();
            let position = Mutex::new(LogPosition::ZERO);
            let within = deadline.saturating_duration_since(Instant::now());
            let options = CallOptions { within, ..CallOptions::default() };
            let reply = self
                .router
                .call_partition_with_position(directory, request_message(), body.clone(), options, &position)
                .await;
            let reply = match reply {
                // This node has left the cluster in which the request failed, so retry the request in the new cluster.
                Err(error) if self.reclaims.left_count() != left_count && Instant::now() < deadline => {
                    tracing::debug!(
                        name = %request.name(), %directory, %error,
                        "directory request failed in the previous cluster, retrying"
                    );
                    continue;
                }
                reply => reply?,
            };

            let outcome: DirectoryReply = codec::decode_body(&reply).map_err(|err| {
                CallError::WorkerFailed(format!("the directory sent a malformed answer: {err}").into())
            })?;
            match outcome {
                Ok(done) => {
                    let at = *position.lock();
                    tokio::select! {
                        biased;
                        reached = self.wait_for_position(directory, at, deadline) => reached?,
                        () = self.reclaims.wait_until_left(left_count) => continue,
                    }

                    // This node has left the cluster in which the directory responded, so the response is void.
                    if self.reclaims.left_count() != left_count {
                        continue;
                    }
                    return Ok((done, at));
                }
                // Either the directory's node still has an older snapshot, or this node is about to become a member.
                Err(Refused::NoMember(node))
                    if node == self.me
                        && (self.table.is_member(&node) || !self.reclaims.has_arrived())
                        && Instant::now() + delay < deadline =>
                {
                    tracing::debug!(
                        name = %request.name(), %directory, retry_in = ?delay,
                        "directory does not know this node as a member yet, retrying"
                    );
                    tokio::time::sleep(delay).await;
                    delay = RETRY_BACKOFF.next(delay);
                }
                Err(rejected) => return Err(rejected.into()),
            }
        }
    }

    /// Waits until this node has applied all that a directory has logged until now.
    pub(crate) async fn catch_up(
        &self,
        directory: PartitionId,
        deadline: Instant,
    ) -> Result<(), NameFailure> {
        self.commit(&self.no_change(directory), deadline).await.map(drop)
    }

    fn no_change(&self, directory: PartitionId) -> Request {
        // No actor has this number. So the request changes nothing, and primaries of every version respond to it.
        let holder = ActorAddress { node: self.me.clone(), actor: u64::MAX };
        Request::Release { name: tree::key_in(directory, String::new()), holder, reason: Reason::Normal }
    }

    /// Waits until this node has applied a directory's log up to `position`.
    async fn wait_for_position(
        &self,
        directory: PartitionId,
        position: LogPosition,
        deadline: Instant,
    ) -> Result<(), NameFailure> {
        if self.table.position(directory) >= position {
            return Ok(());
        }
        let Some(mut positions) = self.table.positions(directory) else { return Ok(()) };
        let reached = positions.wait_for(|known| *known >= position);
        match tokio::time::timeout_at(deadline, reached).await {
            Ok(_) => Ok(()),
            Err(_) => Err(NameFailure::NotVisible),
        }
    }

    /// Sets the metadata of a key.
    pub(crate) async fn put_meta(
        &self,
        key: &Name,
        value: Bytes,
        within: Duration,
    ) -> Result<FencingToken, NameFailure> {
        let request = Request::PutMeta { key: key.clone(), value };
        let EntryState { number } = self.send(&request, Instant::now() + within).await?;
        Ok(number.unwrap_or_default())
    }

    /// Removes the metadata of a key. Returns whether there was any.
    pub(crate) async fn remove_meta(&self, key: &Name, within: Duration) -> Result<bool, NameFailure> {
        let request = Request::RemoveMeta { key: key.clone() };
        match self.send(&request, Instant::now() + within).await {
            Ok(_) => Ok(true),
            Err(NameFailure::Refused(Refused::NotFound(_))) => Ok(false),
            Err(failure) => Err(failure),
        }
    }
}
