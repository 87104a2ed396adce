//! Two nodes that cannot reach each other share an arbiter. The model runs their real `Watch` and `Permit` in every order.
//!
//! Node 0 leads the first generation, and has the slower clock. Node 1 is a survivor or a new node. A node can freeze before
//! its swap arrives, and before the answer does.

use std::collections::HashSet;
use std::hash::BuildHasher;
use std::time::Duration;

use tumen_core::cluster::arbiter::{
    Action, Config, CopyStatus, Descent, LocalFacts, Permit, Record, Role, Watch,
};
use tumen_core::cluster::consensus::lease;
use tumen_core::cluster::recovery::lost_majority::Lineage;
use tumen_core::ids::{ClusterId, Generation, Term};
use tumen_core::{MonotonicTime, UnixMillis, check};

const WINDOW: Duration = Duration::from_millis(2200);
/// Length of a tick on each node's clock.
const TICK_MS: [u64; 2] = [1000, 1100];
/// Length of the outage. It is longer than the window.
const OUTAGE_TICKS: u64 = 3;
const FIRST: Lineage = Lineage { cluster: ClusterId(1), generation: Generation::ZERO };

#[derive(Clone, Copy, Debug, PartialEq, Hash)]
enum Scenario {
    Survivor,
    NewNode,
    Outage,
    Deletion,
    /// Node 0 has a permit from a node with a longer window.
    ShorterWindow,
    /// A node without the arbiter wants to join node 0.
    Outsider,
    Data,
}

/// The rule that is broken.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
enum Mutant {
    ServesWithoutPermit,
    StampsAfterAnswer,
    IgnoresDrift,
    SwapsBlindly,
    TrustsUnknownOutcome,
    HasNoFloor,
    CountsThroughOutage,
    TakesMissingForReleased,
    ShortensAtOnce,
    AdmitsOutsiderAtOnce,
    ForgetsData,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Violation {
    TwoServe,
    FenceFell,
    TakeoverByOutage,
    DataGivenUp,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Tick,
    /// The node reads, or its swap arrives, or the answer does.
    Continue(usize),
    /// The node's swap fails with an error, whether it has arrived or not.
    PermanentFailure(usize),
    /// The scenario's outage passes, or the record is deleted.
    Fault,
}

#[derive(Clone, Debug, Hash)]
struct Swap {
    expected: Option<Record>,
    record: Record,
    stamp: MonotonicTime,
    is_written: Option<bool>,
}

#[derive(Clone, Debug, Hash)]
struct Node {
    watch: Watch,
    permit: Permit,
    role: Role,
    /// Time of its snapshot.
    fence: UnixMillis,
    swap: Option<Swap>,
}

#[derive(Clone, Debug, Hash)]
struct World {
    scenario: Scenario,
    mutant: Option<Mutant>,
    ticks: u64,
    fault_at: Option<u64>,
    record: Option<Record>,
    nodes: [Node; 2],
    outsider_serves: bool,
    /// The generation that served last, and its fence.
    served: (Lineage, UnixMillis),
}

impl World {
    fn new(scenario: Scenario, mutant: Option<Mutant>) -> Self {
        let drift_ppm = if mutant == Some(Mutant::IgnoresDrift) { 0 } else { 100_000 };
        let lease = lease::Config { drift_ppm, ..lease::Config::default() };
        let config = Config { name: "model".parse().unwrap(), address: "node".into(), window: WINDOW, lease };
        let record = Record {
            name: config.name.clone(),
            holder: FIRST,
            ancestors: Descent::default(),
            inherited: Vec::new(),
            recoveries: 0,
            time: wall_clock(0, 0),
            window: if scenario == Scenario::ShorterWindow { 2 * WINDOW } else { WINDOW },
            is_binding: true,
            term: Term(1),
            has_data: scenario == Scenario::Data,
            loss: None,
            copy_status: CopyStatus::default(),
            addresses: vec![config.address.clone()],
            cookies: vec![7],
            nonce: 0,
        };

        let other = match scenario {
            Scenario::NewNode | Scenario::Deletion | Scenario::Data => {
                Role::Empty { may_bootstrap: true, reaches_member: false }
            }
            _ => Role::Survivor(FIRST),
        };
        let mut nodes = [Role::Leader(FIRST, Term(1)), other].map(|role| Node {
            watch: Watch::new(config.clone()),
            permit: Permit::default(),
            role,
            fence: UnixMillis(0),
            swap: None,
        });
        nodes[0].watch.handle_read(MonotonicTime::ZERO, Some(record.clone()));
        nodes[0].permit.handle_borrowed(FIRST, MonotonicTime::ZERO + record.window);

        let served = (FIRST, record.time);
        Self {
            scenario,
            mutant,
            ticks: 0,
            fault_at: None,
            record: Some(record),
            nodes,
            outsider_serves: false,
            served,
        }
    }

    fn take(&mut self, step: Step) -> Result<(), Violation> {
        match step {
            Step::Tick => self.ticks += 1,
            Step::Fault => self.inject_fault(),
            Step::Continue(at) => match self.nodes[at].swap.take() {
                None => self.read(at)?,
                Some(swap) => match swap.is_written {
                    None => self.arrive(at, swap),
                    Some(true) => self.succeed(at, swap),
                    Some(false) => {}
                },
            },
            Step::PermanentFailure(at) => match self.nodes[at].swap.take() {
                Some(swap) if self.is(Mutant::TrustsUnknownOutcome) => self.succeed(at, swap),
                Some(_) => self.nodes[at].watch.handle_failure(),
                None => {}
            },
        }

        if self.mutant.is_none() {
            for node in &self.nodes {
                check!(node.watch);
            }
        }
        self.serve()
    }

    fn inject_fault(&mut self) {
        match self.scenario {
            _ if self.fault_at.is_some() => return,
            Scenario::Deletion => self.record = None,
            Scenario::Outage => {
                self.ticks += OUTAGE_TICKS;
                if !self.is(Mutant::CountsThroughOutage) {
                    self.nodes.iter_mut().for_each(|node| node.watch.handle_failure());
                }
            }
            _ => return,
        }
        self.fault_at = Some(self.ticks);
    }

    fn read(&mut self, at: usize) -> Result<(), Violation> {
        let own = self.own(at);
        let mut found = self.record.clone();
        if found.is_none() && self.is(Mutant::TakesMissingForReleased) {
            found = self.nodes[0].watch.release(&self.own(0));
        }

        let watch = &mut self.nodes[at].watch;
        watch.handle_read(own.now, found);
        let mut record = match watch.decide(&own) {
            Action::Renew(record) => record,
            Action::TakeOver if self.scenario == Scenario::Data => return Err(Violation::DataGivenUp),
            Action::TakeOver
                if self.scenario == Scenario::Outage
                    && self.fault_at.is_some_and(|end| self.ticks <= end + 2) =>
            {
                return Err(Violation::TakeoverByOutage);
            }
            Action::TakeOver => watch.claim(&own).unwrap(),
            Action::Serve | Action::Leave | Action::Wait(_) => return Ok(()),
        };

        if self.is(Mutant::ShortensAtOnce) {
            record.window = WINDOW;
        }
        record.has_data &= !self.is(Mutant::ForgetsData);
        self.nodes[at].swap =
            Some(Swap { expected: self.record.clone(), record, stamp: own.now, is_written: None });
        Ok(())
    }

    fn arrive(&mut self, at: usize, swap: Swap) {
        let is_written = self.record == swap.expected || self.is(Mutant::SwapsBlindly);
        if is_written {
            self.record = Record::parse(&swap.record.to_string());
            assert_eq!(self.record.as_ref(), Some(&swap.record));
        }
        self.nodes[at].swap = Some(Swap { is_written: Some(is_written), ..swap });
    }

    fn succeed(&mut self, at: usize, Swap { record, stamp, .. }: Swap) {
        let own = self.own(at);
        let stamp = if self.is(Mutant::StampsAfterAnswer) { own.now } else { stamp };
        let floor = if self.is(Mutant::HasNoFloor) { own.time } else { record.time };
        self.outsider_serves |= own.has_outsiders && record.holder == FIRST;

        let node = &mut self.nodes[at];
        if node.role.lineage() != Some(record.holder) {
            node.role = Role::Leader(record.holder, Term(1));
            node.fence = floor;
        }
        node.permit.handle_renewed(record.holder, stamp + WINDOW);
        node.watch.handle_written(own.now, stamp, record);
    }

    /// Each node that may serve makes a snapshot, and starts the singleton with its fence.
    fn serve(&mut self) -> Result<(), Violation> {
        let mut serving = (self.outsider_serves || self.is(Mutant::AdmitsOutsiderAtOnce)).then_some(FIRST);
        for at in 0..2 {
            let own = self.own(at);
            let Role::Leader(ours, _) = own.role else { continue };
            if own.permit_left.is_zero() && !self.is(Mutant::ServesWithoutPermit) {
                continue;
            }
            if serving.replace(ours).is_some_and(|other| other != ours) {
                return Err(Violation::TwoServe);
            }

            // The floor is lost with the record.
            let (previous, fence) = std::mem::replace(&mut self.served, (ours, own.time));
            if previous != ours && own.time <= fence && self.scenario != Scenario::Deletion {
                return Err(Violation::FenceFell);
            }
        }
        Ok(())
    }

    fn own(&self, at: usize) -> LocalFacts {
        let node = &self.nodes[at];
        let now = MonotonicTime::from_millis(self.ticks * TICK_MS[at]);
        LocalFacts {
            now,
            time: wall_clock(at, self.ticks).max(node.fence),
            snapshot_time: node.fence,
            random: 2 + 2 * self.ticks + at as u64,
            role: node.role,
            permit_left: node.role.lineage().map_or(now, |ours| node.permit.end(ours)).since(now),
            has_outsiders: self.scenario == Scenario::Outsider && at == 0,
            may_bind: true,
            has_data: self.scenario == Scenario::Data,
            may_lose_data: false,
            addresses: vec!["node".into()],
            cookies: vec![7],
            may_ignore_cookie: false,
            has_newcomer: false,
            awaits_consent: false,
            keeps_copy: false,
        }
    }

    fn is(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }
}

/// The wall clock of node 1 is an hour behind.
fn wall_clock(at: usize, ticks: u64) -> UnixMillis {
    UnixMillis([3_600_000, 0][at] + ticks * TICK_MS[at])
}

/// Explores all orders of steps. Returns whether any has a takeover, or the shortest with a violation.
fn explore(scenario: Scenario, mutant: Option<Mutant>) -> Result<bool, (Violation, Vec<Step>)> {
    let steps = [
        Step::Tick,
        Step::Fault,
        Step::Continue(0),
        Step::Continue(1),
        Step::PermanentFailure(0),
        Step::PermanentFailure(1),
    ];
    let mut seen = HashSet::new();
    let mut level = vec![(World::new(scenario, mutant), Vec::new())];
    let mut has_takeover = false;

    for _ in 0..(crate::depth() + 1).clamp(10, 14) {
        for (world, path) in std::mem::take(&mut level) {
            for step in steps {
                let mut next = world.clone();
                let path = [&path[..], &[step]].concat();
                if let Err(violation) = next.take(step) {
                    return Err((violation, path));
                }

                has_takeover |= next.served.0 != FIRST;
                if seen.insert(seen.hasher().hash_one(&next)) {
                    level.push((next, path));
                }
            }
        }
    }
    eprintln!("{scenario:?}: {} states", seen.len());
    Ok(has_takeover)
}

#[test]
fn one_generation_serves_at_a_time_and_fences_rise() {
    use Scenario::*;

    for scenario in [Survivor, NewNode, Outage, Deletion, ShorterWindow, Outsider, Data] {
        let has_takeover = explore(scenario, None).unwrap_or_else(|found| panic!("{scenario:?}: {found:?}"));
        assert_eq!(has_takeover, scenario != Data, "{scenario:?}");
    }
}

/// For each place of one failed request among the survivor's reads, it takes over at most two reads later than without.
#[test]
fn a_failed_request_only_pauses_the_wait() {
    let ticks_until_takeover = |failing_at: Option<u64>| {
        let mut world = World::new(Scenario::Survivor, None);
        while world.nodes[1].swap.is_none() {
            if failing_at == Some(world.ticks) {
                world.nodes[1].watch.handle_failure();
            }
            world.take(Step::Continue(1)).unwrap();
            world.take(Step::Tick).unwrap();
        }
        world.ticks
    };
    let undisturbed = ticks_until_takeover(None);
    for failing_at in 1..undisturbed {
        assert!(ticks_until_takeover(Some(failing_at)) <= undisturbed + 2, "{failing_at}");
    }
    assert_eq!(ticks_until_takeover(Some(2)), undisturbed + 1);
}

#[test]
fn each_broken_rule_is_found() {
    for (mutant, scenario, expected) in [
        (Mutant::ServesWithoutPermit, Scenario::Survivor, Violation::TwoServe),
        (Mutant::StampsAfterAnswer, Scenario::Survivor, Violation::TwoServe),
        (Mutant::IgnoresDrift, Scenario::Survivor, Violation::TwoServe),
        (Mutant::SwapsBlindly, Scenario::Survivor, Violation::TwoServe),
        (Mutant::TrustsUnknownOutcome, Scenario::Survivor, Violation::TwoServe),
        (Mutant::HasNoFloor, Scenario::NewNode, Violation::FenceFell),
        (Mutant::CountsThroughOutage, Scenario::Outage, Violation::TakeoverByOutage),
        (Mutant::TakesMissingForReleased, Scenario::Deletion, Violation::TwoServe),
        (Mutant::ShortensAtOnce, Scenario::ShorterWindow, Violation::TwoServe),
        (Mutant::AdmitsOutsiderAtOnce, Scenario::Outsider, Violation::TwoServe),
        (Mutant::ForgetsData, Scenario::Data, Violation::DataGivenUp),
    ] {
        let found = explore(scenario, Some(mutant));
        assert!(matches!(&found, Err((violation, _)) if *violation == expected), "{mutant:?}: {found:?}");
    }
}
