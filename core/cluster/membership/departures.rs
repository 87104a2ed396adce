//! Committed departures: the nodes that stop, leave or are drained on purpose. Each new leader knows them from the
//! configuration.
//!
//! ```text
//!  "I stop" ───▶ leader ─▶ tumen:departure/NODE = "BOOT:stop:60000" ─ committed ─▶ this leader acts on it
//!  tumen drain ──────────▶                        "BOOT:drain:27"                  and so does the next one
//!                                     └ removed once a newer boot is a member, the node has gone, or by `tumen undrain`
//! ```
//!
//! A node that vanishes without an entry is lost: the cluster still needs its replicas and its vote.

use std::collections::BTreeSet;
use std::time::Duration;

use super::member::{Member, Status};
use crate::SortedMap;
use crate::cluster::configuration::{Configuration, Json, Key};
use crate::cluster::placement::coordinator::Departure;
use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::{Boot, NodeBoot, NodeName, PartitionId};
use crate::reserved::ConfigKey;

/// The committed departures by node, each with the boot id and the kind of departure.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Departures(SortedMap<NodeName, (Boot, Departure)>);

impl FromIterator<(NodeName, (Boot, Departure))> for Departures {
    fn from_iter<I: IntoIterator<Item = (NodeName, (Boot, Departure))>>(departures: I) -> Self {
        Self(departures.into_iter().collect())
    }
}

impl Departures {
    /// Reads all departures from the cluster's own configuration. An entry that this release can't read is ignored.
    pub fn of(configuration: &Configuration) -> Self {
        let prefix = ConfigKey::Departure.name();
        let read = |(key, entry): (&Key, &crate::cluster::configuration::ConfigurationEntry)| {
            let node = NodeName::new(key.as_str().strip_prefix(prefix)?).ok()?;
            Some((node, parse(entry.value.as_str())?))
        };
        configuration.under(prefix).filter_map(read).collect()
    }

    /// Returns the departure of this boot, if it has one.
    pub fn get(&self, id: &NodeBoot) -> Option<Departure> {
        self.0.get(&id.node).filter(|(boot, _)| *boot == id.boot).map(|(_, how)| *how)
    }

    /// Returns whether a node of this name stops or leaves, or has done so. A node that is only drained stays.
    pub fn stops_or_leaves(&self, node: &NodeName) -> bool {
        self.0.get(node).is_some_and(|(_, how)| *how != Departure::Drain { leave: false })
    }

    /// Returns the nodes that stop or leave according to this snapshot, sorted. A newer boot of a node cancels its
    /// departure.
    ///
    /// A member that is still up doesn't count, because the snapshot doesn't yet contain the replicas that replace the
    /// member's. A primary would retire the member's replicas too early, and might keep a replica whose node has
    /// exited.
    pub fn leaving(&self, snapshot: &Snapshot) -> Vec<NodeName> {
        let is_leaving = |(node, boot): (&NodeName, Boot)| {
            let member = snapshot.member(node.as_str());
            self.stops_or_leaves(node)
                && member.is_none_or(|it| it.info.boot() <= boot && it.status != Status::Up)
        };
        self.iter()
            .filter(|(node, boot, _)| is_leaving((*node, *boot)))
            .map(|(node, ..)| node.clone())
            .collect()
    }

    /// Returns the new replicas that partitions need to serve without the stopping nodes, each with the node that
    /// receives it.
    pub fn urgent_copies(&self, snapshot: &Snapshot) -> BTreeSet<(PartitionId, NodeName)> {
        let stops = |member: &Member| matches!(self.get(member.id()), Some(Departure::Stop { .. }));
        let stays = |member: &&Member| member.status.may_serve() && !stops(member);

        let mut copies = BTreeSet::new();
        for (partition, assignment) in snapshot.partitions().filter(|_| !self.0.is_empty()) {
            let counted = assignment.members.iter().filter_map(|it| snapshot.member(it.node.as_str()));
            if !counted.clone().any(stops) {
                continue;
            }

            let mut missing =
                assignment.record().write_quorum().saturating_sub(counted.filter(stays).count());
            // A stopping primary hands over to the first complete replica, and a second transfer would then have to
            // start again (T5).
            if snapshot.primary(assignment).is_some_and(stops) {
                missing = missing.min(1);
            }

            let wanted = assignment.copies.iter().map(|at| &snapshot.members[*at as usize]);
            let joining = wanted.filter(stays).filter(|member| !assignment.is_in_sync(member.name()));
            copies.extend(joining.take(missing).map(|member| (partition, member.name().clone())));
        }
        copies
    }

    /// All departures, sorted by node.
    pub fn iter(&self) -> impl Iterator<Item = (&NodeName, Boot, Departure)> {
        self.0.iter().map(|(node, (boot, how))| (node, *boot, *how))
    }
}

impl Departure {
    /// Returns whether the node isn't expected back, such as a pod without a disk.
    pub(crate) const fn is_for_good(self) -> bool {
        match self {
            Self::Drain { leave } => leave,
            Self::Stop { grace } => grace.is_zero(),
        }
    }
}

/// The reserved key of a node's departure.
pub fn key(node: &NodeName) -> Key {
    Key::new(&format!("{}{node}", ConfigKey::Departure.name()))
        .expect("a name is shorter than a key, and shows")
}

/// The value of that key.
pub fn value(boot: Boot, departure: Departure) -> Json {
    json(format_args!("{}:{}", boot.0, text(departure)))
}

/// Like [`value`], with the number of replicas and primaries that the node has to hand over.
pub fn value_with_moves(boot: Boot, departure: Departure, moves: u32) -> Json {
    json(format_args!("{}:{}:{moves}", boot.0, text(departure)))
}

/// Returns the number of replicas and primaries that the node had to hand over when its departure was ordered, if it was
/// recorded.
pub fn ordered_moves(configuration: &Configuration, node: &NodeName) -> Option<u32> {
    let entry = configuration.get(key(node).as_str())?;
    match *unquoted(entry.value.as_str())?.splitn(3, ':').collect::<Vec<_>>() {
        [_, "drain" | "leave", moves] => moves.parse().ok(),
        _ => None,
    }
}

fn text(departure: Departure) -> String {
    match departure {
        Departure::Stop { grace } => format!("stop:{}", grace.as_millis()),
        Departure::Drain { leave: false } => "drain".to_owned(),
        Departure::Drain { leave: true } => "leave".to_owned(),
    }
}

fn json(text: std::fmt::Arguments<'_>) -> Json {
    Json::new(&format!("\"{text}\"")).expect("a short text without quotes")
}

fn unquoted(json: &str) -> Option<&str> {
    json.strip_prefix('"')?.strip_suffix('"')
}

fn parse(json: &str) -> Option<(Boot, Departure)> {
    let (boot, how) = unquoted(json)?.split_once(':')?;
    let how = match (how, how.split_once(':')) {
        ("drain", _) | (_, Some(("drain", _))) => Departure::Drain { leave: false },
        ("leave", _) | (_, Some(("leave", _))) => Departure::Drain { leave: true },
        (_, Some(("stop", grace))) => Departure::Stop { grace: Duration::from_millis(grace.parse().ok()?) },
        _ => return None,
    };
    Some((Boot(boot.parse().ok()?), how))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::configuration::{ExpectedVersion, Write};

    #[test]
    fn what_is_written_is_read_and_what_is_unknown_is_ignored() {
        let mut all = Configuration::default();
        let mut put = |node: &str, value: Json| {
            let id = all.version().0 + 1;
            let known = all.version();
            let key = key(&NodeName::new(node).unwrap());
            all.write(&Write { id, known, key, expected: ExpectedVersion::Anything, value: Some(value) })
                .unwrap();
        };
        let stop = Departure::Stop { grace: Duration::from_secs(60) };
        let drain = Departure::Drain { leave: false };
        let leave = Departure::Drain { leave: true };
        put("a", value(Boot(u64::MAX), stop));
        put("b", value(Boot(2), drain));
        put("c", value(Boot(3), leave));
        put("d", Json::new("\"4:hibernate:3\"").unwrap());
        put("e", Json::new("{}").unwrap());
        let departures = Departures::of(&all);
        let known: Vec<_> = departures.iter().map(|(node, boot, how)| (node.as_str(), boot.0, how)).collect();
        assert_eq!(known, [("a", u64::MAX, stop), ("b", 2, drain), ("c", 3, leave)]);
        let boot = |boot| NodeBoot::new(NodeName::new("b").unwrap(), Boot(boot));
        assert_eq!((departures.get(&boot(2)), departures.get(&boot(3))), (Some(drain), None));
        assert!(all.of_users("").next().is_none());
    }

    #[test]
    fn a_departure_records_the_number_of_moves() {
        let mut all = Configuration::default();
        let node = NodeName::new("a").unwrap();
        for (leave, count) in [(false, 27), (true, 0)] {
            let id = all.version().0 + 1;
            let known = all.version();
            let how = Departure::Drain { leave };
            let value = Some(value_with_moves(Boot(7), how, count));
            all.write(&Write { id, known, key: key(&node), expected: ExpectedVersion::Anything, value })
                .unwrap();
            let boot = NodeBoot::new(node.clone(), Boot(7));
            assert_eq!(
                (Departures::of(&all).get(&boot), ordered_moves(&all, &node)),
                (Some(how), Some(count))
            );
        }
        assert_eq!(ordered_moves(&all, &NodeName::new("b").unwrap()), None);
    }
}
