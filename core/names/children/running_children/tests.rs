use super::*;
use crate::ids::{GroupId, Kind};
use crate::supervision::Restart;

const DIRECTORY: PartitionId = PartitionId { group: GroupId::Names, index: 3 };

fn name() -> Name {
    Name::new("one").unwrap()
}

fn id(number: u64) -> InstanceId {
    InstanceId { directory: DIRECTORY, number: FencingToken(number) }
}

fn batch(epoch: u64, number: u64, version: u64, commands: Vec<ChildCommand>) -> CommandBatch {
    let position = BatchPosition { epoch: Epoch(epoch), number };
    CommandBatch { directory: DIRECTORY, position, snapshot_version: Version(version), commands }
}

fn start(number: u64) -> ChildCommand {
    let spec = Arc::new(Specification::new(Kind::new("child").unwrap(), Bytes::new(), Restart::Permanent));
    ChildCommand::Start {
        name: name(),
        claim_number: FencingToken(number),
        spec,
        handover_state: Bytes::new(),
    }
}

fn stop(number: u64) -> ChildCommand {
    ChildCommand::Stop { name: name(), claim_number: FencingToken(number), moves: true }
}

fn send(children: &mut RunningChildren, batch: CommandBatch) -> Vec<Action> {
    children.handle_commands(batch, |_, actor| actor == 7)
}

fn report(report: NodeReport) -> Action {
    Action::Report { directory: DIRECTORY, report }
}

fn member() -> RunningChildren {
    let mut children = RunningChildren::default();
    assert_eq!(children.handle_membership(Version(1), true), []);
    children
}

fn spawns(actions: &[Action], number: u64) -> bool {
    matches!(actions, [Action::Spawn { instance, .. }] if *instance == id(number))
}

#[test]
fn a_repeated_start_command_starts_one_instance_and_gets_the_same_report() {
    let mut children = member();
    assert!(spawns(&send(&mut children, batch(1, 1, 1, vec![start(1)])), 1));
    assert_eq!(send(&mut children, batch(1, 2, 1, vec![start(1)])), []);
    let started = NodeReport::Started { name: name(), claim_number: FencingToken(1), actor: 7 };
    assert_eq!(children.handle_started(id(1), 7), [report(started.clone())]);
    assert_eq!(send(&mut children, batch(1, 3, 1, vec![start(1)])), [report(started)]);
    assert_eq!(children.len(), 1);
}

#[test]
fn a_start_that_was_delayed_until_after_its_stop_is_ignored() {
    let mut children = member();
    let ended =
        NodeReport::Ended { name: name(), claim_number: FencingToken(1), exit: None, handover_state: None };
    assert_eq!(send(&mut children, batch(1, 2, 1, vec![stop(1)])), [report(ended)]);
    assert_eq!(send(&mut children, batch(1, 1, 1, vec![start(1)])), []);
    // A previous primary's command, with any number.
    assert_eq!(send(&mut children, batch(0, 9, 1, vec![start(1)])), []);
}

#[test]
fn a_start_from_before_the_node_was_removed_and_came_back_is_ignored() {
    let mut children = member();
    assert!(spawns(&send(&mut children, batch(1, 1, 1, vec![start(1)])), 1));
    children.handle_started(id(1), 7);
    let kill = Action::Stop { instance: id(1), actor: 7, moves: false };
    assert_eq!(children.handle_membership(Version(2), false), [kill]);
    assert_eq!(children.handle_ended(id(1), Exit::Normal, None), [Action::AllStopped]);
    assert_eq!(children.handle_membership(Version(4), true), []);
    // The same primary sent this command while the node was frozen. Since then another node received the command to run the
    // child.
    assert_eq!(send(&mut children, batch(1, 2, 1, vec![start(2)])), []);
    assert!(spawns(&send(&mut children, batch(1, 3, 4, vec![start(5)])), 5));
}

#[test]
fn an_instance_that_is_stopped_while_it_starts_ends_as_soon_as_it_runs() {
    let mut children = member();
    send(&mut children, batch(1, 1, 1, vec![start(1)]));
    assert_eq!(send(&mut children, batch(1, 2, 1, vec![stop(1)])), []);
    let kill = Action::Stop { instance: id(1), actor: 7, moves: true };
    assert_eq!(children.handle_started(id(1), 7), [kill]);
    let handover_state = Some(Bytes::from_static(b"state"));
    let exit = Some(Exit::Normal);
    let ended = report(NodeReport::Ended {
        name: name(),
        claim_number: FencingToken(1),
        exit,
        handover_state: handover_state.clone(),
    });
    assert_eq!(children.handle_ended(id(1), Exit::Normal, handover_state), std::slice::from_ref(&ended));
    // The report is repeated until it is acknowledged.
    assert_eq!(children.handle_tick(), [ended]);
    let repeating: Vec<u32> = (2..=32).filter(|_| !children.handle_tick().is_empty()).collect();
    assert_eq!(repeating, [2, 4, 8, 16, 24, 32]);
    assert_eq!(
        send(
            &mut children,
            batch(1, 3, 1, vec![ChildCommand::Acknowledge { claim_number: FencingToken(1) }])
        ),
        []
    );
    assert_eq!(children.handle_tick(), []);
    assert!(children.is_empty());
}

#[test]
fn an_audit_reports_missing_instances_and_ended_holders() {
    let mut children = member();
    send(&mut children, batch(1, 1, 1, vec![start(1)]));
    children.handle_started(id(1), 7);
    let running = vec![(name(), FencingToken(1)), (name(), FencingToken(2))];
    let held = vec![(name(), 7), (name(), 8)];
    let actions =
        send(&mut children, batch(1, 2, 1, vec![ChildCommand::Audit { running, registered: held }]));
    let ended =
        NodeReport::Ended { name: name(), claim_number: FencingToken(2), exit: None, handover_state: None };
    let holder_gone = NodeReport::HolderGone { name: name(), actor: 8 };
    assert_eq!(actions, [report(ended), report(holder_gone), report(NodeReport::Audited)]);
}

#[test]
fn a_returning_member_starts_nothing_before_its_previous_instances_ended() {
    let mut children = member();
    send(&mut children, batch(1, 1, 1, vec![start(1)]));
    children.handle_started(id(1), 7);
    let kill = Action::Stop { instance: id(1), actor: 7, moves: false };
    assert_eq!(children.handle_membership(Version(2), false), [kill]);
    assert_eq!(children.handle_membership(Version(3), true), []);
    assert!(children.is_stopping_all(), "the plan is not acted on yet");
    assert_eq!(send(&mut children, batch(1, 2, 3, vec![start(2)])), [], "it is sent again");
    assert_eq!(children.handle_ended(id(1), Exit::Normal, None), [Action::AllStopped]);
    assert!(!children.is_stopping_all());
    assert_eq!(send(&mut children, batch(1, 3, 2, vec![start(2)])), [], "sent by a plan before that");
    assert!(spawns(&send(&mut children, batch(1, 4, 3, vec![start(2)])), 2));
}

#[test]
fn numbers_of_a_previous_cluster_have_no_effect_in_the_next() {
    let mut children = member();
    send(&mut children, batch(4, 9, 1, vec![start(1)]));
    children.handle_started(id(1), 7);
    send(&mut children, batch(4, 10, 1, vec![start(2)]));
    children.handle_not_started(id(2), ChildStartError::Ignored);
    let kill = Action::Stop { instance: id(1), actor: 7, moves: false };
    assert_eq!(children.handle_cluster_left(), [kill]);
    assert_eq!(
        (children.handle_cluster_left(), children.handle_membership(Version(1), true)),
        (vec![], vec![])
    );
    assert!(children.is_stopping_all());
    assert_eq!(children.handle_ended(id(1), Exit::Normal, None), [Action::AllStopped]);
    // Another directory uses the same numbers.
    assert!(spawns(&send(&mut children, batch(1, 1, 1, vec![start(1)])), 1));
    assert!(spawns(&send(&mut children, batch(1, 2, 1, vec![start(2)])), 2));
    let mut idle = member();
    assert_eq!(idle.handle_cluster_left(), [Action::AllStopped]);
}

#[test]
fn instances_run_on_when_their_node_changes_sides_until_they_are_adopted_or_end() {
    for adopted in [true, false] {
        let mut children = RunningChildren::default();
        assert!(children.handle_membership(Version(1), true).is_empty());
        children.handle_commands(batch(1, 1, 1, vec![start(1)]), |_, _| true);
        children.handle_started(id(1), 7);
        let actions = children.handle_side_changed();
        let [Action::Renumber { from, to }, Action::AllStopped] = &actions[..] else { panic!("{actions:?}") };
        assert_eq!((*from, children.orphaned_actor(&name())), (id(1), Some(7)));
        assert!(!children.is_stopping_all(), "what runs on is not waited for");
        assert_eq!(children.handle_adopted(&name(), DIRECTORY, FencingToken(9)), None, "no member yet");
        assert!(children.handle_membership(Version(1), true).is_empty());
        if adopted {
            // The directory has recorded the instance, and audits it before the transferring node has received its
            // response.
            let audit =
                ChildCommand::Audit { running: vec![(name(), FencingToken(9))], registered: Vec::new() };
            let actions = children.handle_commands(batch(1, 1, 1, vec![audit]), |_, _| true);
            assert_eq!(actions[0], Action::Renumber { from: *to, to: id(9) });
            assert_eq!(actions.len(), 2, "it runs: {actions:?}");
            assert_eq!(children.handle_adopted(&name(), DIRECTORY, FencingToken(9)), None, "once");
            assert_eq!(children.running_counts(), (1, 1));
            let kill = Action::Stop { instance: id(9), actor: 7, moves: false };
            assert_eq!(children.handle_superseded(id(9)), [kill]);
        } else {
            let kill = Action::Stop { instance: *to, actor: 7, moves: false };
            assert_eq!(children.handle_orphan_rejected(&name()), Some(kill));
            assert!(children.handle_ended(*to, Exit::Normal, None).is_empty(), "no directory waits for it");
        }
        assert_eq!(children.orphaned_actor(&name()), None);
    }
}

#[test]
fn a_start_command_adopts_an_orphan_and_an_ended_orphan_is_forgotten() {
    let mut children = RunningChildren::default();
    children.handle_membership(Version(1), true);
    children.handle_commands(batch(1, 1, 1, vec![start(1)]), |_, _| true);
    children.handle_started(id(1), 7);
    let lost = children.handle_directory_lost(DIRECTORY);
    let [Action::Renumber { to, .. }] = lost[..] else { panic!("{lost:?}") };
    let started = children.handle_commands(batch(2, 1, 1, vec![start(3)]), |_, _| true);
    assert_eq!(started[0], Action::Renumber { from: to, to: id(3) });
    assert!(
        matches!(&started[1], Action::Report { report: NodeReport::Started { actor: 7, .. }, .. }),
        "{started:?}"
    );
    let lost = children.handle_directory_lost(DIRECTORY);
    let [Action::Renumber { to, .. }] = lost[..] else { panic!("{lost:?}") };
    children.handle_ended(to, Exit::Normal, None);
    assert_eq!(children.orphaned_actor(&name()), None);
}
