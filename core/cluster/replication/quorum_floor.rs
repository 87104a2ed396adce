//! The minimum write quorum, called the *floor* in the code, like Kafka's `min.insync.replicas`. No failure and no stop
//! of a node takes a partition's write quorum below it: the partition stalls instead.
//!
//! The floor only forbids changes of the replica set. So a partition that has not reached it yet, as on the first node of a
//! cluster or after an accepted loss, writes to the replicas that it has.

use crate::cluster::configuration::settings::InvalidSetting;
use crate::cluster::configuration::{Configuration, Json, Key};
use crate::cluster::membership::departures::Departures;
use crate::cluster::membership::member::Member;
use crate::cluster::membership::start_marks::Mark;
use crate::cluster::placement::coordinator::Departure;
use crate::cluster::placement::snapshot::{Mode, Snapshot};
use crate::ids::GroupId;
use crate::reserved::ConfigKey;

/// Name of the setting.
pub const SETTING: &str = "min-replicas";
/// The value that restores the default.
pub const DEFAULT: &str = "default";
/// The reserved key of the setting.
const KEY: &str = ConfigKey::MinReplicas.name();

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
    pub fn in_group(&self, snapshot: &Snapshot, id: GroupId) -> u32 {
        let Some(group) = snapshot.group(id) else { return 1 };
        // The names have no settings of their own. They must not stall where the operator lets the data continue.
        let replication = group.spec.replication.min(snapshot.users().spec.replication);
        let mode = if id == GroupId::Users { strictest_mode(snapshot) } else { snapshot.users().spec.mode };
        let wanted = match mode {
            Mode::Async => 1,
            Mode::Strong if replication >= 3 => self.setting.unwrap_or(2),
            Mode::Sync | Mode::Strong => self.setting.unwrap_or(1),
        };
        wanted.min(majority_of(replication)).min(self.after_scale_down(snapshot).unwrap_or(u32::MAX)).max(1)
    }

    /// The highest write quorum of the nodes that stay, while an operator removes others. Missing members are expected back.
    fn after_scale_down(&self, snapshot: &Snapshot) -> Option<u32> {
        let leaves =
            |member: &Member| self.departures.get(member.id()) == Some(Departure::Drain { leave: true });
        let holds = |member: &Member| snapshot.partitions().any(|(_, it)| it.is_in_sync(member.name()));
        let is_scaling_down =
            snapshot.members.iter().any(|it| leaves(it) && (it.info.weight > 0 || holds(it)));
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

const fn majority_of(replicas: u32) -> u32 {
    replicas / 2 + 1
}

fn invalid(value: &str, reason: String) -> InvalidSetting {
    InvalidSetting::Value { setting: SETTING.to_owned(), value: value.to_owned(), why: reason }
}
