//! Health of the cluster, as one node knows it: healthy, degraded or critical, with reasons and numbers.
//!
//! ```text
//!  snapshot, leader, lease, sessions ─┐
//!  lost partitions ───────────────────┼─ Seen ─▶ Monitor::look ─▶ Assessment    the present state
//!  reports of primaries ──────────────┘              └──────────▶ Change        differences from the last check, once each
//! ```
//!
//! The numbers come from a single check. A *reason* that can be transient counts only after it has lasted for a while.
//! If it would flap, it also stops counting only after it has been absent for a while. Committed facts count
//! immediately, and so does everything that a node without a lease misses. A cluster doesn't become healthy while a
//! problem blocks requests, however new the problem is. The health monitor only reports, and takes no action.

pub(crate) mod actor_problems;
mod balance;
mod change;
mod clocks;
mod damage;
pub mod margin;
pub mod outcomes;
mod partitions;
mod reason;
#[cfg(test)]
mod tests;
pub(crate) mod zones;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::balance::Balance;
pub use self::change::Change;
pub use self::clocks::skewed_clocks;
pub use self::damage::Stage;
pub use self::partitions::{PartitionHealth, Standing, Told};
use self::reason::ReasonKey;
pub use self::reason::{About, CutLink, Lag, PausedFailback, Reason, Status, Troubled};
use crate::SortedMap;
pub use crate::cluster::arbiter::ArbiterConcern;
use crate::cluster::membership::local_view::LocalView;
use crate::cluster::membership::member::{Member, Status as Membership};
use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::{ClusterId, Epoch, GroupId, NodeBoot, NodeName, PartitionId, Version};
use crate::time::MonotonicTime;

/// Settings of the health monitor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// The interval between two health checks. The default is 10 s. A transient problem is reported only
    /// after it has lasted for three quarters of this interval.
    pub interval: Duration,
    /// How long primaries or replicas must be unbalanced before the health check reports it, because moves
    /// take time. The default is 60 s.
    pub uneven_after: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self { interval: Duration::from_secs(10), uneven_after: Duration::from_secs(60) }
    }
}

impl Config {
    /// Time for which a problem that can come and go must last. It is shorter than the interval, so that two checks are
    /// enough.
    fn settled_after(&self) -> Duration {
        self.interval * 3 / 4
    }
}

/// Longest pause between two checks while a reason is about to count, or to stop counting.
const RECHECK_AFTER: Duration = Duration::from_secs(1);

/// The input of one health check: the facts that one node knows.
#[derive(Clone, Copy, Debug)]
pub struct Seen<'a> {
    /// Time of the check.
    pub now: MonotonicTime,
    /// Name and boot id of the checking node.
    pub me: &'a NodeBoot,
    /// The newest snapshot that the node knows, if any.
    pub plan: Option<&'a Snapshot>,
    /// True if the node knows the leader.
    pub led: bool,
    /// True if the node has a lease, or has been without one for less time than an election takes. See
    /// [`LeaseWatch`](crate::cluster::membership::local_view::LeaseWatch).
    pub leased: bool,
    /// The boots (runs of a node's process) to which the node is connected, and its own boot.
    pub reached: &'a BTreeSet<NodeBoot>,
    /// The lost partitions, each with its epoch.
    pub lost: &'a BTreeMap<PartitionId, Epoch>,
    /// The primaries' reports about those partitions whose state differs from the snapshot.
    pub told: &'a BTreeMap<PartitionId, Told>,
    /// Maximum number of log entries that may be waiting for other replicas.
    pub lag_limit: u64,
}

impl<'a> Seen<'a> {
    /// The snapshot, restricted to what the node can confirm.
    fn view(&self) -> Option<LocalView<'a>> {
        self.plan.map(|plan| LocalView::new(plan, !self.leased, self.reached, self.lost))
    }
}

/// Health of one member, as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeHealth {
    /// Name and boot id of the member.
    pub id: NodeBoot,
    /// The member's health. It is critical if the member is lost, or if the member is the checking node and
    /// has no lease.
    pub status: Status,
    /// The member's committed membership status.
    pub membership: Membership,
    /// The reasons why the member is not healthy.
    pub reasons: Vec<Reason>,
    /// Number of partitions for which the member is the primary.
    pub primaries: u64,
    /// Number of other replicas on the member.
    pub replicas: u64,
}

/// The result of one health check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assessment {
    /// Status of the worst reason.
    pub status: Status,
    /// The active reasons. An arbiter outage comes first, and failing calls come last. The other reasons are
    /// sorted by type.
    pub reasons: Vec<Reason>,
    /// Version of the checked snapshot. Zero if none is known.
    pub version: Version,
    /// The members, by name.
    pub nodes: Vec<NodeHealth>,
    /// The partitions of all groups, in order.
    pub partitions: Vec<PartitionHealth>,
    /// Balance of each group.
    pub balance: Vec<(GroupId, Balance)>,
    /// Maximum number of log entries that may be waiting for other replicas.
    pub lag_limit: u64,
}

impl Assessment {
    /// The status of the worst reason about this subject.
    pub fn status_of(&self, about: About) -> Status {
        let reasons = self.reasons.iter().filter(|reason| reason.about() == about);
        reasons.map(Reason::status).max().unwrap_or_default()
    }

    /// The partitions of one group, in order.
    pub fn partitions_of(&self, group: GroupId) -> impl Iterator<Item = &PartitionHealth> {
        self.partitions.iter().filter(move |partition| partition.id.group == group)
    }

    /// Numbers of healthy, degraded and critical partitions of one group.
    pub fn tally(&self, group: GroupId) -> [u64; 3] {
        let mut tally = [0; 3];
        self.partitions_of(group).for_each(|partition| tally[partition.status() as usize] += 1);
        tally
    }

    /// Returns the number of a group's in-sync replicas on available nodes, and the desired number of
    /// replicas.
    pub fn replicas(&self, group: GroupId) -> (u64, u64) {
        let counts = |one: &PartitionHealth| (u64::from(one.healthy), u64::from(one.total));
        let add = |(healthy, total): (u64, u64), one: &PartitionHealth| {
            let (more, of) = counts(one);
            (healthy + more, total + of)
        };
        self.partitions_of(group).fold((0, 0), add)
    }
}

/// A reason that was found, whether it counts yet or not.
#[derive(Clone, Debug)]
struct HealthFinding {
    reason: Reason,
    /// Time since which every check has found it.
    first_found: MonotonicTime,
    /// Time at which it was last found.
    last_found: MonotonicTime,
    is_raised: bool,
    /// True if the reason must be absent for a while before it stops counting. False if the node was isolated when it
    /// started to count.
    flaps: bool,
}

/// Identifies the snapshot that a balance belongs to.
type SnapshotKey = (ClusterId, u64);

/// Runs successive health checks on the facts that one node knows.
#[derive(Clone, Debug)]
pub struct Monitor {
    config: Config,
    cluster: Option<ClusterId>,
    findings: SortedMap<ReasonKey, HealthFinding>,
    /// Balance of the snapshot with this hash. It is kept because it cannot change between two checks of one snapshot.
    balance: Option<(SnapshotKey, Vec<(GroupId, Balance)>)>,
    last: Option<Arc<Assessment>>,
    /// True if a finding has to be checked again soon.
    recheck_soon: bool,
    has_pinned_primaries: bool,
}

impl Monitor {
    /// Creates a monitor that has not checked anything yet.
    pub const fn new(config: Config) -> Self {
        Self {
            config,
            cluster: None,
            findings: SortedMap::new(),
            balance: None,
            last: None,
            recheck_soon: false,
            has_pinned_primaries: false,
        }
    }

    /// Sets whether any primaries are [pinned](super::placement::pins). If so, the user partitions are
    /// unbalanced on purpose.
    pub const fn set_pinned_primaries(&mut self, has_any: bool) {
        self.has_pinned_primaries = has_any;
    }

    /// Runs one check. Returns the current health, and the changes since the previous check.
    pub fn look(&mut self, seen: &Seen<'_>) -> (Arc<Assessment>, Vec<Change>) {
        self.look_with(seen, &[])
    }

    /// Like [`Self::look`], but includes the reasons that other components have reported.
    pub fn look_with(&mut self, seen: &Seen<'_>, reported: &[Reason]) -> (Arc<Assessment>, Vec<Change>) {
        self.forget_departed(seen);
        let partitions = partitions::partition_health(seen);
        let mut balance = self.balance_of(seen.plan);
        for (group, balance) in &mut balance {
            if self.has_pinned_primaries && *group == GroupId::Users {
                balance.primary_moves = 0;
                balance.copy_moves = 0;
            }
        }

        let mut found = node_problems(seen);
        found
            .extend(partitions::partition_problems(&partitions, seen.lag_limit, |code| self.is_raised(code)));
        found.extend(seen.plan.and_then(|snapshot| partitions::single_replicas(snapshot, &partitions)));
        let is_failback_paused = reported.iter().any(|reason| matches!(reason, Reason::FailbackPaused(_)));
        let is_explained =
            |reason: &Reason| is_failback_paused && matches!(reason, Reason::PrimariesUneven { .. });
        found.extend(balance_problems(&balance).into_iter().filter(|reason| !is_explained(reason)));
        found.extend_from_slice(reported);
        if reported.iter().any(Reason::is_pause) {
            // The node still has its leader and its majority, and the partitions have their primaries.
            found.retain(|it| {
                !matches!(it, Reason::NoLease | Reason::NoLeader | Reason::PartitionsUnserved(_))
            });
        }
        if reported.contains(&Reason::NodeLeft) {
            // Such a node gets no more updates about the cluster, so all its other findings are outdated.
            found = vec![Reason::NodeLeft];
            self.findings.retain(|_, finding| finding.reason == Reason::NodeLeft);
        }
        self.record_findings(seen.now, !seen.leased, found);

        let raised = self.findings.values().filter(|one| one.is_raised).map(|one| one.reason.clone());
        let (mut reasons, others): (Vec<Reason>, Vec<Reason>) = raised.partition(Reason::is_first_cause);
        reasons.extend(others);
        if let Some(at) = reasons.iter().position(|it| matches!(it, Reason::CallsFailing { .. })) {
            // Failing calls come last, because any other reason may be their cause.
            reasons[at..].rotate_left(1);
        }

        let assessment = Arc::new(Assessment {
            status: reasons.iter().map(Reason::status).max().unwrap_or_default(),
            nodes: node_health(seen, &reasons),
            version: seen.plan.map_or(Version::ZERO, |plan| plan.version),
            partitions,
            balance,
            lag_limit: seen.lag_limit,
            reasons,
        });

        let changes = change::between(self.last.as_deref(), &assessment);
        self.last = Some(Arc::clone(&assessment));
        (assessment, changes)
    }

    /// Time until the next check.
    pub fn next_look(&self) -> Duration {
        if self.recheck_soon { self.config.interval.min(RECHECK_AFTER) } else { self.config.interval }
    }

    /// Drops findings about another cluster, or about nodes that are no longer members.
    fn forget_departed(&mut self, seen: &Seen<'_>) {
        let cluster = seen.plan.map(|plan| plan.cluster);
        if self.cluster != cluster {
            self.cluster = cluster;
            self.findings.clear();
        }
        let is_member = |name: &NodeName| seen.plan.is_some_and(|plan| plan.member(name.as_str()).is_some());
        self.findings.retain(|key, _| key.node.as_ref().is_none_or(is_member));
    }

    fn balance_of(&mut self, snapshot: Option<&Snapshot>) -> Vec<(GroupId, Balance)> {
        let Some(snapshot) = snapshot else { return Vec::new() };
        let key = (snapshot.cluster, snapshot.hash);
        match &self.balance {
            Some((known, balance)) if *known == key => balance.clone(),
            _ => {
                let balance = Balance::of(snapshot);
                self.balance = Some((key, balance.clone()));
                balance
            }
        }
    }

    fn is_raised(&self, code: &'static str) -> bool {
        self.findings.get(&ReasonKey { code, node: None }).is_some_and(|stands| stands.is_raised)
    }

    /// Updates the reasons from the findings of this check: each begins, continues or clears.
    fn record_findings(&mut self, now: MonotonicTime, cut_off: bool, found: Vec<Reason>) {
        let config = self.config;
        for reason in found {
            let new = || HealthFinding {
                reason: reason.clone(),
                first_found: now,
                last_found: now,
                is_raised: false,
                flaps: false,
            };
            let finding = self.findings.entry(reason.key()).or_insert_with(new);
            finding.reason = reason;
            finding.last_found = now;

            if !finding.is_raised {
                finding.is_raised =
                    now.since(finding.first_found) >= finding.reason.raised_after(&config, cut_off);
                finding.flaps = !cut_off;
            }
        }

        self.findings.retain(|_, one| {
            let gone_for = now.since(one.last_found);
            one.last_found == now
                || (one.is_raised && one.flaps && gone_for < one.reason.cleared_after(&config))
        });
        self.delay_recovery();

        // When requests stop being blocked, nothing triggers a check, so such a reason needs frequent checks too.
        let may_change =
            |one: &HealthFinding| !one.is_raised || one.last_found != now || one.reason.blocks_requests();
        self.recheck_soon = self.findings.values().any(may_change);
    }

    /// Lets the problems that block requests count immediately, if the cluster would otherwise become healthy. After a
    /// restart the nodes are back before their partitions serve. The same holds for a member that this node doesn't reach, because
    /// its reports are missing.
    fn delay_recovery(&mut self) {
        let was_healthy = self.last.as_ref().is_some_and(|last| last.status == Status::Healthy);
        if was_healthy || self.findings.values().any(|one| one.is_raised) {
            return;
        }

        for finding in self.findings.values_mut() {
            if matches!(finding.reason, Reason::NodeUnreachable { .. }) {
                finding.is_raised = true;
                finding.flaps = false;
            } else {
                finding.is_raised = finding.reason.blocks_requests();
            }
        }
    }
}

/// Finds the problems of this node and of the members.
fn node_problems(seen: &Seen<'_>) -> Vec<Reason> {
    let Some(snapshot) = seen.plan else { return vec![Reason::NoPlan] };
    let mut found = Vec::new();
    let is_member = snapshot.member(seen.me.node.as_str()).is_some_and(|member| member.id() == seen.me);
    if !is_member {
        found.push(Reason::NotMember);
    } else if !seen.leased {
        found.push(Reason::NoLease);
    }
    if !seen.led {
        found.push(Reason::NoLeader);
    }

    for member in snapshot.servers().filter(|member| *member.name() != seen.me.node) {
        let node = member.name().clone();
        match member.status {
            status if has_restarted(seen, member) && status != Membership::Away => {
                found.push(Reason::NodeRestarted { node });
            }
            Membership::Lost => found.push(Reason::NodeLost { node }),
            Membership::Up if snapshot.is_silent(member) => found.push(Reason::NodeSilent { node }),
            Membership::Away => found.push(Reason::NodeAway { node }),
            Membership::Up | Membership::Leaving if !seen.reached.contains(member.id()) => {
                found.push(Reason::NodeUnreachable { node });
            }
            Membership::Up | Membership::Leaving => {}
        }
    }
    found
}

/// Returns whether a newer boot of a member runs: this one, or one with a session.
fn has_restarted(seen: &Seen<'_>, member: &Member) -> bool {
    (*member.name() == seen.me.node && member.info.boot() < seen.me.boot)
        || seen.view().is_some_and(|view| view.has_restarted(member.id()))
}

/// Finds uneven distributions, in groups whose strategy guarantees an even one.
fn balance_problems(balance: &[(GroupId, Balance)]) -> Vec<Reason> {
    let judged = || balance.iter().map(|(_, balance)| balance).filter(|balance| balance.judged);
    let primaries = judged().map(|one| one.primary_moves).sum();
    let copies = judged().map(|one| one.copy_moves).sum();
    let zones = judged().map(|one| u64::from(one.zone_violations)).sum();

    let reasons = [
        (primaries, Reason::PrimariesUneven { moves: primaries }),
        (copies, Reason::CopiesUneven { moves: copies }),
        (zones, Reason::ZonesShared { partitions: zones }),
    ];
    reasons.into_iter().filter(|(count, _)| *count > 0).map(|(_, reason)| reason).collect()
}

/// Returns each member, with the reasons about it.
fn node_health(seen: &Seen<'_>, reasons: &[Reason]) -> Vec<NodeHealth> {
    let Some(snapshot) = seen.plan else { return Vec::new() };
    let view = seen.view();
    let mut counts = vec![(0, 0); snapshot.members.len()];
    for (_, assignment) in snapshot.partitions() {
        let served = view.is_some_and(|view| view.primary(assignment).is_some());
        for (place, at) in assignment.copies.iter().enumerate() {
            let (primaries, replicas) = &mut counts[*at as usize];
            if place == 0 && served { *primaries += 1 } else { *replicas += 1 }
        }
    }

    let node = |(member, (primaries, replicas)): (&Member, (u64, u64))| {
        let own =
            |reason: &&Reason| (**reason == Reason::NoLease || reason.is_pause()) && member.id() == seen.me;
        let about = |reason: &&Reason| reason.node() == Some(member.name()) || own(reason);
        let reasons: Vec<Reason> = reasons.iter().filter(about).cloned().collect();
        let status = match member.status {
            _ if has_restarted(seen, member) => Status::Degraded,
            Membership::Lost => Status::Critical,
            _ => reasons.iter().map(Reason::status).max().unwrap_or_default(),
        };

        let id = member.id().clone();
        let membership = member.status;
        NodeHealth { id, status, membership, reasons, primaries, replicas }
    };

    snapshot.members.iter().zip(counts).map(node).collect()
}
