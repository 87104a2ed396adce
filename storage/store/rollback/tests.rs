//! Tests with the files of a killed node: a lost commit is found, and a torn one raises no alarm.

use std::fs;

use bytes::Bytes;
use redb::Durability;
use tempfile::TempDir;
use tumen_base::clock::Clock;
use tumen_core::ids::NodeName;

use super::*;
use crate::store::PreviousExit::{self, Clean, Crashed, RolledBack};
use crate::store::disk::CommitMode;
use crate::store::preview::FLAGS_AT;
use crate::store::{Batch, FILE_NAME, REPLICAS_FILE_NAME, Store, StoreCopy, node_batch};

const FIRST: &str = "the first value";
const LAST: &str = "the last value";
/// The two ways in which the last commit can be invalid.
const FAULTS: [fn(Files) -> Files; 2] = [Files::with_bad_page, Files::with_bad_slot];

/// A store's file and its mark, as a kill leaves them.
#[derive(Clone)]
struct Files {
    name: &'static str,
    store: Vec<u8>,
    mark: Option<Vec<u8>>,
}

impl Files {
    /// Returns the files after the commit of [`FIRST`], and after that of [`LAST`].
    fn of_two_commits(name: &'static str) -> [Self; 2] {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path(), name).unwrap();
        [FIRST, LAST].map(|value| {
            store.write_blocking(&put(value)).unwrap();
            Self::read(dir.path(), name)
        })
    }

    fn read(dir: &Path, name: &'static str) -> Self {
        let path = dir.join(name);
        Self { name, store: fs::read(&path).unwrap(), mark: fs::read(CommitMark::path(&path)).ok() }
    }

    fn with_bad_page(mut self) -> Self {
        let at = self.store.windows(LAST.len()).position(|here| here == LAST.as_bytes()).unwrap();
        self.store[at] ^= 1;
        self
    }

    fn with_bad_slot(mut self) -> Self {
        // Two slots of 128 bytes follow a header of 64, and each ends with its checksum.
        let slot = usize::from(self.store[FLAGS_AT] & 1);
        self.store[64 + 128 * slot + 127] ^= 1;
        self
    }

    fn with_swapped_slots(mut self) -> Self {
        self.store[FLAGS_AT] ^= 1;
        self
    }

    fn write(&self) -> TempDir {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(self.name);
        fs::write(&path, &self.store).unwrap();
        if let Some(mark) = &self.mark {
            fs::write(CommitMark::path(&path), mark).unwrap();
        }
        dir
    }

    /// Checks what a start finds, and that an offline check agrees.
    #[track_caller]
    fn assert_opens(&self, previous: PreviousExit, value: &str) {
        let dir = self.write();
        let damage = StoreCopy::read(&dir.path().join(self.name)).unwrap().damage;
        assert_eq!(damage.is_some(), previous == RolledBack, "{damage:?}");

        let store = open(dir.path(), self.name).unwrap();
        assert_eq!(store.previous(), previous);
        assert_eq!(store.read(Keyspace::Raft, b"key").unwrap().unwrap(), value);
    }

    /// Checks files whose mark proves nothing: they open whole, and each invalid last commit counts as a loss.
    #[track_caller]
    fn assert_protected_without_mark(&self) {
        self.assert_opens(Crashed, LAST);
        for fault in FAULTS {
            fault(self.clone()).assert_opens(RolledBack, FIRST);
        }
    }
}

fn open(dir: &Path, name: &str) -> Result<Store, StoreError> {
    let open = if name == FILE_NAME { Store::open } else { Store::open_replicas };
    open(dir, &NodeName::new("n1").unwrap(), &Clock::system())
}

fn put(value: &'static str) -> Batch {
    Batch::new().put(Keyspace::Raft, b"key", Bytes::from(value))
}

#[test]
fn an_acknowledged_commit_with_a_bad_page_or_slot_is_a_rollback() {
    let [_, last] = Files::of_two_commits(REPLICAS_FILE_NAME);
    for fault in FAULTS {
        fault(last.clone()).assert_opens(RolledBack, FIRST);
    }
}

#[test]
fn a_torn_commit_is_no_rollback() {
    let [first, last] = Files::of_two_commits(REPLICAS_FILE_NAME);
    let unmarked = Files { mark: first.mark, ..last };
    for fault in FAULTS {
        fault(unmarked.clone()).assert_opens(Crashed, FIRST);
    }
}

#[test]
fn a_crash_between_a_commit_and_its_mark_loses_nothing() {
    for name in [FILE_NAME, REPLICAS_FILE_NAME] {
        let [first, last] = Files::of_two_commits(name);
        Files { mark: first.mark, ..last }.assert_opens(Crashed, LAST);
    }
}

#[test]
fn a_repair_that_finds_the_last_commit_is_no_rollback() {
    let [_, last] = Files::of_two_commits(REPLICAS_FILE_NAME);
    last.with_swapped_slots().assert_opens(Crashed, LAST);
}

#[test]
fn a_rollback_is_found_after_a_start_that_only_repaired_the_file() {
    let [_, last] = Files::of_two_commits(REPLICAS_FILE_NAME);
    let dir = last.with_bad_slot().write();
    drop(Database::open(dir.path().join(REPLICAS_FILE_NAME)).unwrap());
    Files::read(dir.path(), REPLICAS_FILE_NAME).assert_opens(RolledBack, FIRST);
}

#[test]
fn a_file_that_lacks_a_vote_is_rejected_and_not_changed() {
    let [first, last] = Files::of_two_commits(FILE_NAME);
    let lost_write = Files { mark: last.mark.clone(), ..first };

    for files in [lost_write, last.clone().with_swapped_slots(), last.with_bad_slot()] {
        let dir = files.write();
        assert!(matches!(open(dir.path(), FILE_NAME), Err(StoreError::Damaged { .. })));
        let after = Files::read(dir.path(), FILE_NAME);
        assert!(after.store == files.store && after.mark == files.mark);
    }
}

#[test]
fn a_missing_damaged_or_foreign_mark_proves_nothing() {
    let [first, last] = Files::of_two_commits(REPLICAS_FILE_NAME);
    let [foreign, _] = Files::of_two_commits(REPLICAS_FILE_NAME);
    let mut damaged = first.mark.unwrap();
    damaged[0] ^= 1;

    for mark in [None, Some(Vec::new()), Some(damaged), foreign.mark] {
        Files { mark, ..last.clone() }.assert_protected_without_mark();
    }
}

#[test]
fn a_mark_from_before_a_power_cut_hides_no_rollback() {
    let [first, last] = Files::of_two_commits(REPLICAS_FILE_NAME);
    let dir = Files { mark: first.mark, ..last }.write();
    let path = dir.path().join(REPLICAS_FILE_NAME);
    let mark = CommitMark { machine_boot: Some("earlier".into()), ..CommitMark::read(&path).unwrap() };
    mark.write(&File::create(CommitMark::path(&path)).unwrap()).unwrap();

    Files::read(dir.path(), REPLICAS_FILE_NAME).assert_protected_without_mark();
}

#[test]
fn a_mark_says_nothing_about_the_commits_of_an_older_release() {
    let [first, _] = Files::of_two_commits(REPLICAS_FILE_NAME);
    let dir = first.write();

    // An older release records its boot, and leaves the number and the mark alone.
    let database = Database::open(dir.path().join(REPLICAS_FILE_NAME)).unwrap();
    let node: NodeRecord = read(&database, NODE_KEY).unwrap().unwrap();
    for batch in [node_batch(&NodeRecord { boot: node.boot.next(), ..node }), put(LAST)] {
        assert!(disk::commit(&database, [&batch], Durability::Immediate, CommitMode::OnePhase).is_ok());
    }

    Files::read(dir.path(), REPLICAS_FILE_NAME).assert_protected_without_mark();
}

#[test]
fn a_copy_can_replace_its_original() {
    let dir = tempfile::tempdir().unwrap();
    let copy = tempfile::tempdir().unwrap();
    let store = open(dir.path(), FILE_NAME).unwrap();
    store.write_blocking(&put(FIRST)).unwrap();
    store.copy_to(copy.path()).unwrap();
    store.write_blocking(&put(LAST)).unwrap();
    // The copy's thread closes the file a moment later.
    File::open(copy.path().join(FILE_NAME)).unwrap().lock().unwrap();

    let mark = Files::read(dir.path(), FILE_NAME).mark;
    Files { mark, ..Files::read(copy.path(), FILE_NAME) }.assert_opens(Clean, FIRST);
}

#[tokio::test]
async fn a_write_without_an_fsync_is_not_marked() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path(), FILE_NAME).unwrap();
    store.write(put(FIRST)).await.unwrap();
    store.write_soon(put(LAST));
    while store.read(Keyspace::Raft, b"key").unwrap().unwrap() != LAST || store.writes().is_waiting {
        std::thread::yield_now();
    }

    Files::read(dir.path(), FILE_NAME).assert_opens(Crashed, FIRST);
}

#[tokio::test]
async fn a_store_works_while_its_mark_cannot_be_written() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(FILE_NAME);
    fs::create_dir(CommitMark::path(&path)).unwrap();
    let store = open(dir.path(), FILE_NAME).unwrap();
    store.write(put(FIRST)).await.unwrap();

    fs::remove_dir(CommitMark::path(&path)).unwrap();
    store.write(put(LAST)).await.unwrap();
    assert_eq!(CommitMark::read(&path).unwrap().number, 3);
}

#[test]
fn a_file_in_use_is_not_checked() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path(), FILE_NAME).unwrap();
    assert!(matches!(lock_and_check(store.path().unwrap()), Err(StoreError::Locked { .. })));
}
