//! openraft's own conformance suite, on disk and in memory, and further tests.

use openraft::testing::{StoreBuilder, Suite};
use openraft::{CommittedLeaderId, Membership};
use tempfile::TempDir;
use tumen_core::cluster::consensus::control::Command;
use tumen_core::ids::NodeName;

use super::*;
use crate::clock::Clock;

struct OnDisk;
struct InMemory;

async fn open_log_and_machine(store: &Store) -> (RaftLog, ControlStateMachine) {
    let log = RaftLog::new(store.clone(), Arc::default()).await;
    let state_machine =
        ControlStateMachine::open(store.clone(), watch::channel(AppliedState::default()).0).unwrap();
    (log, state_machine)
}

fn on_disk(dir: &TempDir) -> Store {
    Store::open(dir.path(), &NodeName::new("n1").unwrap(), &Clock::system()).unwrap()
}

fn in_memory() -> Store {
    Store::memory(&NodeName::new("n1").unwrap(), &Clock::system())
}

impl StoreBuilder<TypeConfig, RaftLog, ControlStateMachine, TempDir> for OnDisk {
    async fn build(&self) -> Result<(TempDir, RaftLog, ControlStateMachine), StorageError> {
        let dir = tempfile::tempdir().unwrap();
        let (log, state_machine) = open_log_and_machine(&on_disk(&dir)).await;
        Ok((dir, log, state_machine))
    }
}

impl StoreBuilder<TypeConfig, RaftLog, ControlStateMachine, ()> for InMemory {
    async fn build(&self) -> Result<((), RaftLog, ControlStateMachine), StorageError> {
        let (log, state_machine) = open_log_and_machine(&in_memory()).await;
        Ok(((), log, state_machine))
    }
}

#[test]
fn openrafts_suite_passes_on_disk() {
    Suite::test_all(OnDisk).unwrap();
}

#[test]
fn openrafts_suite_passes_in_memory() {
    Suite::test_all(InMemory).unwrap();
}

fn blank(term: u64, index: u64) -> RaftEntry {
    RaftEntry { log_id: LogId::new(CommittedLeaderId::new(term, 7), index), payload: EntryPayload::Blank }
}

#[tokio::test]
async fn a_leader_is_confirmed_only_until_the_write_of_another_vote_begins() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open_log_and_machine(&on_disk(&dir)).await;
    let stored = Arc::clone(&log.stored_vote);
    let leader = Vote::new_committed(3, 9);
    let successor = Vote::new_committed(4, 7);
    log.save_vote(&leader).await.unwrap();
    assert!(stored.confirms(leader));

    let _begun = futures_util::FutureExt::now_or_never(log.save_vote(&successor));
    assert!(!stored.confirms(leader));

    log.save_vote(&successor).await.unwrap();
    assert!(stored.confirms(successor));
    drop(log);
    assert!(!stored.confirms(successor));
}

#[tokio::test]
async fn the_snapshot_and_the_vote_are_there_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let store = on_disk(&dir);
    let (mut log, mut machine) = open_log_and_machine(&store).await;
    log.save_vote(&Vote::new(3, 9)).await.unwrap();
    let members = Membership::new(vec![[7].into()], None);
    let entry = RaftEntry { payload: EntryPayload::Membership(members.clone()), ..blank(1, 1) };
    machine.apply([blank(1, 0), entry]).await.unwrap();
    let built = machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    store.close().await.unwrap();
    drop((log, machine, store));
    let (mut log, mut machine) = open_log_and_machine(&on_disk(&dir)).await;
    assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new(3, 9)));
    let (last, membership) = machine.applied_state().await.unwrap();
    assert_eq!(last, built.meta.last_log_id);
    assert_eq!(membership.membership(), &members);
    assert_eq!(machine.get_current_snapshot().await.unwrap().unwrap().meta, built.meta);
}

#[tokio::test]
async fn an_older_snapshot_never_replaces_a_newer_one() {
    let (_, mut machine) = open_log_and_machine(&in_memory()).await;
    machine.apply([blank(1, 0)]).await.unwrap();
    let mut old = machine.get_snapshot_builder().await;
    machine.apply([blank(1, 1)]).await.unwrap();
    let newer = machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    assert_eq!(old.build_snapshot().await.unwrap().meta, newer.meta);
    assert_eq!(machine.get_current_snapshot().await.unwrap().unwrap().meta, newer.meta);
}

#[tokio::test]
async fn a_leader_that_restarts_has_to_be_elected_again() {
    let store = in_memory();
    let (mut log, _) = open_log_and_machine(&store).await;
    let store_id = store.store_id().0;
    log.save_vote(&Vote::new_committed(4, store_id)).await.unwrap();
    log.resign_leadership().await.unwrap();
    assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new(5, store_id)));
    let others = Vote::new_committed(6, store_id ^ 1);
    log.save_vote(&others).await.unwrap();
    log.resign_leadership().await.unwrap();
    assert_eq!(log.read_vote().await.unwrap(), Some(others));
}

#[tokio::test]
async fn only_one_instance_uses_a_store_id_at_a_time() {
    let store = in_memory();
    let first = open_log_and_machine(&store).await;
    let second = open_log_and_machine(&store);
    tokio::pin!(second);
    assert!(futures_util::poll!(&mut second).is_pending());
    drop(first);
    second.await;
}

#[tokio::test]
async fn the_entries_in_one_message_are_limited_and_at_least_one() {
    let (mut log, _) = open_log_and_machine(&in_memory()).await;
    let command = Arc::new(long_command());
    let entry = |index| RaftEntry {
        payload: EntryPayload::Normal(Proposal { id: index, command: Arc::clone(&command) }),
        ..blank(1, index)
    };
    let mut batch = Batch::new();
    for index in 0..6 {
        batch = batch.put(Keyspace::RaftLog, &key(index), encode(&entry(index)).unwrap());
    }
    log.store().write(batch).await.unwrap();
    assert_eq!(log.reader.limited_get_log_entries(2, 6).await.unwrap().len(), 2);
    assert_eq!(log.try_get_log_entries(0..6).await.unwrap().len(), 6);
}

/// A command of 100 KB.
fn long_command() -> Command {
    use tumen_core::cluster::consensus::control::BootstrapRecord;
    use tumen_core::cluster::placement::snapshot::GroupSpec;
    let spec = GroupSpec {
        partitions: 1,
        replication: 1,
        strategy: "x".repeat(100 << 10),
        mode: Default::default(),
        partitioner: Default::default(),
        replicated: false,
    };
    Command::Bootstrap(BootstrapRecord {
        id: Default::default(),
        name: tumen_core::ClusterName::new("shop").unwrap(),
        bootstrapped_at: Default::default(),
        generation: Default::default(),
        groups: vec![(Default::default(), spec)],
    })
}

#[tokio::test]
async fn a_configuration_as_large_as_it_may_be_survives_a_restart() {
    use tumen_core::cluster::configuration::{ExpectedVersion, Json, Key, VALUE_LEN_MAX, Write};
    let dir = tempfile::tempdir().unwrap();
    let store = on_disk(&dir);
    let (log, mut machine) = open_log_and_machine(&store).await;
    let found = RaftEntry {
        payload: EntryPayload::Normal(Proposal { id: 0, command: Arc::new(long_command()) }),
        ..blank(1, 0)
    };
    machine.apply([found]).await.unwrap();
    let value = Json::new(&format!("\"{}\"", "x".repeat(VALUE_LEN_MAX - 2))).unwrap();
    let mut rejected = 0;
    for index in 1..100 {
        let key = Key::new(&format!("key/{index}")).unwrap();
        let value = Some(value.clone());
        let known = machine.state.configuration.version();
        let write = Write { id: index, known, key, expected: ExpectedVersion::Anything, value };
        let command = Arc::new(Command::Configure(write));
        let payload = EntryPayload::Normal(Proposal { id: index, command });
        let outcomes = machine.apply([RaftEntry { payload, ..blank(1, index) }]).await.unwrap();
        rejected += usize::from(matches!(outcomes[..], [CommandOutcome::Configured(Err(_))]));
    }
    assert!(rejected > 0, "it is full");
    let before = Arc::clone(&machine.state.configuration);
    machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    store.close().await.unwrap();
    drop((log, machine, store));
    let (_, machine) = open_log_and_machine(&on_disk(&dir)).await;
    assert_eq!(machine.state.configuration, before);
}
