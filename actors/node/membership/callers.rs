//! Callers: members that only send requests. They have no data, no vote and no children, and never bootstrap a cluster.

use std::sync::Arc;

use tumen_core::ids::{ClusterId, NodeBoot, Version};

use super::bootstrap;
use crate::names::children::child::ChildKinds;
use crate::names::registry::reclaim::PreviousChildren;
use crate::node::configuration::settings::Settings;
use crate::node::lifecycle::StartError;
use crate::node::parts::NodeParts;
use crate::opaque::Opaque;
use crate::store::FILE_NAME;

/// Removes from a caller's settings what it doesn't use, so that it can share program and configuration with the others.
pub(crate) fn restrict(settings: Settings) -> Result<Settings, StartError> {
    if !settings.is_caller {
        return Ok(settings);
    }
    if let Some(dir) = settings.data_dir.as_ref().filter(|dir| dir.join(FILE_NAME).exists()) {
        return Err(StartError::Store(format!(
            "{} has the data of a node, which a caller would withhold from its cluster; nothing changed; start the node \
             without `caller` and run `tumen drain --leave`, then start the caller without `data_dir`",
            dir.display()
        )));
    }
    Ok(Settings {
        weight: 0,
        may_bootstrap: false,
        groups: Vec::new(),
        data_dir: None,
        simulated_disk: None,
        child_kinds: ChildKinds::default(),
        ..settings
    })
}

/// Returns whether this node may listen to the leader of a cluster. A caller whose own cluster is gone leaves it for that
/// one, as after a restart of all nodes without disks: it has nothing to lose.
pub(crate) fn accept_leader(parts: &Arc<Opaque<NodeParts>>, leader: &NodeBoot, cluster: ClusterId) -> bool {
    let lease_guard = &parts.runtime.lease_guard;
    if !parts.identity.info.is_caller() || parts.identity.each_side_serves() || lease_guard.is_leaving() {
        return true;
    }
    let Some(ours) = parts.view.snapshots.newest().filter(|it| it.cluster != cluster && it.names(&parts.id))
    else {
        return true;
    };

    if lease_guard.is_open() && ours.servers().any(|member| parts.view.peers.is_connected(member.id())) {
        // The leader announces itself again in the next session.
        parts.transport.disconnect(leader);
        return false;
    }

    if lease_guard.force_leaving() {
        tracing::warn!(ours = %ours.cluster, theirs = %cluster, "cluster was bootstrapped again, this caller joins it");
        parts.identity.client_writes.force_leaving();
        parts.view.forget_leader();
        let node = Arc::clone(parts);
        parts.lifecycle.spawn(async move {
            bootstrap::leave_cluster(&node, ours.cluster, PreviousChildren::Claimed).await;
            node.view.allow_rejoin(ours.cluster, Version::ZERO);
        });
    }
    true
}
