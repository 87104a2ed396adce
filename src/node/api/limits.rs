//! An operator's settings for overload: the sizes of limits, and the switch for shedding.

use std::time::Duration;

use tumen_actors::node::ConfigFailure;
use tumen_core::cluster::configuration::shedding::Shedding;
use tumen_core::cluster::configuration::{Invalid, Json, Key};

use super::admin::Admin;
use crate::audit;
use crate::error::{Error, Result};
use crate::limits::{Limit, LimitSettings};
use crate::node::configuration::limit_settings::{self, Resized};

/// Maximum time until a majority has a setting, and until this node has it too.
const STORE_WITHIN: Duration = Duration::from_secs(5);

/// # Limits
impl Admin<'_> {
    /// Returns the sizes of the [declared limits](crate::limits), and where load shedding is turned off. [`Self::top`]
    /// reports their load.
    pub fn limits(self) -> LimitSettings {
        limit_settings::read(self.node.runtime())
    }

    /// Sets the number of permits that a limit has on each node, until you call [`Self::reset_limit`]. Without
    /// `per_tenant`, each tenant keeps the declared number. Running handlers keep their permits.
    ///
    /// ```
    /// # async fn example(node: tumen::Node) -> tumen::Result<()> {
    /// node.admin().resize_limit("db", 40, Some(10)).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// This node declares no such limit, a number is zero, or the voters have no majority. It is safe to
    /// retry the call.
    pub async fn resize_limit(self, name: &str, concurrent: u32, per_tenant: Option<u32>) -> Result<()> {
        let done = self.store_size(name, Some(Resized { concurrent, per_tenant })).await;
        audit::record_program_call(
            self.node.name(),
            &format!("resize the limit {name} to {concurrent}"),
            &done,
        );
        done
    }

    /// Resets a limit to its declared size. This also works for a limit that a deploy has removed.
    ///
    /// # Errors
    /// This node declares no such limit and no operator has set a size for it, or the voters have no
    /// majority. It is safe to retry the call.
    pub async fn reset_limit(self, name: &str) -> Result<()> {
        let done = self.store_size(name, None).await;
        audit::record_program_call(self.node.name(), &format!("reset the limit {name}"), &done);
        done
    }

    /// Turns load shedding on or off, for one kind of actor or for the whole cluster. A kind sheds load only if both
    /// switches are on. Without load shedding, a call waits until its deadline and is rejected only if the queue is
    /// full.
    ///
    /// ```
    /// # async fn example(node: tumen::Node) -> tumen::Result<()> {
    /// node.admin().set_shedding(Some("report"), false).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// This node has no such kind, or the voters have no majority. It is safe to retry the call.
    pub async fn set_shedding(self, kind: Option<&str>, is_on: bool) -> Result<()> {
        let done = self.store_shedding(kind, is_on).await;
        let state = if is_on { "on" } else { "off" };
        let what = format!("turn shedding {state} for {}", kind.unwrap_or("all kinds"));
        audit::record_program_call(self.node.name(), &what, &done);
        done
    }

    async fn store_size(self, name: &str, size: Option<Resized>) -> Result<()> {
        let is_declared = self.node.runtime().lease_guard().actor_tracker().limits().named(name).is_some();
        let resets_removed = size.is_none() && self.limits().undeclared.iter().any(|it| it == name);
        if !is_declared && !resets_removed {
            return Err(Error::NotFound(format!("there is no limit {name:?}; `tumen limits` lists them")));
        }
        if let Some(Resized { concurrent, per_tenant }) = size {
            let limit = Limit::concurrent(concurrent).per_tenant(per_tenant.unwrap_or(concurrent));
            limit.check(name).map_err(Error::invalid)?;
        }
        self.store_setting(limit_settings::entry(name, size)).await
    }

    async fn store_shedding(self, kind: Option<&str>, is_on: bool) -> Result<()> {
        if let Some(kind) = kind
            && !self.knows_kind(kind)
        {
            return Err(Error::NotFound(format!(
                "this node has no kind of actor {kind:?}; `tumen tree` lists them"
            )));
        }
        self.store_setting(Shedding::entry(kind, is_on)).await
    }

    /// A kind that a deploy has removed can still be turned on again.
    fn knows_kind(self, kind: &str) -> bool {
        self.node.entity_kinds().names().any(|own| own == kind)
            || self.node.runtime().router().has_worker_kind(kind)
            || self.node.names().child_kinds().iter().any(|own| own.as_str() == kind)
            || self.limits().shedding_off_for.iter().any(|off| off == kind)
    }

    async fn store_setting(self, entry: Result<(Key, Json), Invalid>) -> Result<()> {
        let (key, value) = entry.map_err(ConfigFailure::from)?;
        let runtime = self.node.runtime();
        let written = runtime.configure_reserved(key, value, STORE_WITHIN).await?;
        // The setting is stored, even if this node is slow to learn of it.
        let _ = tokio::time::timeout(STORE_WITHIN, runtime.configuration().reached(written.version)).await;
        Ok(())
    }
}
