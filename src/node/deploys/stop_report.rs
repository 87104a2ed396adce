//! The last log line of a stop, with the totals of what it has dropped, and the partitions that can't serve without the node.
//! The lines about single actors have a rate limit.

use tumen_actors::node::Runtime;
use tumen_actors::supervision::Count;

/// Maximum number of partitions that a field of the line names.
const NAMED_MAX: usize = 64;

/// What a node has dropped since its start.
#[derive(Default)]
pub(crate) struct Dropped {
    casts: u64,
    /// Handlers, hooks, tasks and effects.
    aborted: u64,
    handovers: u64,
}

impl Dropped {
    pub(crate) fn read(runtime: &Runtime) -> Self {
        let mut dropped = Self::default();
        for kind in runtime.lease_guard().actor_tracker().counts() {
            match kind.count {
                // Their handlers have received these.
                Count::DroppedCast("rejected" | "handler_failed") => {}
                Count::DroppedCast(_) => dropped.casts += kind.total,
                Count::Kill | Count::Timeout | Count::LeaseDrop => dropped.aborted += kind.total,
                Count::LostHandover => dropped.handovers += kind.total,
                _ => {}
            }
        }
        dropped
    }
}

/// Logs the end of a stop that began with the totals `before`.
pub(crate) fn log(runtime: &Runtime, before: &Dropped, aborted_connections: usize) {
    let after = Dropped::read(runtime);
    let dropped_casts = after.casts - before.casts;
    let aborted = after.aborted - before.aborted;
    let lost_handovers = after.handovers - before.handovers;

    let node = runtime.id();
    let exit = runtime.exit();
    if !exit.stalled.is_empty() || !exit.lost.is_empty() {
        let effect = if exit.lost.is_empty() { "accept no writes" } else { "are unavailable" };
        tracing::warn!(
            %node, stalled = list(&exit.stalled), lost = list(&exit.lost), dropped_casts, aborted, cut_connections = aborted_connections, lost_handovers,
            "node stopped, partitions {effect} without it; start it again with its data"
        );
    } else if dropped_casts == 0 && aborted == 0 && aborted_connections == 0 && lost_handovers == 0 {
        tracing::info!(%node, "node stopped");
    } else {
        tracing::warn!(%node, dropped_casts, aborted, cut_connections = aborted_connections, lost_handovers, "node stopped, unfinished work was dropped");
    }
}

/// Names the first partitions, and counts the others. `None`: there are none.
fn list(partitions: &[String]) -> Option<String> {
    let (named, others) = partitions.split_at(partitions.len().min(NAMED_MAX));
    let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
    (!named.is_empty()).then(|| named.join(", ") + &more)
}
