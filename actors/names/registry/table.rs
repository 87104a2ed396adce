//! This node's table of all names. Each lookup reads it without waiting.
//!
//! ```text
//!  log of a replica, up to the commit index ─┐
//!  tail of a directory ──────────────────────┼─▶ shard: name → claim, key → metadata, at a position ─▶ lookup · select
//!  snapshots ─▶ members ─────────────────────┘       └─▶ events for listeners · each step for followers
//! ```
//!
//! Only committed changes arrive here, in the order of the directory's log. The table ignores changes that are older
//! than its contents.

mod children;
mod entry;
mod jobs;
mod kept;
mod missing;
mod part;
mod records;
mod sending;
mod trees;
mod watchers;
mod work;

use std::collections::{BTreeMap, HashMap, VecDeque, hash_map};
use std::ops::{Bound, ControlFlow};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use tokio::sync::broadcast;
use tumen_core::SortedMap;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{Kind, NodeBoot, NodeName, PartitionId};
use tumen_core::names::children::commands::NodeChooser;
use tumen_core::names::children::records::is_internal;
use tumen_core::names::children::schedules::ScheduleFailures;
use tumen_core::names::children::shards;
use tumen_core::names::children::start_log::StartLog;
use tumen_core::names::registry::directory::{Change, DirectoryEvent};
use tumen_core::names::registry::fences::{self, Fences};
use tumen_core::names::{
    ActorAddress, Claim, DIRECTORIES, DIRECTORY_REPLICAS, Directory, FencingToken, Meta, Name, Reason,
    directory_of, directory_of_bytes,
};
use tumen_core::partitions::identity::LogPosition;

pub use self::entry::NameEntry;
use self::entry::Peer;
use self::records::with_token;
use self::trees::TreeIndex;
pub(crate) use self::watchers::NameWatch;
use self::watchers::Watchers;
use crate::names::delivery::queue::{CloseReason, NameQueue};
use crate::watch;
pub use part::{DirectoryProgress, Mark, Part};

/// Number of events that are kept for a slow listener.
const EVENTS_MAX: usize = 8192;

/// Number of a directory's last steps that are kept for nodes that follow it.
const RECENT_STEPS_MAX: usize = 512;

/// One entry of a directory's log, with its effects.
#[derive(Clone, Debug)]
pub struct Step {
    /// Position of the entry.
    pub position: LogPosition,
    /// The changes in the entry.
    pub changes: Vec<Change>,
    /// Present claim of each name that it changed.
    pub claims: Vec<(Name, Option<Claim>)>,
    /// Present metadata of each key that it changed.
    pub meta: Vec<(Name, Option<Meta>)>,
    /// Events for listeners.
    pub events: Vec<DirectoryEvent>,
}

/// The steps after a known position, each with the highest claim number at that time.
pub type Steps = Vec<(FencingToken, Arc<Step>)>;

/// Receives each step of one directory in order. It runs under a lock, so it must be fast. After it returns `Break` it
/// is not called again.
pub type Follower = Box<dyn FnMut(&Arc<Step>) -> ControlFlow<()> + Send + Sync>;

/// The holder of a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameHolder {
    /// Number of its claim. For a child, this is the number of its start.
    pub number: FencingToken,
    /// Its fencing token.
    pub fence: FencingToken,
    /// The actor that holds the name.
    pub holder: ActorAddress,
    /// Kind of the child, if it is one.
    pub kind: Option<Kind>,
    /// Value that the holder has set.
    pub value: Bytes,
}

/// All names that this node knows. Cheap to clone; all clones share the table.
#[derive(Clone)]
pub struct NameTable {
    shared: Arc<ShardsAndWatchers>,
}

struct ShardsAndWatchers {
    shards: Box<[Shard]>,
    peers: Mutex<Peers>,
    events: broadcast::Sender<Arc<DirectoryEvent>>,
    child_ends: broadcast::Sender<Arc<DirectoryEvent>>,
    watchers: Watchers,
    trees: TreeIndex,
    counters: NameCounters,
    /// Locked after a directory's own lock.
    start_log: Mutex<StartLog>,
    /// True if some nodes have no replica of a directory, and therefore request steps.
    keeps_steps: AtomicBool,
    /// True while a member is silent. Otherwise a sender need not lock `peers`.
    has_silent: AtomicBool,
    /// Incremented after each change of `peers`.
    members_version: AtomicU64,
    /// True once no directory has awaited the arbiter's copy.
    is_restored: AtomicBool,
}

struct Shard {
    inner: RwLock<ShardState>,
    position: watch::Sender<LogPosition>,
    /// Alive while the directory's agent runs on this node, and has these members.
    chooser: Mutex<Weak<NodeChooser>>,
}

#[derive(Default)]
struct ShardState {
    /// Uses a random seed, so a client can't choose names that collide.
    entries: HashMap<Name, NameEntry, foldhash::fast::RandomState>,
    meta: BTreeMap<Name, Meta>,
    last: FencingToken,
    position: LogPosition,
    /// The decoded record of the offsets.
    fences: Fences,
    /// The decoded records of the sets of shards.
    sets: SortedMap<Name, Arc<shards::Record>>,
    /// The schedules that count as failing, by the key of their record.
    failing_schedules: BTreeMap<Name, Vec<(String, ScheduleFailures)>>,
    /// True if the arbiter's copy fills the directory while that is empty.
    expects_copy: bool,
    /// True if the copy has more of the directory than this node.
    is_outdated: bool,
    /// Once `last` reaches this number, the table has seen the start of the restore that replaces the outdated
    /// contents.
    restored_from: FencingToken,
    followers: Vec<Follower>,
    /// Node of the last claim. The next claim often belongs to the same node.
    last_peer: Option<Arc<Peer>>,
    /// The last steps, each with the position before it, for nodes without a replica. They have no gap.
    recent_steps: VecDeque<(LogPosition, FencingToken, Arc<Step>)>,
    /// Queues of names that have no entry, but may return; see [`missing`].
    queues_of_missing: BTreeMap<Name, Arc<NameQueue>>,
    /// Higher than any instance number that a queue has seen in a previous cluster; see [`Self::instance_number`].
    instance_offset: u64,
}

/// Boots of nodes that may hold names, by the newest snapshot.
#[derive(Default)]
struct Peers {
    members: SortedMap<NodeName, NodeBoot>,
    silent: Vec<NodeBoot>,
    known: SortedMap<NodeBoot, Arc<Peer>>,
}

impl Peers {
    fn serves(&self, node: &NodeBoot) -> bool {
        self.members.get(&node.node) == Some(node)
    }

    fn get(&mut self, node: &NodeBoot) -> Arc<Peer> {
        if let Some(peer) = self.known.get(node) {
            return Arc::clone(peer);
        }
        let peer = Arc::new(Peer::new(node.clone(), self.serves(node)));
        self.known.insert(node.clone(), Arc::clone(&peer));
        peer
    }
}

impl Default for NameTable {
    fn default() -> Self {
        let shard = |_| Shard {
            inner: RwLock::default(),
            position: watch::Sender::new(LogPosition::ZERO),
            chooser: Mutex::default(),
        };
        let shards = (0..DIRECTORIES).map(shard).collect();
        Self {
            shared: Arc::new(ShardsAndWatchers {
                shards,
                peers: Mutex::default(),
                events: broadcast::Sender::new(EVENTS_MAX),
                child_ends: broadcast::Sender::new(EVENTS_MAX),
                watchers: Watchers::default(),
                trees: TreeIndex::default(),
                counters: NameCounters::default(),
                start_log: Mutex::default(),
                keeps_steps: AtomicBool::new(false),
                has_silent: AtomicBool::new(false),
                members_version: AtomicU64::new(0),
                is_restored: AtomicBool::new(false),
            }),
        }
    }
}

impl NameTable {
    fn shard(&self, directory: PartitionId) -> Option<&Shard> {
        self.shared.shards.get(directory.index as usize)
    }

    fn read<T>(&self, directory: PartitionId, look: impl FnOnce(&ShardState) -> T) -> Option<T> {
        let shard = self.shard(directory)?;
        Some(look(&shard.inner.read()))
    }

    /// Returns the holder of a name, if it can respond. A holder on a node that is no longer a member never can.
    pub fn lookup(&self, name: &Name) -> Option<NameHolder> {
        self.lookup_with(name.as_bytes(), |_, found| found)
    }

    /// Like [`Self::lookup`], by the name's bytes, so that no `Name` has to be allocated. `make` receives the stored
    /// name and its holder.
    pub fn lookup_with<T>(&self, name: &[u8], make: impl FnOnce(&Name, NameHolder) -> T) -> Option<T> {
        self.read(directory_of_bytes(name), |shard| {
            let (name, entry) = shard.entries.get_key_value(name)?;
            let holder = entry.reachable_holder()?;
            let kind = entry.child().map(|child| child.spec.kind.clone());
            let number = entry.number;
            let value = entry.value().clone();
            Some(make(name, NameHolder { number, fence: shard.fences.token(number), holder, kind, value }))
        })?
    }

    /// Returns the claim of a name, even if it has no holder at present.
    pub fn claim(&self, name: &Name) -> Option<Claim> {
        self.read(directory_of(name), |shard| shard.entries.get(name).map(NameEntry::claim))?
    }

    /// Returns the holder of a name if its claim is newer than this one.
    pub(crate) fn newer_holder(
        &self,
        name: &Name,
        claim_number: FencingToken,
    ) -> Option<Option<ActorAddress>> {
        self.read(directory_of(name), |shard| {
            let entry = shard.entries.get(name).filter(|entry| entry.number > claim_number)?;
            Some(entry.claim().holder().cloned())
        })?
    }

    /// Returns the metadata of a key.
    pub fn meta(&self, key: &Name) -> Option<Meta> {
        self.read(directory_of(key), |shard| shard.meta.get(key).cloned())?
    }

    /// The first `limit` keys with this prefix, in order, with their metadata.
    /// Internal records are left out.
    pub fn select_meta(&self, prefix: &[u8], limit: usize) -> Vec<(Name, Meta)> {
        let mut found = BTreeMap::new();
        for shard in &self.shared.shards {
            let shard = shard.inner.read();
            let following = shard.meta.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
            let matching = following.take_while(|(key, _)| key.as_bytes().starts_with(prefix));
            let matching = matching.filter(|(key, _)| !is_internal(key.as_bytes()));
            found.extend(matching.take(limit).map(|(key, meta)| (key.clone(), meta.clone())));
        }
        found.into_iter().take(limit).collect()
    }

    /// The first `limit` names with this prefix for which `wanted` returns true, in order, with their claims.
    pub fn select(
        &self,
        prefix: &[u8],
        limit: usize,
        wanted: impl Fn(&Name, &NameEntry) -> bool,
    ) -> Vec<(Name, Claim)> {
        let mut found = BTreeMap::new();
        for shard in &self.shared.shards {
            let shard = shard.inner.read();
            for (name, entry) in &shard.entries {
                let full = found.len() >= limit;
                let fits = !full || found.last_key_value().is_some_and(|(last, _)| name < last);
                if fits && name.as_bytes().starts_with(prefix) && entry.is_visible() && wanted(name, entry) {
                    if full {
                        found.pop_last();
                    }
                    found.insert(name.clone(), entry.claim());
                }
            }
        }
        found.into_iter().collect()
    }

    /// Number of names with this prefix for which `wanted` returns true.
    pub fn count(&self, prefix: &[u8], wanted: impl Fn(&Name, &NameEntry) -> bool) -> usize {
        let count = |shard: &Shard| {
            let shard = shard.inner.read();
            let counts = |(name, entry): &(&Name, &NameEntry)| {
                name.as_bytes().starts_with(prefix) && entry.is_visible() && wanted(name, entry)
            };
            shard.entries.iter().filter(counts).count()
        };
        self.shared.shards.iter().map(count).sum()
    }

    /// Number of known names, including those whose nodes have just left. This is cheap.
    pub fn len(&self) -> usize {
        let len = |shard: &Shard| shard.inner.read().entries.len();
        self.shared.shards.iter().map(len).sum()
    }

    /// Returns whether no name is known.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Position up to which this node knows a directory.
    pub fn position(&self, directory: PartitionId) -> LogPosition {
        self.read(directory, |shard| shard.position).unwrap_or_default()
    }

    /// Subscribes to that position.
    pub fn positions(&self, directory: PartitionId) -> Option<watch::Receiver<LogPosition>> {
        Some(self.shard(directory)?.position.subscribe())
    }

    /// Subscribes to the changes of one name.
    pub(crate) fn watch(&self, name: &Name) -> NameWatch {
        self.shared.watchers.watch(name)
    }

    /// Subscribes to events about names. Their numbers are fencing tokens.
    pub fn events(&self) -> broadcast::Receiver<Arc<DirectoryEvent>> {
        self.shared.events.subscribe()
    }

    /// Subscribes to the exits of children, except moves and exits with an unknown reason.
    pub fn child_ends(&self) -> broadcast::Receiver<Arc<DirectoryEvent>> {
        self.shared.child_ends.subscribe()
    }

    /// Returns the present contents of a directory, and sends each later step to `follower`.
    pub fn follow(&self, directory: PartitionId, follower: Follower) -> Option<(Directory, LogPosition)> {
        let shard = self.shard(directory)?;
        let mut inner = shard.inner.write();
        inner.followers.push(follower);
        let claims = inner.entries.iter().map(|(name, entry)| (name.clone(), entry.claim()));
        let meta = inner.meta.iter().map(|(key, meta)| (key.clone(), meta.clone()));
        Some((Directory::from_parts(claims, meta, inner.last), inner.position))
    }

    /// Applies the next step after `previous`. `false`: earlier steps are missing, and the table needs the whole
    /// directory.
    pub fn apply_step(
        &self,
        directory: PartitionId,
        previous: LogPosition,
        last: FencingToken,
        step: Step,
    ) -> bool {
        let Some(shard) = self.shard(directory) else { return true };
        let mut inner = shard.inner.write();
        if step.position <= inner.position {
            return true;
        }
        if inner.position != previous {
            return false;
        }

        self.record_starts(&inner, &step);
        for (name, claim) in &step.claims {
            self.put(&mut inner, name, claim.as_ref());
        }
        self.shared.trees.handle_step(&inner, &step, &self.shared.watchers);
        for (key, meta) in &step.meta {
            if fences::is_key(key) {
                inner.fences = Fences::read(meta.as_ref());
            }
            inner.index_schedules(key, meta.as_ref());
            match meta {
                Some(meta) => drop(inner.meta.insert(key.clone(), meta.clone())),
                None => drop(inner.meta.remove(key)),
            }
        }
        if step.meta.iter().any(|(key, _)| shards::is_key(key)) {
            inner.index_sets();
        }
        inner.last = last;

        let step = Arc::new(step);
        if self.shared.keeps_steps.load(Ordering::Relaxed) {
            if inner.recent_steps.len() >= RECENT_STEPS_MAX {
                inner.recent_steps.pop_front();
            }
            inner.recent_steps.push_back((previous, last, Arc::clone(&step)));
        } else {
            // Clear the kept steps, because later steps would not continue them if the cluster grew again.
            inner.recent_steps.clear();
        }

        for event in &step.events {
            if matches!(event, DirectoryEvent::Unregistered { kind: Some(_), reason, .. } if *reason != Reason::Moved)
            {
                drop(self.shared.child_ends.send(Arc::new(event.clone())));
            }
        }

        self.advance(shard, &mut inner, step.position, &step.events);
        inner.followers.retain_mut(|follower| follower(&step).is_continue());
        true
    }

    /// Replaces a directory by its contents at this position, if they are newer. Its followers have to start again.
    pub fn replace_directory(&self, directory: PartitionId, position: LogPosition, contents: &Directory) {
        let Some(shard) = self.shard(directory) else { return };
        let mut inner = shard.inner.write();
        if position <= inner.position {
            return;
        }

        self.start_log().forget_children(|name| directory_of(name) == directory);
        let mut events = Vec::new();
        let mut gone: Vec<Name> =
            inner.entries.keys().filter(|name| contents.get(name).is_none()).cloned().collect();
        gone.sort();
        for name in gone {
            let previous = inner.entries.get(&name).map(NameEntry::claim);
            events.extend(previous.and_then(|previous| unregistered_event(&name, &previous)));
            self.put(&mut inner, &name, None);
        }

        for (name, claim) in contents.iter() {
            let previous = inner.entries.get(name).map(NameEntry::claim);
            if previous.as_ref().is_some_and(|previous| previous.number > claim.number) {
                // The directory has lost entries. The name's queue would wait for a higher number.
                self.put(&mut inner, name, None);
            }
            let moved = previous.as_ref().map(|claim| (claim.number, claim.holder().cloned()))
                != Some((claim.number, claim.holder().cloned()));
            if moved {
                events.extend(previous.and_then(|previous| unregistered_event(name, &previous)));
                events.extend(claim.holder().map(|holder| DirectoryEvent::Registered {
                    name: name.clone(),
                    claim_number: claim.number,
                    holder: holder.clone(),
                    kind: claim.kind().cloned(),
                }));
            }
            self.put(&mut inner, name, Some(claim));
        }

        let meta = contents.all_meta().map(|(key, meta)| (key.clone(), meta.clone())).collect();
        self.shared.trees.replace(&mut inner, &self.shared.watchers, |shard| shard.meta = meta);
        inner.index_sets();
        inner.failing_schedules.clear();
        contents.all_meta().for_each(|(key, meta)| inner.index_schedules(key, Some(meta)));
        inner.last = contents.last_number();
        inner.fences = Fences::read(contents.meta(&fences::key_of(directory)));
        inner.followers.clear();
        inner.recent_steps.clear();
        self.advance(shard, &mut inner, position, &events);
    }

    /// Keeps steps as if there were nodes without replicas.
    #[cfg(test)]
    pub(crate) fn keep_steps(&self) {
        self.shared.keeps_steps.store(true, Ordering::Relaxed);
    }

    /// This node's counters for names.
    pub(crate) fn counters(&self) -> &NameCounters {
        &self.shared.counters
    }

    fn advance(
        &self,
        shard: &Shard,
        inner: &mut ShardState,
        position: LogPosition,
        events: &[DirectoryEvent],
    ) {
        inner.position = position;
        for event in events {
            self.shared.watchers.handle_event(event);
            if self.shared.events.receiver_count() > 0 {
                drop(self.shared.events.send(Arc::new(with_token(&inner.fences, event))));
            }
        }

        // A notification costs time even without receivers. A later receiver reads the position before it waits.
        shard.position.send_if_modified(|known| {
            *known = position;
            shard.position.receiver_count() > 0
        });
    }

    fn put(&self, inner: &mut ShardState, name: &Name, claim: Option<&Claim>) {
        // The watchers need the shard's lock, so they find the whole step and its events.
        self.shared.watchers.wake(name);

        let Some(claim) = claim else {
            if let Some(queue) = inner.entries.remove(name).and_then(NameEntry::into_queue) {
                queue.close(CloseReason::NameFree);
            }
            return;
        };
        let peer = claim.node().map(|node| self.peer(inner, node));
        let entry = NameEntry::new(claim, peer);
        match inner.entries.entry(name.clone()) {
            hash_map::Entry::Vacant(vacant) => drop(vacant.insert(entry)),
            // The messages that wait for the name now wait for its next holder.
            hash_map::Entry::Occupied(mut occupied) => {
                let previous = std::mem::replace(occupied.get_mut(), entry);
                occupied.get_mut().keep_last_node(&previous);
                if let Some(queue) = previous.into_queue() {
                    queue.unbind();
                    queue.wake();
                    occupied.get_mut().set_queue(queue);
                }
            }
        }
        inner.adopt_queue(name);
    }

    fn peer(&self, inner: &mut ShardState, node: &NodeBoot) -> Arc<Peer> {
        match &inner.last_peer {
            Some(peer) if peer.node() == node => Arc::clone(peer),
            _ => {
                let peer = self.shared.peers.lock().get(node);
                inner.last_peer = Some(Arc::clone(&peer));
                peer
            }
        }
    }

    /// Applies the members of a snapshot. Holders on nodes that are not members can no longer respond.
    pub fn handle_snapshot(&self, snapshot: &Snapshot) {
        self.expect_copy_by(snapshot);
        let serves = snapshot.members.iter().filter(|member| member.status.may_serve());
        let replicas = DIRECTORY_REPLICAS as usize;
        self.shared.keeps_steps.store(snapshot.members.len() > replicas, Ordering::Relaxed);
        let members = serves.map(|member| (member.name().clone(), member.id().clone())).collect();
        let mut peers = self.shared.peers.lock();
        peers.members = members;
        peers.silent =
            snapshot.members.iter().filter(|it| snapshot.is_silent(it)).map(|it| it.id().clone()).collect();
        self.shared.has_silent.store(!peers.silent.is_empty(), Ordering::Relaxed);

        let Peers { members, known, .. } = &mut *peers;
        known.retain(|node, peer| {
            peer.set_serves(members.get(&node.node) == Some(node));
            Arc::strong_count(peer) > 1
        });
        drop(peers);
        self.start_log().forgive(|_, node| !snapshot.names(node));
        self.shared.members_version.fetch_add(1, Ordering::Release);
        self.shared.watchers.wake_all();
    }

    fn is_silent(&self, node: &NodeBoot) -> bool {
        self.shared.has_silent.load(Ordering::Relaxed) && self.shared.peers.lock().silent.contains(node)
    }

    /// Returns whether a boot may hold names, by the newest snapshot.
    pub fn is_member(&self, node: &NodeBoot) -> bool {
        self.shared.peers.lock().serves(node)
    }

    /// All names with their claims.
    pub(crate) fn all_claims(&self) -> Vec<(Name, Claim)> {
        let mut all = Vec::new();
        for shard in &self.shared.shards {
            let shard = shard.inner.read();
            all.extend(shard.entries.iter().map(|(name, entry)| (name.clone(), entry.claim())));
        }
        all.sort_by(|a, b| a.0.cmp(&b.0));
        all
    }

    /// Sends an event that doesn't come from a directory.
    pub(crate) fn publish(&self, event: DirectoryEvent) {
        self.shared.watchers.handle_event(&event);
        let event = self.for_listeners(&event).unwrap_or(event);
        // There may be no listener.
        drop(self.shared.events.send(Arc::new(event)));
    }

    /// This node left its cluster: removes all names. Returns the queues that have messages, and now wait for their
    /// names to return.
    #[must_use = "a queue waits until `remove_missing_if` removes it"]
    pub(crate) fn clear(&self) -> Vec<Arc<NameQueue>> {
        let mut kept = Vec::new();
        for shard in &self.shared.shards {
            let mut inner = shard.inner.write();
            let previous = self.shared.trees.replace(&mut inner, &self.shared.watchers, std::mem::take);
            kept.extend(inner.keep_queues_of(previous));
            shard.position.send_replace(LogPosition::ZERO);
        }
        *self.shared.peers.lock() = Peers::default();
        self.shared.is_restored.store(false, Ordering::Relaxed);
        self.shared.watchers.wake_all();

        // The order of the entries is random, and the tasks of the queues must start in a repeatable order.
        kept.sort_by(|a, b| a.name.cmp(&b.name));
        kept
    }
}

/// Counters since the node started.
#[derive(Debug, Default)]
pub(crate) struct NameCounters {
    rejected: AtomicU64,
    restarts: AtomicU64,
}

impl NameCounters {
    /// Counts a request that a directory rejected while this node was its primary.
    pub(crate) fn count_rejected(&self) {
        self.rejected.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts the restarts in one step of a directory that this node leads.
    pub(crate) fn count_restarts(&self, step: &Step) {
        let is_node_gone = step.changes.iter().any(|change| matches!(change, Change::NodeRemoved { .. }));
        let failed = step.changes.iter().filter(
            |change| matches!(change, Change::Unassigned { reason, .. } if !matches!(reason, Reason::Moved)),
        );
        let lost_with_node = |event: &&DirectoryEvent| {
            matches!(event, DirectoryEvent::Unregistered { will_restart: true, reason: Reason::NodeDown, .. })
        };
        let lost_count = if is_node_gone { step.events.iter().filter(lost_with_node).count() } else { 0 };
        self.restarts.fetch_add((failed.count() + lost_count) as u64, Ordering::Relaxed);
    }

    /// Number of rejected requests.
    pub(crate) fn rejected(&self) -> u64 {
        self.rejected.load(Ordering::Relaxed)
    }

    /// Number of restarts.
    pub(crate) fn restarts(&self) -> u64 {
        self.restarts.load(Ordering::Relaxed)
    }
}

fn unregistered_event(name: &Name, previous: &Claim) -> Option<DirectoryEvent> {
    let holder = previous.holder()?.clone();
    Some(DirectoryEvent::Unregistered {
        name: name.clone(),
        claim_number: previous.number,
        holder: Some(holder),
        kind: previous.kind().cloned(),
        reason: Reason::Normal,
        will_restart: previous.child().is_some(),
    })
}

impl std::fmt::Debug for NameTable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NameTable").field("names", &self.len()).finish()
    }
}

#[cfg(test)]
mod tests;
