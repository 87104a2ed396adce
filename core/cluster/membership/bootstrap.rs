//! Decides when a node bootstraps a new cluster. It may do so only once it is sure that no live node belongs to an
//! existing one.
//!
//! ```text
//!  a connected node belongs to a cluster ───────────▶ Join      this node asks for a lease there
//!  a member of its former cluster may still live ───▶ WaitForMembers  dialled until they answer or are proven gone
//!  a seed may still answer ─────────────────────────▶ WaitForSeeds    a member of a running cluster may be there
//!  other nodes may know this node's address ────────▶ Listen    for LISTEN_CHECKS checks
//!  fewer nodes than expected, or another one founds ▶ WaitForNodes
//!  none of these ───────────────────────────────────▶ FoundCluster
//! ```
//!
//! Members dial their seeds and any lost member several times a second, so a bootstrapping node that listens for a second receives
//! a dial from each of them. But a member's silence does not prove that it is gone, so [`members_file`] remembers the
//! members for the next start.

pub mod members_file;

use self::members_file::KnownMember;
use crate::cluster::membership::greeting::Greeting;
use crate::cluster::membership::start_marks::Mark;
use crate::ids::NodeName;

/// Interval between a bootstrapping node's checks, in milliseconds.
pub const CHECK_INTERVAL_MS: u64 = 20;
/// Number of checks for which a bootstrapping node listens if other nodes may know its address: one second. It counts checks instead of
/// time, because a frozen process has not been listening.
pub const LISTEN_CHECKS: u32 = 50;

/// Start options of a bootstrapping node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// Number of nodes that bootstrap the cluster together; 1 for a single node.
    pub expected_nodes: usize,
    /// True if other nodes may know the address from an earlier run. Never true if the system chose the port.
    pub is_findable: bool,
    /// True if the bootstrapping node waits for the members of its previous cluster. It does not if availability has priority,
    /// because sides that meet later merge.
    pub waits_for_members: bool,
}

/// Progress of a node's search for others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Search {
    /// The seeds are not known yet, or their discovery has failed.
    Unfinished,
    /// No peer was met at these seeds. Names that could not be resolved are among them.
    Unanswered(Vec<String>),
}

/// Next action of a bootstrapping node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootstrapAction {
    /// Bootstrap a cluster.
    Bootstrap,
    /// Ask for a lease, because a connected node belongs to a cluster.
    Join,
    /// Dial these members of the previous cluster. They may still be alive, or their disks may contain its data.
    WaitForMembers(Vec<KnownMember>),
    /// Wait for the seeds. Members of a running cluster may be there.
    WaitForSeeds(Search),
    /// Wait for nodes that know this one.
    Listen,
    /// Wait for more nodes, or for another bootstrapping node.
    WaitForNodes,
}

/// One node's decision whether to bootstrap a cluster.
#[derive(Clone, Debug)]
pub struct BootstrapDecision {
    me: NodeName,
    config: Config,
    checks: u32,
    /// The members of the previous cluster that are not proven gone.
    members: Vec<KnownMember>,
    search: Search,
    /// True after an operator's command to bootstrap without the nodes that do not respond.
    ignores_seeds: bool,
    /// Number of checks in a row that found no obstacle.
    clear_checks: u32,
}

impl BootstrapDecision {
    /// Creates a bootstrapping node named `me` that was in a cluster with `members` before.
    pub const fn new(me: NodeName, config: Config, members: Vec<KnownMember>) -> Self {
        let search = Search::Unanswered(Vec::new());
        Self { me, config, checks: 0, members, search, ignores_seeds: false, clear_checks: 0 }
    }

    /// The members of the previous cluster that are not proven gone.
    pub fn members(&self) -> &[KnownMember] {
        &self.members
    }

    /// The process that listened at `address` is proven gone. With `with_data`, its data on disk is gone too.
    pub fn handle_process_gone(&mut self, address: &str, with_data: bool) {
        self.members.retain(|member| member.address != address || (member.durable && !with_data));
    }

    /// Sets the progress of the search, for the next checks.
    pub fn set_search(&mut self, search: Search) {
        self.search = search;
    }

    /// An operator abandons the members and seeds that do not respond.
    pub fn abandon_members(&mut self) {
        self.members.clear();
        self.ignores_seeds = true;
    }

    /// Runs one check. `peers` holds the greetings of the nodes that this one has a session with.
    pub fn check(&mut self, peers: &[Greeting]) -> BootstrapAction {
        let clear_checks = std::mem::take(&mut self.clear_checks);
        // A caller node neither bootstraps a cluster nor keeps one alive.
        let peers: Vec<&Greeting> = peers.iter().filter(|peer| !peer.info.is_caller()).collect();
        if peers.iter().any(|peer| peer.member_of.is_some()) {
            self.checks = 0;
            return BootstrapAction::Join;
        }
        self.checks = self.checks.saturating_add(1);
        let silent = |member: &&KnownMember| !peers.iter().any(|peer| *peer.info.name() == member.name);
        let missing: Vec<KnownMember> = self.members.iter().filter(silent).cloned().collect();
        let together = self.config.expected_nodes > 1;
        if self.config.waits_for_members && !missing.is_empty() {
            BootstrapAction::WaitForMembers(missing)
        } else if self.config.is_findable && !together && self.checks <= LISTEN_CHECKS {
            BootstrapAction::Listen
        } else if peers.len() + 1 < self.config.expected_nodes
            || peers.iter().any(|peer| self.yields_to(peer))
        {
            BootstrapAction::WaitForNodes
        } else if self.waits_for_seeds() {
            BootstrapAction::WaitForSeeds(self.search.clone())
        } else if together && peers.len() >= self.config.expected_nodes && clear_checks < LISTEN_CHECKS {
            // The peers are enough without this node, and may have bootstrapped a cluster just after they sent their
            // greetings.
            self.clear_checks = clear_checks + 1;
            BootstrapAction::Listen
        } else {
            BootstrapAction::Bootstrap
        }
    }

    fn waits_for_seeds(&self) -> bool {
        let all_answered = matches!(&self.search, Search::Unanswered(seeds) if seeds.is_empty());
        let is_patient = self.config.waits_for_members || self.checks <= LISTEN_CHECKS;
        !all_answered && is_patient && !self.ignores_seeds
    }

    /// Returns whether `peer` should bootstrap the cluster instead: the bootstrapping node with the lowest name does. If several
    /// nodes are expected, all of them are bootstrapping nodes, even those whose version does not announce it.
    fn yields_to(&self, peer: &Greeting) -> bool {
        let bootstraps = self.config.expected_nodes > 1 || peer.info.shows(Mark::Bootstraps);
        bootstraps && *peer.info.name() < self.me
    }
}

#[cfg(test)]
mod tests;
