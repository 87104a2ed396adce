//! All keys under which tumen stores its own cluster-wide state, and whether each key is included in the arbiter's copy
//! and in backups.
//!
//! To add a key, add a row to [`ConfigKey`] or [`MetaKey`], and take the key's text from that row. A test rejects a reserved key
//! that is spelt anywhere else.
//!
//! - `copy`: the arbiter's copy has the key, so it outlives all pods. That is right for an operator's command, and
//!   wrong for a fact about nodes, logs or entities, which disappear with the pods.
//! - `backup`: a backup has the key, and a restore writes it into any cluster.
//!
//! A name that ends in a slash is a prefix. Any other name also covers the keys that continue with a slash.

/// Prefix of each reserved key.
pub(crate) const PREFIX: &str = "tumen:";

/// Where a key is stored outside its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Carriers {
    /// The arbiter's copy.
    pub copy: bool,
    /// A backup.
    pub backup: bool,
}

/// Declares the reserved keys of one store. `others` returns the `Carriers` of a key that has no row.
macro_rules! declare {
    (
        $(#[$about:meta])* $store:ident, others: $others:expr;
        $($(#[$doc:meta])* $key:ident = $name:literal, copy: $copy:literal, backup: $backup:literal;)*
    ) => {
        $(#[$about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $store {
            $($(#[$doc])* $key,)*
        }

        impl $store {
            const ALL: &[(&str, Carriers)] = &[$(($name, Carriers { copy: $copy, backup: $backup }),)*];

            /// The key, or the prefix of the keys.
            pub const fn name(self) -> &'static str {
                Self::ALL[self as usize].0
            }

            /// Returns what carries any key of this store.
            pub fn carriers_of(key: &[u8]) -> Carriers {
                Self::ALL.iter().find(|(name, _)| covers(name, key)).map_or_else(|| $others(key), |row| row.1)
            }
        }
    };
}

declare! {
    /// A reserved key of the cluster's configuration. No backup can carry one, because a restore writes the configuration as a
    /// user does. State that belongs in a backup needs a [`MetaKey`].
    ConfigKey, others: of_other_config_key;

    /// An unfinished or awaited restore.
    Restore = "tumen:restore", copy: true, backup: false;
    /// What an abandoned restore has not written.
    RestoreLacks = "tumen:restore-lacks", copy: true, backup: false;
    /// The time of the last backup.
    LastBackup = "tumen:last-backup", copy: true, backup: false;
    /// Effects are paused.
    EffectsHeld = "tumen:effects-held", copy: true, backup: false;
    /// Schedules, timers and tasks are paused too.
    WorkHeld = "tumen:work-held", copy: true, backup: false;
    /// Projections are exempt from the pause.
    ProjectionsReleased = "tumen:projections-released", copy: true, backup: false;
    /// The operator's size of a concurrency limit.
    Limit = "tumen:limit/", copy: true, backup: false;
    /// The operator's switch for load shedding.
    Shedding = "tumen:shedding", copy: true, backup: false;
    /// Work that was running when a node crashed.
    Crash = "tumen:crash/", copy: true, backup: false;
    /// The version to which an operator has raised the cluster.
    Upgraded = "tumen:upgraded", copy: true, backup: false;

    /// The minimum write quorum. Like the mode and the number of replicas, it belongs to one cluster.
    MinReplicas = "tumen:min-replicas", copy: false, backup: false;
    /// The previous mode and number of replicas.
    Lowered = "tumen:lowered", copy: false, backup: false;
    /// An operator has chosen the mode `async` while that was still the cluster's default.
    AsyncChosen = "tumen:async-chosen", copy: false, backup: false;
    /// The floor of the numbers in the partitions' logs.
    NumberFloor = "tumen:number-floor", copy: false, backup: false;
    /// A node stops, or is drained.
    Departure = "tumen:departure/", copy: false, backup: false;
    /// The operator's weight of a node.
    Weight = "tumen:weight/", copy: false, backup: false;
    /// Children and primaries that stay on their nodes.
    Pins = "tumen:pins", copy: false, backup: false;
    /// Partitions that may have lost writes.
    PowerCut = "tumen:power-cut/", copy: false, backup: false;
    /// A key that never has a value.
    Nothing = "tumen:nothing", copy: false, backup: false;
}

declare! {
    /// A reserved key of the metadata in a name directory. Lists of metadata show only the keys that a backup carries.
    MetaKey, others: |_| Carriers { copy: true, backup: true };

    /// A child's saved state.
    Saved = "tumen:saved/", copy: true, backup: true;
    /// A child's schedules.
    Schedules = "tumen:schedules/", copy: true, backup: true;
    /// A set of shards.
    Shards = "tumen:shards/", copy: true, backup: true;
    /// A job's form, pause and history.
    Jobs = "tumen:jobs/", copy: true, backup: true;
    /// A singleton that an operator has paused.
    Paused = "tumen:paused/", copy: true, backup: true;
    /// A child that has exited, and whose state is kept.
    Suspended = "tumen:suspended/", copy: true, backup: true;
    /// A kind of child that is started on demand.
    OnDemand = "tumen:on-demand/", copy: true, backup: true;

    /// A child's place in its tree. A backup has that in the child's own record.
    Tree = "tumen:tree/", copy: true, backup: false;
    /// A parent whose exit has not reached all its children.
    TreeEnded = "tumen:tree/ended/", copy: true, backup: false;
    /// A deleted state that health reports.
    TreeDropped = "tumen:tree/dropped/", copy: true, backup: false;
    /// A child that has failed permanently.
    GivenUp = "tumen:given-up/", copy: true, backup: false;
    /// The state that a child hands over.
    Handover = "tumen:handover/", copy: true, backup: false;
    /// A singleton that a program has declared.
    Declared = "tumen:declared/", copy: true, backup: false;
    /// A changed declaration with which no instance has worked yet.
    Trial = "tumen:trial/", copy: true, backup: false;

    /// The directory's era.
    Era = "tumen:era/", copy: false, backup: false;
    /// The directory is being restored from the copy.
    Restoring = "tumen:era/restoring/", copy: false, backup: false;
    /// The floor of the directory's fencing tokens.
    Fences = "tumen:fences/", copy: false, backup: false;
}

/// The users' keys are included. A reserved key without a row comes from a later version, and may describe nodes.
fn of_other_config_key(key: &[u8]) -> Carriers {
    let is_users = !key.starts_with(PREFIX.as_bytes());
    Carriers { copy: is_users, backup: is_users }
}

fn covers(name: &str, key: &[u8]) -> bool {
    let Some(rest) = key.strip_prefix(name.as_bytes()) else { return false };
    rest.is_empty() || name.ends_with('/') || rest.starts_with(b"/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_row_decides_for_its_keys() {
        for (name, carriers) in ConfigKey::ALL {
            assert_eq!(ConfigKey::carriers_of(name.as_bytes()), *carriers, "{name}");
            assert!(!carriers.backup, "a restore can't write {name}; store it under a `MetaKey`");
        }
        // A row under another row's prefix has to agree with it, because older versions know only the prefix.
        for (name, carriers) in MetaKey::ALL {
            assert_eq!(MetaKey::carriers_of(format!("{name}child").as_bytes()), *carriers, "{name}");
        }
    }

    #[test]
    fn a_name_covers_whole_segments() {
        for (key, is_copied) in [
            ("limit", true),
            ("tumen:shedding/cart", true),
            ("tumen:shedding-rate", false),
            ("tumen:later", false),
        ] {
            assert_eq!(ConfigKey::carriers_of(key.as_bytes()).copy, is_copied, "{key}");
        }
    }
}
