use proptest::prelude::*;
use proptest::sample::Index;

use super::*;
use crate::cluster::membership::member::Status;
use crate::ids::GroupId;
use crate::partitions::test_snapshots::{boot, test_snapshot};

fn me() -> NodeBoot {
    boot("a", 2)
}

/// Primary of a partition, as an index into the members of [`held`].
const ME: u32 = 0;
const B: u32 = 1;
const GONE: u32 = 3;

/// Creates a snapshot that assigns each partition to a primary and an epoch. The last one is a partition of names.
fn snapshot(version: u64, holders: &[(u32, u64)]) -> Snapshot {
    let members = [
        (me(), Status::Up),
        (boot("b", 1), Status::Up),
        (boot("c", 1), Status::Leaving),
        (boot("d", 1), Status::Lost),
    ];
    let mut users: Vec<_> = holders.iter().map(|(holder, epoch)| (vec![*holder], *epoch)).collect();
    let names = users.split_off(users.len() - 1);
    test_snapshot(version, &members, &[(GroupId::Users, users), (GroupId::Names, names)])
}

fn start(index: u32, epoch: u64) -> Action {
    Action::Start { partition: PartitionId::user(index), epoch: Epoch(epoch) }
}

fn stop(index: u32, epoch: u64) -> Action {
    Action::Stop { partition: PartitionId::user(index), epoch: Epoch(epoch) }
}

#[test]
fn the_newest_snapshot_wins_while_an_older_one_is_applied() {
    let mut reconciler = Reconciler::new(me());
    let names = (B, 1);
    let v4 = snapshot(4, &[(ME, 1), (ME, 1), (B, 1), names]);
    let v5 = snapshot(5, &[(B, 2), (ME, 1), (ME, 2), names]);
    let v6 = snapshot(6, &[(ME, 3), (B, 2), (ME, 2), names]);
    assert_eq!(reconciler.handle_snapshot(&v4), [start(0, 1), start(1, 1)]);
    assert_eq!(reconciler.handle_snapshot(&v5), [stop(0, 1), start(2, 2)]);
    // The first partition returns before its worker has stopped, so the new worker waits for that.
    assert_eq!(reconciler.handle_snapshot(&v6), [stop(1, 1)]);
    assert_eq!(reconciler.handle_snapshot(&v5), []);
    assert!(!reconciler.is_settled());
    assert_eq!(reconciler.handle_stopped(PartitionId::user(0), Epoch(1)), [start(0, 3)]);
    assert_eq!(reconciler.handle_snapshot(&v5), []);
    assert_eq!(reconciler.handle_stopped(PartitionId::user(1), Epoch(1)), []);
    assert_eq!(reconciler.handle_snapshot(&v5), []);
    assert_eq!(reconciler.serving().collect::<BTreeMap<_, _>>(), local_assignments(&me(), &v6));
    assert!(reconciler.is_settled());
    assert_eq!((reconciler.version(), reconciler.serving_len()), (Version(6), 2));
}

#[test]
fn partitions_of_another_boot_of_the_node_are_not_served() {
    let mut reconciler = Reconciler::new(me());
    let of = |version, own: u64| {
        test_snapshot(version, &[(boot("a", own), Status::Up)], &[(GroupId::Users, vec![(vec![0], own)])])
    };
    assert_eq!(reconciler.handle_snapshot(&of(1, 1)), []);
    assert_eq!(reconciler.handle_snapshot(&of(2, 2)), [start(0, 2)]);
    assert_eq!(reconciler.handle_snapshot(&of(3, 3)), [stop(0, 2)]);
}

/// Change of a partition from one snapshot to the next.
#[derive(Clone, Copy, Debug)]
enum HolderChange {
    Stays,
    /// The primary released the partition and serves it again.
    NewEpoch,
    GoesTo(u32),
}

#[derive(Clone, Debug)]
enum Event {
    /// A snapshot is committed, but has not arrived yet.
    Committed([HolderChange; PARTITIONS]),
    /// The newest snapshot arrives.
    Newest,
    /// Any committed snapshot arrives, possibly late or repeated.
    Any(Index),
    /// The leader requests the release of a partition, under an epoch with this distance from the newest snapshot's.
    ReleaseRequested(usize, i64),
    /// One of the workers that were told to stop has stopped.
    Stopped(Index),
}

const PARTITIONS: usize = 4;

fn event() -> impl Strategy<Value = Event> {
    let change = prop_oneof![
        4 => Just(HolderChange::Stays),
        1 => Just(HolderChange::NewEpoch),
        3 => Just(HolderChange::GoesTo(ME)),
        3 => (B..=GONE).prop_map(HolderChange::GoesTo),
    ];
    prop_oneof![
        3 => proptest::array::uniform(change).prop_map(Event::Committed),
        3 => Just(Event::Newest),
        1 => any::<Index>().prop_map(Event::Any),
        2 => (0..PARTITIONS, -1..=1_i64).prop_map(|(at, off)| Event::ReleaseRequested(at, off)),
        4 => any::<Index>().prop_map(Event::Stopped),
    ]
}

/// The state machine, the committed snapshots, and the results of the effects.
struct Scenario {
    reconciler: Reconciler,
    snapshots: Vec<Snapshot>,
    holders: [(u32, u64); PARTITIONS],
    /// Index of the newest snapshot that arrived.
    newest_received: usize,
    /// Running workers, each with a flag for a command to stop.
    running: BTreeMap<PartitionId, (Epoch, bool)>,
    /// Newest requested epoch of each partition.
    requested: BTreeMap<PartitionId, Epoch>,
}

impl Scenario {
    fn new() -> Self {
        let holders = [(B, 1); PARTITIONS];
        Self {
            reconciler: Reconciler::new(me()),
            snapshots: vec![snapshot(1, &holders)],
            holders,
            newest_received: 0,
            running: BTreeMap::new(),
            requested: BTreeMap::new(),
        }
    }

    fn handle(&mut self, event: &Event) {
        match event {
            Event::Committed(changes) => {
                for ((holder, epoch), change) in self.holders.iter_mut().zip(changes) {
                    match change {
                        HolderChange::GoesTo(other) if other != holder => {
                            (*holder, *epoch) = (*other, *epoch + 1);
                        }
                        HolderChange::NewEpoch => *epoch += 1,
                        HolderChange::Stays | HolderChange::GoesTo(_) => {}
                    }
                }
                self.snapshots.push(snapshot(self.snapshots.len() as u64 + 1, &self.holders));
            }
            Event::Newest => self.receive_snapshot(self.snapshots.len() - 1),
            Event::Any(which) => self.receive_snapshot(which.index(self.snapshots.len())),
            Event::ReleaseRequested(at, off) => {
                let (partition, now) =
                    self.snapshots[self.snapshots.len() - 1].partitions().nth(*at).unwrap();
                let epoch = Epoch(now.epoch.0.saturating_add_signed(*off));
                let actions = self.reconciler.handle_release_requested(partition, epoch);
                let requested = self.requested.entry(partition).or_default();
                *requested = epoch.max(*requested);
                self.carry_out(&actions);
            }
            Event::Stopped(which) => {
                let stopping: Vec<_> = self.stopping().collect();
                if !stopping.is_empty() {
                    self.finish_stop(stopping[which.index(stopping.len())]);
                }
            }
        }
    }

    /// A snapshot arrives. An old one changes nothing, nor does a new one for partitions with the same primary and
    /// epoch.
    fn receive_snapshot(&mut self, at: usize) {
        let old = self.snapshots[at].version <= self.reconciler.version();
        let actions = self.reconciler.handle_snapshot(&self.snapshots[at]);
        assert!(actions.is_empty() || !old, "by an old plan: {actions:?}");
        let previous = &self.snapshots[self.newest_received];
        for action in &actions {
            let (Action::Stop { partition, .. } | Action::Start { partition, .. }) = action else {
                panic!("a plan asks for no release: {action:?}");
            };
            let was = previous.primary_of(*partition);
            let is = self.snapshots[at].primary_of(*partition);
            assert_ne!(was, is, "{action:?}, and nothing changed");
        }
        self.newest_received = self.newest_received.max(at);
        self.carry_out(&actions);
    }

    fn stopping(&self) -> impl Iterator<Item = (PartitionId, Epoch)> {
        self.running.iter().filter(|(_, (_, stops))| *stops).map(|(id, (epoch, _))| (*id, *epoch))
    }

    fn finish_stop(&mut self, (partition, epoch): (PartitionId, Epoch)) {
        // The end of a worker that never ran must not be mistaken for the expected one.
        assert_eq!(self.reconciler.handle_stopped(partition, epoch.next()), []);
        self.running.remove(&partition);
        let actions = self.reconciler.handle_stopped(partition, epoch);
        self.carry_out(&actions);
        assert_eq!(self.reconciler.handle_stopped(partition, epoch), [], "it is gone once");
    }

    fn carry_out(&mut self, actions: &[Action]) {
        assert!(actions.is_sorted_by_key(|action| matches!(action, Action::Start { .. })), "{actions:?}");
        for action in actions {
            match *action {
                Action::Start { partition, epoch } => {
                    assert_eq!(self.running.insert(partition, (epoch, false)), None, "{action:?}");
                    assert!(self.requested.get(&partition).is_none_or(|asked| *asked < epoch), "{action:?}");
                }
                Action::Stop { partition, epoch } => {
                    assert_eq!(self.running.insert(partition, (epoch, true)), Some((epoch, false)));
                }
                Action::Release { partition, epoch } => {
                    let runs = self.running.get(&partition);
                    assert!(runs.is_none_or(|(running, _)| *running > epoch), "{action:?}: {runs:?}");
                    assert!(
                        self.requested.get(&partition).is_some_and(|asked| *asked >= epoch),
                        "{action:?}"
                    );
                }
            }
        }
        let serving = self.running.iter().filter(|(_, (_, stops))| !stops);
        let serving: Vec<_> = serving.map(|(id, (epoch, _))| (*id, *epoch)).collect();
        assert_eq!(self.reconciler.serving().collect::<Vec<_>>(), serving);
        assert_eq!(self.reconciler.serving_len(), serving.len());
    }

    /// Lets all stopping workers finish. The remaining ones must match the newest snapshot.
    fn end(mut self) {
        while let Some(stopping) = self.stopping().last() {
            self.finish_stop(stopping);
        }
        let mut wanted = local_assignments(&me(), &self.snapshots[self.newest_received]);
        wanted.retain(|id, epoch| self.requested.get(id).is_none_or(|requested| *requested < *epoch));
        assert_eq!(self.reconciler.serving().collect::<BTreeMap<_, _>>(), wanted);
        assert!(self.reconciler.is_settled());
        // Every requested partition is released by now. The leader receives the release again if it retries the
        // request.
        for (partition, epoch) in std::mem::take(&mut self.requested) {
            let actions = self.reconciler.handle_release_requested(partition, epoch);
            assert_eq!(actions, [Action::Release { partition, epoch }]);
        }
    }
}

proptest! {
    #[test]
    fn events_in_any_order_end_in_the_newest_snapshot(
        events in proptest::collection::vec(event(), 0..60),
    ) {
        let mut scenario = Scenario::new();
        for event in &events {
            scenario.handle(event);
        }
        scenario.end();
    }
}
