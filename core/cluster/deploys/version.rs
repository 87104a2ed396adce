//! The cluster's version: the one gate for everything that an older release can't read.
//!
//! ```text
//!  0.2.0 ─ all members run 0.3.0 ─▶ raising ─ all have applied that ─▶ 0.3.0
//!  a rollback works                 0.2.0 is rejected                  new forms are stored and sent
//! ```
//!
//! Each snapshot records the version. In the step between, each node marks its data directory, so that 0.2.0 can't open
//! the directory by the time that any node writes something new. For stored snapshots with an older version, see
//! [`crate::migrations`].

use bytes::BytesMut;

use crate::cluster::configuration::{Configuration, Json, Key};
use crate::cluster::deploys::release::Release;
use crate::cluster::placement::snapshot::Snapshot;
use crate::fields::{self, Field, Unknown};
use crate::reserved::ConfigKey;

const RELEASE: Field = Field::optional(1);
const OLDEST_ADMITTED: Field = Field::optional(2);

/// The version that a snapshot records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterVersion {
    /// Nodes store and send only what this release can read.
    pub release: Release,
    /// Nodes of older releases are rejected.
    pub oldest_admitted: Release,
}

impl ClusterVersion {
    /// The version of a cluster that nodes of the previous release may join.
    pub const PREVIOUS: Self = Self { release: Release::V0_2_0, oldest_admitted: Release::V0_2_0 };
    /// The version of this build.
    pub const CURRENT: Self = Self { release: Release::CURRENT, oldest_admitted: Release::CURRENT };

    /// Returns the step from this version to [`Self::CURRENT`].
    #[must_use]
    pub const fn raising(self) -> Self {
        Self { oldest_admitted: Release::CURRENT, ..self }
    }

    /// Returns whether older nodes are rejected already, while the previous forms are still written.
    pub fn is_raising(self) -> bool {
        self.oldest_admitted > self.release
    }

    pub(crate) fn encode(self) -> BytesMut {
        let mut list = BytesMut::new();
        RELEASE.put_number(self.release.number(), &mut list);
        OLDEST_ADMITTED.put_number(self.oldest_admitted.number(), &mut list);
        Unknown::NONE.end_list(&mut list);
        list
    }

    pub(crate) fn decode(mut list: &[u8]) -> Option<Self> {
        let ([release, oldest_admitted], _) = fields::read(&mut list, [RELEASE, OLDEST_ADMITTED]).ok()?;
        Some(Self {
            release: Release::from_number(fields::number(release?).ok()?),
            oldest_admitted: Release::from_number(fields::number(oldest_admitted?).ok()?),
        })
    }
}

impl Snapshot {
    /// Returns whether the cluster's version has reached this release. Nothing that only this release can read may be
    /// stored or sent before.
    pub fn is_at(&self, release: Release) -> bool {
        self.cluster_version().release >= release
    }
}

/// Returns the reserved key and the value which record that an operator has raised the version. The record outlives the
/// snapshots, so that a cluster which continues from an arbiter's copy needs no second command.
pub fn consent() -> (Key, Json) {
    let key = Key::new(ConfigKey::Upgraded.name()).expect("a short name");
    (key, Json::new(&Release::CURRENT.number().to_string()).expect("a number"))
}

/// Returns whether an operator has raised the version to that of this build.
pub fn has_consent(configuration: &Configuration) -> bool {
    let entry = configuration.get(ConfigKey::Upgraded.name());
    let number = entry.and_then(|entry| entry.value.as_str().parse::<u64>().ok());
    number.is_some_and(|number| number >= Release::CURRENT.number())
}
