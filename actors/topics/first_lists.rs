//! Keeps a starting node from becoming ready until it has received the other nodes' complete lists of presence entries
//! and group members.
//!
//! ```text
//!  a node with entries or members:  session up ─▶ BEGIN ─▶ batches ─▶ all accepted ─▶ END
//! ```

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};
use tumen_core::SortedMap;
use tumen_core::ids::{NodeBoot, NodeName};

use super::{Exchange, REPLY_WITHIN};
use crate::task;
use crate::transport::{IncomingRequest, Service};

const BEGIN: &[u8] = &[1];
const END: &[u8] = &[2];
/// A list that takes longer no longer keeps a node from serving.
const LIST_WITHIN: Duration = Duration::from_secs(30);
/// Interval at which a sender checks whether its list has arrived.
const CHECK_EVERY: Duration = Duration::from_millis(20);

/// The lists that a node is receiving.
#[derive(Default)]
pub(super) struct FirstLists {
    /// By their senders, each with its deadline.
    open: SortedMap<NodeName, Instant>,
    /// True once the node has been ready. A peer that returns later must not take it out of service.
    is_over: bool,
}

impl FirstLists {
    pub(super) fn handle_session_down(&mut self, peer: &NodeName) {
        self.open.remove(peer);
    }
}

impl Exchange {
    /// Returns a node whose entries and members are still arriving. After the first `None` it returns no other.
    pub(crate) fn awaited_list(&self) -> Option<NodeName> {
        let lists = &mut self.shared.inner.lock().first_lists;
        let now = Instant::now();
        let awaited = lists.open.iter().find(|(_, deadline)| now < **deadline).map(|(node, _)| node.clone());
        if awaited.is_none() {
            *lists = FirstLists { open: SortedMap::new(), is_over: true };
        }
        awaited
    }

    /// Starts receiving the marks with which peers begin and finish their lists.
    pub(super) fn serve_first_lists(&self) {
        let shared = Arc::downgrade(&self.shared);
        let serve = move |batch: &mut Vec<IncomingRequest>| {
            let Some(exchange) = Self::upgrade(&shared) else { return };
            for request in batch.drain(..) {
                let sender = request.from().node.clone();
                let mut inner = exchange.shared.inner.lock();
                if request.body == BEGIN && !inner.first_lists.is_over {
                    inner.first_lists.open.insert(sender, Instant::now() + LIST_WITHIN);
                } else {
                    inner.first_lists.open.remove(&sender);
                }
                drop(inner);
                request.reply.send(&[]);
            }
        };
        self.shared.transport.serve(Service::FirstLists, Arc::new(serve));
    }

    /// Runs `announce`, which begins a peer's session, and tells the peer when it has this node's entries and members.
    pub(super) fn frame_first_list(&self, peer: &NodeBoot, announce: impl FnOnce()) {
        let inner = self.shared.inner.lock();
        let has_list = inner.room_entries > 0 || !inner.member_watches.is_empty();
        drop(inner);
        if !has_list {
            return announce();
        }

        // This goes first, because a batch is large.
        self.send_mark(&peer.node, BEGIN);
        announce();

        let exchange = self.clone();
        let peer = peer.clone();
        task::spawn_on(&self.shared.runtime, async move {
            let barrier = exchange.set_barrier();
            let is_under_way = || {
                let inner = exchange.shared.inner.lock();
                !inner.closed && !inner.logic.has_passed(&peer, barrier)
            };
            let arrived = async {
                while is_under_way() {
                    tokio::time::sleep(CHECK_EVERY).await;
                }
            };
            if timeout(LIST_WITHIN, arrived).await.is_ok() {
                exchange.send_mark(&peer.node, END);
            }
        });
    }

    /// Sends a mark. An older node rejects the request, and becomes ready without the list.
    fn send_mark(&self, to: &NodeName, mark: &'static [u8]) {
        let encode = |buffer: &mut bytes::BytesMut| buffer.extend_from_slice(mark);
        self.shared.transport.request(to, Service::FirstLists, REPLY_WITHIN, encode, drop);
    }
}
