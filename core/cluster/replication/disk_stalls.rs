//! Decides when a node's disk counts as stalled, and which nodes the cluster avoids because of that.
//!
//! ```text
//!  Working ─ a write hangs for 3 s ─▶ Hung ─ it ends ─▶ Recovering ─ 2 s, doubled by each further stall ─▶ Working
//! ```
//!
//! Durations are counted in checks, so a process that was frozen during a write reports no stall.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::cluster::consensus::slow_disks::SLOW_FROM;
use crate::cluster::health::Reason;
use crate::cluster::placement::snapshot::{Assignment, Snapshot};
use crate::ids::NodeName;
use crate::storage::Writes;

/// Interval between two checks.
pub const CHECK_EVERY: Duration = Duration::from_millis(100);
/// Number of checks for which a write must hang.
const HUNG_AFTER: u32 = 30;
/// Number of checks after which a write is slow.
const SLOW_AFTER: u32 = 5;
/// Number of checks without a write, after which the disk gets a test write.
const PROBE_AFTER: u32 = 30;
/// Number of checks for which a disk must work after its first stall, and after later ones at most.
const RECOVERY_MIN: u32 = 20;
const RECOVERY_MAX: u32 = 640;
/// Number of checks after which earlier stalls no longer count.
const FORGOTTEN_AFTER: u32 = 6000;
/// Number of checks for which the reports must stay the same. Disks that stall together are all reported by then.
const SETTLED_AFTER: u32 = 10;

/// Condition of a disk that does not count as working.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stall {
    /// A write does not complete.
    Hung,
    /// Writes complete again, but haven't done so for long enough yet.
    Recovering,
}

/// Watches the disk of one node.
#[derive(Debug, Default)]
pub struct DiskWatch {
    /// Last progress of each writer, with the number of checks since it changed.
    writers: Vec<(Writes, u32)>,
    stall: Option<Stall>,
    /// Number of checks since a write last hung.
    working_for: u32,
    /// Number of checks that the recovery from the last stall takes.
    recovery: u32,
    /// Number of checks since the last test write that measured the disk.
    unmeasured_for: u32,
}

impl DiskWatch {
    /// Records the progress of all writers, in the same order at each check. Returns the disk's condition.
    pub fn handle_check(&mut self, writers: &[Writes]) -> Option<Stall> {
        self.writers.resize(writers.len(), Default::default());
        for ((last, checks), writes) in self.writers.iter_mut().zip(writers) {
            *checks = if last == writes { checks.saturating_add(1) } else { 0 };
            *last = *writes;
        }
        if self.waits_for(HUNG_AFTER) {
            if self.stall != Some(Stall::Hung) {
                let previous = if self.working_for < FORGOTTEN_AFTER { self.recovery } else { 0 };
                self.recovery = (2 * previous).clamp(RECOVERY_MIN, RECOVERY_MAX);
            }
            self.stall = Some(Stall::Hung);
            self.working_for = 0;
        } else {
            self.working_for = self.working_for.saturating_add(1);
            let is_recovering = self.working_for < self.recovery || self.is_slow();
            self.stall = if self.stall.is_some() && is_recovering { Some(Stall::Recovering) } else { None };
        }
        self.stall
    }

    /// Returns whether a write has been in progress for half a second.
    pub fn is_slow(&self) -> bool {
        self.waits_for(SLOW_AFTER)
    }

    /// Returns whether the disk has had no write for so long that a stall would go unnoticed.
    pub fn needs_probe(&self) -> bool {
        let idle = if self.stall.is_some() { SLOW_AFTER } else { PROBE_AFTER };
        self.writers.iter().all(|(writes, checks)| !writes.is_waiting && *checks >= idle)
    }

    /// Returns whether a test write should measure a disk that seems slow. Votes are written too rarely to follow its speed.
    /// Call this once for each check.
    pub fn take_measurement(&mut self, write_time: Duration) -> bool {
        self.unmeasured_for = self.unmeasured_for.saturating_add(1);
        let is_due = self.unmeasured_for >= PROBE_AFTER && (write_time >= SLOW_FROM || self.waits_for(1));
        if is_due {
            self.unmeasured_for = 0;
        }
        is_due
    }

    fn waits_for(&self, limit: u32) -> bool {
        self.writers.iter().any(|(writes, checks)| writes.is_waiting && *checks >= limit)
    }
}

/// The stalled disks of the members, as one node knows them.
#[derive(Debug, Default)]
pub struct StalledDisks {
    reported: BTreeMap<NodeName, Stall>,
    /// Number of checks since the reports changed.
    unchanged_for: u32,
}

impl StalledDisks {
    /// Records the present reports. Returns whether they have changed.
    pub fn handle_check(&mut self, reported: BTreeMap<NodeName, Stall>) -> bool {
        let has_changed = self.reported != reported;
        self.unchanged_for = if has_changed { 0 } else { self.unchanged_for.saturating_add(1) };
        self.reported = reported;
        has_changed
    }

    /// The nodes that should lead nothing. `None`: nothing should move now, because the reports still change or the
    /// voters could not commit it.
    pub fn nodes_to_avoid(&self, voters: &BTreeSet<NodeName>) -> Option<BTreeSet<NodeName>> {
        let stalled = voters.iter().filter(|voter| self.reported.contains_key(*voter)).count();
        let may_move = self.unchanged_for >= SETTLED_AFTER && (stalled == 0 || 2 * stalled < voters.len());
        may_move.then(|| self.reported.keys().cloned().collect())
    }

    /// One reason for each stalled disk.
    pub fn reasons(&self, snapshot: Option<&Snapshot>, voters: &BTreeSet<NodeName>) -> Vec<Reason> {
        if self.reported.is_empty() {
            return Vec::new();
        }
        let hangs = |node: &NodeName| self.reported.get(node) == Some(&Stall::Hung);
        let lacks_replicas = snapshot.is_some_and(|snapshot| {
            let is_blocked = |assignment: &Assignment| {
                let nodes = assignment.copies.iter().map(|at| &snapshot.members[*at as usize]);
                let present = nodes.filter(|member| member.status.may_serve());
                let hung = present.clone().filter(|member| hangs(member.name())).count();
                hung > 0 && 2 * (present.count() - hung) < assignment.copies.len()
            };
            let mut replicated = snapshot.groups.iter().filter(|group| group.spec.replicated);
            replicated.any(|group| group.assignments.iter().any(is_blocked))
        });
        let lacks_voters = 2 * voters.iter().filter(|voter| hangs(voter)).count() >= voters.len();
        let reason = |(node, stall): (&NodeName, &Stall)| Reason::DiskStalled {
            node: node.clone(),
            stall: *stall,
            blocks_writes: hangs(node) && (lacks_replicas || lacks_voters),
        };
        self.reported.iter().map(reason).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of checks until the condition is `wanted`. Another writer keeps making progress.
    fn checks_until(watch: &mut DiskWatch, is_waiting: bool, wanted: Option<Stall>) -> u64 {
        let mut check = |ended| {
            watch.handle_check(&[Writes { ended: 1, is_waiting }, Writes { ended, is_waiting: true }])
        };
        (1..10_000).find(|ended| check(*ended) == wanted).unwrap()
    }

    #[test]
    fn each_further_stall_doubles_the_recovery_until_the_disk_has_worked_for_long() {
        let mut watch = DiskWatch::default();
        for recovery in [20, 40, 80, 160, 320, 640, 640] {
            assert_eq!(checks_until(&mut watch, true, Some(Stall::Hung)), 31);
            assert_eq!(checks_until(&mut watch, false, None), recovery);
        }
        for _ in 0..FORGOTTEN_AFTER {
            assert_eq!(watch.handle_check(&[Writes::default(); 2]), None);
        }
        assert!(watch.needs_probe());
        checks_until(&mut watch, true, Some(Stall::Hung));
        assert_eq!(checks_until(&mut watch, false, None), 20);
    }
}
