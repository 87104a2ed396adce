//! The setting `min-replicas`: the [floor of the write quorum](tumen_core::cluster::floor).

use std::time::Duration;

use tumen_core::GroupId;
use tumen_core::cluster::coordinator::AskError;
use tumen_core::cluster::feature::Feature;
use tumen_core::cluster::floor::{self, Floor};

use super::admin::Admin;
use super::cluster_settings::SettingChanged;
use crate::audit;
use crate::error::Result;

/// Maximum time until a majority has the setting.
const STORE_WITHIN: Duration = Duration::from_secs(5);

impl Admin<'_> {
    /// Returns the floor of the write quorum: see [`Admin::set_min_replicas`]. It is 1 before this node knows a snapshot.
    pub fn min_replicas(self) -> u32 {
        self.node.snapshot().map_or(1, |snapshot| self.floor().in_group(&snapshot, GroupId::Users))
    }

    /// Sets the floor of the write quorum. If nodes fail or stop, a partition stalls instead of acknowledging writes on fewer
    /// replicas. `None` restores the default: 2 in `strong` with three or more replicas, otherwise 1.
    ///
    /// A partition that has fewer replicas already continues, and keeps the floor once it has reached it. An operator also
    /// passes the floor by a lower replication, by draining nodes that leave, and by [`Admin::accept_loss`].
    ///
    /// # Errors
    /// Nothing changed: the number is zero or above a majority of the replicas, it is above 1 in `async`, a member is
    /// too old for this setting, or the voters have no majority. Repeating the call is safe.
    pub async fn set_min_replicas(self, replicas: Option<u32>) -> Result<SettingChanged> {
        let done = self.store_floor(replicas).await;
        let value = replicas.map_or_else(|| floor::DEFAULT.to_owned(), |replicas| replicas.to_string());
        audit::record_program_call(
            self.node.name(),
            &format!("set cluster setting {} {value}", floor::SETTING),
            &done,
        );
        done
    }

    async fn store_floor(self, replicas: Option<u32>) -> Result<SettingChanged> {
        let snapshot = self.node.snapshot().ok_or(AskError::NoPlan)?;
        if let Some(replicas) = replicas {
            floor::validate(&snapshot, replicas).map_err(AskError::from)?;
        }
        // An older primary keeps no floor. Lowering it must work during an upgrade too.
        let older = snapshot.members_without(Feature::Repairs);
        if replicas > Some(1) && !older.is_empty() {
            return Err(AskError::OlderNodes(older).into());
        }
        let changed = self.floor().setting() != replicas;
        self.node.runtime().configure_reserved(floor::key(), floor::value(replicas), STORE_WITHIN).await?;
        Ok(SettingChanged { version: snapshot.version, changed })
    }

    fn floor(self) -> Floor {
        Floor::of(self.node.runtime().configuration().view().configuration())
    }
}
