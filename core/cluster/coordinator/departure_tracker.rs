//! Departures in progress: requested, committed by the voters, carried out, and removed once they are no longer needed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::known_nodes::{Departure, KnownNodes};
use super::{Config, Coordinator, Effect, LeaderTerm, Now};
use crate::cluster::configuration::{Configuration, ExpectedVersion, Key, Write};
use crate::cluster::control::{Command, Outcome};
use crate::cluster::departures::{self, Departures};
use crate::cluster::floor::Floor;
use crate::cluster::member::{Member, Status};
use crate::cluster::snapshot::Snapshot;
use crate::ids::{Boot, ConfigVersion, NodeBoot, NodeName};
use crate::time::Moment;
use crate::wire::stable_hash;

/// Minimum time for which the departure of a node that has gone is kept. The node loses its vote because of this entry.
const KEPT_AT_LEAST: Duration = Duration::from_secs(10);

/// Departures, as the leader knows them.
#[derive(Debug, Default)]
pub(super) struct DepartureTracker {
    /// Version of the configuration that `committed` comes from.
    version: ConfigVersion,
    committed: Departures,
    /// Departures that were requested from this leader and are not committed yet.
    requested: BTreeMap<NodeName, RequestedDeparture>,
    /// Keys of writes whose outcome is not known yet.
    proposed: BTreeSet<Key>,
    /// Time at which a departure that is no longer needed may be removed.
    remove_at: BTreeMap<NodeName, Moment>,
}

#[derive(Clone, Copy, Debug)]
struct RequestedDeparture {
    boot: Boot,
    departure: Departure,
    /// True if the configuration has no room for it. This leader acts on it all the same, but the next one does not know it.
    not_stored: bool,
}

impl Coordinator {
    /// Replaces the list of leaving members whose children have moved. From the first call on, only those are removed.
    pub fn handle_children_moved(&mut self, now: Now, members: BTreeSet<NodeBoot>) -> Vec<Effect> {
        self.without_children = Some(members);
        self.decide(now)
    }

    /// Returns whether this node has handed over what it can. It is primary of nothing, and if it stops, the others can hold
    /// writes without its replicas.
    pub fn has_departed(&self, node: &NodeName) -> bool {
        let Some(snapshot) = &self.control.snapshot else { return false };
        let Some(member) = snapshot.member(node.as_str()) else { return true };
        let can_take_over = |m: &Member| m.name() != node && m.status.may_lead() && m.info.weight > 0;
        let leads = |assignment| snapshot.primary(assignment).is_some_and(|member| member.name() == node);
        // If no other node can serve, there is nothing to wait for.
        let leads =
            snapshot.members.iter().any(can_take_over) && snapshot.partitions().any(|(_, a)| leads(a));
        let stops = matches!(self.departure(member), Some(Departure::Stop { .. }));
        let done = match stops {
            true => {
                self.is_idle()
                    && member.status != Status::Up
                    && self.departures.committed.may_exit(
                        snapshot,
                        node,
                        &Floor::of(&self.control.configuration),
                    )
            }
            false => self.is_settled(),
        };
        done && !leads
    }
}

impl DepartureTracker {
    /// Returns the departure of this boot, if it is committed or cannot be.
    pub(super) fn get(&self, id: &NodeBoot) -> Option<Departure> {
        let asked = self.requested.get(&id.node).filter(|asked| asked.boot == id.boot && asked.not_stored);
        asked.map(|asked| asked.departure).or_else(|| self.committed.get(id))
    }

    /// Returns whether every requested departure can be carried out.
    pub(super) fn is_settled(&self) -> bool {
        self.requested.values().all(|asked| asked.not_stored)
    }

    /// A node departs, on its own request or an operator's. If it was not expected back before, a stop does not change that.
    pub(super) fn request(&mut self, id: &NodeBoot, departure: Departure) {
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
    pub(super) fn has_gone(&self, node: &NodeName) -> bool {
        self.committed.stops_or_leaves(node)
    }

    /// Applies the configuration. Returns whether it is a new version.
    pub(super) fn handle_configuration(&mut self, configuration: &Configuration) -> bool {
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

    /// The voters answered a write. If the outcome is unknown, it is written again.
    pub(super) fn handle_configure_outcome(&mut self, key: &Key, outcome: Option<&Outcome>) {
        self.proposed.remove(key);
        if !matches!(outcome, Some(Outcome::Configured(Err(_)))) {
            return;
        }
        for (_, asked) in self.requested.iter_mut().filter(|(node, _)| departures::key(node) == *key) {
            asked.not_stored = true;
        }
    }

    /// Another leader's term began, or this node's own next one.
    pub(super) fn start_term(&mut self) {
        self.requested.clear();
        self.proposed.clear();
        self.remove_at.clear();
    }

    /// Returns the writes that the voters should commit now. The entries under the keys `obsolete` are removed too.
    pub(super) fn propose(
        &mut self,
        now: Moment,
        leading: LeaderTerm,
        configuration: &Configuration,
        obsolete: Vec<Key>,
    ) -> Vec<Effect> {
        let requested = self.requested.iter().filter(|(_, asked)| !asked.not_stored);
        let additions = requested.map(|(node, asked)| {
            (
                departures::key(node),
                ExpectedVersion::Anything,
                Some(departures::value(asked.boot, asked.departure)),
            )
        });
        let expired =
            self.remove_at.iter().filter(|(node, at)| **at <= now && !self.requested.contains_key(*node));
        let removals = expired.map(|(node, _)| departures::key(node)).chain(obsolete).filter_map(|key| {
            let version = configuration.get(key.as_str())?.version;
            Some((key, ExpectedVersion::Version(version), None))
        });
        let wanted: Vec<_> =
            additions.chain(removals).filter(|(key, ..)| !self.proposed.contains(key)).collect();
        let known = configuration.version();
        let commit = |(key, expected, value): (Key, ExpectedVersion, Option<_>)| {
            self.proposed.insert(key.clone());
            // A repeated write has the same id, and no other write has it.
            let id = stable_hash(format!("{}/{known}/{key}={value:?}", leading.term).as_bytes());
            Effect::Propose(Command::Configure(Write { id, known, key, expected, value }))
        };
        wanted.into_iter().map(commit).collect()
    }

    /// Records which departures are over: a newer boot is a member, or the node has been gone for a while. The departure of
    /// a node that left and still runs is kept, because the node would become a member again without it.
    pub(super) fn schedule_removals(
        &mut self,
        now: Moment,
        config: &Config,
        snapshot: &Snapshot,
        roster: &KnownNodes,
    ) {
        let mut remove_at = BTreeMap::new();
        for (node, boot, _) in self.committed.iter() {
            let member = snapshot.member(node.as_str()).map(|member| member.info.boot());
            let is_running =
                || roster.get(node).is_some_and(|seen| seen.connected && seen.info.boot() == boot);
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

    /// Times at which departures are over.
    pub(super) fn due_at(&self) -> impl Iterator<Item = Moment> {
        self.remove_at.values().copied()
    }
}
