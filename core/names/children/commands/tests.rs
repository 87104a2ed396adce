mod commit_failures;
mod repetitions;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::*;
use crate::ids::{Boot, GroupId, NodeName, PlacementName};
use crate::names::children::placement::{Placement, PlacementRequest};
use crate::names::children::running_children::NodeReport;
use crate::names::children::specification::Specification;
use crate::names::registry::claim::{ActorAddress, Claim, Reason};
use crate::supervision::{Exit, Restart};

const DIRECTORY: PartitionId = PartitionId { group: GroupId::Names, index: 0 };

fn at(millis: u64) -> MonotonicTime {
    MonotonicTime::from_millis(10_000 + millis)
}

fn node(number: u64) -> NodeBoot {
    NodeBoot::new(NodeName::new(&format!("n{number}")).unwrap(), Boot(number))
}

fn name() -> Name {
    Name::new("child").unwrap()
}

/// Selects the node with this number. 98 selects none, and 99 panics.
struct Fixed(usize);

impl Placement for Fixed {
    fn pick(&self, _: &PlacementRequest<'_>) -> Option<usize> {
        assert!(self.0 != 99, "told to");
        Some(self.0).filter(|at| *at != 98)
    }
}

/// A primary together with the state that W replicas hold. All its changes are logged immediately.
struct TestPrimary {
    commands: StartCommands,
    directory: Directory,
    snapshot_version: u64,
    /// Reported faults of placements.
    faults: Vec<PlacementError>,
    events: Vec<crate::names::registry::directory::DirectoryEvent>,
}

impl TestPrimary {
    fn new(own: &[(&str, usize)]) -> Self {
        let own = own.iter().map(|(name, at)| {
            (PlacementName::new(name).unwrap(), Arc::new(Fixed(*at)) as Arc<dyn Placement>)
        });
        let placements = PlacementRegistry::new(own.collect()).unwrap();
        let directory = Directory::default().indexed();
        let orders =
            StartCommands::new(at(0), DIRECTORY, Epoch(1), Config::default(), placements, &directory);
        Self { commands: orders, directory, snapshot_version: 0, faults: Vec::new(), events: Vec::new() }
    }

    fn perform(&mut self, now: MonotonicTime, actions: Vec<Action>) {
        let mut actions = VecDeque::from(actions);
        while let Some(action) = actions.pop_front() {
            match action {
                Action::Commit(change) => {
                    self.events.extend(self.directory.apply(&change));
                    actions.extend(self.commands.handle_applied(now, &self.directory, &change));
                }
                Action::DefaultPlacementUsed { reason, .. } => self.faults.push(reason),
                Action::Send { .. } | Action::WakeAt(_) => {}
            }
        }
    }

    /// Sets the members. The first `available` of them are available. Of these, the nodes with numbers up to
    /// `accepting` accept children.
    fn members(&mut self, now: MonotonicTime, available: u64, members: u64, accepting: u64) {
        let facts = (1..=members).map(|number| MemberFacts {
            node: node(number),
            weight: 100,
            kinds: vec![Kind::new("child").unwrap()],
            traits: Default::default(),
            unbalanced_kinds: Vec::new(),
            serves: number <= available,
            accepts_children: number <= available.min(accepting),
        });
        self.snapshot_version += 1;
        let actions = self.commands.handle_members(
            now,
            &self.directory,
            Version(self.snapshot_version),
            facts.collect(),
        );
        self.perform(now, actions);
    }

    fn start(&mut self, now: MonotonicTime, placing: &str) {
        let spec = Specification::new(Kind::new("child").unwrap(), Bytes::new(), Restart::Permanent)
            .placed(Default::default(), placing.parse().unwrap())
            .unwrap();
        let change = self.directory.validate_start(&name(), &Arc::new(spec), &Bytes::new()).unwrap().unwrap();
        self.perform(now, vec![Action::Commit(change)]);
    }

    fn report_started(&mut self, now: MonotonicTime) -> NodeBoot {
        let claim = self.claim().expect("it is there").clone();
        let runs_on = claim.node().expect("a node is told to start it").clone();
        let response = NodeReport::Started { name: name(), claim_number: claim.number, actor: 7 };
        let actions = self.commands.handle_report(now, &self.directory, &runs_on, response);
        self.perform(now, actions);
        assert_eq!(self.claim().unwrap().holder(), Some(&ActorAddress { node: runs_on.clone(), actor: 7 }));
        runs_on
    }

    fn report_ended(&mut self, now: MonotonicTime, exit: Exit) {
        let claim = self.claim().unwrap();
        let runs_on = claim.node().unwrap().clone();
        let claim_number = claim.number;
        let response =
            NodeReport::Ended { name: name(), claim_number, exit: Some(exit), handover_state: None };
        let actions = self.commands.handle_report(now, &self.directory, &runs_on, response);
        self.perform(now, actions);
    }

    fn tick(&mut self, now: MonotonicTime) {
        let actions = self.commands.handle_tick(now, &self.directory);
        self.perform(now, actions);
    }

    fn claim(&self) -> Option<&Claim> {
        self.directory.get(&name())
    }

    /// Reason for the rejection, after which the name must be free.
    fn rejection(&self) -> String {
        assert_eq!(self.claim(), None, "nothing is tracked");
        match self.events.last() {
            Some(crate::names::registry::directory::DirectoryEvent::Unregistered {
                reason: Reason::StartFailed(reason),
                ..
            }) => reason.clone(),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn without_a_suitable_node_every_strategy_rejects_a_first_start() {
    for placing in ["uniform", "uniform_active", "uniform_quorum", "least_loaded", "random", "nobody"] {
        let mut primary = TestPrimary::new(&[("nobody", 98)]);
        // A member is available but accepts no children, because it is leaving. A user's placement is called and
        // selects no node.
        let accepting = if placing == "nobody" { 3 } else { 0 };
        primary.members(at(0), 3, 3, accepting);
        primary.start(at(0), placing);
        primary.tick(at(900));
        assert!(primary.claim().is_some(), "{placing}: a plan may be on its way here");
        primary.tick(at(1_000));
        let reason = primary.rejection();
        assert!(reason.starts_with("no node was selected: "), "{placing}: {reason}");
    }
}

#[test]
fn with_quorum_only_the_half_with_a_majority_places_children() {
    for (there, may) in [(2, false), (3, true)] {
        let mut primary = TestPrimary::new(&[]);
        primary.members(at(0), there, 5, 5);
        primary.start(at(0), "uniform_quorum");
        primary.tick(at(1_000));
        if may {
            assert!(primary.claim().unwrap().node().is_some());
        } else {
            assert!(
                primary
                    .rejection()
                    .ends_with("uniform_quorum selected none of 2 candidates, with 2 of 5 members present")
            );
        }
    }
}

#[test]
fn a_waiting_child_starts_on_the_next_node_that_joins() {
    let mut primary = TestPrimary::new(&[]);
    primary.members(at(0), 1, 1, 0);
    primary.start(at(0), "uniform");
    primary.members(at(500), 2, 2, 2);
    assert!(primary.claim().unwrap().node().is_some());
}

#[test]
fn a_users_own_placement_chooses_and_a_fault_of_it_rejects_the_start_at_once() {
    let mut primary = TestPrimary::new(&[("last", 2), ("far", 3), ("wild", 99)]);
    primary.members(at(0), 3, 3, 3);
    primary.start(at(0), "last");
    assert_eq!(primary.report_started(at(1)), node(3));
    for (placing, expected) in [
        ("far", "returned index 3"),
        ("wild", "panicked: told to"),
        ("near-data", "no placement named near-data (registered there: far, last, wild)"),
    ] {
        let mut primary = TestPrimary::new(&[("last", 2), ("far", 3), ("wild", 99)]);
        primary.members(at(0), 3, 3, 3);
        primary.start(at(0), placing);
        assert!(primary.rejection().contains(expected), "{}", primary.rejection());
    }
}

#[test]
fn a_child_that_runs_stays_where_it_is_though_its_placement_cannot_be_relied_on() {
    let mut primary = TestPrimary::new(&[("last", 1)]);
    primary.members(at(0), 2, 2, 2);
    primary.start(at(0), "last");
    assert_eq!(primary.report_started(at(1)), node(2));
    // Another node leads the directory, and does not have the placement.
    primary.commands = StartCommands::new(
        at(2),
        DIRECTORY,
        Epoch(2),
        Config::default(),
        PlacementRegistry::default(),
        &primary.directory,
    );
    primary.members(at(2), 3, 3, 3);
    primary.tick(at(5_000));
    assert_eq!(primary.claim().unwrap().node(), Some(&node(2)));
    // The child fails and restarts on the same node, without the placement.
    primary.report_ended(at(6_000), Exit::Failed("told to".into()));
    primary.tick(at(7_000));
    assert_eq!((primary.report_started(at(7_001)), primary.faults.len()), (node(2), 0));
    // The child's node leaves. The child continues on a node selected by its name, and the fault is reported.
    primary.members(at(8_000), 1, 3, 3);
    primary.tick(at(8_100));
    assert_eq!((primary.report_started(at(8_101)), primary.faults.len()), (node(1), 1));
    assert!(matches!(primary.faults[0], PlacementError::Unknown { .. }));
}
