//! Shows that workers start in a new release. That takes a partition, and a busy one stays on its node for a while.

use std::time::Duration;

use tokio::time::Instant;
use tumen_core::NodeBoot;
use tumen_core::cluster::deploys::programs::Programs;
use tumen_core::cluster::membership::member::Member;
use tumen_core::cluster::membership::start_marks::Mark;
use tumen_core::cluster::placement::coordinator::RebalancePolicy;

use super::trials::with_same_release;
use crate::node::deploys::rollout_blockers::{Evidence, RolloutBlocker, eldest, led_by, up_members};
use crate::node::handle::Node;

/// A partition waits 5 minutes for its streams. One with endless later replies never comes, and the deploy must not wait for ever.
const ARRIVES_WITHIN: Duration = Duration::from_secs(360);

/// Returns an obstacle while this node is due a partition, and no node with its release has one.
pub(super) async fn awaited_partition(node: &Node, probed_at: Instant) -> Option<RolloutBlocker> {
    let snapshot = node.snapshot()?;
    let me = node.runtime().info();
    let hosts: Vec<&Member> = up_members(&snapshot).filter(|member| member.info.weight > 0).collect();
    let total_weight: u64 = hosts.iter().map(|member| u64::from(member.info.weight)).sum();
    let is_due = node.config().rebalance == RebalancePolicy::Auto
        && u64::from(snapshot.users().spec.partitions) * u64::from(me.weight) >= total_weight
        && hosts.iter().any(|host| host.id() == node.id())
        && !Programs::differ(&snapshot.members);
    let leads = |host: &NodeBoot| !led_by(&snapshot, host).is_empty();
    if !me.shows(Mark::StartsCanFail) || !is_due || leads(node.id()) || probed_at.elapsed() >= ARRIVES_WITHIN
    {
        return None;
    }

    let oldest = eldest(hosts.iter().copied())?;
    let alike = with_same_release(node, &hosts).await.unwrap_or_default();
    if alike.into_iter().any(|host| host == oldest || leads(host)) {
        return None;
    }

    let text = "no worker has started in this release yet, because its first partition has not arrived; if that partition is \
                busy, wait or run `tumen partition move PARTITION --to NODE`";
    Some(RolloutBlocker { text: text.to_owned(), is_of_release: true, evidence: Evidence::Nothing })
}
