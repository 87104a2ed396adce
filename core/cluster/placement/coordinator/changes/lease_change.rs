//! Decides which [lease setting](Setting) each snapshot records.
//!
//! The lease duration comes from an operator's request, else from a restart of all members with another lease, else
//! from the [`Tuner`].

use std::time::Duration;

use crate::cluster::configuration::settings::InvalidSetting;
use crate::cluster::consensus::control::BootstrapRecord;
use crate::cluster::consensus::lease::{Config, DEFAULT_LENGTH, Grantor, Origin, Setting, SnapshotId, Tuner};
use crate::cluster::membership::member::Member;
use crate::cluster::placement::coordinator::ask_error::AskError;
use crate::cluster::placement::coordinator::members::known_nodes::KnownNodes;
use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::{Generation, NodeBoot};
use crate::time::MonotonicTime;

/// The longest lease that an operator can request.
const REQUESTED_MAX: Duration = Duration::from_secs(60);
/// If the previous leases are longer than this, a request completes without waiting for them to expire.
const AWAITED_MAX: Duration = Duration::from_secs(5);

/// The leader's state for changing the lease duration.
#[derive(Debug, Default)]
pub(crate) struct LeaseChange {
    config: Config,
    requested: Option<Requested>,
    tuner: Tuner,
    /// The setting in force, once there is a snapshot.
    present: Option<Setting>,
    /// The first snapshot in which this node saw the current setting.
    since: SnapshotId,
    /// The initial setting of a new side of a split cluster, if this node bootstraps that side.
    previous: Option<Setting>,
}

/// An operator's request that has no response yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Requested {
    Automatic,
    Length(Duration),
}

impl Requested {
    fn has_begun(self, setting: Setting) -> bool {
        match self {
            Self::Automatic => setting.origin == Origin::Automatic,
            Self::Length(length) => setting.origin == Origin::Set && setting.target == length,
        }
    }
}

impl LeaseChange {
    pub(crate) fn new(config: Config) -> Self {
        Self { config, ..Self::default() }
    }

    pub(crate) const fn set_previous(&mut self, setting: Setting) {
        self.previous = Some(setting);
    }

    pub(crate) fn handle_elected(&mut self, now: MonotonicTime) {
        self.tuner = Tuner::new(now);
    }

    pub(crate) const fn forget_request(&mut self) {
        self.requested = None;
    }

    /// This snapshot was applied, and `setting` is in force under it.
    pub(crate) fn handle_snapshot(&mut self, now: MonotonicTime, snapshot: &Snapshot, setting: Setting) {
        let before = self.present.replace(setting);
        if before != Some(setting) {
            self.since = snapshot.into();
        }
        if before.is_some_and(|before| before.origin != setting.origin) {
            self.tuner = Tuner::new(now);
        }
    }

    /// A node needs a lease of this length. For a node that serves no partitions, the need is capped at the default
    /// length, so that it can't slow failovers further.
    pub(crate) fn handle_need(&mut self, snapshot: Option<&Snapshot>, from: &NodeBoot, need: Duration) {
        let serves = snapshot.is_some_and(|it| it.servers().any(|member| *member.name() == from.node));
        self.tuner.handle_need(if serves { need } else { need.min(DEFAULT_LENGTH) });
    }

    /// Accepts an operator's request. `None` lets the cluster choose.
    pub(crate) fn request(&mut self, length: Option<Duration>) -> Result<(), AskError> {
        let shortest = self.config.election_timeout_max * 2;
        if let Some(length) = length.filter(|length| !(shortest..=REQUESTED_MAX).contains(length)) {
            let reason =
                format!("expected {shortest:?} (twice election_timeout_max) to {REQUESTED_MAX:?}, or `auto`");
            return Err(InvalidSetting::Value {
                setting: "lease".into(),
                value: format!("{length:?}"),
                why: reason,
            }
            .into());
        }
        let requested = length.map_or(Requested::Automatic, Requested::Length);
        if *self.requested.get_or_insert(requested) == requested {
            Ok(())
        } else {
            Err(AskError::SettingChanging)
        }
    }

    /// Returns true once, when the request is complete. Call this only while no snapshot is being committed.
    pub(crate) fn take_completed(&mut self, snapshot: &Snapshot, nodes: &KnownNodes) -> bool {
        let (Some(setting), Some(requested)) = (self.present, self.requested) else { return false };
        let is_done =
            !setting.is_changing() || (setting.length == setting.target && setting.bound > AWAITED_MAX);
        let is_complete = requested.has_begun(setting) && is_done && nodes.all_applied(snapshot, self.since);
        if is_complete {
            self.requested = None;
        }
        is_complete
    }

    /// Records the lease setting in the members of a cluster's first snapshot.
    pub(crate) fn record_first(&self, bootstrap: &BootstrapRecord, members: &mut [Member]) {
        let started_with = longest_own_lease(members);
        let setting = if let Some(previous) = self.previous
            && bootstrap.generation != Generation::ZERO
        {
            previous
        } else if let Some(length) = started_with {
            Setting { started_with, ..Setting::new(Origin::Set, length) }
        } else if self.config.length != DEFAULT_LENGTH.max(self.config.election_timeout_max * 2) {
            Setting::new(Origin::Inherited, self.config.length)
        } else {
            Setting::new(Origin::Automatic, Tuner::shortest(&self.config, members.len()))
        };
        setting.record_in(members);
    }

    /// Returns the setting of the next snapshot, which has these members.
    pub(crate) fn next(&mut self, now: MonotonicTime, grantor: &Grantor, members: &[Member]) -> Setting {
        let present = grantor.setting();
        if let Some(first_step) = self.first_step(now, present, members) {
            return first_step;
        }
        if !present.is_changing() {
            return present;
        }
        grantor.next_step(now).unwrap_or(present)
    }

    /// Returns the first step of a change, if one is wanted.
    fn first_step(&mut self, now: MonotonicTime, present: Setting, members: &[Member]) -> Option<Setting> {
        let shortest = Tuner::shortest(&self.config, members.len());
        let restarted = || common_own_lease(members).filter(|own| Some(*own) != present.started_with);
        let chosen = match self.requested {
            Some(requested) => Some(requested).filter(|it| !it.has_begun(present)),
            None => restarted().map(Requested::Length),
        };
        let begun = match chosen {
            Some(Requested::Length(length)) => present.begin(Origin::Set, length),
            Some(Requested::Automatic) => {
                present.begin(Origin::Automatic, self.tuner.choose(now, shortest, shortest))
            }
            None => {
                // The tuner also follows a lease that it doesn't choose, so that it forgets old needs.
                let target = self.tuner.choose(now, present.target, shortest);
                let is_wanted = present.origin == Origin::Automatic && target != present.target;
                return is_wanted.then(|| present.begin(Origin::Automatic, target));
            }
        };
        Some(Setting { started_with: longest_own_lease(members), ..begun })
    }
}

fn own_leases(members: &[Member]) -> impl Iterator<Item = Option<Duration>> {
    members.iter().filter(|member| !member.info.is_caller()).map(|member| member.info.own_lease())
}

fn longest_own_lease(members: &[Member]) -> Option<Duration> {
    own_leases(members).flatten().max()
}

fn common_own_lease(members: &[Member]) -> Option<Duration> {
    let mut leases = own_leases(members);
    leases.next()?.filter(|first| leases.all(|own| own == Some(*first)))
}
