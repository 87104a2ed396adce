//! Messages to the replicas of one other node. Those of all partitions share frames.
//!
//! ```text
//!  seals, fetches, commit indexes ────────────────────────────────────┐
//!  heartbeats ─ gathered into a round ─ changes since the last one ───┤
//!  new entries ───────────────────────────────────────────────────────┼─▶ frames: at most 16 without an answer
//!  entries of a replica that catches up ─ parked until the next burst ┘
//! ```
//!
//! A lane either delivers a frame or fails. So the queue knows whether a response can still arrive, and nothing is
//! resent before then.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tumen_core::ids::{Boot, NodeName, PartitionId};
use tumen_core::partitions::replication::Awaited;
use tumen_core::partitions::replication::heartbeats::{Heartbeats, LastRound};
use tumen_core::partitions::replication::wire::{Reply, Request};
use tumen_core::partitions::transfers::window::BurstWindow;
use tumen_core::time::MonotonicTime;

use super::frames;
use super::schedule::Transfers;
use crate::replication::local_node::LocalNode;
use crate::replication::peers::Peers;
use crate::replication::perform::Perform;
use crate::replication::replica::{LocalReplica, NextBatch};
use crate::replication::replica_table::ReplicaTable;
use crate::replication::store::storage::ReplicaStorage;
use crate::transport::{LaneError, Service};

/// Approximate limits in bytes: entries of one partition in a frame, and all entries of a frame.
const BATCH_LEN_MAX: usize = 256 << 10;
const FRAME_LEN_MAX: usize = 1 << 20;
/// Maximum number of one partition's entries in a frame.
const BATCH_ENTRIES_MAX: usize = 4096;
/// Timeout for the response to a frame. The time that all unacknowledged bytes take at [`BYTES_PER_SECOND_MIN`] is
/// added to it.
const FRAME_WITHIN: Duration = Duration::from_secs(2);
const BYTES_PER_SECOND_MIN: usize = 64 << 10;
/// Maximum number of frames to one node that are waiting for their responses.
const FRAMES_MAX: usize = 16;
/// Maximum number of fetches in a frame. Their responses must fit into one reply.
const FETCHES_MAX: usize = 16;
/// Maximum number of messages that wait for one node. Further ones are dropped, and the state machine resends them.
const WAITING_MAX: usize = 1 << 16;
/// How long a node that has announced a state snapshot may take to serialise it, before the fetch is retried.
const ANNOUNCED_FOR: Duration = Duration::from_secs(1);
/// A burst that isn't used up within this time reveals nothing about the link, so the next burst starts small.
const BURST_EXPIRES_AFTER: Duration = Duration::from_secs(1);

/// The queue of each node to which this one sends.
pub(in crate::replication) struct PeerQueues {
    local: Arc<LocalNode>,
    replicas: Arc<ReplicaTable>,
    peers: Arc<Peers>,
    transfers: Arc<Transfers>,
    storage: Arc<ReplicaStorage>,
    queues: Mutex<foldhash::HashMap<NodeName, Arc<PeerQueue>>>,
}

impl PeerQueues {
    pub(in crate::replication) fn new(
        local: &Arc<LocalNode>,
        replicas: &Arc<ReplicaTable>,
        peers: &Arc<Peers>,
        transfers: &Arc<Transfers>,
        storage: &Arc<ReplicaStorage>,
    ) -> Self {
        Self {
            local: Arc::clone(local),
            replicas: Arc::clone(replicas),
            peers: Arc::clone(peers),
            transfers: Arc::clone(transfers),
            storage: Arc::clone(storage),
            queues: Mutex::default(),
        }
    }

    /// Returns a node's queue.
    pub(in crate::replication) fn get_or_start(
        &self,
        driver: &impl Perform,
        node: NodeName,
    ) -> Arc<PeerQueue> {
        let start = |node: &NodeName| {
            let queue = Arc::new(PeerQueue::new(node.clone()));
            let sender = Arc::new(FrameSender {
                queue: Arc::clone(&queue),
                driver: driver.clone(),
                local: Arc::clone(&self.local),
                replicas: Arc::clone(&self.replicas),
                storage: Arc::clone(&self.storage),
                peers: Arc::clone(&self.peers),
                transfers: Arc::clone(&self.transfers),
            });
            self.local.spawn(async move { sender.run().await });
            queue
        };

        // It starts under the lock, so each queue has exactly one task.
        Arc::clone(self.queues.lock().entry(node).or_insert_with_key(start))
    }

    /// Releases the gathered heartbeats. They replace a round that is still waiting. Also closes the queues of nodes
    /// that are no longer members.
    pub(in crate::replication) fn send_heartbeats(&self) {
        let mut queues: Vec<_> = self.queues.lock().values().cloned().collect();
        queues.sort_unstable_by(|one, other| one.node.cmp(&other.node));
        let snapshot = self.local.newest_snapshot();
        for queue in queues {
            if snapshot.as_ref().is_some_and(|it| it.member(queue.node.as_str()).is_none()) {
                self.end_if_unused(&queue);
            }

            let state = &mut *queue.state.lock();
            if !state.gathered.is_empty() {
                state.round = std::mem::take(&mut state.gathered);
                queue.wake.notify_one();
            }
        }
    }

    fn end_if_unused(&self, queue: &Arc<PeerQueue>) {
        let mut queues = self.queues.lock();
        // The map, the queue's task and the caller hold it. Any further holder is about to add a message.
        if Arc::strong_count(queue) == 3 && queue.with(|state| state.is_empty()) {
            queues.remove(&queue.node);
            queue.frames.close();
            queue.wake.notify_one();
        }
    }

    /// Returns whether what a partition's primary awaits from a node can still arrive.
    pub(in crate::replication) fn can_arrive(
        &self,
        driver: &impl Perform,
        now: MonotonicTime,
        node: &NodeName,
        partition: PartitionId,
        awaited: Awaited,
    ) -> bool {
        // The caller holds a replica's lock, so no code may lock a replica under the locks that are taken here.
        let queue = self.get_or_start(driver, node.clone());
        match awaited {
            Awaited::Ack { sent_by } => {
                queue.with(|state| state.unanswered.iter().any(|frame| frame.sent_at <= sent_by))
            }
            Awaited::Log => {
                let is_awaited = queue.with(|state| {
                    state.fetching.contains(&partition)
                        || state.announced_at.is_some_and(|at| now.since(at) < ANNOUNCED_FOR)
                });
                // The partition's state may wait behind those of others.
                is_awaited || self.transfers.is_receiving_from(node)
            }
        }
    }
}

/// Messages to the replicas of one other node.
pub(in crate::replication) struct PeerQueue {
    node: NodeName,
    state: Mutex<QueueState>,
    wake: Notify,
    frames: Arc<Semaphore>,
}

#[derive(Default)]
struct QueueState {
    requests: Vec<Request<Bytes>>,
    /// Heartbeats of a round that isn't complete yet.
    gathered: Heartbeats,
    /// The next round to send.
    round: Heartbeats,
    last_round: LastRound,
    /// The boot to which that round went.
    last_round_to: Option<Boot>,
    /// Replicas with entries for the node.
    ready: ReplicaQueue,
    /// Replicas whose missing entries wait for the next burst.
    parked: ReplicaQueue,
    /// The present burst of missing entries.
    burst: Option<Burst>,
    unanswered: Vec<SentFrame>,
    /// Partitions whose fetch is queued here or in flight.
    fetching: BTreeSet<PartitionId>,
    /// When the node last responded to a fetch by announcing a state snapshot.
    announced_at: Option<MonotonicTime>,
}

/// Replicas in the order of their arrival, each partition once.
#[derive(Default)]
struct ReplicaQueue {
    replicas: Vec<Arc<LocalReplica>>,
    index: foldhash::HashMap<PartitionId, usize>,
}

#[derive(Clone, Copy)]
struct Burst {
    window: BurstWindow,
    began_at: MonotonicTime,
    /// Number of bytes that may still be sent. Zero: the link is being measured.
    len_left: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct SentFrame {
    sent_at: MonotonicTime,
    /// Approximate size of its entries, or of those that it fetches, in bytes.
    len: usize,
}

impl ReplicaQueue {
    fn push(&mut self, replica: Arc<LocalReplica>) {
        let len = self.replicas.len();
        match self.replicas.get_mut(*self.index.entry(replica.partition).or_insert(len)) {
            Some(queued) => *queued = replica,
            None => self.replicas.push(replica),
        }
    }

    fn take(&mut self) -> Vec<Arc<LocalReplica>> {
        self.index.clear();
        self.replicas.split_off(0)
    }
}

impl Burst {
    const fn new(now: MonotonicTime, window: BurstWindow) -> Self {
        Self { window, began_at: now, len_left: window.burst_len() }
    }
}

impl QueueState {
    /// Returns whether nothing waits to be sent or answered.
    fn is_empty(&self) -> bool {
        self.requests.is_empty()
            && self.gathered.is_empty()
            && self.round.is_empty()
            && self.ready.replicas.is_empty()
            && self.parked.replicas.is_empty()
            && self.unanswered.is_empty()
    }

    /// The present burst, or a new one.
    fn burst(&mut self, now: MonotonicTime) -> &mut Burst {
        self.burst.take_if(|burst| burst.len_left > 0 && now.since(burst.began_at) > BURST_EXPIRES_AFTER);
        self.burst.get_or_insert_with(|| Burst::new(now, BurstWindow::default()))
    }
}

impl PeerQueue {
    fn new(node: NodeName) -> Self {
        let frames = Arc::new(Semaphore::new(FRAMES_MAX));
        Self { node, state: Mutex::default(), wake: Notify::new(), frames }
    }

    fn with<T>(&self, act: impl FnOnce(&mut QueueState) -> T) -> T {
        act(&mut self.state.lock())
    }

    /// Queues one message.
    pub(in crate::replication) fn send(&self, request: Request<Bytes>) {
        self.with(|state| {
            if state.requests.len() < WAITING_MAX {
                if let Request::Fetch { fence, .. } = &request {
                    state.fetching.insert(fence.partition);
                }
                // An older heartbeat must not follow it.
                state.gathered.remove(&request.fence().partition);
                state.round.remove(&request.fence().partition);
                state.requests.push(request);
            }
        });
        self.wake.notify_one();
    }

    /// Keeps a heartbeat until [`PeerQueues::send_heartbeats`].
    pub(in crate::replication) fn gather_heartbeat(&self, request: Request<Bytes>) {
        self.with(|state| state.gathered.insert(request.fence().partition, request));
    }

    /// Queues a partition whose entries wait for the node.
    pub(in crate::replication) fn queue_entries(&self, replica: &Arc<LocalReplica>) {
        let is_first = self.with(|state| {
            let is_first = state.ready.replicas.is_empty();
            state.ready.push(Arc::clone(replica));
            is_first
        });
        if is_first {
            self.wake.notify_one();
        }
    }

    /// Begins the next burst, and queues the replicas that waited for it before all others.
    fn begin_burst(&self, now: MonotonicTime, window: BurstWindow) {
        self.with(|state| {
            state.burst = Some(Burst::new(now, window));
            let later = std::mem::replace(&mut state.ready, std::mem::take(&mut state.parked)).take();
            later.into_iter().for_each(|replica| state.ready.push(replica));
        });
        self.wake.notify_one();
    }
}

/// The task that drains one queue into frames, and passes the responses to the replicas.
struct FrameSender<P> {
    queue: Arc<PeerQueue>,
    driver: P,
    local: Arc<LocalNode>,
    replicas: Arc<ReplicaTable>,
    storage: Arc<ReplicaStorage>,
    peers: Arc<Peers>,
    transfers: Arc<Transfers>,
}

impl<P: Perform> FrameSender<P> {
    /// Sends the messages that wait for one node, until its queue is closed.
    async fn run(self: &Arc<Self>) {
        loop {
            self.queue.wake.notified().await;
            // Tasks that are about to append further entries run first, so that these travel in the same frame.
            tokio::task::yield_now().await;

            loop {
                // The permit comes first, so that the frame includes everything that was queued during the wait.
                let Ok(permit) = Arc::clone(&self.queue.frames).acquire_owned().await else { return };
                let round = self.queue.with(|state| std::mem::take(&mut state.round));
                if !round.is_empty() {
                    self.send_round(round);
                }

                let (requests, ready) =
                    self.queue.with(|state| (std::mem::take(&mut state.requests), state.ready.take()));
                if requests.is_empty() && ready.is_empty() {
                    break;
                }

                let mut permit = Some(permit);
                let requests = self.send_promise_requests(requests, &mut permit);
                if permit.is_none() {
                    permit = Arc::clone(&self.queue.frames).acquire_owned().await.ok();
                }
                self.send_entries(requests, ready, permit);
            }
        }
    }

    /// Sends a round of heartbeats. It takes no permit from the entries: its time limit bounds the unanswered rounds.
    fn send_round(self: &Arc<Self>, round: Heartbeats) {
        let frame = SentFrame { sent_at: self.local.now(), len: 0 };
        let Some(boot) = self.receiver_boot() else {
            return self.send_frame(&round.into_values().collect::<Vec<_>>(), frame, None);
        };

        let changes = self.queue.with(|state| {
            if state.last_round_to.replace(boot) != Some(boot) {
                state.last_round.forget();
            }
            state.last_round.send(round)
        });
        self.send_encoded(|buffer| frames::put_round(buffer, &changes), Vec::new(), frame, None);
    }

    fn receiver_boot(&self) -> Option<Boot> {
        let snapshot = self.local.newest_snapshot()?;
        Some(snapshot.member(self.queue.node.as_str())?.id().boot)
    }

    /// Sends the seals and fetches, and returns the other requests. In every mode, the node responds to these two only
    /// after a disk write. So they get their own frames, and no other response waits for them.
    fn send_promise_requests(
        self: &Arc<Self>,
        mut requests: Vec<Request<Bytes>>,
        permit: &mut Option<OwnedSemaphorePermit>,
    ) -> Vec<Request<Bytes>> {
        let seals: Vec<_> =
            requests.extract_if(.., |request| matches!(request, Request::Seal { .. })).collect();
        if !seals.is_empty() {
            self.send_frame(&seals, SentFrame { sent_at: self.local.now(), len: 0 }, permit.take());
        }
        // A partition has one fetch at a time, which bounds these frames.
        let fetches: Vec<_> =
            requests.extract_if(.., |request| matches!(request, Request::Fetch { .. })).collect();
        for fetches in fetches.chunks(FETCHES_MAX) {
            let len = fetches.len() * self.replicas.config().fetch_bytes_max;
            self.send_frame(fetches, SentFrame { sent_at: self.local.now(), len }, None);
        }
        requests
    }

    /// Sends one frame with these requests and with the next entries of these replicas.
    fn send_entries(
        self: &Arc<Self>,
        mut requests: Vec<Request<Bytes>>,
        ready: Vec<Arc<LocalReplica>>,
        permit: Option<OwnedSemaphorePermit>,
    ) {
        let now = self.local.now();
        let burst = self.queue.with(|state| *state.burst(now));
        let mut len = 0;
        let mut catch_up_len = 0;
        let mut sent = Vec::with_capacity(ready.len());
        let mut parked = Vec::new();
        requests.reserve(ready.len());

        for replica in ready {
            if len >= FRAME_LEN_MAX {
                self.queue.queue_entries(&replica);
                continue;
            }

            let catch_up_capacity = burst.len_left.saturating_sub(catch_up_len);
            let batch = replica.lock_primary().map_or(NextBatch::Empty, |mut primary| {
                primary.take_batch(now, &self.queue.node, BATCH_ENTRIES_MAX, BATCH_LEN_MAX, catch_up_capacity)
            });
            match batch {
                NextBatch::Empty => {}
                NextBatch::Parked => parked.push(replica),
                NextBatch::Entries { request, is_backlog, has_more } => {
                    if let Request::Append { entries, .. } = &request {
                        let batch_len = entries.iter().map(|entry| entry.wire_len()).sum::<usize>();
                        len += batch_len;
                        catch_up_len += if is_backlog { batch_len } else { 0 };
                    }
                    requests.push(request);
                    if has_more {
                        self.queue.queue_entries(&replica);
                    }
                    sent.push(replica);
                }
            }
        }

        // Entries reach the journal before they leave, so no peer has one that this node forgets when it is killed.
        if !requests.is_empty() && self.storage.write_journal(&sent) {
            self.send_frame(&requests, SentFrame { sent_at: now, len }, permit);
        }
        if catch_up_len > 0 || !parked.is_empty() {
            self.charge_burst(now, catch_up_len, parked);
        }
    }

    /// Deducts sent bytes from the burst and parks replicas. If the burst is spent, measures the link for the next one.
    fn charge_burst(self: &Arc<Self>, now: MonotonicTime, len: usize, parked: Vec<Arc<LocalReplica>>) {
        let spent = self.queue.with(|state| {
            let burst = state.burst(now);
            burst.len_left = burst.len_left.saturating_sub(len);
            let Burst { window, len_left, .. } = *burst;
            // The next burst may have begun since these replicas were looked at.
            let replicas = if len_left == 0 { &mut state.parked } else { &mut state.ready };
            parked.into_iter().for_each(|replica| replicas.push(replica));
            (len > 0 && len_left == 0).then_some(window)
        });

        if len > 0 {
            self.transfers.meters().handle_sent(now, &self.queue.node, len as u64);
        }

        let Some(mut window) = spent else { return };
        let this = Arc::clone(self);
        self.local.spawn(async move {
            this.peers.finish_burst(&this.queue.node, &mut window).await;
            this.queue.begin_burst(this.local.now(), window);
        });
    }

    fn send_frame(
        self: &Arc<Self>,
        requests: &[Request<Bytes>],
        frame: SentFrame,
        permit: Option<OwnedSemaphorePermit>,
    ) {
        let fetches = requests.iter().take_while(|request| matches!(request, Request::Fetch { .. }));
        let fetched: Vec<PartitionId> = fetches.map(|request| request.fence().partition).collect();
        let encode = |buffer: &mut BytesMut| {
            requests.iter().for_each(|request| frames::put_request(buffer, request));
        };
        self.send_encoded(encode, fetched, frame, permit);
    }

    fn send_encoded(
        self: &Arc<Self>,
        encode: impl FnOnce(&mut BytesMut),
        fetched: Vec<PartitionId>,
        frame: SentFrame,
        permit: Option<OwnedSemaphorePermit>,
    ) {
        let unanswered_len = self.queue.with(|state| {
            state.unanswered.push(frame);
            state.unanswered.iter().map(|frame| frame.len).sum::<usize>()
        });
        // A frame waits behind the earlier ones, so a fixed limit would fail frames on a slow link.
        let within = FRAME_WITHIN + Duration::from_secs((unanswered_len / BYTES_PER_SECOND_MIN) as u64);

        let this = Arc::clone(self);
        let transport = self.peers.transport();
        transport.request(&self.queue.node, Service::Replication, within, encode, move |response| {
            drop(permit);
            // A response may lead to the next fetch.
            if !fetched.is_empty() {
                this.queue.with(|state| state.fetching.retain(|partition| !fetched.contains(partition)));
            }
            this.handle_replies(response);
            // This comes after the replies, or a timer in between would take the frame for lost.
            this.queue.with(|state| {
                if let Some(at) = state.unanswered.iter().position(|other| *other == frame) {
                    state.unanswered.swap_remove(at);
                }
            });
        });
    }

    /// Handles the response to a frame. Without a response, the state machine resends its messages.
    fn handle_replies(&self, response: Result<Bytes, LaneError>) {
        let Ok(bytes) = response else { return self.queue.with(|state| state.last_round.forget()) };
        let by = &self.queue.node;
        let replies = match frames::take_replies(by, bytes) {
            Ok(replies) => replies,
            Err(error) => return tracing::warn!(from = %by, %error, "malformed replication reply dropped"),
        };

        let now = self.local.now();
        for reply in replies {
            if matches!(reply, Reply::StateSnapshot { .. }) {
                self.queue.with(|state| state.announced_at = Some(now));
            }
            let Some(replica) = self.replicas.get(reply.fence().partition) else { continue };
            self.driver.drive(&replica, |out| replica.handle_reply(now, reply, out));
        }
    }
}
