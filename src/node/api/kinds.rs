//! The data that a deploy has left behind: that of removed kinds, and of removed fields.

use super::admin::Admin;
use crate::audit;
use crate::error::Result;
use crate::node::deploys::removed_kinds;
use crate::node::deploys::rewrites;
use crate::stored_state::rewriting::Unknown;

/// # Removed kinds and fields
impl Admin<'_> {
    /// Permanently deletes the stored data of an entity or a replicated worker that no member declares any more. Until
    /// then, the health check reports that data as `kind_undeclared`.
    ///
    /// ```no_run
    /// # async fn f(node: tumen::Node) -> tumen::Result<()> {
    /// node.admin().delete_kind("account").await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// If a member declares the kind, the kind has no data, or a restore is unfinished, nothing changed. Entities can
    /// be deleted only while the program registers some kind of entity. If a partition doesn't accept writes, some of
    /// the data may already have been deleted, so retry the call.
    pub async fn delete_kind(self, kind: &str) -> Result<()> {
        let deleted = removed_kinds::delete(self.node, kind).await;
        audit::record_program_call(
            self.node.name(),
            &format!("delete the data of the kind {kind}"),
            &deleted,
        );
        deleted
    }

    /// Writes all stored values of an entity or a replicated worker again, while calls continue. That erases the fields
    /// with `#[serde(skip_serializing)]` from states and items, and migrates states with an older `STATE_VERSION`. Events,
    /// sent messages and schedules stay as they are. No hook of an entity runs.
    ///
    /// Returns the number of entities, or of the worker's partitions. The previous values stay in the nodes' files until
    /// `tumen purge`.
    ///
    /// ```no_run
    /// # async fn f(node: tumen::Node) -> tumen::Result<()> {
    /// node.admin().rewrite_kind("account", tumen::cluster::Unknown::Keep).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// If the program has no such kind, the cluster's version is below 0.3.0, or a deploy or a restore is unfinished,
    /// nothing changed. After any other error, some values may be rewritten. It is safe to call the method again.
    pub async fn rewrite_kind(self, kind: &str, unknown: Unknown) -> Result<u64> {
        let rewritten = rewrites::rewrite(self.node, kind, unknown).await;
        audit::record_program_call(
            self.node.name(),
            &format!("rewrite the data of the kind {kind}"),
            &rewritten,
        );
        rewritten
    }
}
