//! Properties that must hold after every step.

use tumen_core::partitions::replication::{AckPolicy, LogPosition};

use super::mutant::Mutant;
use super::world::{
    INVARIANTS_HOLD, NOTHING_LOST, NOTHING_UNDONE, Node, ONE_ENTRY, ONE_PER_EPOCH, Role, SAME_PREFIX,
    STAYS_LOST, SURVIVES, State, Value, World,
};
use tumen_core::cluster::placement::snapshot::Mode;
use tumen_core::partitions::replication::{Phase, ReplicatedEntry};
use tumen_core::self_checks::Validity;

impl World {
    /// Records the entries that could be read now, and any violation.
    pub fn check_properties(&self, state: &mut State) {
        if state.broken.is_some() {
            return;
        }
        // A mutant has to break its own property.
        if self.mutant == Mutant::None
            && let Err(broken) = state.nodes.iter().try_for_each(|node| node.role.validate())
        {
            eprintln!("{broken}");
            state.broken = Some(INVARIANTS_HOLD);
            return;
        }

        state.broken = self.read(state).or_else(|| one_log(state));
        if state.broken.is_none() && self.survivors && !state.renewed && !survives(state) {
            state.broken = Some(SURVIVES);
        }
    }

    /// Reads from every node that would answer.
    fn read(&self, state: &mut State) -> Option<&'static str> {
        for (at, node) in (0..).zip(&state.nodes) {
            let Some(committed) = node.readable(self.mutant).filter(|_| node.lease || !self.leases) else {
                continue;
            };
            let epoch = node.replica_log().sealed_fence().epoch;
            if let Some(primary) = node.primary().filter(|primary| primary.phase() == Phase::Serving) {
                let server = *state.served.entry(primary.fence().epoch).or_insert((at, node.run));
                if server != (at, node.run) {
                    return Some(ONE_PER_EPOCH);
                }
            }
            let is_readable = |(sequence, entry): &(u64, ReplicatedEntry<Value>)| {
                *sequence <= committed && node.entry(*sequence) == Some(entry)
            };
            // A previous primary that does not know of its successor still has its old entries. If all stores were lost
            // after that, data that a disk kept are better on this node than on none.
            let serves = epoch == state.register.record.epoch && !state.renewed;
            if serves && state.given_up.iter().any(is_readable) {
                return Some(STAYS_LOST);
            }
            // `async` guarantees nothing beyond the failure of the primary.
            if self.mode == Mode::Async || state.renewed {
                continue;
            }
            // Without leases a previous primary may reply without the entries of its successors.
            let previous = !self.leases && state.served.keys().any(|served| *served > epoch);
            for (sequence, promised) in state.promised.iter().filter(|_| !previous) {
                match node.entry(*sequence) {
                    Some(entry) if *sequence <= committed && entry == promised => {}
                    Some(_) if *sequence <= committed => return Some(NOTHING_UNDONE),
                    _ => return Some(NOTHING_LOST),
                }
            }
            for sequence in state.promised.len() as u64 + 1..=committed {
                if let Some(entry) = node.entry(sequence) {
                    state.promised.insert(sequence, entry.clone());
                }
            }
            let other = |(sequence, promised): (&u64, &ReplicatedEntry<Value>)| {
                *sequence <= committed && node.entry(*sequence).is_some_and(|entry| entry != promised)
            };
            if state.promised.iter().any(other) {
                return Some(NOTHING_UNDONE);
            }
        }
        None
    }
}

/// Equal positions mean equal entries, and committed entries are the same on all replicas.
fn one_log(state: &State) -> Option<&'static str> {
    for (at, one) in state.nodes.iter().enumerate() {
        for other in &state.nodes[at + 1..] {
            let end = one.replica_log().last().sequence.min(other.replica_log().last().sequence);
            let committed = one
                .replica_log()
                .commit_position()
                .sequence
                .min(other.replica_log().commit_position().sequence);
            for sequence in 1..=end {
                let (Some(left), Some(right)) = (one.entry(sequence), other.entry(sequence)) else {
                    continue;
                };
                // Abandoned entries remain on some replicas until these start again.
                let counts = |node: &Node| state.register.record.contains(node.replica_log().id());
                let same = state.accepted == 0 || (counts(one) && counts(other));
                if sequence <= committed && left != right && same && !state.renewed {
                    return Some(SAME_PREFIX);
                }
                if left.epoch == right.epoch && left != right {
                    return Some(ONE_ENTRY);
                }
            }
        }
    }
    None
}

/// True if the best log of any S members whose stores still exist contains all acknowledged entries.
fn survives(state: &State) -> bool {
    let record = &state.register.record;
    let left: Vec<&Node> =
        state.nodes.iter().filter(|node| record.contains(node.replica_log().id())).collect();
    let seal = record.seal_quorum();
    (0_u32..1 << left.len()).filter(|set| set.count_ones() as usize == seal).all(|set| {
        let chosen = left.iter().enumerate().filter(|(at, _)| set & (1 << at) != 0);
        let best = chosen.map(|(_, node)| (last(node), *node)).max_by_key(|(last, _)| *last);
        best.is_none_or(|(last, node)| {
            state.promised.iter().all(|(sequence, promised)| {
                *sequence <= last.sequence && kept(node, *sequence) == Some(promised)
            })
        })
    })
}

/// Position of the last entry that a replica cannot lose.
fn last(node: &Node) -> LogPosition {
    let on_disk = node.disk.as_ref().filter(|_| node.replica_log().acks() == AckPolicy::AfterDisk);
    match (&node.role, on_disk) {
        (_, None) => node.replica_log().last(),
        (_, Some((saved, _))) => {
            let epoch = saved.entries.last().map_or(saved.start.epoch, |entry| entry.epoch);
            LogPosition::new(epoch, saved.start.sequence + saved.entries.len() as u64)
        }
    }
}

fn kept(node: &Node, sequence: u64) -> Option<&ReplicatedEntry<Value>> {
    match node.disk.as_ref().filter(|_| node.replica_log().acks() == AckPolicy::AfterDisk) {
        None => node.entry(sequence),
        Some((saved, snapshot)) => {
            let behind = sequence.checked_sub(saved.start.sequence + 1);
            let logged = behind.and_then(|at| saved.entries.get(usize::try_from(at).unwrap()));
            logged.or_else(|| snapshot.get(&sequence))
        }
    }
}

impl Role {
    pub const fn is_primary(&self) -> bool {
        matches!(self, Self::Primary(_))
    }

    fn validate(&self) -> Validity {
        match self {
            Self::Replica(replica) => replica.validate(),
            Self::Primary(primary) => primary.validate(),
        }
    }
}
