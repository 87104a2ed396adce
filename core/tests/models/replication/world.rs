//! A small world that drives the real [`Primary`] and [`ReplicaLog`]. An adversary chooses every step.
//!
//! ```text
//!  messages    are kept for ever: each may arrive late, twice, out of order, or not at all
//!  processes   crash and return as a new boot, with their disk's contents or with nothing; without steps they are frozen
//!  disks       complete one write after the other; answers that wait for one are lost in a crash
//!  consensus   follows its contract: one register with the replica set, the primary's boot and the wanted replicas; a new
//!              epoch is committed once the former primary's lease expired, it released its epoch, or its process has ended
//! ```
//!
//! Every entry that could be read at some moment must be kept from then on, and so must every entry that could have
//! been acknowledged.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use stateright::{Model, Property};
use tumen_core::cluster::placement::snapshot::Mode;
use tumen_core::cluster::recovery::accepted_losses::AcceptedLosses;
use tumen_core::cluster::replication::quorum_floor::GroupFloor;
use tumen_core::ids::{Epoch, Generation, NodeName, PartitionId, StoreId};
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::replication::wire::{Reply, Request, StateSnapshotHeader};
use tumen_core::partitions::replication::{
    AckPolicy, Change, Config, DeferredReply, DiskWrite, Payload, Primary, Record, ReplicaId, ReplicaLog,
    ReplicatedEntry, SavedReplica,
};
use tumen_core::{MonotonicTime, Revision};

use super::mutant::Mutant;

/// Contents of a log entry: a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Value(pub u16);

impl Payload for Value {
    fn wire_len(&self) -> usize {
        1
    }
}

/// Entries by sequence number.
pub type Contents = BTreeMap<u64, ReplicatedEntry<Value>>;

/// Number of times that the adversary may take each action.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Budget {
    pub appends: u8,
    pub promotions: u8,
    /// Processes that end and start again.
    pub crashes: u8,
    /// Leases that expire while their node keeps running.
    pub lapses: u8,
    pub releases: u8,
    /// Changes of the wanted replicas.
    pub wanted_sets: u8,
    /// Nodes that the snapshot no longer contains as members.
    pub gone: u8,
    /// Nodes that leave as planned.
    pub leaves: u8,
    pub snapshots: u8,
    /// Repetitions of unanswered messages.
    pub wakes: u8,
    /// Committed changes of the replica set.
    pub changes: u8,
    /// Losses that an operator accepts.
    pub losses: u8,
    /// Replies that arrive late, possibly after many other changes, possibly twice, or never. Other replies arrive
    /// immediately, because delays of the requests have the same effect.
    pub late: u8,
}

pub const NONE: Budget = Budget {
    appends: 0,
    promotions: 0,
    crashes: 0,
    lapses: 0,
    releases: 0,
    wanted_sets: 0,
    gone: 0,
    leaves: 0,
    snapshots: 0,
    wakes: 0,
    changes: 0,
    losses: 0,
    late: 0,
};

/// Limits of the world, and the rule that is broken in it, if there is one.
#[derive(Clone, Debug)]
pub struct World {
    pub nodes: u8,
    /// Number of members at the start, with node 0 as the primary. Zero: the partition was never opened.
    pub members: u8,
    /// Wanted replicas, as a sequence of changes.
    pub wanted_sets: Vec<Vec<u8>>,
    pub mode: Mode,
    /// Floor of the write quorum.
    pub floor: u32,
    pub acks: AckPolicy,
    pub budget: Budget,
    /// Nodes that may become primary.
    pub candidates: Vec<u8>,
    /// Nodes whose processes may end.
    pub crashing_nodes: Vec<u8>,
    /// True if leases are reliable. Otherwise reads can be old, but acknowledged entries must still not be lost.
    pub leases: bool,
    /// Nodes with slow disks. The writes of others complete immediately.
    pub slow_disks: Vec<u8>,
    /// True if the first epoch is already open.
    pub is_open: bool,
    /// Steps before the adversary begins. Earlier messages arrive only if the steps deliver them.
    pub prelude: Vec<Prelude>,
    /// True if the commit index is also sent without other messages.
    pub sends_commit_updates: bool,
    /// True if any S remaining members are checked after every step.
    pub survivors: bool,
    pub mutant: Mutant,
}

/// A step before the adversary begins.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Prelude {
    Do(Action),
    /// Delivers all messages to this node, and the resulting ones there.
    DeliverTo(u8),
    /// Delivers all messages until nothing changes.
    Settle,
    /// Delivers only the requested changes of the replica set.
    Commit,
    /// Drops all messages.
    Forget,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    Replica(Box<ReplicaLog<Value>>),
    Primary(Box<Primary<Value>>),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Node {
    /// Run of its process.
    pub run: u8,
    pub role: Role,
    /// Contents of the state snapshot, up to its position.
    pub snapshot: Contents,
    /// Contents of the disk, including the state snapshot.
    pub disk: Option<(SavedReplica<Value>, Contents)>,
    /// Disk writes in progress.
    pub writes: VecDeque<(DiskWrite<Value>, Contents)>,
    /// Responses that wait for a disk write, and their receivers.
    pub waiting: Vec<(u8, DeferredReply<Value>)>,
    pub lease: bool,
    /// Version of the register that the node knows.
    pub known: u16,
    pub known_epoch: Epoch,
    /// The newest epoch in which this process run was the primary.
    pub named: Epoch,
    /// The epoch that it released.
    pub released: Option<Epoch>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Message {
    Request { to: u8, from: u8, request: Request<Value> },
    Reply { to: u8, reply: Reply<Value> },
    Snapshot { to: u8, from: u8, header: StateSnapshotHeader, contents: Contents },
    RequestInSyncUpdate { epoch: Epoch, revision: Revision, change: Change },
}

/// Committed state of the voters.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Register {
    pub version: u16,
    pub record: Record,
    /// Node and process run of the primary.
    pub primary: (u8, u8),
    pub wanted_set: u8,
    pub gone: BTreeSet<u8>,
    pub leaving: BTreeSet<u8>,
    pub losses: AcceptedLosses,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    pub nodes: Vec<Node>,
    pub net: BTreeSet<Message>,
    pub register: Register,
    pub now: MonotonicTime,
    /// Entries that were acknowledged or could be read at some moment.
    pub promised: Contents,
    /// Node and process run that served under each epoch.
    pub served: BTreeMap<Epoch, (u8, u8)>,
    pub next_value: u16,
    pub left: Budget,
    /// True if the partition was opened after all members had lost the entries that were not on disk.
    pub renewed: bool,
    /// Acknowledged entries that were abandoned in an accepted loss.
    pub given_up: Vec<(u64, ReplicatedEntry<Value>)>,
    /// Number of accepted losses.
    pub accepted: u8,
    pub broken: Option<&'static str>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    Deliver(Message),
    /// Same as `Deliver`, but the reply arrives at any later time, or never.
    DeliverLate(Message),
    /// A node receives the present register, and has a lease from then on.
    Learn(u8),
    /// A lease expires by its holder's clock.
    Lapse(u8),
    /// The leader grants a lease again.
    Grant(u8),
    /// A client writes.
    Append(u8),
    /// The oldest disk write completes.
    Written(u8),
    /// A process crashes, and its machine loses everything that is not on disk.
    Crash(u8),
    /// A process is killed. Its machine still has all writes that the process had started before its latest message.
    Kill(u8),
    /// The voters name another primary.
    Promote(u8),
    /// The leader requests the release of the epoch.
    Release(u8),
    /// A release that waits too long for other replicas is completed without them.
    PermanentFailure(u8),
    ChangeWanted,
    Gone(u8),
    /// A node announces its departure, and runs until it crashes.
    Leave(u8),
    SaveSnapshot(u8),
    /// Time passes, and a node retries its unanswered messages.
    Wake(u8),
    /// The transfer of a state snapshot breaks off.
    SnapshotFails(u8, u8),
    /// An operator accepts the loss of the partition, and the voters name this node primary of the remaining data.
    AcceptLoss(u8),
    /// The voters swap a member without a request. Only a mutant does this.
    Swap(u8, u8),
    /// The voters retire a member without a request. Only a mutant does this.
    Retire(u8),
}

pub const NOTHING_LOST: &str = "a node that answers has all acknowledged entries";
pub const NOTHING_UNDONE: &str = "an acknowledged entry is never replaced";
pub const ONE_PER_EPOCH: &str = "one boot of one node serves under one epoch";
pub const SAME_PREFIX: &str = "committed entries are the same on all replicas";
pub const ONE_ENTRY: &str = "entries at the same position are equal";
pub const SURVIVES: &str = "any S of the remaining members have all acknowledged entries";
pub const STAYS_LOST: &str = "entries that were given up are never read again";
pub const FLOOR_HOLDS: &str = "only an operator lowers the write quorum below its floor";
pub const BEST_CONTINUES: &str = "no acknowledged entry is given up that a present replica has";
pub const NOTHING_DESTROYED: &str = "a disk loses an acknowledged entry only if its replica is set aside";
pub const INVARIANTS_HOLD: &str = "each primary and each replica passes its `validate`";
pub const ALL: [&str; 11] = [
    NOTHING_LOST,
    NOTHING_UNDONE,
    ONE_PER_EPOCH,
    SAME_PREFIX,
    ONE_ENTRY,
    SURVIVES,
    STAYS_LOST,
    FLOOR_HOLDS,
    BEST_CONTINUES,
    NOTHING_DESTROYED,
    INVARIANTS_HOLD,
];

pub fn name(at: u8) -> NodeName {
    NodeName::new(["a", "b", "c", "d", "e"][at as usize]).unwrap()
}

pub fn index_of(name: &NodeName) -> u8 {
    name.as_str().as_bytes()[0] - b'a'
}

pub fn partition() -> PartitionId {
    PartitionId::user(0)
}

pub fn fence(epoch: Epoch) -> Fence {
    Fence { generation: Generation::ZERO, epoch, partition: partition() }
}

pub fn replica_id(at: u8, store_id: u64) -> ReplicaId {
    ReplicaId { node: name(at), life: StoreId(store_id) }
}

impl Model for World {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![self.start()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.broken.is_none() {
            self.offer(state, actions);
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        self.step(&mut state, &action)?;
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ALL[0], |_: &Self, state: &State| state.broken != Some(ALL[0])),
            Property::always(ALL[1], |_: &Self, state: &State| state.broken != Some(ALL[1])),
            Property::always(ALL[2], |_: &Self, state: &State| state.broken != Some(ALL[2])),
            Property::always(ALL[3], |_: &Self, state: &State| state.broken != Some(ALL[3])),
            Property::always(ALL[4], |_: &Self, state: &State| state.broken != Some(ALL[4])),
            Property::always(ALL[5], |_: &Self, state: &State| state.broken != Some(ALL[5])),
            Property::always(ALL[6], |_: &Self, state: &State| state.broken != Some(ALL[6])),
            Property::always(ALL[7], |_: &Self, state: &State| state.broken != Some(ALL[7])),
            Property::always(ALL[8], |_: &Self, state: &State| state.broken != Some(ALL[8])),
            Property::always(ALL[9], |_: &Self, state: &State| state.broken != Some(ALL[9])),
            Property::always(ALL[10], |_: &Self, state: &State| state.broken != Some(ALL[10])),
        ]
    }
}

impl World {
    pub fn config(&self) -> Config {
        Config {
            mode: self.mode,
            floor: GroupFloor::at(if self.mutant == Mutant::HasNoFloor { 1 } else { self.floor }),
            window_entries: 8,
            pending_entries_max: 8,
            join_lag_entries: 8,
            fetch_entries_max: 2,
            keep_entries: 0,
            retry_every: std::time::Duration::from_nanos(1),
            heartbeat_every: std::time::Duration::from_nanos(1),
            ..Config::default()
        }
    }

    pub fn wanted(&self, register: &Register) -> Vec<NodeName> {
        self.wanted_sets[register.wanted_set as usize].iter().map(|at| name(*at)).collect()
    }

    pub fn blank(&self, at: u8, run: u8) -> Node {
        let replica = ReplicaLog::new(partition(), replica_id(at, u64::from(run)), self.acks);
        Node {
            run,
            role: Role::Replica(Box::new(replica)),
            snapshot: Contents::new(),
            disk: None,
            writes: VecDeque::new(),
            waiting: Vec::new(),
            lease: false,
            known: 0,
            known_epoch: Epoch::ZERO,
            named: Epoch::ZERO,
            released: None,
        }
    }

    /// Node 0 serves epoch 1, and all members have its opening entry, if there are members.
    fn start(&self) -> State {
        let members: Vec<ReplicaId> = (0..self.members).map(|at| replica_id(at, 1)).collect();
        let high = u32::from(self.members);
        let record = Record { epoch: Epoch(1), revision: Revision::ZERO, members, high };
        let mut state = State {
            nodes: (0..self.nodes).map(|at| self.blank(at, 1)).collect(),
            net: BTreeSet::new(),
            register: Register {
                version: 1,
                record,
                primary: (0, 1),
                wanted_set: 0,
                gone: BTreeSet::new(),
                leaving: BTreeSet::new(),
                losses: AcceptedLosses::default(),
            },
            now: MonotonicTime::ZERO,
            promised: Contents::new(),
            served: BTreeMap::new(),
            next_value: 1,
            left: Budget::default(),
            renewed: false,
            given_up: Vec::new(),
            accepted: 0,
            broken: None,
        };
        let plenty = u8::MAX;
        state.left = Budget { appends: plenty, promotions: plenty, crashes: plenty, lapses: plenty, ..NONE };
        state.left = Budget {
            wanted_sets: plenty,
            changes: plenty,
            gone: plenty,
            leaves: plenty,
            losses: plenty,
            ..state.left
        };
        self.step(&mut state, &Action::Learn(0));
        if self.is_open {
            self.settle(&mut state);
        }
        for prelude in &self.prelude {
            match prelude {
                Prelude::Do(action) => {
                    self.step(&mut state, action).expect("what has happened could happen");
                }
                Prelude::DeliverTo(at) => {
                    for message in state.net.clone() {
                        if matches!(message, Message::Request { to, .. } if to == *at) {
                            self.step(&mut state, &Action::Deliver(message));
                        }
                    }
                }
                Prelude::Commit => {
                    for message in state.net.clone() {
                        if matches!(message, Message::RequestInSyncUpdate { .. }) {
                            self.step(&mut state, &Action::Deliver(message));
                        }
                    }
                }
                Prelude::Settle => self.settle(&mut state),
                Prelude::Forget => state.net.clear(),
            }
        }
        assert_eq!(state.broken, None, "nothing was broken before");
        state.left = self.budget;
        state
    }

    /// Delivers all messages until nothing changes, and then drops them.
    pub fn settle(&self, state: &mut State) {
        loop {
            let before = state.clone();
            for message in before.net.clone() {
                self.step(state, &Action::Deliver(message));
            }
            for at in 0..self.nodes {
                while !state.nodes[at as usize].writes.is_empty() {
                    self.step(state, &Action::Written(at));
                }
            }
            let primary = state.register.primary.0;
            if state.nodes[primary as usize].known < state.register.version {
                self.step(state, &Action::Learn(primary));
            }
            if before == *state {
                break;
            }
        }
        state.net.clear();
    }
}

impl Node {
    pub fn replica_log(&self) -> &ReplicaLog<Value> {
        match &self.role {
            Role::Replica(replica) => replica,
            Role::Primary(primary) => primary.own_replica(),
        }
    }

    pub fn primary(&self) -> Option<&Primary<Value>> {
        match &self.role {
            Role::Replica(_) => None,
            Role::Primary(primary) => Some(primary),
        }
    }

    /// The entry with this sequence number, from the log or the state snapshot.
    pub fn entry(&self, sequence: u64) -> Option<&ReplicatedEntry<Value>> {
        self.replica_log().entry(sequence).or_else(|| self.snapshot.get(&sequence))
    }

    /// Sequence number up to which an answer may depend on the log now, if this node may answer.
    pub fn readable(&self, mutant: Mutant) -> Option<u64> {
        let primary = self.primary()?;
        if let Some(early) = mutant.readable(primary) {
            return Some(early);
        }
        primary.may_serve(primary.fence()).then(|| primary.commit_index())
    }
}
