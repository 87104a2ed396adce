//! What the cluster can lose, and whether it can lose certain nodes.

use tumen_core::NodeName;
use tumen_core::cluster::health::margin::{Margin, StopCheck};
use tumen_core::cluster::placement::coordinator::AskError;

use super::admin::Admin;
use crate::error::{Error, Result};

/// # The margin
impl Admin<'_> {
    /// Returns the cluster's margin: how many nodes and zones can fail while the cluster continues to serve
    /// everything.
    ///
    /// ```no_run
    /// # async fn f(node: tumen::Node) -> tumen::Result<()> {
    /// let margin = node.admin().margin().await?;
    /// assert!(margin.survives.zones >= 1, "the cluster {}", margin.message);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// This node can't reach a leader.
    pub async fn margin(self) -> Result<Margin> {
        self.node.margins().margin().await
    }

    /// Returns what would become unavailable or be lost if these nodes all stopped now, without a handover. This method
    /// changes nothing.
    ///
    /// ```no_run
    /// # async fn f(node: tumen::Node) -> tumen::Result<()> {
    /// let check = node.admin().ok_to_stop(&[node.name().clone()]).await?;
    /// if check.ok {
    ///     node.stop().await;
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// No member has one of these names. Otherwise as [`Admin::margin`].
    pub async fn ok_to_stop(self, nodes: &[NodeName]) -> Result<StopCheck> {
        let snapshot = self.node.cluster().require_snapshot()?;
        if let Some(stranger) = nodes.iter().find(|node| snapshot.member(node.as_str()).is_none()) {
            return Err(AskError::NoSuchNode(stranger.clone()).into());
        }
        self.node.margins().without(nodes.to_vec()).await
    }

    /// Like [`Admin::ok_to_stop`], for all nodes in a zone. Nodes without a zone are included, because they may be in
    /// this zone.
    ///
    /// # Errors
    /// No member is in this zone. Otherwise as [`Admin::margin`].
    pub async fn ok_to_stop_zone(self, zone: &str) -> Result<StopCheck> {
        let snapshot = self.node.cluster().require_snapshot()?;
        let possible =
            snapshot.servers().filter(|it| it.info.zone.as_ref().is_none_or(|own| *own.0 == *zone));
        let possible: Vec<_> = possible.collect();
        if possible.iter().all(|member| member.info.zone.is_none()) {
            return Err(Error::NotFound(format!(
                "no member is in the zone {zone:?}; `tumen nodes` lists the zones"
            )));
        }

        let nodes = possible.iter().map(|member| member.name().clone()).collect();
        self.node.margins().without(nodes).await
    }
}
