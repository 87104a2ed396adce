//! The copy that the arbiter keeps of a cluster's children, metadata and configuration.
//!
//! ```text
//!  generation 1   a node's table ─ merge, by log position ─▶ copy
//!  takeover                                                   └─ adopt ─▶ copy of generation 2, at position zero ─▶ restore
//! ```
//!
//! The record marks the copy as valid with a key that older versions drop. So a copy is not restored after such a version has run.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::kept::Contents;
use crate::cluster::arbiter::{CopyStatus, Loss, Record};
use crate::cluster::configuration::{Configuration, ConfigurationEntry, FLOOR_KEY, Inherited, Json, Key};
use crate::cluster::recovery::lost_majority::Lineage;
use crate::encoding;
use crate::ids::{ConfigVersion, LogPosition, PartitionId};
use crate::names::directories;
use crate::reserved::ConfigKey;
use crate::time::UnixMillis;
use crate::wire::stable_hash;

/// The content of the copy. This is stored data: it never changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterCopy {
    /// The generation whose positions these are.
    pub holder: Lineage,
    /// True if the cluster has shut down gracefully, and the copy has everything that the cluster acknowledged.
    pub is_final: bool,
    /// Version of the configuration from which the values come. `None`: they don't come from the holder.
    config_version: Option<ConfigVersion>,
    config: Vec<(Key, ConfigurationEntry)>,
    /// One for each directory, by its index.
    directories: Vec<DirectoryCopy>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct DirectoryCopy {
    /// Zero: the contents don't come from the holder.
    position: LogPosition,
    contents: Arc<Contents>,
}

/// A change of one generation that a copy may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CopyPoint {
    /// A directory up to this position.
    Directory(PartitionId, LogPosition),
    /// The configuration up to this version.
    Configuration(ConfigVersion),
}

impl ClusterCopy {
    /// Creates a copy that has nothing of its generation yet.
    pub fn new(holder: Lineage) -> Self {
        let directories = directories().map(|_| DirectoryCopy::default()).collect();
        Self { holder, is_final: false, config_version: None, config: Vec::new(), directories }
    }

    /// Returns whether the configuration and all directories come from the holder.
    pub fn is_complete(&self) -> bool {
        self.config_version.is_some() && self.directories.iter().all(|it| it.position > LogPosition::ZERO)
    }

    /// Returns whether no directory comes from the holder.
    pub fn is_empty(&self) -> bool {
        self.directories.iter().all(|it| it.position == LogPosition::ZERO)
    }

    /// Returns the position of a directory's contents.
    pub fn position(&self, directory: PartitionId) -> LogPosition {
        self.directories.get(directory.index as usize).map_or(LogPosition::ZERO, |it| it.position)
    }

    /// Returns whether the copy has a change of its holder.
    pub fn has(&self, point: CopyPoint) -> bool {
        match point {
            CopyPoint::Directory(directory, position) => self.position(directory) >= position,
            CopyPoint::Configuration(version) => self.config_version >= Some(version),
        }
    }

    /// Number of children.
    pub fn child_count(&self) -> usize {
        self.directories.iter().map(|it| it.contents.child_count()).sum()
    }

    /// Identifies the holder's directories, and its configuration if the copy has that, whatever their positions are.
    pub fn digests(&self) -> Vec<u32> {
        let contents: Vec<_> = self.directories.iter().map(|it| &it.contents).collect();
        let configuration = self.config_version.map(|_| encoding::encode(&(self.holder, &self.config)));
        let encoded = std::iter::once(encoding::encode(&(self.holder, contents))).chain(configuration);
        encoded.map(|bytes| stable_hash(&bytes.expect("plain data")) as u32).collect()
    }

    /// Returns whether this copy is at least as far as another one of its generation, in all directories and in the
    /// configuration.
    pub fn covers(&self, other: &Self) -> bool {
        self.config_version >= other.config_version
            && directories().all(|id| self.position(id) >= other.position(id))
    }

    /// Applies only the deletions of a `present` copy that [covers](Self::covers) this one, for a store in which `present`
    /// doesn't fit. The result has the positions of `present`, so that no slower node brings back what was deleted.
    #[must_use]
    pub fn pruned_by(mut self, present: &Self) -> Self {
        self.config.retain(|(key, _)| present.config.binary_search_by(|(it, _)| it.cmp(key)).is_ok());
        for (stored, present) in self.directories.iter_mut().zip(&present.directories) {
            if present.position > LogPosition::ZERO {
                let contents = Arc::new(stored.contents.pruned_by(&present.contents));
                *stored = DirectoryCopy { position: present.position, contents };
            }
        }
        Self { is_final: false, config_version: present.config_version, ..self }
    }

    /// Takes the holder's directory, if it is at a later position. Returns whether the copy has to be stored again.
    pub fn update_directory(
        &mut self,
        id: PartitionId,
        position: LogPosition,
        contents: Arc<Contents>,
    ) -> bool {
        let Some(present) = self.directories.get_mut(id.index as usize) else { return false };
        if position <= present.position {
            return false;
        }

        let is_news = present.position == LogPosition::ZERO || present.contents != contents;
        *present = DirectoryCopy { position, contents };
        is_news
    }

    /// Takes the holder's configuration, if it is newer. Each [reserved key](ConfigKey) declares whether it outlives a
    /// cluster.
    pub fn update_configuration(&mut self, configuration: &Configuration) -> bool {
        let version = Some(configuration.version());
        if version <= self.config_version {
            return false;
        }

        let kept =
            configuration.under("").filter(|(key, _)| ConfigKey::carriers_of(key.as_str().as_bytes()).copy);
        self.update_config(version, kept.map(|(key, entry)| (key.clone(), entry.clone())).collect())
    }

    fn update_config(
        &mut self,
        version: Option<ConfigVersion>,
        config: Vec<(Key, ConfigurationEntry)>,
    ) -> bool {
        let is_news = self.config_version.is_none() || self.config != config;
        self.config_version = version;
        self.config = config;
        is_news
    }

    /// Takes all that is newer in another copy of the same generation. So nothing goes back, however stale that is.
    /// Returns whether this copy has to be stored again.
    pub fn merge(&mut self, other: &Self) -> bool {
        if other.holder != self.holder {
            return false;
        }

        let mut is_news = false;
        for (id, theirs) in directories().zip(&other.directories) {
            is_news |= self.update_directory(id, theirs.position, Arc::clone(&theirs.contents));
        }
        // An older version leaves out some reserved keys.
        if (other.config_version, other.config.len()) > (self.config_version, self.config.len()) {
            is_news |= self.update_config(other.config_version, other.config.clone());
        }
        is_news
    }

    /// Passes the copy to a generation that is about to begin. Its predecessors can no longer merge into it.
    #[must_use]
    pub fn adopted_by(mut self, holder: Lineage) -> Self {
        for directory in &mut self.directories {
            directory.position = LogPosition::ZERO;
        }
        Self { holder, is_final: false, config_version: None, ..self }
    }

    /// Returns the contents for an empty or outdated directory of this generation, if the copy is adopted or the record marks
    /// it as valid.
    pub fn contents_for(
        &self,
        lineage: Lineage,
        directory: PartitionId,
        copy_status: CopyStatus,
    ) -> Option<&Contents> {
        let stored = self.directories.get(directory.index as usize)?;
        let is_valid =
            self.holder == lineage && (stored.position == LogPosition::ZERO || copy_status.is_valid);
        is_valid.then_some(&*stored.contents)
    }

    /// Returns whether the copy has more of a directory than the `survivor`, which is at `position`.
    pub fn is_ahead_of(&self, survivor: Lineage, directory: PartitionId, position: LogPosition) -> bool {
        if self.holder == survivor {
            return self.position(directory) > position;
        }
        !self.holder.is_succeeded_by(&survivor)
    }

    /// Returns the configuration with which a new cluster or a survivor continues, unless its `local` configuration is
    /// as new.
    pub fn configuration_after(
        &self,
        survivor: Option<Lineage>,
        local: &Configuration,
    ) -> Option<Configuration> {
        let written = self.config.iter().map(|(_, entry)| entry.version).max();
        let version = self.config_version.max(written).unwrap_or_default();
        let is_ahead = match survivor {
            None => !self.config.is_empty(),
            Some(survivor) if survivor == self.holder => version > local.version(),
            Some(survivor) => !self.holder.is_succeeded_by(&survivor),
        };
        if !is_ahead {
            return None;
        }

        let mut entries = self.config.clone();
        let reserved =
            local.under("").filter(|(key, _)| !ConfigKey::carriers_of(key.as_str().as_bytes()).copy);
        entries.extend(reserved.map(|(key, entry)| (key.clone(), entry.clone())));
        let mut next = Configuration::default();
        next.inherit(&Inherited { version: version.max(local.version().next()), entries }).then_some(next)
    }

    /// Returns what a cluster has lost that begins with this copy, after the record `previous`.
    pub fn loss_after(&self, previous: &Record) -> Option<Loss> {
        if previous.copy_status.is_behind() {
            Some(Loss::CopyBehind)
        } else if self.is_final && self.holder == previous.holder {
            None
        } else {
            Some(Loss::LastChanges)
        }
    }
}

/// Returns the configuration with a [floor](FLOOR_KEY) above all numbers from before `time`. A directory that is restored
/// from the copy counts from its own last number, and users compare the numbers of metadata.
pub fn with_number_floor(mut configuration: Configuration, time: UnixMillis) -> Configuration {
    let version = configuration.version().next().max(ConfigVersion(time.0.saturating_mul(1000)));
    let key = Key::new(FLOOR_KEY).expect("a short key");
    let value = Json::new(&version.0.to_string()).expect("a number is JSON");
    configuration
        .inherit(&Inherited { version, entries: vec![(key, ConfigurationEntry { version, value })] });
    configuration
}
