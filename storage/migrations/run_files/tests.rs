//! The next run finds everything that was written to the journal, or knows that it can't trust the journal.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tumen_base::clock::Clock;

use super::*;
use crate::journal::records::RecordBuffer;
use crate::journal::test_replica::{TestReplica, name};
use crate::journal::{Journaled, write_checksums};
use crate::store::JournalPosition;
use crate::store::{Batch, PreviousExit, StoreError};

fn real(dir: &Path) -> DataDir {
    DataDir::Real(dir.to_owned())
}

fn open(dir: &Path) -> Store {
    for _ in 0..1000 {
        match Store::open_replicas(dir, &name(), &Clock::system()) {
            // A store that was dropped without being closed unlocks its file a moment later.
            Err(StoreError::Locked { .. }) => std::thread::sleep(Duration::from_millis(5)),
            opened => return opened.unwrap(),
        }
    }
    panic!("the file stayed locked");
}

/// Writes a run file as 0.1.14 did in format 2, with one entry of each of these partitions.
fn write_file(dir: &Path, number: u32, header: &FileHeader, partitions: Range<u32>) {
    let mut head = RecordBuffer::default();
    head.add(|bytes| bytes.extend_from_slice(&codec::encode(header)));
    write_checksums(&mut head.bytes, u64::MAX - 1, checksum);

    let mut writes = RecordBuffer::default();
    for index in partitions {
        TestReplica::with_one_entry(PartitionId::user(index)).write_to_journal(&mut writes);
    }
    write_checksums(&mut writes.bytes, header.records_before, checksum);

    let name = format!("copies.{:x}.{number}.log", header.run.0);
    fs::write(dir.join(name), [head.bytes, writes.bytes].concat()).unwrap();
}

/// Simulates a run that was killed after it journaled one entry of each of these partitions in each file.
fn simulate_killed_run(dir: &Path, files: u32, partitions: u32) -> Vec<PathBuf> {
    let store = open(dir);
    let followed = JournalPosition { boot: store.boot(), records: 0 };
    store.write_blocking(&store.put_journal_position(Some(followed), Batch::new())).unwrap();
    let machine_boot = real(dir).machine_boot().unwrap();
    for file in 0..files {
        let first = file * partitions;
        let header = FileHeader {
            format: FORMAT,
            run: store.boot(),
            machine_boot: machine_boot.clone(),
            records_before: first.into(),
        };
        write_file(dir, file, &header, first..first + partitions);
    }
    drop(store);
    super::files(&real(dir)).into_values().map(|name| dir.join(name)).collect()
}

#[test]
fn after_a_kill_the_journal_has_all_complete_records() {
    let dir = tempfile::tempdir().unwrap();
    let files = simulate_killed_run(dir.path(), 2, 3);
    assert_eq!(files.len(), 2);
    let store = open(dir.path());
    assert_eq!(store.previous(), PreviousExit::Crashed);
    assert_eq!(recover(&real(dir.path()), &store).unwrap().len(), 6);
    let intact = fs::read(&files[1]).unwrap();
    let mut found = Vec::new();
    for len in 0..intact.len() {
        fs::write(&files[1], &intact[..len]).unwrap();
        found.push(recover(&real(dir.path()), &store).unwrap().len());
    }
    assert!(found.is_sorted() && found[0] == 3 && found[intact.len() - 1] == 5, "{found:?}");
    // A start that is killed before it has taken the journal over leaves it to the next one.
    fs::write(&files[1], &intact).unwrap();
    drop(store);
    assert_eq!(recover(&real(dir.path()), &open(dir.path())).unwrap().len(), 6);
}

#[test]
fn a_journal_with_missing_or_changed_parts_is_not_trusted() {
    let dir = tempfile::tempdir().unwrap();
    let files = simulate_killed_run(dir.path(), 3, 2);
    let store = open(dir.path());
    let intact = fs::read(&files[1]).unwrap();
    for at in (0..intact.len()).step_by(7) {
        let mut changed = intact.clone();
        changed[at] ^= 0x20;
        fs::write(&files[1], &changed).unwrap();
        assert!(recover(&real(dir.path()), &store).is_err(), "byte {at}");
    }
    for file in &files {
        fs::write(&files[1], &intact).unwrap();
        let bytes = fs::read(file).unwrap();
        fs::remove_file(file).unwrap();
        // Without the last file the run seems to have stopped before it.
        let missing = recover(&real(dir.path()), &store);
        assert!(missing.is_err() || file == &files[2], "{}", file.display());
        fs::write(file, bytes).unwrap();
    }
    assert_eq!(recover(&real(dir.path()), &store).unwrap().len(), 6);
    // On another boot of the machine, changes that weren't on disk may be lost.
    let run = store.journal_position().unwrap().boot;
    let header = FileHeader { format: FORMAT, run, machine_boot: "another".to_owned(), records_before: 0 };
    write_file(dir.path(), 0, &header, 0..0);
    assert!(recover(&real(dir.path()), &store).unwrap_err().to_string().contains("machine"));
}
