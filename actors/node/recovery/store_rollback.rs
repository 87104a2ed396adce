//! Detects stores that went back in time, for example after the restore of an old backup. Each node announces the marks of
//! its own stores, and remembers the marks of other nodes' stores.
//!
//! ```text
//!  own stores ─ a few times a second, if written ─▶ topic `stores` ─▶ `StoreMemory` of each node, on its disk if it has one
//!  a session begins ─▶ the peer's greeting has its marks ─ newer marks than were found here ─▶ no reply leaves the node
//!                                                                                                 ▼
//!       votes are set aside, replicas get new store ids ─▶ the node ends, and starts again as one that lost its data
//! ```
//!
//! Both stores of a data directory go back together, but a peer may remember new marks of only one of them. For example, it
//! knows only the replicas if it was down while the others voted. So neither store counts once one of them is known to be
//! old.
//!
//! A store keeps the marks that its last few boots have found, because the peer that remembers newer marks may be away
//! for several boots.
//!
//! A node reads a peer's marks before the peer's first message, so no peer ever counts an old vote or an old replica. An older
//! node may remember no marks, and then sends none.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tumen_core::cluster::membership::greeting::Greeting;
use tumen_core::cluster::recovery::store_rollback::KnownStores;
use tumen_core::cluster::topics::{Message, Topic};
use tumen_core::ids::NodeBoot;
use tumen_core::storage::StoreMark;

use crate::cluster::LeaseGuard;
use crate::cluster::pubsub::{Hub, TopicEvent};
use crate::cluster::snapshots::Snapshots;
use crate::codec;
use crate::maintenance_timer;
use crate::node::consensus::raft_node::CurrentRaftNode;
use crate::node::lifecycle::Lifecycle;
use crate::replication::Replication;
use crate::store::{self, Batch, Keyspace, Store};
use crate::task;
use crate::transport;

/// Interval between the announcements of a node's marks, if its stores were written.
const ANNOUNCE_EVERY: Duration = Duration::from_millis(200);
/// Addition to that interval for each member of the cluster.
const ANNOUNCE_LATER_BY: Duration = Duration::from_millis(10);
/// Interval between writes of the remembered marks to disk, if they have changed.
const SAVE_EVERY: Duration = Duration::from_secs(1);
/// The most announcements that wait. A later one of the same node replaces an earlier one.
const WAITING_MAX: usize = 1024;
/// The most stores of one node.
const MARKS_MAX: usize = 4;
/// Key of the record with the remembered marks.
const MEMORY_KEY: &[u8] = b"stores";
/// Key of the record with the stores on which the cluster relies. A node greets before it has a snapshot.
const NEEDED_KEY: &[u8] = b"needed-stores";
/// Largest size of each of these records, in bytes.
const MEMORY_LEN_MAX: usize = 256 << 10;

/// Announcement on the topic `stores`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct MarksAnnouncement {
    marks: Vec<StoreMark>,
}

/// The marks of other nodes' stores.
#[derive(Debug)]
pub(crate) struct StoreMemory(Mutex<KnownStores>);

impl StoreMemory {
    /// Loads the marks that earlier boots of this node stored.
    pub(crate) fn load(store: &Store) -> Self {
        let read = |key| store.read(Keyspace::Node, key).ok().flatten();
        let marks = read(MEMORY_KEY).and_then(|bytes| codec::decode(&bytes, MEMORY_LEN_MAX).ok());
        let needed = read(NEEDED_KEY).and_then(|bytes| codec::decode(&bytes, MEMORY_LEN_MAX).ok());
        Self(Mutex::new(KnownStores::restored(marks.unwrap_or_default(), needed.unwrap_or_default())))
    }

    /// Adds the remembered marks to a greeting.
    pub(crate) fn add_store_marks(&self, greeting: Greeting) -> Greeting {
        greeting.with_store_marks(&self.0.lock())
    }
}

/// Compares this node's stores with the marks that other nodes remember of them.
pub(crate) struct RollbackDetector {
    id: NodeBoot,
    hub: Hub,
    snapshots: Snapshots,
    raft: Arc<CurrentRaftNode>,
    replication: Replication,
    lifecycle: Arc<Lifecycle>,
    memory: Arc<StoreMemory>,
    /// True if this node's own stores went back in time.
    rolled_back: AtomicBool,
}

impl RollbackDetector {
    pub(crate) fn new(
        id: NodeBoot,
        hub: Hub,
        snapshots: Snapshots,
        raft: Arc<CurrentRaftNode>,
        replication: Replication,
        lifecycle: Arc<Lifecycle>,
        memory: Arc<StoreMemory>,
    ) -> Self {
        let rolled_back = AtomicBool::new(false);
        Self { id, hub, snapshots, raft, replication, lifecycle, memory, rolled_back }
    }

    /// Returns true if this node's stores turned out to be missing data that the node has announced before.
    pub(crate) fn has_rolled_back(&self) -> bool {
        self.rolled_back.load(Ordering::Acquire)
    }

    /// Announces the marks of this node's stores, and remembers those that other nodes announce.
    pub(crate) async fn follow(self: Arc<Self>, lease_guard: LeaseGuard) {
        let mut announcements = self.hub.subscribe(&topic(), WAITING_MAX);
        let mut last = MarksAnnouncement::default();
        let mut saved = Instant::now();
        let mut is_new = false;
        let mut known_hash = None;
        let mut next = maintenance_timer::now();

        loop {
            tokio::select! {
                biased;
                () = maintenance_timer::sleep_until(next) => {
                    let snapshot = self.snapshots.newest();
                    let members = snapshot.as_ref().map_or(0, |snapshot| snapshot.members.len());
                    next = maintenance_timer::now() + ANNOUNCE_EVERY + ANNOUNCE_LATER_BY * u32::try_from(members).unwrap_or(0);
                    self.announce_marks(&mut last);
                    if lease_guard.is_open() && !self.has_rolled_back() {
                        self.record_served();
                    }
                    if let Some(snapshot) = snapshot && known_hash.replace(snapshot.hash) != Some(snapshot.hash) {
                        is_new |= self.memory.0.lock().handle_snapshot(&snapshot);
                    }
                    if is_new && saved.elapsed() >= SAVE_EVERY {
                        saved = Instant::now();
                        is_new = false;
                        self.save_marks().await;
                    }
                }
                event = announcements.recv() => match event {
                    Some(TopicEvent::Message(message)) => is_new |= self.handle_announcement(&message),
                    // The next announcement of that node includes the missed ones.
                    Some(TopicEvent::Missed { .. } | TopicEvent::Overflowed { .. }) => {}
                    None => return,
                },
            }
        }
    }

    /// Called when this node begins a generation from its replicas as they are, or leaves its cluster. What previous
    /// peers remember about the replicas no longer counts.
    pub(crate) fn handle_votes_replaced(&self) {
        if self.has_rolled_back() {
            return;
        }
        let Some(store) = self.replication.storage().store() else { return };
        let batch = store.put_losses_settled(Batch::new());
        if !batch.is_empty() {
            store.write_soon(batch);
        }
    }

    fn record_served(&self) {
        let votes = self.raft.store();
        for store in self.replication.storage().store().into_iter().chain([&votes]) {
            let batch = store.put_served(Batch::new());
            if !batch.is_empty() {
                // If the write is lost, the mark of this boot is only kept among those without a lease.
                store.write_soon(batch);
            }
        }
    }

    fn announce_marks(&self, last: &mut MarksAnnouncement) {
        let store = self.raft.store().mark();
        let marks: Vec<StoreMark> =
            store.into_iter().chain(self.replication.storage().store_mark()).collect();
        if marks.is_empty() || last.marks == marks {
            return;
        }
        let announcement = MarksAnnouncement { marks };
        match self.hub.retain(&topic(), codec::pack(&announcement)) {
            Ok(_) => *last = announcement,
            // The next tick retries the announcement.
            Err(error) => {
                tracing::debug!(%error, "store positions not published, retrying at the next check");
            }
        }
    }

    fn handle_announcement(&self, message: &Message) -> bool {
        if message.publisher == self.id {
            return false;
        }
        match codec::decode::<MarksAnnouncement>(&message.body, transport::CONTROL_LEN_MAX) {
            Ok(announcement) => {
                let mut memory = self.memory.0.lock();
                announcement
                    .marks
                    .into_iter()
                    .take(MARKS_MAX)
                    .fold(false, |changed, mark| memory.record(&message.publisher, mark) | changed)
            }
            Err(error) => {
                tracing::warn!(from = %message.publisher, %error, "malformed store positions dropped");
                false
            }
        }
    }

    /// Stores the remembered marks on disk, because all nodes may restart at the same time.
    async fn save_marks(&self) {
        let store = self.raft.store();
        let batch = {
            let memory = self.memory.0.lock();
            let batch = Batch::new().put(Keyspace::Node, MEMORY_KEY, codec::encode(&memory.marks()));
            batch.put(Keyspace::Node, NEEDED_KEY, codec::encode(&memory.needed_stores()))
        };
        if let Err(error) = store.write(batch).await {
            tracing::debug!(%error, "store positions of other nodes not written");
        }
    }

    /// Handles a new session. If the peer remembers newer marks of this node's stores than were found in them, neither store
    /// counts any longer.
    pub(crate) fn handle_greeting(self: &Arc<Self>, peer: &Greeting) {
        let raft_store = self.raft.store();
        let old_votes = peer.store_marks().any(|mark| raft_store.is_rolled_back(mark));
        let old_copies = peer.store_marks().any(|mark| self.replication.storage().is_rolled_back(mark));
        if !(old_votes || old_copies) || self.rolled_back.swap(true, Ordering::AcqRel) {
            return;
        }
        self.replication.storage().distrust();
        self.lifecycle.close_workers();
        let detector = Arc::clone(self);
        let peer = peer.info.id.clone();
        // On a separate task, because stopping the node ends the tasks that it tracks.
        task::spawn(async move {
            tracing::warn!(
                node = %detector.id, %peer, old_votes, old_copies,
                "data directory is older than the peer remembers, as after the restore of a backup: this node sets its \
                 votes aside, gives its replicas new store ids, and restarts"
            );
            detector.restart_without_data(&raft_store).await;
        });
    }

    async fn restart_without_data(&self, raft_store: &Store) {
        // The replicas come first, because the votes may be the only store that a peer knows to be old.
        if let Err(error) = self.replication.storage().distrust_after_restart().await {
            return self.lifecycle.fail(format!("outdated replicas cannot be marked: {error}")).await;
        }

        let reason = "the votes are older than other nodes remember";
        let aside = match raft_store.path().map(|file| store::set_aside::move_votes(file, reason)).transpose()
        {
            Ok(aside) => aside,
            Err(error) => {
                return self.lifecycle.fail(format!("outdated votes cannot be set aside: {error}")).await;
            }
        };

        // This comes last, so that the next start repeats all steps if this process exits before finishing them.
        if let Some(store) = self.replication.storage().store()
            && let Err(error) = store.write(store.put_losses_settled(Batch::new())).await
        {
            return self.lifecycle.fail(format!("outdated replicas cannot be marked: {error}")).await;
        }

        let aside =
            aside.map_or_else(String::new, |path| format!(" The former votes are in {}.", path.display()));
        self.lifecycle
            .fail_and_restart(format!(
                "the data directory is older than other nodes remember. Start the node again: it rejoins and updates \
                 its replicas from other nodes.{aside}"
            ))
            .await;
    }
}

fn topic() -> Topic {
    Topic::new("stores").expect("a short name")
}
