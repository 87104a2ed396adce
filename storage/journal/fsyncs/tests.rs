use std::collections::BTreeMap;

use tumen_core::ids::PartitionId;

use super::*;
use crate::journal::replay::replay;
use crate::journal::segments::{self, Manifest};
use crate::journal::test_replica::TestReplica;
use crate::store::SimulatedDisk;

fn open(dir: &DataDir) -> (Journal<TestReplica>, Manifest) {
    let manifest =
        Manifest { salt: 7, first: 1, last: 1, records: 0, machine_boot: String::new(), is_migrating: false };
    let file = segments::create(dir, 1).unwrap();
    (Journal::with_segments(dir.clone(), &manifest, file, 0, BTreeMap::new()).unwrap(), manifest)
}

/// Appends one record, and begins its fsync.
fn begin(journal: &Journal<TestReplica>, index: u32) -> io::Result<Fsync> {
    let replica = TestReplica::with_one_entry(PartitionId::user(index));
    journal.write_with(|to| replica.write_to_journal(to))?;
    journal.begin_fsync()
}

/// Saves six records with two fsyncs in flight, until the disk fails. Counts the records that may be acknowledged.
fn save_overlapping(journal: &Journal<TestReplica>, acknowledged: &mut u64) -> io::Result<()> {
    let mut earlier = begin(journal, 0)?;
    for index in 1..6 {
        let result = earlier.run();
        let later = begin(journal, index)?;
        journal.end_fsync(&earlier, result)?;
        *acknowledged += 1;
        earlier = later;
    }
    journal.end_fsync(&earlier, earlier.run())?;
    *acknowledged += 1;
    Ok(())
}

#[test]
fn a_cut_or_a_kill_at_any_operation_loses_no_acknowledged_record() {
    for seed in 0..20 {
        tumen_base::clock::seed_thread(Some(seed));
        let mut operations = 0;
        let mut acknowledged = 0;
        while acknowledged < 6 {
            let disk = SimulatedDisk::default();
            let (journal, manifest) = open(&DataDir::Simulated(disk.for_process()));
            disk.kill_after(operations);
            acknowledged = 0;
            drop(save_overlapping(&journal, &mut acknowledged));
            if seed % 4 == 0 {
                disk.kill();
            } else {
                disk.cut_power();
            }

            let found = replay(&DataDir::Simulated(disk.for_process()), &manifest).unwrap();
            assert!(found.damaged.is_empty(), "seed {seed}, {operations} operations");
            assert!(found.records >= acknowledged, "seed {seed}, {operations} operations");
            operations += 1;
        }
        assert!(operations > 18, "{operations}");
    }
}

#[test]
fn a_later_fsync_counts_only_once_the_earlier_one_has_succeeded() {
    for has_failed in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let (journal, _) = open(&DataDir::Real(dir.path().to_owned()));
        let earlier = begin(&journal, 0).unwrap();
        let later = begin(&journal, 1).unwrap();
        let file_of = |fsync: &Fsync| Arc::as_ptr(fsync.files[1].as_ref().unwrap());
        assert_ne!(file_of(&earlier), file_of(&later));

        std::thread::scope(|scope| {
            let ending = scope.spawn(|| journal.end_fsync(&later, later.run()));
            std::thread::sleep(Duration::from_millis(50));
            assert!(!ending.is_finished());
            assert_eq!(journal.synced(), 0);

            let result =
                if has_failed { Err(io::Error::other("the disk has failed")) } else { earlier.run() };
            assert_eq!(journal.end_fsync(&earlier, result).is_err(), has_failed);
            assert_eq!(ending.join().unwrap().is_err(), has_failed);
        });
        assert_eq!(journal.synced(), if has_failed { 0 } else { 2 });
        assert_eq!(journal.sync().is_err(), has_failed);
    }
}

#[test]
fn the_fsync_of_a_previous_segment_shares_no_file_with_another_one() {
    let (journal, manifest) = open(&DataDir::Simulated(SimulatedDisk::default()));
    let earlier = begin(&journal, 0).unwrap();
    assert!(journal.writer.lock().may_begin_fsync());

    let file = journal.prepare_segment(2).unwrap().unwrap();
    journal.continue_in(&Manifest { last: 2, ..manifest }, file).unwrap();
    assert!(!journal.writer.lock().may_begin_fsync());
    journal.end_fsync(&earlier, earlier.run()).unwrap();
    assert!(journal.writer.lock().may_begin_fsync());
}
