//! Changes that could not be logged.

use super::super::*;
use crate::ids::{Boot, GroupId, NodeName};
use crate::names::registry::claim::ActorAddress;

fn node(n: u64) -> NodeBoot {
    NodeBoot::new(NodeName::new(&format!("node-{n}")).unwrap(), Boot(n))
}

fn facts(nodes: &[u64]) -> Vec<MemberFacts> {
    let facts = nodes.iter().map(|n| MemberFacts {
        node: node(*n),
        weight: 100,
        kinds: vec![Kind::new("echo").unwrap()],
        traits: Default::default(),
        unbalanced_kinds: Vec::new(),
        serves: true,
        accepts_children: true,
    });
    facts.collect()
}

fn at(millis: u64) -> MonotonicTime {
    MonotonicTime::ZERO + Duration::from_millis(millis)
}

fn commits(actions: &[Action]) -> Vec<Change> {
    let commit = |action: &Action| match action {
        Action::Commit(change) => Some(change.clone()),
        Action::Send { .. } | Action::WakeAt(_) | Action::DefaultPlacementUsed { .. } => None,
    };
    actions.iter().filter_map(commit).collect()
}

fn wake(actions: &[Action]) -> Option<MonotonicTime> {
    actions.iter().find_map(|action| match action {
        Action::WakeAt(at) => Some(*at),
        Action::Commit(_) | Action::Send { .. } | Action::DefaultPlacementUsed { .. } => None,
    })
}

fn commands(directory: &Directory) -> StartCommands {
    let id = PartitionId { group: GroupId::Names, index: 0 };
    StartCommands::new(at(0), id, Epoch(1), Config::default(), PlacementRegistry::default(), directory)
}

/// A log may reject changes immediately, for example on a paused primary. It must not be called again without a pause.
#[test]
fn a_change_that_was_not_logged_is_retried_after_a_pause() {
    let mut directory = Directory::default().indexed();
    let name = Name::new("one").unwrap();
    let holder = ActorAddress { node: node(2), actor: 7 };
    directory.apply(&Change::Claimed { name, holder, value: Bytes::new() });
    let mut commands = commands(&directory);
    let gone = Change::NodeRemoved { node: node(2) };
    let actions = commands.handle_members(at(1), &directory, Version(1), facts(&[1, 3]));
    assert_eq!(commits(&actions), std::slice::from_ref(&gone));

    commands.handle_commit_failed(at(2), &gone);
    let actions = commands.handle_tick(at(2), &directory);
    assert_eq!((commits(&actions), wake(&actions)), (vec![], Some(at(22))));
    assert_eq!(commits(&commands.handle_tick(at(21), &directory)), []);
    assert_eq!(commits(&commands.handle_tick(at(22), &directory)), [gone]);
}
