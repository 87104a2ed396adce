//! Returns a running cluster to a former copy.
//!
//! ```text
//!  pass the record to a successor without nodes ─▶ all permits end ─▶ preserve the copy ─▶ store the former one, as the
//!  successor's ─▶ the record expires ─▶ a node takes over, and adopts that copy
//! ```
//!
//! So the cluster changes as in any takeover. If this node fails halfway, the takeover finds the unchanged copy.

use std::sync::Arc;

use tumen_core::cluster::arbiter::Record;

use super::super::collect_facts;
use crate::node::arbiter::cluster_copy::{CopyClient, CopyFailure, Form, Overwrite};
use crate::node::arbiter::record::Arbitration;
use crate::node::parts::NodeParts;
use crate::opaque::Opaque;
use crate::task;

/// Why a cluster has not returned to a former copy.
#[derive(Debug, thiserror::Error)]
pub enum NotReverted {
    /// The node keeps no copy, or the place has no former one. Nothing changed.
    #[error("the arbiter has no former copy in that place; see `tumen cluster former-copies`")]
    NotFound,
    /// Nothing changed.
    #[error("{0}; nothing changed")]
    Rejected(String),
    /// The cluster may pause, and may then continue with either copy.
    #[error(
        "{0}; the cluster may pause for two to three windows of the arbiter; then check which children it has"
    )]
    Failed(String),
}

/// Replaces the children, the metadata and the configuration by the former copy in this place. The present ones become a
/// former copy themselves.
pub(crate) async fn revert(parts: Arc<Opaque<NodeParts>>, place: usize) -> Result<(), NotReverted> {
    // The cluster pauses from the first step on, so the others follow even if the caller gives up.
    let reverting = task::spawn(async move {
        let arbitration = parts.arbitration.as_ref().ok_or(NotReverted::NotFound)?;
        let copy_client = arbitration.copy_client.as_ref().ok_or(NotReverted::NotFound)?;
        run(&parts, arbitration, copy_client, place).await
    });
    reverting.await.map_err(|err| NotReverted::Failed(err.to_string()))?
}

async fn run(
    parts: &NodeParts,
    arbitration: &Arbitration,
    copy_client: &CopyClient,
    place: usize,
) -> Result<(), NotReverted> {
    let store = &copy_client.store;
    let former = store
        .read_former(place)
        .await
        .map_err(|err| NotReverted::Rejected(format!("the copy was not read: {err}")))?;
    let former = former.ok_or(NotReverted::NotFound)?;
    let record = abdicate(parts, arbitration).await?;
    tracing::warn!(place, "operator ordered the return to a former copy, the cluster pauses");
    tokio::time::sleep(parts.runtime.lease.config().with_drift(record.window / 2)).await;

    let failed = |err: CopyFailure| NotReverted::Failed(format!("the copy was not replaced: {err}"));
    let fetched = store.read().await.map_err(failed)?;
    if let Some(present) = fetched.copy.clone() {
        store.preserve(present, fetched.time().unwrap_or_default()).await.map_err(failed)?;
    }

    // The record is checked after the read. A takeover that follows changes the copy's version.
    let latest = store.read().await.map_err(failed)?;
    let is_unclaimed = arbitration.state.lock().watch.stored() == Some(&record);
    if !is_unclaimed || latest.copy != fetched.copy {
        return Err(failed(CopyFailure::Outrun));
    }
    let next = former.adopted_by(record.holder);
    store
        .replace(latest, next, record.time, Form::Whole, Overwrite::Replacement)
        .await
        .map(drop)
        .map_err(failed)
}

async fn abdicate(parts: &NodeParts, arbitration: &Arbitration) -> Result<Record, NotReverted> {
    let rejected = |reason: &str| NotReverted::Rejected(reason.to_owned());
    let mut store = arbitration.store.lock().await;
    arbitration.read(&parts.clock, &mut store).await.map_err(|err| rejected(&err.to_string()))?;

    let local = collect_facts(parts, arbitration);
    if local.has_data && !local.may_lose_data {
        return Err(rejected(
            "the return is a takeover, which a cluster with entities or replicated state allows only with `arbiter_may_lose_data`",
        ));
    }
    let record = arbitration
        .state
        .lock()
        .watch
        .abdication(&local)
        .filter(|it| it.is_binding && it.copy_status.is_valid);
    let record = record.ok_or_else(|| {
        rejected("the cluster must be serving, and all its nodes must have kept the copy for a window")
    })?;

    // The write gives no permit, because no node belongs to that successor.
    if !store.swap(&record).await.map_err(|err| NotReverted::Failed(err.to_string()))? {
        return Err(rejected("another node has just written the arbiter's record; retry"));
    }
    arbitration.read(&parts.clock, &mut store).await.map_err(|err| NotReverted::Failed(err.to_string()))?;
    Ok(record)
}
