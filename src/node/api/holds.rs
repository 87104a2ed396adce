//! Lets operators pause and resume effects and other background work.

use tumen_core::ConfigVersion;
use tumen_core::cluster::backup::restore::Note;

use super::admin::Admin;
use crate::error::{Error, Result};

impl Admin<'_> {
    /// Pauses all effects until you call [`Self::release_effects`]. No new attempt starts, even after a restart or a
    /// restore. Running attempts finish, and handlers can keep queueing effects until their backlogs are full.
    ///
    /// # Errors
    /// The cluster has no leader, or a partition has not confirmed
    /// the pause. Retry the call.
    pub async fn hold_effects(&self) -> Result<()> {
        self.write_hold(&[(Note::ProjectionsReleased, false), (Note::EffectsHeld, true)]).await
    }

    /// Pauses all background work, for example for a restore drill. No effect, projection, schedule, timer or task
    /// starts until you call [`Admin::release_effects`]. Calls and sent (durable) messages are still handled.
    ///
    /// # Errors
    /// As [`Admin::hold_effects`].
    pub async fn hold_all_work(&self) -> Result<()> {
        // The hold of effects comes last, because each log marks its version for later primaries.
        self.write_hold(&[
            (Note::ProjectionsReleased, false),
            (Note::WorkHeld, true),
            (Note::EffectsHeld, true),
        ])
        .await
    }

    /// Resumes the projections. All other paused work stays paused.
    ///
    /// # Errors
    /// As [`Admin::hold_all_work`].
    pub async fn release_projections(&self) -> Result<()> {
        self.write_hold(&[(Note::ProjectionsReleased, true)]).await
    }

    /// Resumes the work that [`Self::hold_effects`] has paused.
    ///
    /// # Errors
    /// The cluster has no leader, or a partition has not confirmed that it has resumed. Retry the call.
    pub async fn release_effects(&self) -> Result<()> {
        self.write_hold(&[
            (Note::EffectsHeld, false),
            (Note::WorkHeld, false),
            (Note::ProjectionsReleased, false),
        ])
        .await
    }

    /// Returns whether effects are [held](Self::hold_effects) (paused), as far as this node knows.
    pub fn are_effects_held(&self) -> bool {
        self.node.runtime().lease_guard().restore_pause().effects_hold().is_some()
    }

    /// Sets or deletes these notes, in this order.
    async fn write_hold(&self, notes: &[(Note, bool)]) -> Result<()> {
        let restores = self.node.restores();
        let mut version = ConfigVersion::ZERO;
        for (note, is_set) in notes {
            version = restores.write_note(*note, is_set.then_some("true")).await?;
        }
        self.node.restores().confirm_everywhere(version).await.map_err(|err| {
            Error::failed(format!(
                "the order is stored, but a partition has not confirmed it ({}); repeat it",
                err.code()
            ))
        })
    }
}
