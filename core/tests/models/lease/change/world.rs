//! Three voters with the real [`Grantor`] and [`Contacts`], and two servers of one partition with the real [`Holder`].
//!
//! ```text
//!  messages   votes, confirmations, requests, grants and snapshots arrive after any delay, or never
//!  clocks     have different origins, and in each wait any of them is slower by the whole allowed drift
//!  consensus  votes like openraft, so two leaders can share a term; a leader counts itself without a message; a deposed
//!             leader's grantor continues, and may apply its successor's snapshots
//!  restarts   of a voter, and of a leader's coordinator between two proposals
//! ```
//!
//! The voters stay the same.

use std::rc::Rc;
use std::time::Duration;

use tumen_core::cluster::consensus::lease::{Config, Contacts, Grantor, Holder, Reply, Request, Setting};
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::{Boot, MonotonicTime, NodeBoot, Term};

use super::action::{Action, elect, heartbeat, wait};
use super::mutant::{Misused, Mutant};
use crate::lease::small_snapshot::{SmallSnapshot, name};
use crate::lease::workers::Workers;

pub const VOTERS: usize = 3;
pub const SERVERS: usize = 2;

#[derive(Clone, Debug)]
pub struct World {
    pub mutant: Mutant,
    pub voters: [Voter; VOTERS],
    pub servers: [Server; SERVERS],
    /// All committed snapshots.
    pub log: Vec<Rc<Entry>>,
    /// The newest leader whose first entry is committed.
    pub settled: Ballot,
    /// Its proposal with an unknown outcome.
    pub pending: Option<Rc<Entry>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ballot {
    pub term: Term,
    pub candidate: usize,
}

#[derive(Clone, Debug)]
pub struct Voter {
    pub now: MonotonicTime,
    pub vote: Ballot,
    pub role: Role,
    /// Index of the snapshot that it has applied.
    pub applied: usize,
    pub contacts: Contacts,
    pub grantor: Grantor,
    /// Its in-flight request for a confirmation.
    pub heartbeat: Option<Heartbeat>,
    pub misused: Misused,
}

/// A voter's role in Raft. Its grantor learns of a change later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Follower,
    Candidate,
    /// The deciding vote is in flight, with this report.
    Chosen {
        silence: Option<Duration>,
    },
    Leader,
}

#[derive(Clone, Copy, Debug)]
pub struct Heartbeat {
    pub ballot: Ballot,
    pub stamp: MonotonicTime,
}

#[derive(Clone, Debug)]
pub struct Server {
    pub now: MonotonicTime,
    pub holder: Holder,
    pub workers: Workers,
    /// Index of the snapshot that it has applied.
    pub applied: usize,
    /// Its in-flight request, which may reach several leaders.
    pub request: Option<Request>,
    pub reply: Option<Reply>,
}

/// The contents of a snapshot.
#[derive(Clone, Copy, Debug)]
pub struct Contents {
    pub version: u64,
    /// The servers take turns, so the epoch also determines the primary.
    pub epoch: u8,
    pub setting: Setting,
}

#[derive(Debug)]
pub struct Entry {
    pub contents: Contents,
    pub snapshot: Snapshot,
}

pub fn boot(server: u8) -> NodeBoot {
    NodeBoot::new(name(server), Boot(1))
}

impl World {
    /// Voter 0 has led for a long time, and no voter has confirmed it lately. Server 0 is primary, and has no lease.
    pub fn new(mutant: Mutant, setting: Setting) -> Self {
        let first = Contents { version: 1, epoch: 2, setting }.entry();
        let origin = |hours: u64| MonotonicTime::ZERO + Duration::from_secs(hours * 3600);
        let server = |at: u8| {
            let now = origin(4 + u64::from(at));
            let mut holder = Holder::new(boot(at), Config::default());
            holder.handle_snapshot_applied(now, &first.snapshot);
            let mut workers = Workers::new(boot(at), 1);
            workers.apply(&first.snapshot);
            Server { now, holder, workers, applied: 0, request: None, reply: None }
        };
        let mut world = Self {
            mutant,
            voters: [2, 1, 3].map(|hours| Voter::new(origin(hours))),
            servers: [0, 1].map(server),
            log: vec![first],
            settled: Ballot::default(),
            pending: None,
        };
        for voter in &mut world.voters {
            voter.grantor.handle_applied(&world.log[0].snapshot);
        }
        for action in [elect(0, 1), heartbeat(0, 2), wait(60_000)].concat() {
            world.step(action).unwrap();
        }
        world
    }

    pub fn newest(&self) -> Contents {
        self.log.last().unwrap().contents
    }

    /// Takes those of the actions that are possible. Returns true as soon as two holders overlap.
    pub fn overlaps_during(&mut self, actions: &[Action]) -> bool {
        actions.iter().any(|action| self.step(*action).is_some() && self.has_overlap())
    }

    /// Returns whether a server would answer under a replaced epoch. Its successor may answer from the commit on.
    pub fn has_overlap(&self) -> bool {
        self.served_epochs().any(|epoch| epoch != u64::from(self.newest().epoch))
    }

    /// The epochs under which servers would answer at this instant.
    pub fn served_epochs(&self) -> impl Iterator<Item = u64> {
        let holding = self.servers.iter().filter(|server| server.holder.holds(server.now));
        holding.filter_map(|server| server.workers.serving[0])
    }
}

impl Voter {
    pub fn new(now: MonotonicTime) -> Self {
        Self {
            now,
            vote: Ballot::default(),
            role: Role::Follower,
            applied: 0,
            contacts: Contacts::new(now),
            grantor: Grantor::new(Config::default()),
            heartbeat: None,
            misused: Misused::default(),
        }
    }
}

impl Contents {
    pub const fn primary(self) -> u8 {
        self.epoch % 2
    }

    pub fn entry(self) -> Rc<Entry> {
        let primaries = vec![(self.primary(), self.epoch.into())];
        let small = SmallSnapshot { version: self.version, members: vec![1; SERVERS], primaries };
        let mut snapshot = small.build(|at, _| boot(at));
        for member in &mut snapshot.members {
            member.info.services.push("+lease-setting".to_owned());
        }
        self.setting.record_in(&mut snapshot.members);
        Rc::new(Entry { contents: self, snapshot })
    }
}
