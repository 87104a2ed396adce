//! Finds upgraded nodes that reject each other, because each has generated a cookie of its own.
//!
//! Nodes of 0.1.14 need no generated cookie, and relay between such nodes. So the cluster works until its last old node stops.

use tumen_actors::node::Runtime;
use tumen_core::cluster::deploys::release::Release;
use tumen_core::cluster::membership::member::Member;

use super::rollout_blockers::up_members;

/// Returns why the next old node must not stop. Only for a node whose cookie is generated.
pub(crate) fn unconnected_upgraded_node(runtime: &Runtime) -> Option<String> {
    let snapshot = runtime.snapshots().newest()?;
    let is_upgraded = |member: &Member| member.info.release() >= Release::V0_2_0;
    if up_members(&snapshot).all(is_upgraded) {
        return None;
    }

    let sessions = runtime.transport().direct_sessions();
    let is_connected =
        |member: &Member| member.id() == runtime.id() || sessions.iter().any(|it| it.peer == *member.id());
    let other = up_members(&snapshot).find(|member| is_upgraded(member) && !is_connected(member))?.name();
    Some(format!(
        "this node has no connection of its own to {other}, so the next node must not stop; if the two nodes run as different \
         users or with different home directories, copy the file ~/.local/state/tumen/cookie from {other} to this node, and \
         restart this node"
    ))
}
