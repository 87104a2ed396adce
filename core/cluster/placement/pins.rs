//! Pins: placements that an operator or placement by load has chosen, and that balancing by count leaves alone.
//!
//! All pins are stored under one reserved key, so each leader and each mover knows them. A pin refers to a boot, and
//! expires with that boot. Names are stored as hashes, so that a fixed number of pins fits into one value.

use super::drains::{NodeOrder, NodeOrderError, removal};
use super::snapshot::Snapshot;
use crate::SortedMap;
use crate::cluster::configuration::{Configuration, Json, Key};
use crate::cluster::deploys::programs::Programs;
use crate::cluster::membership::member::{Member, Status};
use crate::ids::{NodeBoot, NodeName, PartitionId};
use crate::random::mix;
use crate::reserved::ConfigKey;
use crate::wire::stable_hash;

/// Maximum number of pins. Each takes at most 53 bytes.
pub const PINS_MAX: usize = 1200;

const KEY: &str = ConfigKey::Pins.name();

/// The pins of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pins(SortedMap<(Sort, u64), Pin>);

/// What is pinned. The accompanying number identifies the item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Sort {
    /// A child that an operator has placed.
    Child,
    /// A primary that an operator has placed.
    OrderedPrimary,
    /// A primary that placement by load has moved.
    LoadedPrimary,
    /// A node whose children have followed their load.
    Node,
}

const LETTERS: [(Sort, &str); 4] =
    [(Sort::Child, "c"), (Sort::OrderedPrimary, "o"), (Sort::LoadedPrimary, "l"), (Sort::Node, "n")];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Pin {
    boot: u64,
    /// For a primary: the node that the strategy had chosen.
    origin: u64,
}

impl Pins {
    /// Reads the pins on members that are up. An entry that this release can't read is ignored.
    pub fn of(configuration: &Configuration, members: &[Member]) -> Self {
        let Some(entry) = configuration.get(KEY) else { return Self::default() };
        let up = members.iter().filter(|member| member.status == Status::Up);
        let boots: Vec<u64> = up.map(|member| hash_of_boot(member.id())).collect();
        let pins = entry.value.as_str().trim_matches('"').split(' ').filter_map(parse);
        Self(pins.filter(|(_, pin)| boots.contains(&pin.boot)).collect())
    }

    /// Pins a child to a node.
    pub fn pin_child(&mut self, name: &[u8], node: &NodeBoot) {
        self.0.insert((Sort::Child, stable_hash(name)), Pin { boot: hash_of_boot(node), origin: 0 });
    }

    /// Pins the primary of a users' partition to a node. Placement by load never replaces an operator's pin.
    pub fn pin_primary(&mut self, snapshot: &Snapshot, index: u32, node: &NodeBoot, is_by_operator: bool) {
        if !is_by_operator && self.is_by_operator(index) {
            return;
        }
        let present = snapshot.primary_of(PartitionId::user(index)).map_or(node, |(primary, _)| primary);
        let origin = self.of_primary(index).map_or(hash_of_name(&present.node), |pin| pin.origin);
        let sort = if is_by_operator { Sort::OrderedPrimary } else { Sort::LoadedPrimary };
        self.0.remove(&(Sort::LoadedPrimary, index.into()));
        self.0.insert((sort, index.into()), Pin { boot: hash_of_boot(node), origin });
    }

    /// Records that placement by load decides which children a node has.
    pub fn pin_node(&mut self, node: &NodeBoot) {
        let boot = hash_of_boot(node);
        self.0.insert((Sort::Node, boot), Pin { boot, origin: 0 });
    }

    /// Number of pins.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Returns whether a child is pinned to this node.
    pub fn holds_child(&self, name: &[u8], node: &NodeBoot) -> bool {
        !self.0.is_empty()
            && self.0.get(&(Sort::Child, stable_hash(name))).is_some_and(|pin| pin.boot == hash_of_boot(node))
    }

    /// Returns whether placement by load decides which children a node has.
    pub fn holds_node(&self, node: &NodeBoot) -> bool {
        self.0.contains_key(&(Sort::Node, hash_of_boot(node)))
    }

    /// The partitions whose primary is pinned.
    pub fn partitions(&self) -> impl Iterator<Item = u32> {
        let keys =
            self.0.keys().filter(|(sort, _)| matches!(sort, Sort::OrderedPrimary | Sort::LoadedPrimary));
        keys.filter_map(|(_, index)| u32::try_from(*index).ok())
    }

    /// Returns the member to which a partition's primary is pinned.
    pub fn primary<'a>(&self, index: u32, members: &'a [Member]) -> Option<&'a Member> {
        let pin = self.of_primary(index)?;
        members.iter().find(|member| hash_of_boot(member.id()) == pin.boot)
    }

    /// Returns the member that was a partition's primary before its first pin.
    pub fn origin<'a>(&self, index: u32, members: &'a [Member]) -> Option<&'a Member> {
        let pin = self.of_primary(index)?;
        members.iter().find(|member| hash_of_name(member.name()) == pin.origin)
    }

    /// Returns whether an operator has pinned a partition's primary.
    pub fn is_by_operator(&self, index: u32) -> bool {
        self.0.contains_key(&(Sort::OrderedPrimary, index.into()))
    }

    /// Returns the write that stores these pins, or `None` if they are already stored.
    ///
    /// # Errors
    /// They are more than [`PINS_MAX`].
    pub fn to_order(&self, configuration: &Configuration) -> Result<Option<NodeOrder>, NodeOrderError> {
        if self.count() > PINS_MAX {
            return Err(NodeOrderError::TooManyPins);
        }
        let mut words = Vec::new();
        for ((sort, which), Pin { boot, origin }) in &self.0 {
            let (_, letter) = LETTERS.iter().find(|(it, _)| it == sort).expect("each sort has a letter");
            words.push(format!("{letter}:{which:x}:{boot:x}:{origin:x}"));
        }

        let text = Json::new(&format!("\"{}\"", words.join(" "))).map_err(|_| NodeOrderError::TooManyPins)?;
        let value = (!words.is_empty()).then_some(text);
        if value.as_ref() == configuration.get(KEY).map(|entry| &entry.value) {
            return Ok(None);
        }
        Ok(Some(NodeOrder { value, ..removal(configuration, Key::new(KEY).expect("a short key")) }))
    }

    fn of_primary(&self, index: u32) -> Option<&Pin> {
        [Sort::OrderedPrimary, Sort::LoadedPrimary].iter().find_map(|sort| self.0.get(&(*sort, index.into())))
    }
}

/// Checks that primaries may be pinned to a node.
///
/// # Errors
/// The reason why not, for people.
pub fn check_primary(snapshot: &Snapshot, node: &NodeName) -> Result<(), &'static str> {
    if snapshot.users().spec.strategy != "balanced" {
        return Err("the cluster's strategy chooses all primaries; only `balanced` allows exceptions");
    }
    let member = snapshot.member(node.as_str()).ok_or("it is no member; see `tumen nodes`")?;
    if member.status != Status::Up || member.info.weight == 0 || snapshot.is_silent(member) {
        return Err("that node takes no partitions at present; see `tumen nodes`");
    }
    if Programs::of(&snapshot.members).deficit(&member.info) > 0 {
        return Err("that node lacks kinds that others have; choose another");
    }
    Ok(())
}

fn parse(word: &str) -> Option<((Sort, u64), Pin)> {
    let (letter, numbers) = word.split_once(':')?;
    let (sort, _) = LETTERS.iter().find(|(_, it)| *it == letter)?;
    let mut numbers = numbers.split(':').map_while(|number| u64::from_str_radix(number, 16).ok());
    Some(((*sort, numbers.next()?), Pin { boot: numbers.next()?, origin: numbers.next()? }))
}

fn hash_of_name(node: &NodeName) -> u64 {
    stable_hash(node.as_str().as_bytes())
}

fn hash_of_boot(node: &NodeBoot) -> u64 {
    mix(hash_of_name(&node.node), node.boot.0)
}
