//! Settings of the users' partitions: which of them a running cluster can change, and how a node's start options compare
//! with the current values.
//!
//! ```text
//!  partitions, partitioner      fixed when the cluster is founded
//!  mode, replication, strategy  committed with each snapshot: `tumen cluster set` changes them
//! ```

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::cluster::configuration::Configuration;
use crate::cluster::placement::snapshot::{GroupSpec, Mode};
use crate::ids::GroupId;
use crate::partitioner::Partitioner;
use crate::reserved::ConfigKey;

/// Maximum number of replicas of one partition.
pub const REPLICATION_MAX: u32 = 16;

/// One setting of a running cluster, with its new value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClusterSetting {
    /// The guarantee for an acknowledged write.
    Mode(Mode),
    /// Number of replicas of each partition, the primary included: 1 to [`REPLICATION_MAX`].
    Replication(u32),
    /// Name of the strategy that places the replicas.
    Strategy(String),
}

/// Why a setting cannot be changed. Nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidSetting {
    /// No setting has this name.
    #[error("unknown setting {0:?}: expected lease, min-replicas, mode, replication or strategy")]
    Unknown(String),
    /// The setting is fixed when a cluster is bootstrapped.
    #[error(
        "{0} is fixed when a cluster is founded: found another cluster with the wanted value, and transfer the data \
         with `tumen backup` and `tumen restore`"
    )]
    Fixed(String),
    /// The value is invalid for this setting.
    #[error("{setting} cannot be {value:?}: {why}")]
    Value {
        /// The setting's name.
        setting: String,
        /// The requested value.
        value: String,
        /// Why the value is invalid.
        why: String,
    },
}

impl ClusterSetting {
    /// Parses a setting from its name and its value, both in the form in which an operator types them.
    ///
    /// # Errors
    /// The setting is unknown or cannot be changed, or the value is invalid for it.
    pub fn parse(name: &str, value: &str) -> Result<Self, InvalidSetting> {
        let wrong =
            |reason: String| InvalidSetting::Value { setting: name.into(), value: value.into(), why: reason };
        let setting = match name {
            "mode" => Self::Mode(value.parse().map_err(wrong)?),
            "replication" => {
                Self::Replication(value.parse().map_err(|_| wrong("expected a number of replicas".into()))?)
            }
            "strategy" => Self::Strategy(value.to_owned()),
            "partitions" | "partitioner" => return Err(InvalidSetting::Fixed(name.to_owned())),
            other => return Err(InvalidSetting::Unknown(other.to_owned())),
        };
        setting.validate().map(|()| setting)
    }

    /// Checks the value. Any strategy name is accepted, because only the leader knows which strategies exist.
    ///
    /// # Errors
    /// The value is invalid.
    pub fn validate(&self) -> Result<(), InvalidSetting> {
        match self {
            Self::Replication(replicas) if !(1..=REPLICATION_MAX).contains(replicas) => {
                let reason = format!("expected 1 to {REPLICATION_MAX} replicas");
                Err(InvalidSetting::Value { setting: self.name().into(), value: self.value(), why: reason })
            }
            Self::Mode(_) | Self::Replication(_) | Self::Strategy(_) => Ok(()),
        }
    }

    /// The setting's name, which is also the name of its flag.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Mode(_) => "mode",
            Self::Replication(_) => "replication",
            Self::Strategy(_) => "strategy",
        }
    }

    /// The value as text.
    pub fn value(&self) -> String {
        match self {
            Self::Mode(mode) => mode.to_string(),
            Self::Replication(replicas) => replicas.to_string(),
            Self::Strategy(strategy) => strategy.clone(),
        }
    }

    /// Returns a group's settings with this setting applied. Only the mode applies to the name directories.
    #[must_use]
    pub fn applied(&self, group: GroupId, spec: &GroupSpec) -> GroupSpec {
        let mut spec = spec.clone();
        match (self, group) {
            (Self::Mode(mode), GroupId::Users) => spec.mode = *mode,
            (Self::Mode(mode), GroupId::Names) => spec.mode = mode_of_names(*mode),
            (Self::Replication(replicas), GroupId::Users) => spec.replication = *replicas,
            (Self::Strategy(strategy), GroupId::Users) => spec.strategy.clone_from(strategy),
            (Self::Replication(_) | Self::Strategy(_), GroupId::Names) => {}
        }
        spec
    }
}

impl fmt::Display for ClusterSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.name(), self.value())
    }
}

/// Mode of the names' partitions, in a cluster of this mode. An acknowledged name is always on a majority of the replicas.
pub fn mode_of_names(mode: Mode) -> Mode {
    mode.max(Mode::Sync)
}

/// The strongest guarantees that the cluster once had, and that an operator has since lowered. A node that is still
/// started with one of them merely has an outdated setting. It doesn't count as expecting more than the cluster
/// guarantees.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lowered {
    /// A previous mode that is stronger than the current one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<Mode>,
    /// A previous number of replicas that is above the current one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication: Option<u32>,
}

impl Lowered {
    /// Key of the cluster's configuration that holds these guarantees, as JSON.
    pub const KEY: &'static str = ConfigKey::Lowered.name();

    /// Reads the record from the cluster's configuration. A later version may write further fields, which are ignored.
    pub fn of(configuration: &Configuration) -> Self {
        let entry = configuration.get(Self::KEY);
        entry.and_then(|entry| serde_json::from_str(entry.value.as_str()).ok()).unwrap_or_default()
    }

    /// Returns the lowered guarantees after `setting` replaces its current value in `in_force`.
    #[must_use]
    pub fn after(self, in_force: &GroupSpec, setting: &ClusterSetting) -> Self {
        match setting {
            ClusterSetting::Mode(mode) => {
                Self { mode: self.mode.max(Some(in_force.mode)).filter(|highest| highest > mode), ..self }
            }
            ClusterSetting::Replication(replicas) => {
                let highest = self.replication.max(Some(in_force.replication));
                Self { replication: highest.filter(|highest| highest > replicas), ..self }
            }
            ClusterSetting::Strategy(_) => self,
        }
    }
}

/// Returns whether an operator has lowered the mode, or has confirmed `async`.
pub(crate) fn operator_chose_mode(configuration: &Configuration) -> bool {
    Lowered::of(configuration).mode.is_some() || configuration.get(ConfigKey::AsyncChosen.name()).is_some()
}

/// Settings that the whole cluster shares, as a node was started with them. `None`: the node was started without this
/// setting, and takes the current value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StartedWith {
    /// Number of partitions.
    pub partitions: Option<u32>,
    /// Mapping of keys to partitions.
    pub partitioner: Option<Partitioner>,
    /// Number of replicas of each partition.
    pub replication: Option<u32>,
    /// Name of the strategy that places the replicas.
    pub strategy: Option<String>,
    /// Guarantee of an acknowledged write.
    pub mode: Option<Mode>,
}

/// A setting whose current value differs from the one that a node was started with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Difference {
    /// The setting's name.
    pub setting: String,
    /// The value that the node was started with.
    pub started_with: String,
    /// The current value.
    pub in_force: String,
    /// Consequence of the difference.
    pub kind: DifferenceKind,
}

/// Consequence of a [`Difference`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DifferenceKind {
    /// The value was fixed when the cluster was bootstrapped, so the node cannot participate.
    Fixed,
    /// The node was configured for a stronger guarantee than the cluster provides. Acknowledged writes
    /// survive fewer failures than the operator expects.
    Stronger,
    /// The current value provides an equal or stronger guarantee.
    Harmless,
}

impl StartedWith {
    /// Returns the settings whose current value differs from the one that the node was started with.
    pub fn differences(&self, in_force: &GroupSpec, lowered: &Lowered) -> Vec<Difference> {
        use DifferenceKind::{Fixed, Harmless, Stronger};
        let mut found = Vec::new();
        let mut compare = |setting: &str, start_value: Option<String>, in_force: String, kind| {
            if let Some(started_with) = start_value.filter(|start_value| *start_value != in_force) {
                found.push(Difference { setting: setting.to_owned(), started_with, in_force, kind });
            }
        };
        let stronger = |stronger: bool| if stronger { Stronger } else { Harmless };
        let text = |number: u32| number.to_string();

        compare("partitions", self.partitions.map(text), text(in_force.partitions), Fixed);
        let partitioner = self.partitioner.as_ref().map(ToString::to_string);
        compare("partitioner", partitioner, in_force.partitioner.to_string(), Fixed);

        let known = Some(in_force.replication).max(lowered.replication);
        let more_replicas = self.replication > known;
        compare(
            "replication",
            self.replication.map(text),
            text(in_force.replication),
            stronger(more_replicas),
        );
        compare("strategy", self.strategy.clone(), in_force.strategy.clone(), Harmless);

        let promises_more = self.mode > Some(in_force.mode).max(lowered.mode);
        let mode = self.mode.map(|mode| mode.to_string());
        compare("mode", mode, in_force.mode.to_string(), stronger(promises_more));
        found
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { setting, started_with, in_force, kind } = self;
        write!(f, "this node was started with {setting} {started_with}, but the cluster uses {in_force}: ")?;
        match kind {
            DifferenceKind::Fixed => write!(
                f,
                "{setting} is fixed when a cluster is founded; start the node with {in_force}, or found another \
                 cluster and transfer the data with `tumen backup` and `tumen restore`"
            ),
            // The flag has no value for an automatic lease.
            DifferenceKind::Harmless if setting == "lease" => write!(
                f,
                "`tumen cluster set lease {started_with}` changes the cluster, or start the node without a lease"
            ),
            DifferenceKind::Stronger | DifferenceKind::Harmless => write!(
                f,
                "`tumen cluster set {setting} {started_with}` changes the cluster, or start the node with {in_force}"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec() -> GroupSpec {
        GroupSpec {
            partitions: 16,
            replication: 3,
            strategy: "balanced".into(),
            mode: Mode::Sync,
            partitioner: Partitioner::Hash,
            replicated: true,
        }
    }

    #[test]
    fn what_can_be_changed_is_read_from_text_and_the_rest_is_rejected_with_the_way_out() {
        assert_eq!(ClusterSetting::parse("mode", "strong"), Ok(ClusterSetting::Mode(Mode::Strong)));
        assert_eq!(ClusterSetting::parse("replication", "16"), Ok(ClusterSetting::Replication(16)));
        for (name, value, part) in [
            ("mode", "eventual", "async, sync or strong"),
            ("replication", "0", "1 to 16"),
            ("replication", "17", "1 to 16"),
            ("replication", "-1", "a number"),
            ("partitions", "32", "tumen backup"),
            ("partitioner", "hash", "fixed"),
            ("heartbeat", "3s", "expected lease, min-replicas, mode, replication or strategy"),
        ] {
            let rejected = ClusterSetting::parse(name, value).unwrap_err().to_string();
            assert!(rejected.contains(part), "{name} {value}: {rejected}");
        }
    }

    #[test]
    fn names_follow_the_mode_but_are_never_less_sure_than_sync() {
        let names = |mode| ClusterSetting::Mode(mode).applied(GroupId::Names, &spec()).mode;
        assert_eq!(
            [Mode::Async, Mode::Sync, Mode::Strong].map(names),
            [Mode::Sync, Mode::Sync, Mode::Strong]
        );
        assert_eq!(ClusterSetting::Replication(5).applied(GroupId::Names, &spec()), spec());
        assert_eq!(ClusterSetting::Replication(5).applied(GroupId::Users, &spec()).replication, 5);
    }

    #[test]
    fn only_settings_that_a_node_was_started_with_can_differ() {
        let none = Lowered::default();
        assert_eq!(StartedWith::default().differences(&spec(), &none), []);
        let started_with = StartedWith {
            partitions: Some(32),
            partitioner: Some(Partitioner::Hash),
            replication: Some(5),
            strategy: Some("rotation".into()),
            mode: Some(Mode::Async),
        };
        let found = started_with.differences(&spec(), &none);
        let kinds: Vec<_> = found.iter().map(|one| (&*one.setting, one.kind)).collect();
        use DifferenceKind::{Fixed, Harmless, Stronger};
        let expected =
            [("partitions", Fixed), ("replication", Stronger), ("strategy", Harmless), ("mode", Harmless)];
        assert_eq!(kinds, expected);
        let strong = StartedWith { mode: Some(Mode::Strong), ..StartedWith::default() };
        let text = strong.differences(&spec(), &none)[0].to_string();
        assert!(text.contains("`tumen cluster set mode strong`"), "{text}");
    }

    #[test]
    fn a_guarantee_that_was_lowered_by_command_is_no_longer_expected() {
        let started_with =
            StartedWith { mode: Some(Mode::Strong), replication: Some(3), ..StartedWith::default() };
        let mut spec = spec();
        let mut lowered = Lowered::default();
        let mut set = |setting: ClusterSetting| {
            lowered = lowered.after(&spec, &setting);
            spec = setting.applied(GroupId::Users, &spec);
            let kinds = started_with.differences(&spec, &lowered).into_iter().map(|one| one.kind);
            (lowered, kinds.collect::<Vec<_>>())
        };
        let none = Lowered::default();
        let harmless = DifferenceKind::Harmless;
        assert_eq!(set(ClusterSetting::Mode(Mode::Strong)), (none, vec![]));
        let strong = Lowered { mode: Some(Mode::Strong), ..none };
        assert_eq!(set(ClusterSetting::Mode(Mode::Async)), (strong, vec![harmless]));
        assert_eq!(set(ClusterSetting::Mode(Mode::Sync)), (strong, vec![harmless]));
        assert_eq!(set(ClusterSetting::Mode(Mode::Strong)), (none, vec![]));
        let copies = Lowered { replication: Some(3), ..none };
        assert_eq!(set(ClusterSetting::Replication(1)), (copies, vec![harmless]));
        assert_eq!(set(ClusterSetting::Replication(5)), (none, vec![harmless]));
    }
}
