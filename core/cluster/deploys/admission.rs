//! Decides which versions of tumen a node accepts as its peers.
//!
//! Each node stores its newest snapshot, so the decision also holds after a restart of all nodes.

use crate::cluster::deploys::release::Release;
use crate::cluster::membership::greeting::{Greeting, SettingMismatch};
use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::{ClusterId, Version};

/// What a node's newest snapshot requires of its peers. The default is that of a node without a snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Admission(Option<Known>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Known {
    cluster: ClusterId,
    version: Version,
    oldest_admitted: Release,
    has_newest_format: bool,
}

impl Admission {
    /// Handles a snapshot that was applied, or loaded from disk.
    pub fn handle_snapshot(&mut self, snapshot: &Snapshot) {
        if self.0.is_some_and(|known| known.cluster == snapshot.cluster && known.version > snapshot.version) {
            return;
        }
        self.0 = Some(Known {
            cluster: snapshot.cluster,
            version: snapshot.version,
            oldest_admitted: snapshot.cluster_version().oldest_admitted,
            has_newest_format: snapshot.records_newest_format(),
        });
    }

    pub(crate) fn has_newest_format(self) -> bool {
        self.0.is_some_and(|known| known.has_newest_format)
    }

    /// Returns whether the cluster admits nodes that are older than this release. `None` if the node knows no cluster.
    pub fn admits_before(self, release: Release) -> Option<bool> {
        self.0.map(|known| known.oldest_admitted < release)
    }

    /// Returns the cluster's version if it keeps this peer out. A member of a newer snapshot passes, because the raise
    /// may have been abandoned while this node was away.
    pub fn version_above(self, peer: &Greeting) -> Option<Release> {
        let known = self.0?;
        let is_ahead =
            peer.member_of.as_ref().is_some_and(|it| it.id == known.cluster && it.version > known.version);
        (!is_ahead && peer.info.release() < known.oldest_admitted).then_some(known.oldest_admitted)
    }

    /// Returns why the sender of `ours` rejects a peer for its version. The reason is phrased as a mismatch of settings,
    /// because every version logs those.
    pub(crate) fn rejection(self, ours: &Greeting, peer: &Greeting) -> Option<SettingMismatch> {
        if let Some(mismatch) = peer.outdated_version() {
            return Some(mismatch);
        }

        // The peer's own format doesn't matter if it will take over that of this node's cluster.
        let peer_joins = ours.would_be_joined_by(peer);
        let gets_newest_format = peer_joins && self.has_newest_format();
        if !gets_newest_format && let Some(mismatch) = peer.outdated_format() {
            return Some(mismatch);
        }

        let release = self.version_above(peer).filter(|_| peer_joins)?;
        Some(SettingMismatch {
            setting: "the version of tumen".to_owned(),
            ours: format!("{release} or later"),
            theirs: format!(
                "older (the cluster's version was raised to {release}, and can't go back; start {} with tumen \
                 {release} or later)",
                peer.info.name()
            ),
        })
    }
}
