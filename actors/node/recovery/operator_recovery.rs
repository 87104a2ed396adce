//! Carries out an operator's order to [recover](recovering) the cluster from this node.

use std::collections::BTreeSet;
use std::sync::Arc;

use tumen_core::ids::NodeName;

use super::recovering::{self, LIST_REPLICAS_WITHIN, NotRecovered, Recovered, listed};
use crate::node::arbiter::arbitration;
use crate::node::parts::NodeParts;
use crate::opaque::Opaque;

/// Begins the cluster's next generation with this node alone. The operator confirms with `stopped` that all unreachable
/// members are stopped. With `accepts_loss` the recovery proceeds even if another reachable node has newer data.
pub(crate) async fn recover(
    parts: &Arc<Opaque<NodeParts>>,
    stopped: &BTreeSet<NodeName>,
    accepts_loss: bool,
) -> Result<Recovered, NotRecovered> {
    let _guard = parts.raft.recovery_lock.lock().await;
    let (survey, held, mut stored) = recovering::survey_remains(parts, LIST_REPLICAS_WITHIN).await?;

    let unconfirmed: BTreeSet<NodeName> = survey.missing.difference(stopped).cloned().collect();
    if !unconfirmed.is_empty() {
        return Err(NotRecovered::Unconfirmed(unconfirmed));
    }
    let not_stopped: BTreeSet<NodeName> = stopped.difference(&survey.missing).cloned().collect();
    if !not_stopped.is_empty() {
        return Err(NotRecovered::NotStopped(not_stopped));
    }
    if !accepts_loss && let Some(node) = survey.better.clone() {
        let partitions = survey.remains.iter().filter(|one| one.better.is_some()).count();
        return Err(NotRecovered::Better { node, partitions });
    }

    let mut claim = None;
    if let Some(arbitration) = &parts.arbitration {
        claim = Some(arbitration::claim_for_operator(parts, arbitration, survey.lineage, &mut stored).await?);
    }

    tracing::warn!(stopped = %listed(stopped), accepts_loss, "operator ordered a recovery from this node");
    let recovered = recovering::begin_generation(parts, &survey, &held, stored, claim.as_ref()).await?;
    recovering::wait_until_serving(parts, recovered.lineage).await?;
    Ok(recovered)
}
