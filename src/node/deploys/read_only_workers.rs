//! Finds a version whose replicated workers can't accept writes, as after a rollback with a large state.

use tumen_actors::node::Runtime;

use super::rollout_blockers::up_members;

/// Returns why a worker on this node would reject every change, if that points to this node's version.
///
/// A new version can also make the workers of the old one read-only. The nodes of the old version must then stay ready, or
/// the deploy that replaces them would stall. So this counts only while every node that started later has the same problem.
pub(crate) fn read_only_worker(runtime: &Runtime) -> Option<String> {
    let obstacle = runtime.replication().write_obstacle()?;
    let snapshot = runtime.snapshots().newest()?;
    let affected = runtime.nodes_with_read_only_workers();
    let mut later = up_members(&snapshot).filter(|it| it.info.weight > 0 && it.id().boot > runtime.id().boot);
    later
        .all(|member| affected.contains(member.id()))
        .then(|| format!("a worker can't accept writes in this version: {obstacle}"))
}
