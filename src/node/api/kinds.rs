//! The data of kinds that a deploy has removed.

use super::admin::Admin;
use crate::audit;
use crate::error::Result;
use crate::node::deploys::removed_kinds;

/// # Removed kinds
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
}
