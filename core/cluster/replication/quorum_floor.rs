//! The minimum write quorum, called the *floor* in the code, like Kafka's `min.insync.replicas`. No failure and no stop
//! of a node takes a partition's write quorum below it: the partition stalls instead.
//!
//! By default, the floor follows from a partition's size: it is 2 once the partition has had three replicas, and otherwise 1.
//! A partition's `high` is that record, and its write quorum never falls below half of `high`. So the default floor only
//! has to keep `high` at three, until the cluster shrinks for good. An operator's setting replaces the default.
//!
//! The floor only forbids changes of the replica set. So a partition that has not reached it yet, as on the first node of a
//! cluster or after an accepted loss, writes to the replicas that it has.

use crate::cluster::configuration::settings::InvalidSetting;
use crate::cluster::configuration::{Configuration, Json, Key};
use crate::cluster::membership::departures::Departures;
use crate::cluster::membership::member::{Member, Status};
use crate::cluster::membership::start_marks::Mark;
use crate::cluster::placement::coordinator::Departure;
use crate::cluster::placement::snapshot::{Assignment, Mode, Snapshot};
use crate::ids::{Boot, GroupId, NodeName};
use crate::reserved::ConfigKey;

/// Name of the setting.
pub const SETTING: &str = "min-replicas";
/// The value that restores the default.
pub const DEFAULT: &str = "default";
/// The reserved key of the setting.
const KEY: &str = ConfigKey::MinReplicas.name();

/// The smallest number of replicas that can lose one and still keep each write on two.
pub(super) const REDUNDANT_SIZE: u32 = 3;

/// The floor in the partitions of one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct GroupFloor {
    /// No change takes a write quorum below this number.
    pub quorum: u32,
    /// What becomes of the record that a partition has had three replicas.
    pub size: SizeRule,
}

/// What becomes of a partition's `high` while that is three.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SizeRule {
    /// It falls with each replica that is retired.
    Free,
    /// It stays, so that each write needs two replicas.
    Keep,
    /// It falls to the number of replicas that are left, because the cluster shrinks for good.
    Lower,
}

impl GroupFloor {
    /// The floor that forbids nothing.
    pub const NONE: Self = Self::at(1);

    /// The floor that an operator has set.
    pub const fn at(quorum: u32) -> Self {
        Self { quorum, size: SizeRule::Free }
    }

    /// Returns the number of replicas to which `high` may fall, if the cluster is set to this `replication`.
    pub(crate) fn wanted_size(self, replication: u32) -> u32 {
        if self.size == SizeRule::Lower { replication.min(REDUNDANT_SIZE - 1) } else { replication }
    }
}

/// The operator's settings and commands that determine the floor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Floor {
    setting: Option<u32>,
    departures: Departures,
}

impl Floor {
    /// Reads the orders from the cluster's own configuration.
    pub fn of(configuration: &Configuration) -> Self {
        let setting = configuration.get(KEY).and_then(|entry| entry.value.as_str().parse().ok());
        Self { setting, departures: Departures::of(configuration) }
    }

    /// The highest floor that an operator can have set, for a node that has no configuration yet.
    pub fn unknown() -> Self {
        Self { setting: Some(u32::MAX), departures: Departures::default() }
    }

    /// The number that an operator has set.
    pub const fn setting(&self) -> Option<u32> {
        self.setting
    }

    /// The floor in a group's partitions.
    pub fn in_group(&self, snapshot: &Snapshot, id: GroupId) -> GroupFloor {
        let Some(group) = snapshot.group(id) else { return GroupFloor::NONE };
        // The names have no settings of their own. They must not stall where the operator lets the data continue.
        let replication = group.spec.replication.min(snapshot.users().spec.replication);
        let mode = if id == GroupId::Users { strictest_mode(snapshot) } else { snapshot.users().spec.mode };
        if mode == Mode::Async {
            return GroupFloor::NONE;
        }

        match self.setting {
            Some(wanted) => {
                let reachable = self.after_scale_down(snapshot).unwrap_or(u32::MAX);
                GroupFloor::at(wanted.min(majority_of(replication)).min(reachable).max(1))
            }
            None if replication < REDUNDANT_SIZE => GroupFloor::NONE,
            None if self.shrinks(snapshot) => GroupFloor { quorum: 1, size: SizeRule::Lower },
            None => GroupFloor { quorum: 1, size: SizeRule::Keep },
        }
    }

    /// The minimum write quorum of the users' partitions, as operators see it.
    pub fn in_force(&self, snapshot: &Snapshot) -> u32 {
        let floor = self.in_group(snapshot, GroupId::Users);
        // Only the voters know `high` between two snapshots, so the assigned replicas count too.
        let size = |assignment: &Assignment| assignment.high.max(assignment.copies.len() as u32);
        let has_had_three = snapshot.users().assignments.iter().any(|it| size(it) >= REDUNDANT_SIZE);
        if floor.size == SizeRule::Keep && has_had_three { majority_of(REDUNDANT_SIZE) } else { floor.quorum }
    }

    /// Returns whether nodes give up their replicas for good, and fewer than three others stay. A node that has crashed
    /// doesn't count, and neither does a stopped node while it is still a member.
    fn shrinks(&self, snapshot: &Snapshot) -> bool {
        let leaves = |member: &Member| self.departures.get(member.id()).is_some_and(Departure::is_for_good);
        let staying = snapshot.members.iter().filter(|member| member.info.weight > 0 && !leaves(member));
        if staying.clone().count() as u32 >= REDUNDANT_SIZE {
            return false;
        }

        let gives_up = |member: &Member| match member.info.weight {
            0 => is_counted(snapshot, member.name()),
            _ => leaves(member),
        };
        // A node that has stopped with its disk never said that it leaves. Its absence must not let one node write alone.
        let do_two_serve = staying.filter(|member| member.status == Status::Up).count() >= 2;
        let has_left = |(node, _, how): (&NodeName, Boot, Departure)| {
            let is_final = how.is_for_good() || (do_two_serve && matches!(how, Departure::Stop { .. }));
            is_final && snapshot.member(node.as_str()).is_none() && is_counted(snapshot, node)
        };
        snapshot.members.iter().any(gives_up) || self.departures.iter().any(has_left)
    }

    /// The highest write quorum of the nodes that stay, while an operator removes others. Missing members are expected back.
    fn after_scale_down(&self, snapshot: &Snapshot) -> Option<u32> {
        let leaves =
            |member: &Member| self.departures.get(member.id()) == Some(Departure::Drain { leave: true });
        let is_scaling_down = snapshot
            .members
            .iter()
            .any(|it| leaves(it) && (it.info.weight > 0 || is_counted(snapshot, it.name())));
        let staying = snapshot.members.iter().filter(|member| member.info.weight > 0 && !leaves(member));
        is_scaling_down.then(|| majority_of(staying.count() as u32))
    }
}

/// Parses a value of the setting. `None`: the default.
///
/// # Errors
/// It is neither a number nor `default`.
pub fn parse(value: &str) -> Result<Option<u32>, InvalidSetting> {
    if value == DEFAULT {
        return Ok(None);
    }
    value
        .parse()
        .map(Some)
        .map_err(|_| invalid(value, format!("expected a number of replicas, or `{DEFAULT}`")))
}

/// Checks that the cluster can keep this floor.
///
/// # Errors
/// It is zero, or more than a write ever waits for.
pub fn validate(snapshot: &Snapshot, replicas: u32) -> Result<(), InvalidSetting> {
    let replication = snapshot.users().spec.replication;
    let majority = majority_of(replication);
    let reason = if !(1..=majority).contains(&replicas) {
        format!(
            "expected 1 to {majority}, because a write waits for a majority of the {replication} replicas"
        )
    } else if replicas > 1 && strictest_mode(snapshot) == Mode::Async {
        "in the mode async a write waits for no other replica".to_owned()
    } else {
        return Ok(());
    };
    Err(invalid(&replicas.to_string(), reason))
}

/// The reserved key of the setting.
pub fn key() -> Key {
    Key::new(KEY).expect("a short name")
}

/// The value of that key.
pub fn value(setting: Option<u32>) -> Json {
    Json::new(&setting.map_or_else(|| "null".to_owned(), |replicas| replicas.to_string()))
        .expect("a number or null")
}

/// The mode of the users' partitions, or `strong` if a kind has that mode of its own.
pub(crate) fn strictest_mode(snapshot: &Snapshot) -> Mode {
    let has_strong_kind = snapshot.members.iter().any(|member| member.info.shows(Mark::StrongKind));
    if has_strong_kind { Mode::Strong } else { snapshot.users().spec.mode }
}

fn is_counted(snapshot: &Snapshot, node: &NodeName) -> bool {
    snapshot.partitions().any(|(_, assignment)| assignment.is_in_sync(node))
}

const fn majority_of(replicas: u32) -> u32 {
    replicas / 2 + 1
}

fn invalid(value: &str, reason: String) -> InvalidSetting {
    InvalidSetting::Value { setting: SETTING.to_owned(), value: value.to_owned(), why: reason }
}
