//! Decides which versions of tumen a node accepts as its peers.
//!
//! Each node stores its newest snapshot, so the decision also holds after a restart of all nodes.

use crate::cluster::deploys::release::Release;
use crate::cluster::membership::greeting::{Greeting, SettingMismatch};
use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::{ClusterId, Version};
use crate::migrations;

/// What a node's newest snapshot requires of its peers. The default is that of a node without a snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Admission(Option<Known>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Known {
    cluster: ClusterId,
    version: Version,
    oldest_admitted: Release,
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
        });
    }

    /// Returns the release that this peer would need, if it is too old. A member of a newer snapshot passes, because the
    /// version may have changed while this node was away.
    pub fn version_above(self, peer: &Greeting) -> Option<Release> {
        let known = self.0?;
        let is_ahead =
            peer.member_of.as_ref().is_some_and(|it| it.id == known.cluster && it.version > known.version);
        // An older node would keep an unraised cluster open to nodes that can't read what this one writes.
        let required = if self.is_unraised() { Release::V0_3_0 } else { known.oldest_admitted };
        (!is_ahead && peer.info.release() < required).then_some(required)
    }

    fn is_unraised(self) -> bool {
        self.0.is_some_and(|known| known.oldest_admitted < Release::V0_2_0)
    }

    /// Returns why the sender of `ours` rejects a peer for its version. The reason is phrased as a mismatch of settings,
    /// because every version logs those.
    pub(crate) fn rejection(self, ours: &Greeting, peer: &Greeting) -> Option<SettingMismatch> {
        if peer.info.release() < Release::V0_2_0 {
            return Some(migrations::outdated_node());
        }

        let release = self.version_above(peer).filter(|_| ours.would_be_joined_by(peer))?;
        if self.is_unraised() {
            return Some(migrations::unraised_node());
        }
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
