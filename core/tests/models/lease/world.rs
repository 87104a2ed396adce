//! A small world that drives the real [`Holder`], [`Grantor`] and `Reconciler`. An adversary chooses every step.
//!
//! ```text
//!  messages   are kept for ever: each may arrive late, twice, out of order, or not at all
//!  clocks     tick together, but one may lose or gain a tick in a lease; a node without steps is frozen
//!  consensus  follows its contract: any node may be elected at any time; a former leader receives no notice; a proposal
//!             is committed by its own term, or by the first entry of a later one, or never
//!  processes  crash and return as a new boot without memory
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use stateright::{Model, Property};
use tumen_core::cluster::consensus::lease::{
    Config, Grantor, Holder, ProposalId, Release, Reply, Request, SnapshotId,
};
use tumen_core::{Boot, Generation, MonotonicTime, NodeBoot, Term, Version, check};

use super::mutant::Mutant;
use super::small_snapshot::{SmallSnapshot, name};
use super::workers::Workers;

/// Length of a lease in ticks.
pub const LENGTH: u64 = 3;

/// Number of times that the adversary may take each action.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Budget {
    /// Ticks of the clocks.
    pub ticks: u8,
    /// Ticks that one node's clock misses or counts twice.
    pub drifts: u8,
    /// Sent requests.
    pub lease_requests: u8,
    /// Granted leases.
    pub grants: u8,
    /// Confirmations of a leader by a majority.
    pub acks: u8,
    pub elections: u8,
    pub proposals: u8,
    pub releases: u8,
    pub crashes: u8,
    /// Planned stops of processes.
    pub stops: u8,
    /// Reads in two steps: take the value, then check the lease.
    pub reads: u8,
}

impl Budget {
    /// Adds `more` to every kind of action that the budget contains.
    pub fn wider(mut self, more: u8) -> Self {
        let Self {
            ticks,
            drifts: _,
            lease_requests,
            grants,
            acks,
            elections,
            proposals,
            releases,
            crashes,
            stops,
            reads,
        } = &mut self;
        for allowed in
            [ticks, lease_requests, grants, acks, elections, proposals, releases, crashes, stops, reads]
        {
            *allowed += if *allowed > 0 { more } else { 0 };
        }
        self
    }
}

/// Limits of the world, and the rule that is broken in it, if there is one.
#[derive(Clone, Debug)]
pub struct World {
    pub nodes: u8,
    pub partitions: u32,
    /// Nodes that request leases, in addition to node 1's first one.
    pub requesters: &'static [u8],
    pub budget: Budget,
    /// True if a freeze may fall between the timestamp and the quorum's confirmation.
    pub slow_acks: bool,
    /// True if a leader may learn of a commit later than others.
    pub slow_applies: bool,
    /// True if the calm period is tested from every state.
    pub heals: bool,
    pub mutant: Mutant,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Node {
    /// Actual run of the process, independent of its boot id.
    pub run: u8,
    pub clock: u64,
    pub holder: Holder,
    /// Time of each request, and sent releases, for the mutants that misuse them.
    pub sent: BTreeMap<u64, u64>,
    pub sent_releases: BTreeSet<Release>,
    /// True if the node has returned its lease and waits for its end.
    pub stopped: bool,
    pub workers: Workers,
    /// Version of the snapshot that it has applied to its partitions.
    pub partitions_version: u64,
    pub grantor: Grantor,
    /// Version of the snapshot that its state machine has applied.
    pub applied: u64,
    /// Timestamp that a majority has confirmed and the leader has not processed yet.
    pub ack: Option<(Term, MonotonicTime)>,
    /// Its proposal with an unknown outcome.
    pub proposed: Option<(u64, ProposalId)>,
    /// A read in progress: the partition, its epoch, whether that was the newest one, and whether the lease was already
    /// checked.
    pub reading: Option<Reading>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Reading {
    pub partition: usize,
    pub epoch: u64,
    pub fresh: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Message {
    Request(Request),
    Reply(Reply),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    pub nodes: Vec<Node>,
    pub net: BTreeSet<Message>,
    /// All committed snapshots, from version 1.
    pub log: Vec<SmallSnapshot>,
    /// A proposal with an unknown outcome, and its term.
    pub pending: Option<(u64, SmallSnapshot)>,
    /// The newest term with an elected leader, and that leader.
    pub term: u64,
    pub leader: u8,
    /// The newest term whose first entry is committed.
    pub settled: u64,
    /// Process runs that have exited.
    pub dead: BTreeSet<(u8, u8)>,
    pub left: Budget,
    /// True if a read returned a value that was old when it was taken.
    pub stale_read: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// All clocks advance by one. The clock of the given node advances by `Some(0)` or `Some(2)`.
    Tick(Option<(u8, u64)>),
    /// The node's lease holder wakes and sends a request.
    RequestLease(u8),
    /// The message arrives at this node, and stays in the network.
    Deliver(Message, u8),
    /// A majority confirms the leader at this instant.
    Ack(u8),
    /// The leader's process receives the confirmation.
    AckSeen(u8),
    Elect(u8),
    /// The new leader's first entry is committed and applied, with or without the pending proposal before it.
    FirstEntry {
        leader: u8,
        keeps: bool,
    },
    /// Assigns a partition to a node.
    Propose {
        leader: u8,
        partition: usize,
        to: u8,
    },
    Commit,
    /// The leader's state machine applies all committed entries.
    Apply(u8),
    /// The node applies this snapshot. It may have missed the ones in between.
    ApplyToPartitions(u8, u64),
    Release(u8, usize),
    /// Only a mutant takes this action.
    Unrelease(u8, usize),
    Crash(u8),
    /// The process stops serving and returns its lease.
    Stop(u8),
    /// The leader receives proof that this process run has exited.
    Proof(u8, (u8, u8)),
    /// Takes the value of a partition.
    Read(u8, usize),
    /// Checks the lease and replies.
    Answer(u8),
}

pub const ONE_PRIMARY: &str = "a node that would answer is the primary of the newest committed epoch";
pub const NEVER_TWO: &str = "at most one node would answer for a partition";
pub const FRESH_READS: &str = "no answered read is older than the newest committed epoch";
pub const HEALS: &str = "a calm period brings every partition back";

impl Model for World {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![self.start()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        self.offer(state, actions);
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        self.step(&mut state, &action)?;
        if self.mutant == Mutant::None {
            for node in &state.nodes {
                check!(node.holder);
                check!(node.grantor);
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut all = vec![
            Property::always(ONE_PRIMARY, Self::one_primary),
            Property::always(NEVER_TWO, Self::never_two),
            Property::always(FRESH_READS, |_: &Self, state: &State| !state.stale_read),
        ];
        if self.heals {
            all.push(Property::always(HEALS, |world: &Self, state: &State| world.heals(state.clone())));
        }
        all
    }
}

impl World {
    /// A holder that counts from the receipt of the grant does not know the maximum length of a lease either.
    fn holder(&self, node: u8, run: u8) -> Holder {
        let config = self.config();
        let far = Duration::from_nanos(100);
        let blind = self.mutant == Mutant::CountsFromReceipt;
        Holder::new(self.boot(node, run), if blind { Config { length: far, ..config } } else { config })
    }

    pub fn config(&self) -> Config {
        Config {
            length: Duration::from_nanos(LENGTH),
            drift_ppm: if self.mutant == Mutant::IgnoresDrift { 0 } else { 300_000 },
            election_timeout_max: Duration::from_nanos(1),
        }
    }

    /// Boot id that a process run uses.
    pub fn boot(&self, node: u8, run: u8) -> NodeBoot {
        let run = if self.mutant == Mutant::RestartsUnderTheSameBoot { 1 } else { run };
        NodeBoot::new(name(node), Boot(run.into()))
    }

    /// A process that has just started. It knows only the contents of the Raft log.
    pub fn process(&self, at: u8, run: u8, clock: u64, applied: u64) -> Node {
        Node {
            run,
            clock,
            holder: self.holder(at, run),
            sent: BTreeMap::new(),
            sent_releases: BTreeSet::new(),
            stopped: false,
            workers: Workers::new(self.boot(at, run), self.partitions as usize),
            partitions_version: 0,
            grantor: Grantor::new(self.config()),
            applied,
            ack: None,
            proposed: None,
            reading: None,
        }
    }

    /// Node 0 leads term 1 for a while. Node 1 is primary of all partitions and has a new lease.
    fn start(&self) -> State {
        let small = SmallSnapshot {
            version: 1,
            members: vec![1; self.nodes.into()],
            primaries: vec![(1, 1); self.partitions as usize],
        };
        let mut state = State {
            nodes: (0..self.nodes).map(|at| self.process(at, 1, 10, 1)).collect(),
            net: BTreeSet::new(),
            log: vec![small],
            pending: None,
            term: 1,
            leader: 0,
            settled: 1,
            dead: BTreeSet::new(),
            left: Budget { lease_requests: 9, grants: 9, acks: 9, ..self.budget },
            stale_read: false,
        };
        let first = &mut state.nodes[0].grantor;
        first.handle_elected(MonotonicTime::from_nanos(1), Term(1));
        first.handle_first_entry_applied(
            Term(1),
            SnapshotId { generation: Generation::ZERO, version: Version(1) },
        );
        first.handle_quorum_ack(Term(1), MonotonicTime::from_nanos(10));
        for node in 0..self.nodes {
            self.step(&mut state, &Action::ApplyToPartitions(node, 1));
        }
        self.step(&mut state, &Action::RequestLease(1));
        let request = state.net.pop_first().unwrap();
        self.step(&mut state, &Action::Deliver(request, 0));
        let reply = state.net.first().unwrap().clone();
        self.step(&mut state, &Action::Deliver(reply, 1));
        // The first grant may arrive again, even at a later boot.
        state.left = self.budget;
        assert!(state.nodes[1].holder.holds(MonotonicTime::from_nanos(10)));
        state
    }

    fn one_primary(&self, state: &State) -> bool {
        let newest = state.log.last().unwrap();
        state.answering().all(|(at, partition, epoch)| {
            let (primary, current) = newest.primaries[partition];
            (primary, current, newest.members[at as usize]) == (at, epoch, state.nodes[at as usize].run)
        })
    }

    fn never_two(&self, state: &State) -> bool {
        let mut seen = BTreeSet::new();
        state.answering().all(|(_, partition, _)| seen.insert(partition))
    }
}

impl State {
    pub fn newest(&self) -> u64 {
        self.log.len() as u64
    }

    pub fn node(&mut self, at: u8) -> &mut Node {
        &mut self.nodes[at as usize]
    }

    /// Nodes that would answer at this instant, with partition and epoch. A frozen process counts, because it may
    /// continue now.
    pub fn answering(&self) -> impl Iterator<Item = (u8, usize, u64)> {
        let holding = (0..).zip(&self.nodes).filter(|(_, node): &(u8, &Node)| node.holder.holds(node.now()));
        holding.flat_map(|(at, node)| {
            let serving = node.workers.serving.iter().enumerate();
            serving.filter_map(move |(partition, epoch)| Some((at, partition, (*epoch)?)))
        })
    }
}

impl Node {
    pub fn now(&self) -> MonotonicTime {
        MonotonicTime::from_nanos(self.clock)
    }

    pub fn applied_id(&self) -> SnapshotId {
        SnapshotId { generation: Generation::ZERO, version: Version(self.applied) }
    }
}
