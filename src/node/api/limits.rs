//! An operator's settings for overload.

use std::time::Duration;

use tumen_actors::node::ConfigFailure;
use tumen_core::cluster::shedding::Shedding;

use super::admin::Admin;
use crate::audit;
use crate::error::Result;

/// Maximum time until a majority has a setting.
const STORE_WITHIN: Duration = Duration::from_secs(5);

/// # Limits
impl Admin<'_> {
    /// Turns load shedding on or off, for one kind of actor or for the whole cluster. A kind sheds only if both switches
    /// are on. Without shedding a call waits until its deadline, and only a full queue refuses it.
    ///
    /// # Errors
    /// The voters have no majority. Repeating the call is safe.
    pub async fn set_shedding(self, kind: Option<&str>, is_on: bool) -> Result<()> {
        let done = self.store_shedding(kind, is_on).await;
        let state = if is_on { "on" } else { "off" };
        let what = format!("turn shedding {state} for {}", kind.unwrap_or("all kinds"));
        audit::record_program_call(self.node.name(), &what, &done);
        done
    }

    async fn store_shedding(self, kind: Option<&str>, is_on: bool) -> Result<()> {
        let (key, value) = Shedding::entry(kind, is_on).map_err(ConfigFailure::from)?;
        self.node.runtime().configure_reserved(key, value, STORE_WITHIN).await?;
        Ok(())
    }
}
