//! Which kinds have data in one replica, and the deletion of a worker's data without that worker.

use bytes::Bytes;
use tokio::sync::oneshot;
use tumen_core::ids::{KindId, KindIndex, LogPosition};
use tumen_core::partitions::entry::{Change, Changes, LogEntry};
use tumen_core::partitions::replication::Body;
use tumen_core::time::MonotonicTime;

use super::{LocalReplica, PrimaryState, ReplicaActions};
use crate::replication::leadership::state::Contents;

impl LocalReplica {
    /// Serialises a kind's state at the end of the log, and returns it with that position. After a restart, the last entries
    /// don't count as committed, although they may have been acknowledged. `None` if the state is unusable.
    pub(crate) fn state_at_end(&self, kind: KindIndex) -> Option<(LogPosition, Bytes)> {
        let forked = self.fork_at_end(kind).ok()?;
        Some((forked.position, forked.machine.snapshot().ok()?))
    }

    /// Copies what shows the kinds with data, optionally with the entries that aren't applied yet. `None` while a state
    /// snapshot is written.
    pub(crate) fn kind_contents(&self, with_log: bool) -> Option<Contents> {
        let inner = self.read();
        let state = inner.applied.state().try_lock()?;
        let log = inner.role.replica_log();

        let last = if with_log { log.last().sequence } else { 0 };
        let entries = (state.applied().sequence + 1..=last).filter_map(|sequence| log.entry(sequence));
        let unapplied: Vec<Bytes> = entries
            .filter_map(|entry| if let Body::Data(data) = &entry.body { Some(data.clone()) } else { None })
            .collect();
        Some(state.contents(unapplied))
    }

    /// Logs that a worker's state starts empty. The result completes once a write quorum has the entry. `None`: this
    /// replica is no primary that accepts writes.
    pub(crate) fn reset_worker(
        &self,
        now: MonotonicTime,
        kind: KindId,
        out: &mut ReplicaActions,
    ) -> Option<oneshot::Receiver<()>> {
        let mut changes = Changes::default();
        changes.push_change(Change::reset(kind)).ok()?;
        self.with_primary(out, |primary, actions, _| {
            let fence = *primary.as_ref()?.logic.fence();
            let primary = PrimaryState::serving(primary, &fence).ok()?;
            primary.append_entry(now, &fence, LogEntry::Changes(changes), actions).ok()?;
            primary.wait_for_quorum(None).map(|(_, reached)| reached)
        })
    }
}
