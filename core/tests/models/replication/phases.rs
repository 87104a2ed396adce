//! A primary fails, freezes or is isolated after each phase of one write, with and without another missing replica. The
//! primary of the next epoch decides the outcome of the write, all available replicas agree on it, and no acknowledged
//! entry is lost.
//!
//! ```text
//!  logged ─▶ on some ─▶ on W, unknown ─▶ prepared ─▶ pre-committed ─▶ committed      the primary is gone after any of them
//!                                            └ may be acknowledged from here on
//! ```
//!
//! Each case consists of explicit steps, which show its purpose. The parent module covers all orders in small worlds,
//! and `storm` long random ones. The properties that must hold after every step are checked here too.

use tumen_core::cluster::placement::snapshot::Mode;
use tumen_core::partitions::replication::wire::Request;
use tumen_core::partitions::replication::{self, AckPolicy, Body, Primary};

use super::mutant::Mutant;
use super::world::{Action, Budget, Message, NONE, State, Value, World};
use stateright::Model;

/// Progress of a write before its primary failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    /// Only the primary has appended the entry.
    Appended,
    /// Other replicas have it, but fewer than W in all.
    OnSome,
    /// W replicas have it, but the primary does not know.
    OnEnough,
    /// The primary knows, and may have acknowledged the write.
    Prepared,
    /// Another replica has received the commit index.
    PreCommitted,
    /// All available replicas have received the commit index.
    Committed,
}

const PHASES: [Phase; 6] =
    [Phase::Appended, Phase::OnSome, Phase::OnEnough, Phase::Prepared, Phase::PreCommitted, Phase::Committed];

/// Failure of the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    /// Its process has crashed, and everything that was not on disk is lost.
    Dies,
    /// The process is frozen until its lease has expired, and then continues.
    Sleeps,
    /// The process receives no messages until its lease has expired, and continues to write during that time.
    IsCutOff,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    replica_count: u8,
    mode: Mode,
    acks: AckPolicy,
    phase: Phase,
    /// A replica that receives no messages from before the write until the end.
    down: Option<u8>,
    successor: u8,
    fate: Fate,
}

/// Primary of the first epoch.
const FIRST: u8 = 0;

impl Case {
    fn all() -> Vec<Self> {
        let promises = [
            (Mode::Sync, AckPolicy::WithoutDisk),
            (Mode::Sync, AckPolicy::BeforeDisk),
            (Mode::Strong, AckPolicy::AfterDisk),
        ];
        let mut all = Vec::new();
        for replica_count in [3, 5] {
            for (mode, acks) in promises {
                for phase in PHASES {
                    for down in std::iter::once(None).chain((1..replica_count).map(Some)) {
                        for successor in (1..replica_count).filter(|successor| Some(*successor) != down) {
                            for fate in [Fate::Dies, Fate::Sleeps, Fate::IsCutOff] {
                                all.push(Self { replica_count, mode, acks, phase, down, successor, fate });
                            }
                        }
                    }
                }
            }
        }
        // With three replicas W is two, so no other replica can have the entry before W do.
        all.retain(|case| case.phase != Phase::OnSome || case.replica_count > 3);
        all
    }

    fn world(&self) -> World {
        let plenty = u8::MAX;
        let budget = Budget {
            appends: plenty,
            promotions: plenty,
            crashes: plenty,
            lapses: plenty,
            wakes: plenty,
            changes: plenty,
            late: plenty,
            ..NONE
        };
        let all: Vec<u8> = (0..self.replica_count).collect();
        World {
            nodes: self.replica_count,
            members: self.replica_count,
            wanted_sets: vec![all.clone()],
            mode: self.mode,
            floor: 1,
            acks: self.acks,
            budget,
            candidates: all.clone(),
            crashing_nodes: all.clone(),
            leases: true,
            slow_disks: all,
            is_open: true,
            prelude: Vec::new(),
            sends_commit_updates: false,
            survivors: true,
            mutant: Mutant::None,
        }
    }

    /// Replicas that receive messages.
    fn replicas(&self) -> Vec<u8> {
        (1..self.replica_count).filter(|at| Some(*at) != self.down).collect()
    }

    fn write_quorum(&self) -> usize {
        usize::from(self.replica_count) / 2 + 1
    }
}

/// One case in progress.
struct CaseRun {
    case: Case,
    world: World,
    state: State,
}

impl CaseRun {
    fn begin(case: Case) -> Self {
        let world = case.world();
        let state = world.init_states().remove(0);
        let mut case_run = Self { case, world, state };
        // One write that all replicas know to be committed.
        case_run.act(&Action::Append(FIRST));
        case_run.exchange_messages(&(0..case.replica_count).collect::<Vec<_>>(), FIRST);
        case_run
    }

    fn act(&mut self, action: &Action) {
        let done = self.world.step(&mut self.state, action);
        assert!(done.is_some(), "{:?}: {action:?} came to nothing", self.case);
        self.check();
    }

    fn check(&self) {
        assert_eq!(self.state.broken, None, "{:?}", self.case);
    }

    /// Delivers all messages among these nodes and lets time pass, until nothing changes.
    fn exchange_messages(&mut self, awake: &[u8], primary: u8) {
        for _ in 0..4 {
            if self.primary(primary).is_some() {
                self.act(&Action::Wake(primary));
            }
            loop {
                let before = self.state.clone();
                let among = |message: &&Message| match message {
                    Message::Request { to, from, .. } | Message::Snapshot { to, from, .. } => {
                        awake.contains(to) && awake.contains(from)
                    }
                    Message::Reply { to, .. } => awake.contains(to),
                    Message::RequestInSyncUpdate { .. } => true,
                };
                for message in before.net.iter().filter(among) {
                    self.state.net.remove(message);
                    // An outdated message changes nothing.
                    let _: Option<()> = self.world.step(&mut self.state, &Action::Deliver(message.clone()));
                    self.check();
                }
                for at in awake {
                    self.write_down(*at);
                    if self.state.nodes[usize::from(*at)].known < self.state.register.version {
                        self.act(&Action::Learn(*at));
                    }
                }
                if before == self.state {
                    break;
                }
            }
        }
    }

    /// Completes all disk writes of a node.
    fn write_down(&mut self, at: u8) {
        while !self.state.nodes[usize::from(at)].writes.is_empty() {
            self.act(&Action::Written(at));
        }
    }

    /// Delivers the first primary's messages to this replica. The responses arrive at the primary or are lost.
    fn deliver_appends(&mut self, to: u8, answer_arrives: bool) {
        let is_append = |message: &&Message| match message {
            Message::Request { to: at, from, request: Request::Append { .. } } => (*from, *at) == (FIRST, to),
            _ => false,
        };
        for message in self.state.net.clone().iter().filter(is_append) {
            self.state.net.remove(message);
            let before = self.state.net.len();
            let deliver = if answer_arrives { Action::Deliver } else { Action::DeliverLate };
            // A response that waits for the disk is not in flight yet.
            let _: Option<()> = self.world.step(&mut self.state, &deliver(message.clone()));
            self.check();
            if !answer_arrives {
                let responses = |message: &Message| matches!(message, Message::Reply { .. });
                self.state.net.retain(|message| !responses(message));
                self.state.nodes[usize::from(to)].waiting.clear();
                assert_eq!(self.state.net.len(), before);
            }
        }
        self.write_down(to);
    }

    /// Writes an entry and continues until it is in the phase of this case. Returns its position and value.
    fn write(&mut self) -> (u64, Value) {
        let phase = self.case.phase;
        let replicas = self.case.replicas();
        let value = Value(self.state.next_value);
        self.act(&Action::Append(FIRST));
        let sequence = self.primary(FIRST).unwrap().own_replica().last().sequence;
        let others = match phase {
            Phase::Appended => 0,
            Phase::OnSome => self.case.write_quorum() - 2,
            Phase::OnEnough | Phase::Prepared | Phase::PreCommitted | Phase::Committed => {
                self.case.write_quorum() - 1
            }
        };
        // In `strong` mode an entry counts once it is on disk, also on the primary itself.
        if phase > Phase::Appended {
            self.write_down(FIRST);
        }
        for to in &replicas[..others] {
            self.deliver_appends(*to, phase != Phase::OnEnough);
        }
        self.state.net.clear();
        let held = self.primary(FIRST).unwrap().quorum_index() >= sequence;
        assert_eq!(held, phase >= Phase::Prepared, "{:?}", self.case);
        match phase {
            Phase::PreCommitted => {
                self.act(&Action::Wake(FIRST));
                self.deliver_appends(replicas[0], true);
                self.state.net.clear();
                let is_known = self.replica_knows(replicas[0], sequence);
                assert!(is_known && !replicas[1..].iter().any(|at| self.replica_knows(*at, sequence)));
            }
            Phase::Committed => {
                let awake: Vec<u8> = std::iter::once(FIRST).chain(replicas.clone()).collect();
                self.exchange_messages(&awake, FIRST);
                assert!(replicas.iter().all(|at| self.replica_knows(*at, sequence)), "{:?}", self.case);
            }
            Phase::Appended | Phase::OnSome | Phase::OnEnough | Phase::Prepared => {}
        }
        (sequence, value)
    }

    /// The primary fails, and another one is named.
    fn fail_over(&mut self) {
        self.act(&match self.case.fate {
            Fate::Dies => Action::Crash(FIRST),
            Fate::Sleeps | Fate::IsCutOff => Action::Lapse(FIRST),
        });
        assert!(self.world.may_promote(&self.state), "{:?}", self.case);
        self.act(&Action::Promote(self.case.successor));
        self.act(&Action::Learn(self.case.successor));
        if self.case.fate == Fate::IsCutOff {
            self.act(&Action::Append(FIRST));
        }
    }

    fn primary(&self, at: u8) -> Option<&Primary<Value>> {
        self.state.nodes[usize::from(at)].primary()
    }

    fn serves(&self, at: u8) -> bool {
        self.primary(at).is_some_and(|primary| primary.phase() == replication::Phase::Serving)
    }

    /// True if a replica knows that all entries up to here are committed.
    fn replica_knows(&self, at: u8, sequence: u64) -> bool {
        self.state.nodes[usize::from(at)].replica_log().commit_position().sequence >= sequence
    }

    /// True if a replica has this write at its position.
    fn has(&self, at: u8, (sequence, value): (u64, Value)) -> bool {
        let entry = self.state.nodes[usize::from(at)].entry(sequence);
        entry.is_some_and(|entry| entry.body == Body::Data(value))
    }

    /// Checks that all these replicas have the same entries and know that they are committed.
    fn check_agreement(&self, among: &[u8]) {
        let log = |at: u8| {
            let node = &self.state.nodes[usize::from(at)];
            let last = node.replica_log().last();
            let committed = node.replica_log().commit_position();
            let entries: Vec<_> = (1..=last.sequence).map(|sequence| node.entry(sequence).cloned()).collect();
            (last, committed, entries)
        };
        let (last, committed, entries) = log(among[0]);
        assert!(last == committed && entries.iter().all(Option::is_some), "{:?}", self.case);
        for at in &among[1..] {
            assert_eq!(log(*at), (last, committed, entries.clone()), "{at} in {:?}", self.case);
        }
    }
}

/// Runs a case to its end. Returns true if the write was kept.
fn run(case: Case) -> bool {
    let mut case_run = CaseRun::begin(case);
    let write = case_run.write();
    case_run.fail_over();
    let mut awake = case.replicas();
    let seals = case_run.state.register.record.seal_quorum();
    case_run.exchange_messages(&awake, case.successor);
    if awake.len() < seals {
        // Only one of three replicas is left. The outcome of the write stays open until another one returns.
        assert!(!case_run.serves(case.successor), "{case:?}");
        awake.extend(case.down);
        case_run.exchange_messages(&awake, case.successor);
    }
    assert!(case_run.serves(case.successor), "{case:?}");
    if case.fate == Fate::IsCutOff {
        // The previous primary's later write is rejected, which also informs it of its successor.
        awake.iter().for_each(|at| case_run.deliver_appends(*at, true));
        assert!(case_run.primary(FIRST).is_none(), "{case:?}");
    }
    case_run.check_agreement(&awake);
    let kept = case_run.has(case.successor, write);
    let promised = case_run.state.promised.contains_key(&write.0);
    match case.phase {
        Phase::Appended => assert!(!kept, "{case:?}: nobody who is there ever had it"),
        // The outcome depends on the replicas that answer.
        Phase::OnSome => {}
        Phase::OnEnough => assert!(kept, "{case:?}: whoever is asked, one of them has it"),
        Phase::Prepared | Phase::PreCommitted | Phase::Committed => {
            assert!(kept && promised, "{case:?}: it may have been acknowledged");
        }
    }

    // The next write is committed by the available replicas.
    let next = Value(case_run.state.next_value);
    case_run.act(&Action::Append(case.successor));
    let end = case_run.primary(case.successor).unwrap().own_replica().last().sequence;
    case_run.exchange_messages(&awake, case.successor);
    assert!(
        awake.iter().all(|at| case_run.replica_knows(*at, end) && case_run.has(*at, (end, next))),
        "{case:?}"
    );

    // All missing nodes return and reach the same state.
    let healed = case_run.world.heals(&mut case_run.state);
    assert_eq!(healed, Ok(()), "{case:?}");
    let everybody: Vec<u8> = (0..case.replica_count).collect();
    case_run.exchange_messages(&everybody, case.successor);
    case_run.check_agreement(&everybody);
    assert_eq!(case_run.has(FIRST, write), kept, "{case:?}");
    kept
}

#[test]
fn all_replicas_agree_whatever_phase_the_primary_fails_after() {
    let mut cases = 0;
    let mut kept = 0;
    let mut dropped = 0;
    for case in Case::all() {
        cases += 1;
        match run(case) {
            true => kept += 1,
            false => dropped += 1,
        }
    }
    eprintln!("{cases} cases: the write stayed in {kept}, and was dropped in {dropped}");
    assert!(kept > 0 && dropped > 0);
}

#[test]
fn a_write_on_w_replicas_stays_whether_its_primary_knew_or_not() {
    let case = |successor| Case {
        replica_count: 3,
        mode: Mode::Strong,
        acks: AckPolicy::AfterDisk,
        phase: Phase::OnEnough,
        down: None,
        successor,
        fate: Fate::Dies,
    };
    // One case where the next primary has the entry, and one where it fetches it from the other replica.
    assert!(run(case(1)) && run(case(2)));
}

#[test]
fn with_one_of_three_replicas_down_writes_are_committed() {
    for (mode, acks) in [(Mode::Sync, AckPolicy::WithoutDisk), (Mode::Strong, AckPolicy::AfterDisk)] {
        for down in [1, 2] {
            let phase = Phase::Committed;
            let successor = 3 - down;
            let fate = Fate::Dies;
            let mut case_run = CaseRun::begin(Case {
                replica_count: 3,
                mode,
                acks,
                phase,
                down: Some(down),
                successor,
                fate,
            });
            let (first, _) = case_run.write();
            let (second, _) = case_run.write();
            assert!(
                case_run.state.promised.contains_key(&first) && case_run.state.promised.contains_key(&second)
            );
            assert!(!case_run.replica_knows(down, first), "it is down");
        }
    }
}
