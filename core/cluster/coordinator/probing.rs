//! Crash detection: which members are silent, when they are dialled, and what a refused dial proves.
//!
//! ```text
//!  session ends ─▶ dial ─ not refused ─▶ dial again, at growing intervals
//!                   └──── refused ─────▶ its lease is over: the process is gone
//!  session with the same boot again ────▶ it lives: it returns once it has applied the snapshot that deposed it
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Coordinator, Effect, Now};
use crate::backoff::Backoff;
use crate::cluster::member::{Member, NodeInfo, Status};
use crate::cluster::snapshot::Snapshot;
use crate::ids::NodeBoot;
use crate::time::Moment;

/// Delay before a member is dialled again whose session ended and which did not refuse the first dial. A dying process
/// closes its listener last, a little after its sessions, so the first dial often comes too early. The delay doubles up to a
/// third of the lease.
const PROBE_RETRY_DELAY: Duration = Duration::from_micros(500);

/// The schedule of dials to silent members.
#[derive(Debug, Default)]
pub(super) struct Probes {
    last: BTreeMap<NodeBoot, LastProbe>,
}

/// Time of the last dial of a silent member, and the delay before the next one.
#[derive(Clone, Copy, Debug)]
struct LastProbe {
    at: Moment,
    wait: Duration,
}

impl Probes {
    /// Dials a silent member, if that is due.
    pub(super) fn dial(&mut self, now: Moment, member: &Member, lease: Duration) -> Option<Effect> {
        if self.due_at(member.id()).is_some_and(|due| now < due) {
            return None;
        }
        let backoff = Backoff::new(PROBE_RETRY_DELAY, lease / 3);
        let wait = self.last.get(member.id()).map_or(backoff.after(1), |last| backoff.next(last.wait));
        self.last.insert(member.id().clone(), LastProbe { at: now, wait });
        Some(Effect::Probe { node: member.id().clone(), address: member.info.address.clone() })
    }

    /// Time of the next dial of a node that was dialled before.
    pub(super) fn due_at(&self, node: &NodeBoot) -> Option<Moment> {
        self.last.get(node).map(|last| last.at + last.wait)
    }

    /// Makes the next dial of this node due at once.
    pub(super) fn reset(&mut self, node: &NodeBoot) {
        self.last.remove(node);
    }
}

impl Coordinator {
    /// A node's own address was dialled. `refused` is true if the connection was refused.
    pub fn handle_probed(&mut self, now: Now, id: &NodeBoot, refused: bool) -> Vec<Effect> {
        let seen = self.known_nodes.get(&id.node).filter(|seen| seen.info.id == *id);
        let proven = seen.is_some_and(|s| !s.connected && self.refusal_proves_crash(&s.info));
        if refused && proven {
            self.mark_dead(id);
        }
        self.decide(now)
    }

    /// Returns whether a refused dial of this node's address would prove that its process is gone.
    pub(super) fn refusal_proves_crash(&self, node: &NodeInfo) -> bool {
        self.config.crash_proof.proves(self.config.loopback, node)
    }

    pub(super) fn mark_dead(&mut self, id: &NodeBoot) {
        self.known_nodes.mark_dead(id);
        self.grantor.handle_crash_proof(id.clone());
    }

    /// A boot that was taken for dead lives. Something else refused the dial in its place, as a tunnel or a firewall does.
    pub(super) fn mark_alive(&mut self, id: &NodeBoot) {
        self.known_nodes.mark_alive(id);
        self.grantor.handle_alive(id);
    }

    /// Passes the deaths that were proven earlier to the grantor of a new term.
    pub(super) fn report_known_dead(&mut self) {
        let Some(snapshot) = self.control.snapshot.clone() else { return };
        for member in &snapshot.members {
            if self.known_nodes.get(member.name()).is_some_and(|seen| seen.is_dead(member.info.boot())) {
                self.grantor.handle_crash_proof(member.id().clone());
            }
        }
    }

    pub(super) fn probe_silent_members(&mut self, now: Moment) -> Vec<Effect> {
        let Some(snapshot) = self.control.snapshot.clone() else { return Vec::new() };
        let silent: Vec<Member> = self.silent_members(&snapshot).cloned().collect();
        silent.iter().filter_map(|member| self.probes.dial(now, member, self.config.lease.length)).collect()
    }

    /// Returns the members that may be gone and whose death a refused dial would prove.
    pub(super) fn silent_members<'a>(&'a self, snapshot: &'a Snapshot) -> impl Iterator<Item = &'a Member> {
        let others =
            snapshot.members.iter().filter(|m| m.status != Status::Lost && m.name() != self.me.name());
        others.filter(|member| {
            self.known_nodes.get(member.name()).is_some_and(|seen| {
                let is_connected = seen.connected && seen.info.id == *member.id();
                !is_connected && !seen.is_dead(member.info.boot())
            }) && self.refusal_proves_crash(&member.info)
        })
    }
}
