//! A kill or a power cut at each step of the conversion from format 2.

use tumen_base::codec;
use tumen_core::wire::{StableHasher, stable_hash};
use tumen_storage::journal::Journaled;
use tumen_storage::journal::records::{self, RECORD_HEADER_LEN, RecordBuffer, StateRecord, StoredContents};
use tumen_storage::migrations::run_files;

use super::*;
use crate::store::{Batch, JournalPosition, Store};

impl World {
    /// A node of format 2 that was killed. Its logs are in the store, and its last writes in `sync` only in a run file.
    fn killed_in_format_2(seed: u64) -> Self {
        let mut world = Self::new(seed);
        let dir = world.dir();
        let store = Store::open_replicas_in(&dir, &name(), &world.clock).unwrap();

        let mut batch = Batch::new();
        for partition in (0..PARTITIONS).map(PartitionId::user) {
            let mut contents = StoredContents::default();
            for round in 0..4 {
                if round == 2 {
                    batch = world.put_state(partition, batch);
                }
                let (_, write, state) = records::decode_write(world.next_record(partition)).unwrap();
                if let Some(state) = state {
                    contents.adopt_state(write.snapshot_position, state);
                }
                batch = contents.put(partition, &write, batch);
            }
        }
        let followed = JournalPosition { boot: store.boot(), records: 0 };
        store.write_blocking(&store.put_journal_position(Some(followed), batch)).unwrap();
        world.record_on_disk();

        let header = codec::encode(&(1_u32, store.boot(), dir.machine_boot().unwrap(), 0_u64));
        let mut file = framed(u64::MAX, &header);
        let unsynced = (0..PARTITIONS).map(PartitionId::user).filter(|it| mode_of(*it) == Mode::Sync);
        for (number, partition) in (1..).zip(unsynced) {
            file.extend(framed(number, &world.next_record(partition)));
            let promises = world.model.get_mut(&partition).unwrap();
            promises.journaled = promises.versions.len() - 1;
        }
        dir.create(&format!("copies.{:x}.0.log", store.boot().0)).unwrap().write_at(&file, 0).unwrap();

        world.medium.kill();
        world
    }

    /// Appends entries, and returns the journal's record of them.
    fn next_record(&mut self, partition: PartitionId) -> Bytes {
        loop {
            self.append(partition);
            let mut buffer = RecordBuffer::default();
            self.replica(partition).write_for_sync(&mut buffer);
            if !buffer.bytes.is_empty() {
                return buffer.bytes.freeze().slice(RECORD_HEADER_LEN..);
            }
        }
    }

    fn put_state(&mut self, partition: PartitionId, batch: Batch) -> Batch {
        let replica = self.replica(partition);
        let position = replica.read_log(Clone::clone).commit_position();
        let state = StateRecord { number: 1, len: 500 };
        if !replica.handle_state_written(MonotonicTime::ZERO, position, state, &mut ReplicaActions::default())
        {
            return batch;
        }
        records::put_chunk(partition, state.number, 0, vec![7; 500].into(), batch)
    }
}

/// Returns a record of a run file, with its length and checksum.
fn framed(number: u64, record: &[u8]) -> Vec<u8> {
    let mut checksum = StableHasher::new();
    checksum.write_u64(number);
    checksum.write_u64(record.len() as u64);
    checksum.write_u64(stable_hash(record));
    [&(record.len() as u32).to_le_bytes()[..], &checksum.finish().to_le_bytes(), record].concat()
}

#[tokio::test(start_paused = true)]
async fn a_crash_at_each_step_of_the_conversion_breaks_no_promise() {
    for seed in 0..6 {
        for operations in 0.. {
            let mut world = World::killed_in_format_2(seed);
            world.medium.kill_after(operations);
            let is_converted = world.load().await.is_ok();

            // The second attempt is interrupted too.
            for is_last in [false, true] {
                world.medium.kill();
                if seed % 3 == u64::from(is_last) {
                    world.medium.cut_power();
                    world.has_lost_power = true;
                }
                if !is_last {
                    world.medium.kill_after(random(operations + 1));
                    drop(world.load().await);
                }
            }

            world.load().await.unwrap();
            world.check(seed);
            assert!(run_files::files(&world.dir()).is_empty());
            assert_eq!(
                world.disk().store.scan(Keyspace::ReplicaLogs, Vec::new()..vec![u8::MAX], 1).unwrap(),
                []
            );
            if is_converted {
                assert!(operations > 10, "the conversion took only {operations} operations");
                break;
            }
        }
    }
}
