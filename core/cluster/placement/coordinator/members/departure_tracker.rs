//! Departures in progress: requested, committed by the voters, carried out, and removed once they are no longer needed.

use std::collections::BTreeSet;
use std::time::Duration;

use super::known_nodes::{Departure, KnownNodes};
use crate::SortedMap;
use crate::cluster::configuration::{Configuration, ExpectedVersion, Key, Write};
use crate::cluster::consensus::control::{Command, CommandOutcome};
use crate::cluster::membership::departures::{self, Departures};
use crate::cluster::membership::member::{Member, Status};
use crate::cluster::placement::coordinator::Action;
use crate::cluster::placement::coordinator::config::Config;
use crate::cluster::placement::snapshot::{Assignment, Snapshot};
use crate::ids::{Boot, ConfigVersion, NodeBoot, NodeName, Term};
use crate::time::MonotonicTime;
use crate::wire::stable_hash;

/// Minimum time for which a departure is kept after its node has gone, because this entry is what takes the node's vote
/// away.
const KEPT_AT_LEAST: Duration = Duration::from_secs(10);

/// Departures, as the leader knows them.
#[derive(Debug, Default)]
pub(crate) struct DepartureTracker {
    /// Version of the configuration that `committed` comes from.
    version: ConfigVersion,
    committed: Departures,
    /// Departures that were requested from this leader and are not committed yet.
    requested: SortedMap<NodeName, RequestedDeparture>,
    /// Keys of writes whose outcome is not known yet.
    proposed: BTreeSet<Key>,
    /// Time at which a departure that is no longer needed may be removed.
    remove_at: SortedMap<NodeName, MonotonicTime>,
    /// The leaving members whose children have moved. `None`: no member waits for its children.
    without_children: Option<BTreeSet<NodeBoot>>,
}

#[derive(Clone, Copy, Debug)]
struct RequestedDeparture {
    boot: Boot,
    departure: Departure,
    /// True if the configuration is too full to store the departure. This leader still acts on it, but the next leader
    /// won't know it.
    not_stored: bool,
}

impl DepartureTracker {
    /// Returns the departure of this boot, if it is committed or if the configuration is too full to store it.
    pub(crate) fn get(&self, id: &NodeBoot) -> Option<Departure> {
        let asked = self.requested.get(&id.node).filter(|asked| asked.boot == id.boot && asked.not_stored);
        asked.map(|asked| asked.departure).or_else(|| self.committed.get(id))
    }

    /// Returns whether every requested departure can be carried out.
    pub(crate) fn is_settled(&self) -> bool {
        self.requested.values().all(|asked| asked.not_stored)
    }

    /// Records a departure that the node or an operator has requested. If the node was already departing for good, a
    /// later stop doesn't change that.
    pub(crate) fn request(&mut self, id: &NodeBoot, departure: Departure) {
        let known = self.get(id);
        let for_good = Departure::Stop { grace: Duration::ZERO };
        let left = known == Some(for_good) || known == Some(Departure::Drain { leave: true });
        let departure =
            if left && matches!(departure, Departure::Stop { .. }) { for_good } else { departure };
        if known != Some(departure) {
            self.requested
                .insert(id.node.clone(), RequestedDeparture { boot: id.boot, departure, not_stored: false });
        }
    }

    /// Returns whether this node stopped or left, and has not been back for long since.
    pub(crate) fn has_gone(&self, node: &NodeName) -> bool {
        self.committed.stops_or_leaves(node)
    }

    /// Applies the configuration. Returns whether it is a new version.
    pub(crate) fn handle_configuration(&mut self, configuration: &Configuration) -> bool {
        if self.version == configuration.version() {
            return false;
        }
        self.version = configuration.version();
        self.committed = Departures::of(configuration);
        let committed = &self.committed;
        self.requested.retain(|node, asked| {
            committed.get(&NodeBoot::new(node.clone(), asked.boot)) != Some(asked.departure)
        });
        true
    }

    /// The voters responded to a write. If the outcome is unknown, the write is retried.
    pub(crate) fn handle_configure_outcome(&mut self, key: &Key, outcome: Option<&CommandOutcome>) {
        self.proposed.remove(key);
        if !matches!(outcome, Some(CommandOutcome::Configured(Err(_)))) {
            return;
        }
        for (_, asked) in self.requested.iter_mut().filter(|(node, _)| departures::key(node) == *key) {
            asked.not_stored = true;
        }
    }

    /// Another leader's term began, or this node's own next one.
    pub(crate) fn start_term(&mut self) {
        self.requested.clear();
        self.proposed.clear();
        self.remove_at.clear();
    }

    /// Returns the writes that the voters should commit now. The entries under the keys `obsolete` are removed too.
    pub(crate) fn propose(
        &mut self,
        now: MonotonicTime,
        term: Term,
        configuration: &Configuration,
        obsolete: Vec<Key>,
    ) -> Vec<Action> {
        if self.requested.is_empty() && self.remove_at.is_empty() && obsolete.is_empty() {
            return Vec::new();
        }

        let requested = self.requested.iter().filter(|(_, asked)| !asked.not_stored);
        let known = configuration.version();
        let write = |key: Key, expected: ExpectedVersion, value: Option<_>| {
            // A retried write has the same id, and no other write has that id.
            let id = stable_hash(format!("{term}/{known}/{key}={value:?}").as_bytes());
            Write { id, known, key, expected, value }
        };

        let additions = requested.map(|(node, asked)| {
            let value = departures::value(asked.boot, asked.departure);
            write(departures::key(node), ExpectedVersion::Anything, Some(value))
        });

        let expired =
            self.remove_at.iter().filter(|(node, at)| **at <= now && !self.requested.contains_key(*node));
        let removals = expired.map(|(node, _)| departures::key(node)).chain(obsolete).filter_map(|key| {
            let version = configuration.get(key.as_str())?.version;
            Some(write(key, ExpectedVersion::Version(version), None))
        });

        let writes: Vec<Write> =
            additions.chain(removals).filter(|write| !self.proposed.contains(&write.key)).collect();
        self.proposed.extend(writes.iter().map(|write| write.key.clone()));
        writes.into_iter().map(|write| Action::Propose(Command::Configure(write))).collect()
    }

    /// Records which departures are complete: a newer boot is a member, or the node has been gone for a while. The
    /// departure of a node that has left but still runs is kept, because the node would otherwise become a member
    /// again.
    pub(crate) fn schedule_removals(
        &mut self,
        now: MonotonicTime,
        config: &Config,
        snapshot: &Snapshot,
        nodes: &KnownNodes,
    ) {
        let mut remove_at = SortedMap::new();
        for (node, boot, _) in self.committed.iter() {
            let member = snapshot.member(node.as_str()).map(|member| member.info.boot());
            let is_running =
                || nodes.get(node).is_some_and(|seen| seen.connected && seen.info.boot() == boot);
            match member {
                Some(present) if present > boot => remove_at.insert(node.clone(), now),
                Some(_) => None,
                None if is_running() => None,
                None => {
                    let at = self.remove_at.get(node).copied();
                    remove_at
                        .insert(node.clone(), at.unwrap_or(now + config.rebuild_after.max(KEPT_AT_LEAST)))
                }
            };
        }
        self.remove_at = remove_at;
    }

    /// Times at which completed departures may be removed.
    pub(crate) fn due_at(&self) -> impl Iterator<Item = MonotonicTime> {
        self.remove_at.values().copied()
    }

    pub(crate) fn handle_children_moved(&mut self, members: BTreeSet<NodeBoot>) {
        self.without_children = Some(members);
    }

    pub(crate) fn is_stopping(&self, member: &Member) -> bool {
        matches!(self.get(member.id()), Some(Departure::Stop { .. }))
    }

    pub(crate) fn is_drained(&self, member: &Member) -> bool {
        self.get(member.id()) == Some(Departure::Drain { leave: false })
    }

    /// Returns whether a member's replicas move to others although it may still run, because it isn't expected back.
    fn departs_for_good(&self, member: &Member) -> bool {
        self.get(member.id()).is_some_and(Departure::is_for_good)
    }

    /// Selects the members that hand their replicas over. If only drained nodes are left, they take over from those that
    /// leave. If all leave, no node can take anything over.
    pub(crate) fn handover_filter(&self, members: &[Member]) -> impl Fn(&Member) -> bool {
        let could_hold =
            || members.iter().filter(|member| member.info.weight > 0 && !self.departs_for_good(member));
        let any_stays = could_hold().next().is_some();
        let any_undrained = could_hold().any(|member| !self.is_drained(member));
        move |member: &Member| {
            (any_stays && self.departs_for_good(member)) || (any_undrained && self.is_drained(member))
        }
    }

    /// Returns whether a leaving member has handed everything over.
    pub(crate) fn has_handed_over(&self, snapshot: &Snapshot, member: &Member) -> bool {
        member.status == Status::Leaving
            && self.get(member.id()) == Some(Departure::Drain { leave: true })
            && self.without_children.as_ref().is_none_or(|members| members.contains(member.id()))
            && holds_nothing(snapshot, member)
    }

    /// Time at which a member that is gone is removed.
    pub(crate) fn expiry(
        &self,
        member: &Member,
        nodes: &KnownNodes,
        config: &Config,
    ) -> Option<MonotonicTime> {
        let seen = nodes.get(member.name())?;
        let since = seen.gone_since?;
        match member.status {
            Status::Up | Status::Leaving => None,
            Status::Lost => Some(since + config.rebuild_after),
            Status::Away => match self.get(member.id()) {
                Some(Departure::Stop { grace }) => Some(since + grace),
                _ => Some(since + config.rebuild_after),
            },
        }
    }
}

fn holds_nothing(snapshot: &Snapshot, member: &Member) -> bool {
    let Some(index) = snapshot.member_index(member.name().as_str()) else { return true };
    let holds = |a: &Assignment| a.copies.contains(&(index as u32)) || a.is_in_sync(member.name());
    !snapshot.partitions().any(|(_, assignment)| holds(assignment))
}
