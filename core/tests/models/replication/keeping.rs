//! Replicas keep their acknowledged entries, also abandoned ones, until they are quarantined.

use tumen_core::cluster::placement::snapshot::Mode;
use tumen_core::partitions::replication::wire::Request;
use tumen_core::partitions::replication::{AckPolicy, ReplicaLog, ReplicatedEntry};

use super::mutant::Mutant;
use super::world::{Action, Message, NOTHING_DESTROYED, Role, State, Value, World, partition};

/// An acknowledged entry in one node's replica.
pub struct Held {
    at: usize,
    sequence: u64,
    entry: ReplicatedEntry<Value>,
}

impl World {
    /// Sets a replica with given-up entries aside, before it is sealed or becomes primary. A new process without the disk
    /// takes its place.
    pub fn set_aside_before(&self, state: &mut State, action: &Action) {
        let (at, epoch) = match action {
            Action::Learn(at) => (*at, state.register.record.epoch),
            Action::Deliver(Message::Request { to, request: Request::Seal { fence, .. }, .. })
            | Action::DeliverLate(Message::Request { to, request: Request::Seal { fence, .. }, .. }) => {
                (*to, fence.epoch)
            }
            _ => return,
        };
        let node = &mut state.nodes[at as usize];
        let replica = node.replica_log();
        if self.acks == AckPolicy::WithoutDisk
            || state.register.record.contains(replica.id())
            || epoch <= replica.sealed_fence().epoch
        {
            return;
        }
        if self.mutant == Mutant::CutsWhenSealed
            && let Some((mut saved, _)) = node.disk.clone()
        {
            let held = self.held(state, action);
            saved.entries.truncate(usize::try_from(saved.commit_index - saved.start.sequence).unwrap());
            let store_id = saved.id.life;
            state.nodes[at as usize].role =
                Role::Replica(Box::new(ReplicaLog::restore(saved, self.acks, true, store_id)));
            check_kept(state, &held);
        } else if self.mutant != Mutant::SetsNothingAside
            && state.register.losses.has_abandoned(partition(), replica.last())
        {
            *node = self.blank(at, node.run + 1);
        }
    }

    /// The entries that this action must leave where they are.
    pub fn held(&self, state: &State, action: &Action) -> Vec<Held> {
        // The other mutants have to break their own properties.
        let is_checked =
            matches!(self.mutant, Mutant::None | Mutant::CutsWhenSealed | Mutant::SetsNothingAside);
        if !is_checked
            || self.acks == AckPolicy::WithoutDisk
            || self.mode == Mode::Async
            || matches!(action, Action::Crash(_))
        {
            return Vec::new();
        }
        let given_up = state.given_up.iter().map(|(sequence, entry)| (sequence, entry));
        let mut held = Vec::new();
        for (sequence, entry) in state.promised.iter().chain(given_up) {
            let holders =
                state.nodes.iter().enumerate().filter(|(_, node)| node.entry(*sequence) == Some(entry));
            held.extend(holders.map(|(at, _)| Held { at, sequence: *sequence, entry: entry.clone() }));
        }
        held
    }
}

/// Records a violation if one of these entries is gone.
pub fn check_kept(state: &mut State, held: &[Held]) {
    if !state.renewed && held.iter().any(|it| state.nodes[it.at].entry(it.sequence) != Some(&it.entry)) {
        state.broken.get_or_insert(NOTHING_DESTROYED);
    }
}
