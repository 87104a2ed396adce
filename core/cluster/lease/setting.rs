//! The lease as a committed setting, and the two steps in which it changes.
//!
//! ```text
//!  longer:   raise `bound` ─────────────────────────────────────▶ raise `length`
//!  shorter:  lower `length` ─▶ all longer leases have run out ──▶ lower `bound`
//! ```
//!
//! Leaders grant `length`, and their successors wait for `bound`. Each step is a snapshot, so a late one can't commit.

use std::time::Duration;

use crate::cluster::feature::Feature;
use crate::cluster::member::{Member, NodeInfo};
use crate::cluster::snapshot::Snapshot;

/// The shortest automatic lease. A new cluster begins with it.
pub const AUTOMATIC_MIN: Duration = Duration::from_millis(600);
/// The longest automatic lease.
pub const AUTOMATIC_MAX: Duration = Duration::from_secs(6);
/// The default of versions before 0.1.6.
pub const FORMER_DEFAULT: Duration = Duration::from_millis(1500);

/// Prefix of the service by which a snapshot records the setting.
const RECORD_PREFIX: &str = "+lease=";
/// Prefix of the service by which a node announces the lease that it was started with.
const OWN_PREFIX: &str = "+own-lease=";

/// Who chose the length of the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Origin {
    /// The cluster, which adapts it.
    Automatic,
    /// A user.
    Set,
    /// The cluster has it from an older version, or began in an older format.
    Inherited,
}

impl Origin {
    /// The name in snapshots and logs. It never changes.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Automatic => "automatic",
            Self::Set => "set",
            Self::Inherited => "inherited",
        }
    }
}

/// The lease of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Setting {
    /// Who chose `target`.
    pub origin: Origin,
    /// The length that the leader grants.
    pub length: Duration,
    /// No running lease is longer. A new leader waits for this long.
    pub bound: Duration,
    /// The length after the present change.
    pub target: Duration,
    /// The members' own lease when a user last chose. A restart of all members with another one is a new choice.
    pub started_with: Option<Duration>,
}

impl Setting {
    /// Creates a setting that is not changing.
    pub const fn new(origin: Origin, length: Duration) -> Self {
        Self { origin, length, bound: length, target: length, started_with: None }
    }

    /// Returns the setting in force under `snapshot`, for a node that had this one before.
    #[must_use]
    pub fn under(self, snapshot: &Snapshot) -> Self {
        match Self::recorded_in(snapshot) {
            Some(recorded) if snapshot.all_have(Feature::LeaseSetting) => recorded,
            Some(recorded) => {
                let length = recorded.of_older_nodes();
                Self { length, bound: length, ..recorded }
            }
            // Only older versions make such snapshots, and they have accepted this node's greeting.
            None => Self::new(Origin::Inherited, self.of_older_nodes()),
        }
    }

    /// The lease that a node before 0.1.6 needs to be accepted. As a leader it grants this length, and waits for it.
    pub fn of_older_nodes(self) -> Duration {
        if self.origin == Origin::Automatic { self.bound.max(FORMER_DEFAULT) } else { self.bound }
    }

    /// Returns whether the second step of a change is missing.
    pub fn is_changing(self) -> bool {
        self.length != self.target || self.bound != self.target
    }

    /// The first step of a change. It is safe at any time, also during another change.
    #[must_use]
    pub fn begin(self, origin: Origin, target: Duration) -> Self {
        let bound = if origin == Origin::Automatic { self.bound } else { self.of_older_nodes() };
        Self { origin, length: self.length.min(target), bound: bound.max(target), target, ..self }
    }

    /// The second step. Only [`Grantor::next_step`](super::Grantor::next_step) knows when it is safe.
    #[must_use]
    pub const fn completed(self) -> Self {
        Self { length: self.target, bound: self.target, ..self }
    }

    /// Reads the record of a snapshot. Later versions may append fields.
    pub fn recorded_in(snapshot: &Snapshot) -> Option<Self> {
        let mut services = snapshot.members.iter().flat_map(|member| &member.info.services);
        let mut fields = services.find_map(|service| service.strip_prefix(RECORD_PREFIX))?.split(':');
        let name = fields.next()?;
        let origins = [Origin::Automatic, Origin::Set, Origin::Inherited];
        let origin = origins.into_iter().find(|origin| origin.name() == name)?;
        let mut next = || fields.next().and_then(parse_nanos);
        Some(Self { origin, length: next()?, bound: next()?, target: next()?, started_with: next() })
    }

    /// Records the setting among the services of every member, because an older leader keeps only those of members that stay.
    pub fn record_in(self, members: &mut [Member]) {
        let record = format!(
            "{RECORD_PREFIX}{}:{}:{}:{}:{}",
            self.origin.name(),
            self.length.as_nanos(),
            self.bound.as_nanos(),
            self.target.as_nanos(),
            self.started_with.map(|length| length.as_nanos().to_string()).unwrap_or_default()
        );

        for member in members {
            member.info.services.retain(|service| !service.starts_with(RECORD_PREFIX));
            member.info.services.push(record.clone());
            member.info.services.sort();
        }
    }
}

/// Returns the service by which a node announces the lease that it was started with.
pub fn own_lease_service(length: Duration) -> String {
    format!("{OWN_PREFIX}{}", length.as_nanos())
}

impl NodeInfo {
    /// The lease that a user started the node with. Nodes before 0.1.6 announce none.
    pub fn own_lease(&self) -> Option<Duration> {
        self.services.iter().find_map(|service| service.strip_prefix(OWN_PREFIX)).and_then(parse_nanos)
    }
}

fn parse_nanos(text: &str) -> Option<Duration> {
    text.parse().ok().map(Duration::from_nanos)
}
