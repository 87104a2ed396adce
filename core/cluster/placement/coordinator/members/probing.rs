//! Crash detection. The leader probes a silent member by connecting to its address. If the connection is rejected, that
//! can prove that the process has exited, so the failover need not wait for the lease.
//!
//! ```text
//!  session ends ─▶ dial ─ not refused ─▶ dial again, at growing intervals
//!                   └──── refused ─────▶ its lease is over: the process is gone
//!  session with the same boot again ────▶ it lives: it returns once it has applied the snapshot that deposed it
//! ```

use std::time::Duration;

use super::known_nodes::{KnownNode, KnownNodes};
use crate::SortedMap;
use crate::backoff::Backoff;
use crate::cluster::membership::member::{Member, Status};
use crate::cluster::placement::coordinator::Action;
use crate::cluster::placement::coordinator::config::Config;
use crate::ids::{NodeBoot, NodeName};
use crate::time::MonotonicTime;

/// Delay before the next probe of a member whose session has closed, if the first probe was not rejected. A dying
/// process closes its listener shortly after its sessions, so the first probe often comes too early. The delay doubles
/// up to a third of the lease.
const PROBE_RETRY_DELAY: Duration = Duration::from_micros(500);

/// The schedule of probes for silent members.
#[derive(Debug, Default)]
pub(crate) struct Probes {
    last: SortedMap<NodeBoot, LastProbe>,
}

/// Time of the last probe of a silent member, and the delay before the next probe.
#[derive(Clone, Copy, Debug)]
struct LastProbe {
    at: MonotonicTime,
    wait: Duration,
}

impl Probes {
    /// Probes the silent members whose probe is due.
    pub(crate) fn dial_silent(
        &mut self,
        now: MonotonicTime,
        members: &[Member],
        me: &NodeName,
        nodes: &KnownNodes,
        config: &Config,
    ) -> Vec<Action> {
        self.last.retain(|node, _| members.iter().any(|member| member.id() == node));
        let silent = members.iter().filter(|member| needs_probe(member, me, nodes, config));
        silent.filter_map(|member| self.dial(now, member, config.lease.length)).collect()
    }

    /// Times at which silent members are probed again.
    pub(crate) fn next_dials(
        &self,
        members: &[Member],
        me: &NodeName,
        nodes: &KnownNodes,
        config: &Config,
    ) -> impl Iterator<Item = MonotonicTime> {
        let silent = members.iter().filter(move |member| needs_probe(member, me, nodes, config));
        silent.filter_map(move |member| self.due_at(member.id()))
    }

    /// Probes a silent member, if its probe is due.
    fn dial(&mut self, now: MonotonicTime, member: &Member, lease: Duration) -> Option<Action> {
        if self.due_at(member.id()).is_some_and(|due| now < due) {
            return None;
        }
        let backoff = Backoff::new(PROBE_RETRY_DELAY, lease / 3);
        let wait = self.last.get(member.id()).map_or(backoff.after(1), |last| backoff.next(last.wait));
        self.last.insert(member.id().clone(), LastProbe { at: now, wait });
        Some(Action::Probe { node: member.id().clone(), address: member.info.address.clone() })
    }

    /// Time of the next probe of a node that was probed before.
    fn due_at(&self, node: &NodeBoot) -> Option<MonotonicTime> {
        self.last.get(node).map(|last| last.at + last.wait)
    }

    /// Makes the next probe of this node due immediately.
    pub(crate) fn reset(&mut self, node: &NodeBoot) {
        self.last.remove(node);
    }
}

/// Returns whether a member may be gone, and a rejected probe would prove that it has crashed.
fn needs_probe(member: &Member, me: &NodeName, nodes: &KnownNodes, config: &Config) -> bool {
    let is_silent = |seen: &KnownNode| {
        let is_connected = seen.connected && seen.info.id == *member.id();
        !is_connected && !seen.is_dead(member.info.boot())
    };
    member.status != Status::Lost
        && member.name() != me
        && nodes.get(member.name()).is_some_and(is_silent)
        && config.refusal_proves_crash(&member.info)
}
