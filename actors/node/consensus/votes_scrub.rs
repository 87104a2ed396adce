//! Periodically checks the file with this node's votes for corruption, so that it is found while the other voters are
//! still intact.

use std::sync::Arc;
use std::time::Duration;

use super::raft_node::CurrentRaftNode;
use crate::store::StoreError;
use crate::{maintenance_timer, task};

/// Time from the node's start, which checks the file too, to the first pass.
const FIRST_AFTER: Duration = Duration::from_secs(60);
const CHECK_EVERY: Duration = Duration::from_secs(600);

/// Runs for the node's whole lifetime. Damage doesn't shut the node down, because a lone node could not start again.
pub(crate) async fn run(raft: Arc<CurrentRaftNode>) {
    if raft.data_dir.is_none() {
        return;
    }
    maintenance_timer::sleep(FIRST_AFTER).await;
    loop {
        let store = raft.store();
        match task::spawn_blocking(move || store.verify_file()).await {
            Ok(Err(StoreError::Damaged { path, reason })) => tracing::error!(
                file = %path.display(), error = reason,
                "file with the votes is damaged: run `tumen backup`, then restart this node while the other voters run"
            ),
            Ok(Ok(()) | Err(StoreError::Closed)) | Err(_) => {}
            Ok(Err(error)) => tracing::warn!(%error, "votes not scrubbed, retrying in the next pass"),
        }
        maintenance_timer::sleep(CHECK_EVERY).await;
    }
}
