//! Tests of the control state: fixed scenarios, and random commands.

use proptest::prelude::*;

use super::*;
use crate::cluster::membership::member::{Member, NodeInfo, Status};
use crate::cluster::placement::snapshot::{Assignment, Mode};
use crate::ids::{Boot, NodeBoot, NodeName, Revision, StoreId, Term};
use crate::partitioner::Partitioner;
use crate::partitions::replica_set::ReplicaId;

const PARTITIONS: u32 = 4;

fn spec(partitions: u32) -> GroupSpec {
    let strategy = "balanced".to_owned();
    GroupSpec {
        partitions,
        replication: 2,
        strategy,
        mode: Mode::Async,
        partitioner: Partitioner::Hash,
        replicated: false,
    }
}

fn founding(id: u64) -> BootstrapRecord {
    BootstrapRecord {
        id: ClusterId(id),
        name: ClusterName::new("shop").unwrap(),
        bootstrapped_at: UnixMillis(1),
        generation: Generation(1),
        groups: vec![(GroupId::Users, spec(PARTITIONS))],
    }
}

fn member(name: &str, boot: u64) -> Member {
    let id = NodeBoot::new(NodeName::new(name).unwrap(), Boot(boot));
    let address = format!("{name}:1");
    let http = None;
    let zone = None;
    let services = Vec::new();
    let info = NodeInfo { id, address, http, zone, weight: 100, services, protocol: 1 };
    Member { info, status: Status::Up }
}

/// A first snapshot, in which the first of two members is primary of every partition.
fn first(id: u64) -> Snapshot {
    let epoch = Epoch(1);
    let assignment =
        Assignment { epoch, revision: Revision::ZERO, copies: vec![0, 1], ..Assignment::default() };
    Snapshot {
        cluster: ClusterId(id),
        name: ClusterName::new("shop").unwrap(),
        generation: Generation(1),
        version: Version(1),
        term: Term(1),
        leader: NodeName::new("a").unwrap(),
        members: vec![member("a", 1), member("b", 1)],
        groups: vec![GroupPlan {
            id: GroupId::Users,
            spec: spec(PARTITIONS),
            assignments: vec![assignment; PARTITIONS as usize],
        }],
        steps: 0,
        computed_at: UnixMillis(5),
        hash: 0,
    }
    .sealed()
}

/// The snapshot after `previous`, in which partition `moved` goes to its other replica.
fn after(previous: &Snapshot, moved: u32) -> Snapshot {
    let mut next = previous.clone();
    next.version = previous.version.next();
    let assignment = &mut next.groups[0].assignments[(moved % PARTITIONS) as usize];
    assignment.copies.reverse();
    assignment.epoch = assignment.epoch.next();
    next.sealed()
}

fn publish(based_on: u64, snapshot: Snapshot) -> Command {
    Command::Publish { based_on: Version(based_on), outline: ProposedSnapshot::of(snapshot) }
}

fn bootstrapped() -> ControlState {
    let mut state = ControlState::default();
    assert_eq!(state.apply(&Command::Bootstrap(founding(7))), CommandOutcome::Bootstrapped);
    state
}

#[test]
fn a_cluster_is_bootstrapped_once() {
    let mut state = bootstrapped();
    let before = state.clone();
    assert_eq!(
        state.apply(&Command::Bootstrap(founding(8))),
        CommandOutcome::AlreadyBootstrapped { id: ClusterId(7) }
    );
    assert_eq!(state, before);
}

#[test]
fn a_configuration_needs_a_bootstrap_and_leaves_snapshots_alone() {
    use crate::cluster::configuration::{ExpectedVersion, Json, Key, Refused, Write};
    use crate::ids::ConfigVersion;
    let write = |id, expected| {
        let key = Key::new("feature").unwrap();
        let value = Some(Json::new("true").unwrap());
        Command::Configure(Write { id, known: ConfigVersion::ZERO, key, expected, value })
    };
    let mut state = ControlState::default();
    assert_eq!(
        state.apply(&write(1, ExpectedVersion::Anything)),
        CommandOutcome::Invalid(Invalid::NotBootstrapped)
    );
    assert_eq!(state, ControlState::default());
    let mut state = bootstrapped();
    state.apply(&publish(0, first(7)));
    let before = state.clone();
    let written = Written { version: ConfigVersion(1), changed: true };
    assert_eq!(state.apply(&write(1, ExpectedVersion::Nothing)), CommandOutcome::Configured(Ok(written)));
    assert_eq!(
        state.apply(&write(1, ExpectedVersion::Nothing)),
        CommandOutcome::Configured(Ok(written)),
        "known again"
    );
    let differs = Refused::Differs { found: Some(ConfigVersion(1)) };
    assert_eq!(state.apply(&write(2, ExpectedVersion::Nothing)), CommandOutcome::Configured(Err(differs)));
    assert_eq!((&state.snapshot, state.version()), (&before.snapshot, before.version()));
    assert_eq!(before.configuration.len(), 0, "who holds the state before sees it as it was");
    assert_eq!(state.configuration.get("feature").unwrap().value.as_str(), "true");
}

#[test]
fn a_cluster_begins_with_what_it_inherited_before_it_was_bootstrapped() {
    use crate::cluster::configuration::{Configuration, ExpectedVersion, Json, Key, Write};
    use crate::ids::ConfigVersion;
    let mut previous = Configuration::default();
    let write = |id, key: &str| {
        let key = Key::new(key).unwrap();
        let value = Some(Json::new("true").unwrap());
        Write { id, known: ConfigVersion(id - 1), key, expected: ExpectedVersion::Anything, value }
    };
    for (id, key) in [(1, "a"), (2, "b"), (3, "a")] {
        previous.write(&write(id, key)).unwrap();
    }
    let pieces = previous.pieces(1);
    let mut state = ControlState::default();
    for piece in pieces.iter().chain(&pieces) {
        assert_eq!(
            state.apply(&Command::InheritConfiguration(piece.clone())),
            CommandOutcome::ConfigurationInherited
        );
    }
    assert_eq!(state.apply(&Command::Bootstrap(founding(7))), CommandOutcome::Bootstrapped);
    assert!(state.configuration.under("").eq(previous.under("")));
    let next = Written { version: ConfigVersion(4), changed: true };
    assert_eq!(state.apply(&Command::Configure(write(4, "b"))), CommandOutcome::Configured(Ok(next)));
    let before = state.clone();
    let again = state.apply(&Command::InheritConfiguration(pieces[0].clone()));
    assert_eq!((again, &state), (CommandOutcome::AlreadyBootstrapped { id: ClusterId(7) }, &before));
}

#[test]
fn a_bootstrap_names_the_users_partitions() {
    for groups in [
        vec![],
        vec![(GroupId::Names, spec(1))],
        vec![(GroupId::Names, spec(1)), (GroupId::Users, spec(1))],
        vec![(GroupId::Users, spec(0))],
    ] {
        let mut state = ControlState::default();
        let outcome = state.apply(&Command::Bootstrap(BootstrapRecord { groups, ..founding(7) }));
        assert_eq!(outcome, CommandOutcome::Invalid(Invalid::Groups));
        assert_eq!(state, ControlState::default());
    }
}

#[test]
fn snapshots_follow_each_other_and_the_slower_of_two_is_rejected() {
    let mut state = bootstrapped();
    assert_eq!(state.apply(&publish(0, first(7))), CommandOutcome::Published { version: Version(1) });
    let mine = after(&first(7), 0);
    let yours = after(&first(7), 1);
    assert_eq!(state.apply(&publish(1, mine.clone())), CommandOutcome::Published { version: Version(2) });
    assert_eq!(state.apply(&publish(1, yours)), CommandOutcome::Conflict { version: Version(2) });
    assert_eq!(state.snapshot.as_deref(), Some(&mine));
}

#[test]
fn a_snapshot_without_a_bootstrap_or_of_another_cluster_is_rejected() {
    let mut state = ControlState::default();
    assert_eq!(state.apply(&publish(0, first(7))), CommandOutcome::Invalid(Invalid::NotBootstrapped));
    let mut state = bootstrapped();
    let mut rejected = |snapshot: Snapshot| {
        let before = state.clone();
        let outcome = state.apply(&publish(0, snapshot));
        assert_eq!(state, before);
        matches!(outcome, CommandOutcome::Invalid(Invalid::BootstrapMismatch(_)))
    };
    assert!(rejected(first(8)));
    assert!(rejected(Snapshot { name: ClusterName::new("other").unwrap(), ..first(7) }.sealed()));
    assert!(rejected(Snapshot { generation: Generation(2), ..first(7) }.sealed()));
    assert!(rejected(Snapshot { version: Version(2), ..first(7) }.sealed()));
    let mut mode = first(7);
    mode.groups[0].spec.mode = Mode::Strong;
    assert!(rejected(mode.sealed()));
    let mut epoch = first(7);
    epoch.groups[0].assignments[2].epoch = Epoch(u64::MAX);
    assert!(rejected(epoch.sealed()));
}

#[test]
fn an_inconsistent_snapshot_and_one_that_does_not_continue_are_rejected() {
    let mut state = bootstrapped();
    let broken = Snapshot { hash: 1, ..first(7) };
    let outcome = state.apply(&publish(0, broken));
    assert_eq!(outcome, CommandOutcome::Invalid(Invalid::Snapshot(snapshot::Invalid::Hash)));
    state.apply(&publish(0, first(7)));
    let mut same_epoch = after(&first(7), 0);
    same_epoch.groups[0].assignments[0].epoch = Epoch(1);
    let outcome = state.apply(&publish(1, same_epoch.sealed()));
    assert!(matches!(outcome, CommandOutcome::Invalid(Invalid::Snapshot(snapshot::Invalid::Follows(_)))));
    assert_eq!(state.version(), Version(1));
}

/// Commands in any order. Most are valid, some are late, and some are invalid.
fn commands() -> impl Strategy<Value = Vec<(u8, u32)>> {
    proptest::collection::vec((0_u8..8, any::<u32>()), 0..40)
}

fn command(state: &ControlState, (kind, number): (u8, u32)) -> Command {
    let next = || state.snapshot.as_ref().map_or_else(|| first(7), |last| after(last, number));
    match kind {
        0 => Command::Bootstrap(founding(7 + u64::from(number % 2))),
        1 => publish(u64::from(number % 4), next()),
        2 => publish(state.version().0, first(7)),
        3 => publish(state.version().0, Snapshot { hash: 3, ..next() }),
        5 => Command::UpdateInSync(vec![in_sync_update(state, number)]),
        4 => publish(state.version().0, Snapshot { term: Term(u64::from(number % 3)), ..next() }.sealed()),
        _ => publish(state.version().0, next()),
    }
}

fn replica(number: u32) -> ReplicaId {
    ReplicaId {
        node: NodeName::new(["a", "b"][(number % 2) as usize]).unwrap(),
        life: StoreId(u64::from(number % 3)),
    }
}

fn in_sync_update(state: &ControlState, number: u32) -> InSyncUpdate {
    let partition = PartitionId { group: GroupId::Users, index: number % 2 };
    let assignment = state.snapshot.as_ref().and_then(|snapshot| snapshot.assignment(partition));
    let (epoch, revision) = assignment.map(|a| (a.epoch, a.revision)).unwrap_or_default();
    let change = match number % 3 {
        0 => Change::Add(replica(number / 3)),
        1 => Change::Drop(replica(number / 3)),
        _ => Change::Swap(replica(number / 3), replica(number / 3 + 1)),
    };
    InSyncUpdate { partition, epoch, revision, change }
}

#[test]
fn in_sync_updates_apply_within_a_snapshot_and_an_earlier_proposal_is_rejected() {
    let mut state = ControlState::default();
    state.apply(&Command::Bootstrap(founding(7)));
    state.apply(&publish(0, first(7)));
    let snapshot = state.snapshot.clone().unwrap();
    let late = Snapshot { version: snapshot.version.next(), ..Snapshot::clone(&snapshot) }.sealed();
    let partition = PartitionId { group: GroupId::Users, index: 0 };
    let add_replica =
        |epoch, revision| InSyncUpdate { partition, epoch, revision, change: Change::Add(replica(0)) };
    let outcome = state.apply(&Command::UpdateInSync(vec![
        add_replica(Epoch(1), Revision::ZERO),
        add_replica(Epoch(1), Revision::ZERO),
        add_replica(Epoch(9), Revision::ZERO),
        InSyncUpdate {
            partition: PartitionId { index: 7, ..partition },
            ..add_replica(Epoch(1), Revision::ZERO)
        },
    ]));
    let outdated = Err(InSyncUpdateRejected::Outdated { epoch: Epoch(1), revision: Revision(1) });
    let nowhere = Err(InSyncUpdateRejected::NoPartition(PartitionId { index: 7, ..partition }));
    assert_eq!(outcome, CommandOutcome::InSyncUpdated(vec![Ok(()), outdated.clone(), outdated, nowhere]));
    let now = state.snapshot.clone().unwrap();
    assert_eq!(
        (now.version, &now.assignment(partition).unwrap().members),
        (snapshot.version, &vec![replica(0)])
    );
    assert_eq!(now.validate(), Ok(()));
    assert_eq!(state.apply(&publish(1, late)), CommandOutcome::Conflict { version: snapshot.version });
    let next = Snapshot { version: now.version.next(), ..Snapshot::clone(&now) }.sealed();
    assert_eq!(state.apply(&publish(1, next)), CommandOutcome::Published { version: now.version.next() });
}

#[test]
fn versions_go_on_over_every_round_number_and_only_from_the_one_in_force() {
    for last in [1_000_000, (1 << 20) - 1, 1 << 20, u64::from(u32::MAX), u64::MAX - 3] {
        let mut state = bootstrapped();
        state.snapshot = Some(Arc::new(Snapshot { version: Version(last), ..first(7) }.sealed()));
        for based_on in [last, last + 1] {
            let next = after(&state.snapshot.clone().unwrap(), 0);
            assert_eq!(
                state.apply(&publish(based_on, next.clone())),
                CommandOutcome::Published { version: Version(based_on + 1) }
            );
            // The same command is too late when it is sent again.
            assert_eq!(
                state.apply(&publish(based_on, next)),
                CommandOutcome::Conflict { version: Version(based_on + 1) }
            );
        }
    }
}

#[test]
fn a_proposed_snapshot_omits_the_in_sync_replicas_and_keeps_them() {
    let mut state = bootstrapped();
    state.apply(&publish(0, first(7)));
    let add_replica = |index| {
        let partition = PartitionId { group: GroupId::Users, index };
        InSyncUpdate { partition, epoch: Epoch(1), revision: Revision::ZERO, change: Change::Add(replica(0)) }
    };
    state.apply(&Command::UpdateInSync(vec![add_replica(0), add_replica(1)]));
    let now = state.snapshot.clone().unwrap();
    // The first partition moves, so its revisions restart. The second one does not.
    let mut next = after(&now, 0);
    next.groups[0].assignments[0].revision = Revision::ZERO;
    let next = next.sealed();
    let command = publish(1, next.clone());
    let bytes = bincode::serialize(&command).unwrap();
    let members = |snapshot: &Snapshot| snapshot.partitions().map(|(_, a)| a.members.len()).sum::<usize>();
    assert_eq!(members(&next), 2);
    assert!(bytes.len() < bincode::serialize(&next).unwrap().len(), "who counts is not sent");
    let read: Command = bincode::deserialize(&bytes).unwrap();
    assert_eq!(read, command);
    assert_eq!(state.apply(&read), CommandOutcome::Published { version: Version(2) });
    assert_eq!(state.snapshot.as_deref(), Some(&next));
    // A snapshot that would change in-sync replicas does not match its own hash.
    let mut other = after(&next, 1);
    other.groups[0].assignments[1].revision = Revision::ZERO;
    other.groups[0].assignments[1].members = vec![replica(1)];
    let rejected = CommandOutcome::Invalid(Invalid::Snapshot(snapshot::Invalid::Hash));
    assert_eq!(state.apply(&publish(2, other.sealed())), rejected);
    assert_eq!(state.snapshot.as_deref(), Some(&next));
}

proptest! {
    #[test]
    fn versions_rise_by_one_and_a_rejection_changes_nothing(steps in commands()) {
        let mut state = ControlState::default();
        let mut twin = ControlState::default();
        for step in steps {
            let command = command(&state, step);
            let before = state.clone();
            let outcome = state.apply(&command);
            prop_assert_eq!(&outcome, &twin.apply(&command), "deterministic");
            match outcome {
                CommandOutcome::Bootstrapped => {
                    prop_assert_eq!(&before.bootstrap, &None);
                    prop_assert!(state.bootstrap.is_some());
                    prop_assert_eq!(&before.snapshot, &state.snapshot);
                }
                CommandOutcome::ConfigurationInherited => {
                    prop_assert_eq!((&before.bootstrap, &before.snapshot), (&None, &state.snapshot));
                }
                CommandOutcome::InSyncUpdated(outcomes) => {
                    prop_assert_eq!(before.version(), state.version());
                    prop_assert_eq!(outcomes.iter().any(Result::is_ok), before.snapshot != state.snapshot);
                }
                CommandOutcome::Published { version } => {
                    prop_assert_eq!(version, before.version().next());
                    prop_assert_eq!(version, state.version());
                    prop_assert_eq!(&before.bootstrap, &state.bootstrap);
                    let snapshot = state.snapshot.clone().unwrap();
                    prop_assert!(snapshot.validate().is_ok());
                    if let Some(previous) = &before.snapshot {
                        prop_assert!(snapshot.validate_after(previous).is_ok());
                    }
                }
                CommandOutcome::AlreadyBootstrapped { .. } | CommandOutcome::Conflict { .. } | CommandOutcome::Invalid(_) => {
                    prop_assert_eq!(&before, &state);
                }
                CommandOutcome::NoCommand | CommandOutcome::Configured(_) | CommandOutcome::ConfiguredAll(_) => {
                    prop_assert!(false, "every command is answered, and none of these configures");
                }
            }
        }
        let bytes = bincode::serialize(&state).unwrap();
        prop_assert_eq!(bincode::deserialize::<ControlState>(&bytes).unwrap(), state);
    }
}
