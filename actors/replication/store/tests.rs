//! Kills, power cuts and damage at random points, against a model of what each replica has promised.

use std::collections::BTreeMap;

use bytes::Bytes;
use tumen_core::MonotonicTime;
use tumen_core::cluster::placement::snapshot::Mode;
use tumen_core::ids::{Boot, Epoch, Generation, NodeBoot, NodeName, StoreId};
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::replication::wire::{Request, StateSnapshotHeader};
use tumen_core::partitions::replication::{AckPolicy, Body, Config, ReplicaId, ReplicatedEntry};
use tumen_core::storage::MemoryBudget;

use super::journal::segments;
use super::loading::{self, LoadFailure};
use super::*;
use crate::calls::{ClusterKinds, Kinds, KindsByGroup};
use crate::clock::{self, Clock};
use crate::replication::leadership::kinds::ReplicatedKindsByGroup;
use crate::replication::replica::{ReplicaActions, acks_of};
use crate::store::{DataDir, Keyspace, SimulatedDisk};

mod conversion;

const PARTITIONS: u32 = 4;
const LIMITS: Limits = Limits { segment_len: 3000, spare_len: 5000, rewrite_len: 1 << 20 };

fn random(bound: u64) -> u64 {
    clock::random_u64() % bound
}

fn name() -> NodeName {
    NodeName::new("n1").unwrap()
}

fn mode_of(partition: PartitionId) -> Mode {
    if partition.index.is_multiple_of(2) { Mode::Strong } else { Mode::Sync }
}

/// What a replica must keep: sealed fence, start of the log, position and length of the state, entries.
type Version = (Fence, LogPosition, (LogPosition, u64), Vec<ReplicatedEntry<Bytes>>);

fn version_of(replica: &LocalReplica) -> Version {
    let log = replica.read_log(Clone::clone);
    let state = (log.snapshot_position(), replica.disk_usage().state_len);
    (*log.sealed_fence(), log.start(), state, log.entries().cloned().collect())
}

/// The versions that a partition's replica may have after a crash, each with its store id.
#[derive(Default)]
struct Promises {
    /// From the one that the disk has to the present one. `None`: there was no replica.
    versions: Vec<Option<(StoreId, Version)>>,
    /// Index of the last version that the journal has.
    journaled: usize,
}

/// A node with a simulated disk, and the model of it.
struct World {
    medium: SimulatedDisk,
    kinds: ReplicatedKindsByGroup,
    clock: Clock,
    disk: Option<Disk>,
    replicas: BTreeMap<PartitionId, Arc<LocalReplica>>,
    model: BTreeMap<PartitionId, Promises>,
    has_lost_power: bool,
    /// The store ids with which replicas were created.
    store_ids: Vec<StoreId>,
}

impl World {
    fn new(seed: u64) -> Self {
        clock::seed_thread(Some(seed));
        let none = || Kinds::new(Vec::new()).unwrap();
        let cluster_kinds = ClusterKinds::new(NodeBoot::new(name(), Boot(1)), &none());
        let kinds =
            ReplicatedKindsByGroup::new(&KindsByGroup { users: none(), names: none() }, cluster_kinds);
        let empty = |index| (PartitionId::user(index), Promises { versions: vec![None], journaled: 0 });
        let medium = SimulatedDisk::default();
        let clock = Clock::simulated();
        let model = (0..PARTITIONS).map(empty).collect();
        Self {
            medium,
            kinds,
            clock,
            disk: None,
            replicas: BTreeMap::new(),
            model,
            has_lost_power: false,
            store_ids: Vec::new(),
        }
    }

    fn dir(&self) -> DataDir {
        DataDir::Simulated(self.medium.for_process())
    }

    fn disk(&self) -> &Disk {
        self.disk.as_ref().unwrap()
    }

    async fn load(&mut self) -> Result<(), LoadFailure> {
        let loaded = loading::open(
            &self.dir(),
            &name(),
            &self.kinds,
            &Config::default(),
            MemoryBudget::default(),
            self.clock,
            None,
        )
        .await?;
        (self.disk, self.replicas) =
            (loaded.disk.map(|disk| Disk { limits: LIMITS, ..disk }), loaded.replicas);
        for (partition, replica) in &self.replicas {
            replica.set_mode(
                Generation::ZERO,
                Epoch(u64::MAX),
                mode_of(*partition),
                &mut ReplicaActions::default(),
            );
        }
        Ok(())
    }

    fn present(&self, partition: PartitionId) -> Option<(StoreId, Version)> {
        self.replicas
            .get(&partition)
            .map(|replica| (replica.read_log(Clone::clone).id().life, version_of(replica)))
    }

    /// Compares the loaded replicas with their promises, and continues from them.
    fn check(&mut self, seed: u64) {
        for (partition, promises) in &self.model {
            let ends_store_id = self.has_lost_power && mode_of(*partition) == Mode::Sync;
            let allowed = &promises.versions[if self.has_lost_power { 0 } else { promises.journaled }..];
            let found = self.present(*partition);
            let is_allowed = allowed.iter().any(|promised| match (promised, &found) {
                (Some(promised), Some(found)) => {
                    promised.1 == found.1 && (promised.0 != found.0) == ends_store_id
                }
                (promised, found) => promised.is_none() && found.is_none(),
            });
            assert!(
                is_allowed,
                "seed {seed}, {partition}, power lost: {}\nfound {found:?}\nallowed {allowed:?}",
                self.has_lost_power
            );
        }
        self.has_lost_power = false;
        self.record_on_disk();
    }

    fn record_on_disk(&mut self) {
        for partition in (0..PARTITIONS).map(PartitionId::user) {
            self.model.insert(partition, Promises { versions: vec![self.present(partition)], journaled: 0 });
        }
    }

    fn record_change(&mut self, partition: PartitionId) {
        let present = self.present(partition);
        self.model.get_mut(&partition).unwrap().versions.push(present);
    }

    fn replica(&mut self, partition: PartitionId) -> Arc<LocalReplica> {
        if !self.replicas.contains_key(&partition) {
            let id = ReplicaId { node: name(), life: StoreId(clock::random_u64()) };
            let mode = mode_of(partition);
            self.store_ids.push(id.life);
            let config = Config { mode, ..Config::default() };
            let kinds = self.kinds.of(partition.group).clone();
            self.replicas
                .insert(partition, Arc::new(LocalReplica::new(partition, id, acks_of(mode), config, kinds)));
            self.record_change(partition);
        }
        Arc::clone(&self.replicas[&partition])
    }

    /// A primary, sometimes a new one, sends entries that may replace uncommitted ones.
    fn append(&mut self, partition: PartitionId) {
        let replica = self.replica(partition);
        let log = replica.read_log(Clone::clone);
        let epoch = Epoch(log.sealed_fence().epoch.0.max(1) + u64::from(random(6) == 0));
        let after = log.last().sequence.saturating_sub(random(3)).max(log.commit_position().sequence);
        let prev = log.entry(after).map_or(log.start(), |entry| LogPosition::new(entry.epoch, after));
        let entry = |_| ReplicatedEntry {
            epoch,
            body: Body::Data(vec![random(256) as u8; 1 + random(300) as usize].into()),
        };
        let fence = Fence { epoch, ..*log.sealed_fence() };
        let store_id = log.id().life;
        let entries = (0..random(4)).map(entry).collect();
        let commit_index = after + random(2);
        let request = Request::Append {
            fence,
            store_id,
            in_sync_store_id: Some(store_id),
            prev,
            entries,
            commit_index,
        };
        replica.handle_request(
            MonotonicTime::ZERO,
            &NodeBoot::new(name(), Boot(1)),
            request,
            &mut ReplicaActions::default(),
        );
        self.record_change(partition);
    }

    /// Writes the state at the commit index, or installs one from beyond the log.
    async fn write_state(&mut self, partition: PartitionId) -> Result<(), StoreError> {
        let replica = self.replica(partition);
        let log = replica.read_log(Clone::clone);
        let out = &mut ReplicaActions::default();
        let bytes = Bytes::from(vec![7; 1 + random(1000) as usize]);
        let record = self.disk().write_state(partition, bytes.clone().into(), None).await?;
        if random(2) == 0 || log.sealed_fence().epoch == Epoch::ZERO {
            replica.handle_state_written(MonotonicTime::ZERO, log.commit_position(), record, out);
        } else {
            let fence = *log.sealed_fence();
            let store_id = log.id().life;
            let position = LogPosition::new(fence.epoch, log.last().sequence + 1 + random(3));
            let header = StateSnapshotHeader { fence, store_id, in_sync_store_id: Some(store_id), position };
            replica
                .handle_state_snapshot(MonotonicTime::ZERO, header, bytes.into(), Some(record), out)
                .unwrap();
        }
        self.record_change(partition);
        Ok(())
    }

    async fn save(&mut self) -> Result<(), StoreError> {
        self.replicas.values().for_each(|replica| self.disk().queue_write(replica, false));
        for (replica, ticket) in self.disk().save().await? {
            replica.handle_written(MonotonicTime::ZERO, ticket, &mut ReplicaActions::default());
        }
        assert!(self.replicas.values().all(|replica| !replica.read_log(Clone::clone).has_writes()));
        self.record_on_disk();
        Ok(())
    }

    async fn trim(&self) -> Result<(), StoreError> {
        self.disk().trim(|| self.replicas.values().cloned().collect()).await
    }

    async fn step(&mut self) -> Result<(), StoreError> {
        // The first two partitions are almost idle, so they hold on to old segments.
        let partition = PartitionId::user(if random(12) == 0 { random(2) } else { 2 + random(2) } as u32);
        match random(40) {
            0..20 => self.append(partition),
            20..28 => {
                let replica = self.replica(partition);
                let journal = &self.disk().journal;
                journal.write_changes([&replica]).map_err(|error| journal.error(&error))?;
                if replica.read_log(Clone::clone).acks() == AckPolicy::BeforeDisk {
                    let promises = self.model.get_mut(&partition).unwrap();
                    promises.journaled = promises.versions.len() - 1;
                }
            }
            28..32 => self.save().await?,
            32..35 => self.write_state(partition).await?,
            35..38 => self.trim().await?,
            38 => {
                if let Some(replica) = self.replicas.remove(&partition) {
                    replica.end_writes();
                    self.disk().queue_deletion(partition);
                    self.record_change(partition);
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// A node with segments, all of which the disk has.
    async fn filled(seed: u64, steps: usize) -> Self {
        let mut world = Self::new(seed);
        world.load().await.unwrap();
        for _ in 0..steps {
            world.step().await.unwrap();
        }
        world.save().await.unwrap();
        world
    }
}

/// `TUMEN_JOURNAL_SEEDS` sets the number of seeds.
#[tokio::test(start_paused = true)]
async fn kills_and_power_cuts_break_no_promise() {
    let mut freed = 0;
    for seed in 0..std::env::var("TUMEN_JOURNAL_SEEDS").map_or(90, |seeds| seeds.parse().unwrap()) {
        let mut world = World::new(seed);
        for run in 0..20 {
            let operations = [20, 60, 200][random(3) as usize];
            world.medium.kill_after(random(operations));
            if world.load().await.is_ok() {
                world.check(seed);
                while world.step().await.is_ok() && random(300) > 0 {}
                freed += u32::from(world.disk().trimming.lock().await.manifest.first > run + 2);
            }
            world.medium.kill();
            if random(2) == 0 {
                world.medium.cut_power();
                world.has_lost_power = true;
            }
        }
        world.load().await.unwrap();
        world.check(seed);
    }
    assert!(freed > 20, "{freed}");
}

#[tokio::test(start_paused = true)]
async fn a_damaged_or_missing_segment_never_shows_an_older_replica_under_a_store_id_that_counts() {
    let mut remnants = 0;
    let mut lost = 0;
    let mut kept = 0;
    for seed in 0..150 {
        let mut world = World::filled(seed, 150).await;
        if seed % 8 > 5 {
            // Without a trim, only the end mark shows that the end of the last segment is missing.
            world.trim().await.unwrap();
        }
        let lens: Vec<_> = world.disk().journal.segment_lens().into_iter().collect();
        world.medium.kill();
        let dir = world.dir();
        let (number, len) = lens[random(lens.len() as u64) as usize];
        let file = segments::file_name(number);
        let at = random(len) as usize;
        let mut bytes = dir.read(&file).unwrap();
        match seed % 4 {
            0 => bytes[at] ^= 1 << random(8),
            1 => bytes[at..(at + 100).min(len as usize - 20).max(at)].fill(0),
            _ => bytes.truncate(at),
        }
        dir.create(&file).unwrap().write_at(&bytes, 0).unwrap();
        if seed % 4 == 3 {
            dir.remove(&file).unwrap();
        }
        // The recovery is interrupted too.
        world.medium.kill_after(random(30));
        drop(world.load().await);
        for _ in 0..2 {
            world.medium.kill();
            world.load().await.unwrap();
            for (partition, promises) in &world.model {
                let log = world.replicas.get(partition).map(|replica| replica.read_log(Clone::clone));
                let counts = |store_id: &StoreId| {
                    log.as_ref().is_some_and(|log| {
                        log.id().life == *store_id || log.former_store_ids().contains(store_id)
                    })
                };
                let Some((_, promised)) =
                    promises.versions[0].as_ref().filter(|(store_id, _)| counts(store_id))
                else {
                    lost += u32::from(promises.versions[0].is_some());
                    remnants += u32::from(log.is_some());
                    assert!(
                        log.is_none_or(|log| !world.store_ids.contains(&log.id().life)),
                        "seed {seed}, {partition}"
                    );
                    continue;
                };
                kept += 1;
                let (_, found) = world.present(*partition).unwrap();
                // Only entries that the state contains may be missing.
                let (fence, start, state, entries) = promised.clone();
                let shortened = entries[(state.0.sequence - start.sequence) as usize..].to_vec();
                assert!(
                    found == *promised || found == (fence, state.0, state, shortened),
                    "seed {seed}, {partition}"
                );
            }
        }
    }
    assert!(lost > 100 && kept > 100 && remnants > 50, "{lost} lost, {kept} kept, {remnants} remnants");
}

#[tokio::test(start_paused = true)]
async fn a_changed_bit_in_the_first_stamp_or_head_of_a_segment_costs_nothing() {
    for at in 0..37 {
        let mut world = World::filled(at, 60).await;
        world.append(PartitionId::user(0));
        world.save().await.unwrap();
        let file = segments::file_name(world.disk().journal.segment_lens().pop_last().unwrap().0);
        world.medium.kill();
        let mut bytes = world.dir().read(&file).unwrap();
        bytes[at as usize] ^= 1 << random(8);
        world.dir().create(&file).unwrap().write_at(&bytes, 0).unwrap();
        world.load().await.unwrap();
        world.check(at);
        assert!(world.dir().read(&file).is_err(), "the damaged segment is replaced");
    }
}

#[tokio::test(start_paused = true)]
async fn a_scrub_replaces_a_damaged_segment_and_no_intact_one() {
    for seed in 0..20 {
        let mut world = World::filled(seed, 100).await;
        world.disk().scrub(&[]).await.unwrap();
        assert_eq!(world.disk().trimming.lock().await.intact_from, 0);
        let lens = Vec::from_iter(world.disk().journal.segment_lens());
        let (number, len) = lens[random(lens.len() as u64) as usize];
        let file = segments::file_name(number);
        let mut bytes = world.dir().read(&file).unwrap();
        bytes[random(len) as usize] ^= 0x11;
        world.dir().create(&file).unwrap().write_at(&bytes, 0).unwrap();
        world.disk().scrub(&[]).await.unwrap();
        world.trim().await.unwrap();
        world.trim().await.unwrap();
        assert!(world.dir().read(&file).is_err(), "seed {seed}");
        world.medium.kill();
        world.load().await.unwrap();
        world.check(seed);
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_fsync_counts_as_a_power_cut_at_the_next_start_only() {
    let mut world = World::filled(3, 0).await;
    (0..PARTITIONS).for_each(|index| world.append(PartitionId::user(index)));
    world.save().await.unwrap();
    segments::failed_sync(&world.dir()).set();
    world.has_lost_power = true;
    for _ in 0..2 {
        world.medium.kill();
        world.load().await.unwrap();
        world.check(3);
    }
}

#[tokio::test(start_paused = true)]
async fn idle_replicas_keep_no_old_segments_and_the_store_has_only_the_named_states() {
    let world = World::filled(1, 4000).await;
    world.trim().await.unwrap();
    let disk = world.disk();
    let lens = world.disk().journal.segment_lens();
    let logs: u64 = world.replicas.values().map(|replica| replica.disk_usage().log_len).sum();
    let earlier: u64 = lens.values().rev().skip(2).sum();
    assert!(lens.keys().all(|number| *number > 20) && earlier <= LIMITS.spare_len + 2 * logs, "{lens:?}");
    assert_eq!(world.dir().names().unwrap().len(), lens.len() + 1, "the segments and the end mark");
    let count = |space| disk.store.scan(space, Vec::new()..vec![u8::MAX], usize::MAX).unwrap().len();
    let states = world.replicas.values().filter(|replica| replica.disk_usage().state_len > 0).count();
    assert_eq!(
        [Keyspace::Replicas, Keyspace::ReplicaLogs, Keyspace::ReplicaStates].map(count),
        [0, 0, states]
    );
}

#[tokio::test(start_paused = true)]
async fn replicas_that_are_saved_together_share_one_append_and_one_fsync() {
    let mut world = World::filled(2, 0).await;
    for _ in 0..2 {
        (0..PARTITIONS).for_each(|index| world.append(PartitionId::user(index)));
        world.save().await.unwrap();
        // The append, the fsync, and the stamps in the end mark and the segment.
        world.medium.kill_after(4);
    }
}

#[tokio::test]
async fn a_power_cut_just_after_the_first_start_is_no_damage() {
    let World { kinds, .. } = World::new(1);
    let temporary = tempfile::tempdir().unwrap();
    let [running, after_cut] = ["running", "after-cut"].map(|name| temporary.path().join(name));
    let open = async |path: &std::path::Path| {
        let dir = DataDir::Real(path.to_owned());
        let budget = MemoryBudget::default();
        loading::open(&dir, &name(), &kinds, &Config::default(), budget, Clock::system(), None).await.unwrap()
    };
    let _first = open(&running).await;

    // Only the store has had an fsync, so the other files are empty.
    std::fs::create_dir(&after_cut).unwrap();
    for name in DataDir::Real(running.clone()).names().unwrap() {
        let is_synced = name == crate::store::REPLICAS_FILE_NAME;
        let contents = if is_synced { std::fs::read(running.join(&name)).unwrap() } else { Vec::new() };
        std::fs::write(after_cut.join(name), contents).unwrap();
    }

    let _second = open(&after_cut).await;
    assert_eq!(crate::store::set_aside::list(&after_cut).unwrap(), []);
}
