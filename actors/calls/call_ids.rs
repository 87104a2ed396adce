//! Sends the [id of a call](crate::caller) between nodes. The id precedes the call's message, and is sent again on its
//! own if the caller drops the call.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use tokio::runtime::Handle;
use tumen_core::call_header::WITH_HEADER;
use tumen_core::ids::{Boot, NodeBoot};
use tumen_core::partitions::reject_reason::RejectReason;
use tumen_core::partitions::request::{CallError, MessageId};

use crate::caller::CallId;
use crate::supervision::ActorTracker;
use crate::task;
use crate::transport::{IncomingRequest, SendError, Service, Transport};

/// Type of a message that contains another one with the id of its call. The value is arbitrary, but must never change.
pub(crate) const WITH_ID: MessageId = MessageId(0x7475_6d65_6e2e_6964);

/// Timeout for reporting a dropped call. If the report is lost, the caller counts as gone once the call's deadline
/// passes.
const REPORT_WITHIN: Duration = Duration::from_secs(2);
/// Delay before a report is retried while the lane is full.
const REPORT_AGAIN_AFTER: Duration = Duration::from_millis(50);

/// Gives the calls of one node their ids, and reports those that are dropped.
pub(crate) struct CallIds {
    boot: Boot,
    actor_tracker: ActorTracker,
    transport: Transport,
}

/// Reports its call as dropped when it goes out of scope, unless [`Self::finish`] was called.
pub(crate) struct OpenCall<'a> {
    ids: &'a CallIds,
    receiver: Option<&'a NodeBoot>,
    pub(crate) id: CallId,
}

impl CallIds {
    pub(crate) fn new(me: &NodeBoot, actor_tracker: &ActorTracker, transport: &Transport) -> Self {
        Self { boot: me.boot, actor_tracker: actor_tracker.clone(), transport: transport.clone() }
    }

    /// Starts receiving other nodes' reports of dropped calls.
    pub(crate) fn serve(&self) {
        let actor_tracker = self.actor_tracker.clone();
        let serve = move |batch: &mut Vec<IncomingRequest>| {
            for mut request in batch.drain(..) {
                if let Some(id) = decode(&mut request.body) {
                    actor_tracker.callers().handle_dropped(id);
                }
                request.reply.send(&[]);
            }
        };
        self.transport.serve(Service::Callers, Arc::new(serve));
    }

    /// Begins a call to `receiver`. `None` means that the receiving node is not known yet.
    #[inline]
    pub(crate) fn open<'a>(&'a self, receiver: Option<&'a NodeBoot>) -> OpenCall<'a> {
        OpenCall { ids: self, receiver, id: self.id_of(self.actor_tracker.callers().next_number()) }
    }

    #[inline]
    pub(crate) const fn id_of(&self, number: NonZeroU64) -> CallId {
        CallId { boot: self.boot, number }
    }

    /// Appends a message, preceded by the call's id if all nodes can read ids. `header` appends whatever precedes a
    /// message of the given type.
    #[inline]
    pub(crate) fn encode(
        &self,
        id: Option<CallId>,
        message: MessageId,
        body: &[u8],
        into: &mut BytesMut,
        header: impl FnOnce(MessageId, &mut BytesMut),
    ) {
        header(if id.is_some() { WITH_ID } else { message }, into);
        if let Some(id) = id {
            into.extend_from_slice(
                [id.boot.0, id.number.get(), message.0].map(u64::to_le_bytes).as_flattened(),
            );
        }
        into.extend_from_slice(body);
    }

    /// As [`Self::encode`], for a message that doesn't go straight into a connection.
    pub(crate) fn wrap(&self, id: CallId, message: &mut MessageId, body: &mut Bytes) {
        let mut wrapped = BytesMut::new();
        self.encode(Some(id), *message, body, &mut wrapped, |outer, _| *message = outer);
        *body = wrapped.freeze();
    }

    /// Reports a dropped call to its receiver's node, or to all if that is unknown.
    #[cold]
    pub(crate) fn report_dropped(&self, id: CallId, receiver: Option<&NodeBoot>) {
        let callers = self.actor_tracker.callers();
        callers.handle_dropped(id);
        if receiver.is_some_and(|node| node.boot == self.boot) {
            return;
        }
        let Ok(runtime) = Handle::try_current() else { return };

        // A future may be dropped under any lock, so a task sends the report.
        let transport = self.transport.clone();
        let receiver = receiver.cloned();
        task::spawn_on(&runtime, async move {
            let nodes = match receiver {
                Some(node) => vec![node],
                None => transport.sessions().into_iter().map(|session| session.peer).collect(),
            };
            let reports = nodes.iter().map(|to| send_report(&transport, to, id));
            let _ = tokio::time::timeout(REPORT_WITHIN, task::join_all(reports)).await;
        });
    }
}

/// Sends the report, and retries while the lane is full, because thousands of calls may be dropped together.
async fn send_report(transport: &Transport, to: &NodeBoot, id: CallId) {
    let report = [id.boot.0, id.number.get()].map(u64::to_le_bytes);
    let encode = |into: &mut BytesMut| into.extend_from_slice(report.as_flattened());
    while transport.call(&to.node, Service::Callers, REPORT_WITHIN, encode).await
        == Err(SendError::Overloaded.into())
    {
        tokio::time::sleep(REPORT_AGAIN_AFTER).await;
    }
}

impl OpenCall<'_> {
    /// Marks the call as completed, so that it is not reported as dropped.
    #[inline]
    pub(crate) const fn finish(self) {
        std::mem::forget(self);
    }
}

impl Drop for OpenCall<'_> {
    fn drop(&mut self) {
        self.ids.report_dropped(self.id, self.receiver);
    }
}

/// Removes the id and the inner type from the body of a [`WITH_ID`] message. `None`: it is malformed.
#[inline]
pub(crate) fn unwrap(body: &mut Bytes) -> Option<(CallId, MessageId)> {
    Some((decode(body)?, MessageId(body.try_get_u64_le().ok()?)))
}

/// Makes a call retryable if the receiver couldn't read its id or header. During a rollback, a node with an older
/// version may receive these before the sender's snapshot lists that node.
pub(crate) fn retry_if_unread(failure: CallError) -> CallError {
    if matches!(RejectReason::unknown_type(&failure), Some(WITH_ID | WITH_HEADER)) {
        CallError::NotReady
    } else {
        failure
    }
}

#[inline]
fn decode(bytes: &mut Bytes) -> Option<CallId> {
    let boot = Boot(bytes.try_get_u64_le().ok()?);
    Some(CallId { boot, number: NonZeroU64::new(bytes.try_get_u64_le().ok()?)? })
}
