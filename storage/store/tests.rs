//! Tests of the store: what it keeps, what it rejects, and its errors.

use std::os::unix::fs::PermissionsExt;

use proptest::prelude::*;

use super::*;

fn name() -> NodeName {
    NodeName::new("n1").unwrap()
}

fn open(dir: &Path) -> Result<Store, StoreError> {
    Store::open(dir, &name(), &Clock::system())
}

fn put(key: u8, value: &'static [u8]) -> Batch {
    Batch::new().put(Keyspace::RaftLog, &[key], Bytes::from_static(value))
}

fn all(store: &Store) -> Vec<(Vec<u8>, Bytes)> {
    store.scan(Keyspace::RaftLog, vec![]..vec![0xff; 9], usize::MAX).unwrap()
}

#[tokio::test]
async fn the_mark_that_a_boot_has_found_outlasts_leases_and_a_crash_loop_until_it_is_settled() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).unwrap();
    store.write(put(1, b"promised")).await.unwrap();
    let found = store.mark().unwrap();
    let ahead_by = |writes| StoreMark { writes: found.writes + writes, ..found };
    store.close().await.unwrap();

    let mut later_marks = Vec::new();
    for start in 0..boot_marks::MARKS_MAX as u64 + 5 {
        let store = open(dir.path()).unwrap();
        let batch = store.put_records_at_open(5 + start, put(2, b"later"));
        store.write(if start < 2 { store.put_served(batch) } else { batch }).await.unwrap();
        later_marks.extend(store.mark());
        assert!(store.is_rolled_back(ahead_by(6)), "start {start}");
        assert!(!store.is_rolled_back(ahead_by(5)));
        assert!(!later_marks.iter().any(|mark| store.is_rolled_back(*mark)));
        store.close().await.unwrap();
    }

    let store = open(dir.path()).unwrap();
    store.write(store.put_losses_settled(Batch::new())).await.unwrap();
    assert!(!store.is_rolled_back(ahead_by(6)));
    store.close().await.unwrap();
    assert!(!open(dir.path()).unwrap().is_rolled_back(ahead_by(6)));
}

#[tokio::test]
async fn a_store_id_survives_crashes_and_restarts_and_a_boot_id_never_does() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).unwrap();
    let store_id = store.store_id();
    let first = store.boot();
    assert_eq!(store.previous(), PreviousExit::None);
    store.write(put(1, b"promised")).await.unwrap();
    drop(store);
    let store = reopen(dir.path()).await;
    assert_eq!((store.store_id(), store.previous()), (store_id, PreviousExit::Crashed));
    assert!(store.boot() > first);
    assert_eq!(all(&store), [(vec![1], Bytes::from_static(b"promised"))]);
    store.close().await.unwrap();
    assert!(matches!(store.write(put(2, b"late")).await, Err(StoreError::Closed)));
    assert!(matches!(store.read(Keyspace::RaftLog, &[1]), Err(StoreError::Closed)));
    let store = open(dir.path()).unwrap();
    assert_eq!((store.store_id(), store.previous()), (store_id, PreviousExit::Clean));
    drop(store);
    std::fs::remove_file(dir.path().join(FILE_NAME)).unwrap();
    assert_ne!(reopen(dir.path()).await.store_id(), store_id, "bytes that are gone are a new life");
    assert_ne!(
        Store::memory(&name(), &Clock::system()).store_id(),
        Store::memory(&name(), &Clock::system()).store_id()
    );
}

/// A store that was dropped without being closed releases its file a moment later.
async fn reopen(dir: &Path) -> Store {
    for _ in 0..1000 {
        match open(dir) {
            Err(StoreError::Locked { .. }) => tokio::time::sleep(Duration::from_millis(5)).await,
            other => return other.unwrap(),
        }
    }
    panic!("the file stayed locked");
}

#[tokio::test]
async fn many_writers_share_transactions_and_none_is_forgotten() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).unwrap();
    let writes = (0..200_u8).map(|key| {
        let store = store.clone();
        tokio::spawn(async move { store.write(put(key, b"x")).await })
    });
    for write in writes.collect::<Vec<_>>() {
        write.await.unwrap().unwrap();
    }
    assert_eq!(all(&store).len(), 200);
    store.close().await.unwrap();
    assert_eq!(all(&open(dir.path()).unwrap()).len(), 200);
}

#[tokio::test]
async fn a_batch_written_soon_is_on_disk_after_a_clean_stop() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).unwrap();
    store.write_soon(put(1, b"soon"));
    store.close().await.unwrap();
    assert_eq!(all(&open(dir.path()).unwrap()).len(), 1);
}

#[tokio::test]
async fn a_file_is_opened_once_and_by_its_own_node() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).unwrap();
    let error = open(dir.path()).unwrap_err();
    assert!(matches!(error, StoreError::Locked { .. }), "{error}");
    assert!(error.to_string().contains(&dir.path().display().to_string()));
    store.close().await.unwrap();
    let other = NodeName::new("n2").unwrap();
    let error = Store::open(dir.path(), &other, &Clock::system()).unwrap_err();
    assert!(matches!(error, StoreError::OtherNode { .. }), "{error}");
}

#[test]
fn a_directory_that_may_not_be_used_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("a file");
    std::fs::write(&file, b"x").unwrap();
    let error = open(&file).unwrap_err();
    assert!(error.to_string().contains("a file"), "{error}");
    let closed = dir.path().join("closed");
    std::fs::create_dir(&closed).unwrap();
    std::fs::set_permissions(&closed, std::fs::Permissions::from_mode(0o500)).unwrap();
    // A privileged user has access in spite of the mode.
    if let Err(error) = open(&closed) {
        assert!(matches!(error, StoreError::Permission { .. }), "{error}");
    }
    std::fs::set_permissions(&closed, std::fs::Permissions::from_mode(0o700)).unwrap();
}

#[test]
fn a_foreign_file_is_rejected_and_not_changed() {
    for bytes in [b"hello, this is a letter".to_vec(), vec![0; 4096], vec![0xff; 100_000]] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE_NAME);
        std::fs::write(&path, &bytes).unwrap();
        let error = open(dir.path()).unwrap_err();
        assert!(matches!(error, StoreError::Damaged { .. }), "{error:?}");
        assert_eq!(std::fs::read(&path).unwrap(), bytes);
    }
}

#[tokio::test]
async fn a_file_without_a_first_commit_is_created_again() {
    // The file that the database leaves if its process exits before the first header is written.
    let mut begun = vec![0; 1_056_768];
    begun[9..64].fill(2);
    for bytes in [Vec::new(), vec![0; 1_056_768], begun.clone()] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE_NAME);
        std::fs::write(&path, &bytes).unwrap();
        std::fs::write(dir.path().join("tumen.redb.1f.new"), &bytes).unwrap();
        std::fs::write(dir.path().join("tumen.redb.old.new"), "somebody's own").unwrap();
        let store = open(dir.path()).unwrap();
        assert_eq!(store.previous(), PreviousExit::None);
        let store_id = store.store_id();
        store.close().await.unwrap();
        assert_eq!(open(dir.path()).unwrap().store_id(), store_id);
        let mut names: Vec<_> =
            std::fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        assert_eq!(names, ["tumen.commit", "tumen.redb", "tumen.redb.old.new"]);
    }
    // With a single non-zero byte after the first page, the file may have contained data.
    begun[500_000] = 1;
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join(FILE_NAME), &begun).unwrap();
    assert!(matches!(open(dir.path()), Err(StoreError::Damaged { .. })));
}

#[test]
fn one_of_several_concurrent_creators_gets_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let barrier = std::sync::Barrier::new(8);
    let opened: Vec<_> = std::thread::scope(|scope| {
        let open = || {
            barrier.wait();
            open(dir.path())
        };
        let threads: Vec<_> = (0..8).map(|_| scope.spawn(open)).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    let have = opened.iter().filter(|opened| opened.is_ok()).count();
    assert_eq!(have, 1, "{opened:?}");
}

/// Creates a file with a hundred records, and closes it gracefully.
async fn written(dir: &Path) -> Vec<(Vec<u8>, Bytes)> {
    let store = open(dir).unwrap();
    for key in 0..100_u8 {
        let value = Bytes::from(vec![key; 300]);
        store.write(Batch::new().put(Keyspace::RaftLog, &[key], value)).await.unwrap();
    }
    let records = all(&store);
    store.close().await.unwrap();
    records
}

#[tokio::test]
async fn a_torn_file_is_found_out() {
    let whole = tempfile::tempdir().unwrap();
    let records = written(whole.path()).await;
    let bytes = std::fs::read(whole.path().join(FILE_NAME)).unwrap();
    for len in [bytes.len() - 1, bytes.len() / 2, bytes.len() / 4, 4096, 600, 100] {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(FILE_NAME), &bytes[..len]).unwrap();
        // A file that still opens must return the original records, or an error.
        let Ok(store) = open(dir.path()) else { continue };
        match store.scan(Keyspace::RaftLog, vec![]..vec![0xff; 9], usize::MAX) {
            Ok(found) => assert_eq!(found, records, "torn at {len}"),
            Err(error) => assert!(matches!(error, StoreError::Damaged { .. } | StoreError::Failed { .. })),
        }
    }
}

#[tokio::test]
async fn a_byte_that_the_disk_changed_is_found_out() {
    let whole = tempfile::tempdir().unwrap();
    let records = written(whole.path()).await;
    let bytes = std::fs::read(whole.path().join(FILE_NAME)).unwrap();
    // Change a byte in the middle of a value, at each place where the file has it: the newest page has the value, and older
    // pages may.
    let mut struck = 0;
    for key in (9..100_u8).step_by(9) {
        let holds = |at: &usize| bytes[*at..].iter().take(100).all(|byte| *byte == key);
        let places: Vec<usize> = (0..bytes.len() - 100).step_by(100).filter(holds).collect();
        for at in places.into_iter().rev().take(6) {
            let dir = tempfile::tempdir().unwrap();
            let mut changed = bytes.clone();
            changed[at + 50] ^= 0x40;
            std::fs::write(dir.path().join(FILE_NAME), &changed).unwrap();
            struck += 1;
            let Ok(store) = open(dir.path()) else { continue };
            match store.read(Keyspace::RaftLog, &[key]) {
                Ok(value) => {
                    assert_eq!(value, Some(records[key as usize].1.clone()), "an old page was struck");
                }
                Err(error) => assert!(matches!(error, StoreError::Damaged { .. }), "{error}"),
            }
        }
    }
    assert!(struck > 10);
}

/// Returns a hundred records, and copies of their file as the disk has it after a kill. Each copy has one changed byte, at a
/// place with a value.
async fn struck(opened: Result<Store, StoreError>) -> (Vec<(Vec<u8>, Bytes)>, Vec<Vec<u8>>) {
    let store = opened.unwrap();
    for key in 0..100_u8 {
        let value = Bytes::from(vec![key; 300]);
        store.write(Batch::new().put(Keyspace::RaftLog, &[key], value)).await.unwrap();
    }
    let bytes = std::fs::read(store.path().unwrap()).unwrap();
    let mut all_struck = Vec::new();
    for key in (9..100_u8).step_by(9).chain([98, 99]) {
        let holds = |at: &usize| bytes[*at..].iter().take(100).all(|byte| *byte == key);
        for at in (0..bytes.len() - 100).step_by(100).filter(holds) {
            let mut changed = bytes.clone();
            changed[at + 50] ^= 0x40;
            all_struck.push(changed);
        }
    }
    (all(&store), all_struck)
}

#[tokio::test]
async fn acknowledged_writes_are_never_lost_unnoticed_when_the_disk_changes_a_byte_after_a_crash() {
    let dir = tempfile::tempdir().unwrap();
    let open = |dir: &Path| Store::open_replicas(dir, &name(), &Clock::system());
    let (records, struck) = struck(open(dir.path())).await;
    let mut torn = 0;
    let mut rejected = 0;
    let mut whole = 0;
    for (number, bytes) in struck.into_iter().enumerate() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(REPLICAS_FILE_NAME), bytes).unwrap();
        let Ok(store) = open(dir.path()) else {
            rejected += 1;
            continue;
        };
        match store.previous() {
            PreviousExit::RolledBack => torn += 1,
            PreviousExit::Crashed => {
                assert_eq!(all(&store), records, "struck for the {number}th time");
                whole += 1;
            }
            other => panic!("{other:?}"),
        }
    }
    assert!(torn > 0 && rejected > 0 && whole > 0, "{torn} {rejected} {whole}");
}

#[tokio::test]
async fn a_torn_file_with_votes_is_rejected_and_not_changed() {
    let dir = tempfile::tempdir().unwrap();
    let (records, struck) = struck(open(dir.path())).await;
    let mut rejected = 0;
    let mut whole = 0;
    for (number, bytes) in struck.into_iter().enumerate() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE_NAME);
        std::fs::write(&path, &bytes).unwrap();
        match open(dir.path()) {
            Ok(store) => {
                assert_eq!(store.previous(), PreviousExit::Crashed);
                assert_eq!(all(&store), records, "struck for the {number}th time");
                whole += 1;
            }
            Err(error) => {
                assert!(matches!(error, StoreError::Damaged { .. }), "{error}");
                // A second attempt finds the same, and not an older state that looks valid.
                assert!(matches!(open(dir.path()), Err(StoreError::Damaged { .. })));
                rejected += 1;
            }
        }
    }
    assert!(rejected > 0 && whole > 0, "{rejected} {whole}");
}

#[tokio::test]
async fn a_file_with_votes_is_never_rolled_back_to_an_older_state() {
    let dir = tempfile::tempdir().unwrap();
    // A file that was written in one phase.
    let in_one =
        |dir: &Path| Store::open_with(dir, FILE_NAME, CommitMode::OnePhase, &name(), &Clock::system());
    let (_, struck) = struck(in_one(dir.path())).await;
    let mut torn = 0;
    for bytes in struck {
        let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        for dir in &dirs {
            std::fs::write(dir.path().join(FILE_NAME), &bytes).unwrap();
        }
        let Ok(PreviousExit::RolledBack) = in_one(dirs[0].path()).map(|store| store.previous()) else {
            continue;
        };
        torn += 1;
        assert!(matches!(open(dirs[1].path()), Err(StoreError::Damaged { .. })));
        assert_eq!(std::fs::read(dirs[1].path().join(FILE_NAME)).unwrap(), bytes, "nothing was changed");
    }
    assert!(torn > 0);
}

#[tokio::test]
async fn check_reads_every_record() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).unwrap();
    for key in 0..5_u8 {
        let value = Bytes::from(vec![key; CHECKED_AT_ONCE / 2]);
        store.write(Batch::new().put(Keyspace::RaftLog, &[key], value)).await.unwrap();
    }
    store.check(Keyspace::RaftLog).unwrap();
    store.close().await.unwrap();
    let path = dir.path().join(FILE_NAME);
    let mut bytes = std::fs::read(&path).unwrap();
    let at = bytes.windows(1000).position(|run| run.iter().all(|byte| *byte == 3)).unwrap();
    bytes[at + 500] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    let error = open(dir.path()).and_then(|store| store.check(Keyspace::RaftLog)).unwrap_err();
    assert!(matches!(error, StoreError::Damaged { .. }), "{error}");
}

#[tokio::test]
async fn a_changed_page_is_an_error_before_and_after_the_file_is_opened_and_spares_the_other_pages() {
    let whole = tempfile::tempdir().unwrap();
    let records = written(whole.path()).await;
    let bytes = std::fs::read(whole.path().join(FILE_NAME)).unwrap();
    let pages = (0..bytes.len()).step_by(4096).filter(|at| bytes[*at] != 0);
    let mut rejected = 0;
    for at in pages.take(20).flat_map(|page| [page, page + 3, page + 6]) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE_NAME);
        let mut changed = bytes.clone();
        changed[at] ^= 0x40;
        std::fs::write(&path, changed).unwrap();
        assert!(
            Pages::scan(&path, &[Keyspace::RaftLog]).unwrap().keys(Keyspace::RaftLog).count() > 85,
            "at {at}"
        );
        match open(dir.path()) {
            Ok(store) => assert_eq!(all(&store), records, "at {at}"),
            Err(StoreError::Damaged { .. }) => rejected += 1,
            Err(error) => panic!("at {at}: {error}"),
        }
    }
    assert!(rejected > 5, "{rejected}");

    let store = open(whole.path()).unwrap();
    let path = store.path().unwrap();
    std::fs::write(path, vec![0x77; std::fs::metadata(path).unwrap().len() as usize]).unwrap();
    assert!(matches!(store.check(Keyspace::RaftLog), Err(StoreError::Damaged { .. })));
    assert!(matches!(store.write(put(1, b"x")).await, Err(StoreError::Damaged { .. })));
    assert!(store.close().await.is_err());
}

#[tokio::test]
async fn rot_in_an_open_file_is_found_past_the_cache() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).unwrap();
    store.write(put(1, b"promised")).await.unwrap();
    store.verify_file().unwrap();
    let mut bytes = std::fs::read(store.path().unwrap()).unwrap();
    let at = bytes.windows(8).position(|here| here == b"promised").unwrap();
    bytes[at] ^= 1;
    std::fs::write(store.path().unwrap(), bytes).unwrap();
    assert!(matches!(store.verify_file(), Err(StoreError::Damaged { .. })));
}

#[derive(Clone, Debug)]
enum Step {
    Put(u8, u8),
    Remove(u8, u8),
}

fn steps() -> impl Strategy<Value = Vec<Vec<Step>>> {
    let step = prop_oneof![
        3 => (0_u8..20, any::<u8>()).prop_map(|(key, value)| Step::Put(key, value)),
        1 => (0_u8..20, 0_u8..20).prop_map(|(from, to)| Step::Remove(from, to)),
    ];
    proptest::collection::vec(proptest::collection::vec(step, 0..6), 0..12)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn disk_and_memory_return_the_same_records(steps in steps()) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let dir = tempfile::tempdir().unwrap();
            let disk = open(dir.path()).unwrap();
            let memory = Store::memory(&name(), &Clock::system());
            for batch in steps {
                let fill = |batch: Batch, step: &Step| match step {
                    Step::Put(key, value) => batch.put(Keyspace::RaftLog, &[*key], Bytes::from(vec![*value; 3])),
                    Step::Remove(from, to) => batch.remove(Keyspace::RaftLog, vec![*from]..vec![*to]),
                };
                let batch = batch.iter().fold(Batch::new(), fill);
                memory.write(batch.clone()).await.unwrap();
                disk.write(batch).await.unwrap();
                assert_eq!(all(&disk), all(&memory));
                assert_eq!(disk.last(Keyspace::RaftLog).unwrap(), memory.last(Keyspace::RaftLog).unwrap());
                let few = |store: &Store| store.scan(Keyspace::RaftLog, vec![3]..vec![12], 7).unwrap();
                assert_eq!(few(&disk), few(&memory));
                assert_eq!(disk.read(Keyspace::RaftLog, &[5]).unwrap(), memory.read(Keyspace::RaftLog, &[5]).unwrap());
                assert_eq!(disk.read(Keyspace::Raft, &[5]).unwrap(), None);
            }
        });
    }
}

/// Returns a data directory as a process leaves it whose fsync has failed, and the path of the failure's mark.
async fn after_failed_fsync() -> (tempfile::TempDir, std::path::PathBuf) {
    let running = tempfile::tempdir().unwrap();
    let store = Store::open_replicas(running.path(), &name(), &Clock::system()).unwrap();
    store.write(put(1, b"kept")).await.unwrap();

    // A copy of an open file needs redb's repair.
    let dir = tempfile::tempdir().unwrap();
    std::fs::copy(running.path().join(REPLICAS_FILE_NAME), dir.path().join(REPLICAS_FILE_NAME)).unwrap();
    let mark = dir.path().join("copies.redb.sync-failed");
    (dir, mark)
}

#[tokio::test]
async fn after_a_failed_fsync_nothing_is_repaired_before_the_file_is_written_again() {
    let (dir, mark) = after_failed_fsync().await;
    let open = || Store::open_replicas(dir.path(), &name(), &Clock::system());
    let contents = || std::fs::read(dir.path().join(REPLICAS_FILE_NAME)).unwrap();
    let before = contents();

    // A mark that can't be removed interrupts the start just after the rewrite.
    std::fs::create_dir(&mark).unwrap();
    assert!(open().is_err());
    assert!(contents() == before, "redb has changed the file first");

    std::fs::remove_dir(&mark).unwrap();
    std::fs::write(&mark, "").unwrap();
    assert_eq!(all(&open().unwrap()), [(vec![1], Bytes::from_static(b"kept"))]);
    assert!(!mark.exists());
}

#[tokio::test]
async fn a_file_that_is_still_open_is_not_written_again() {
    let (dir, mark) = after_failed_fsync().await;
    let open = || Store::open_replicas(dir.path(), &name(), &Clock::system());
    let _running = open().unwrap();

    std::fs::write(&mark, "").unwrap();
    assert!(matches!(open(), Err(StoreError::Locked { .. })));
    assert!(mark.exists());
}
