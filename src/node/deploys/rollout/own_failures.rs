//! Names this node in health while children that run on other nodes don't start on it.

use std::time::Duration;

use tumen_actors::maintenance_timer;
use tumen_actors::names::children::child::actor_name;
use tumen_actors::supervision::Reported;
use tumen_actors::supervision::own_starts::{Family, Starts};
use tumen_core::ids::Kind;
use tumen_core::names::children::start_log::FailedStart;
use tumen_core::supervision::Trouble;

use super::trials::running_in;
use crate::node::Node;

const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Runs for as long as the node.
pub(crate) async fn report_own_failures(node: Node) {
    let mut reported: Vec<Reported> = Vec::new();
    loop {
        maintenance_timer::pause(CHECK_EVERY).await;
        let unfit = node.names().table().start_log().unfit_kinds(node.id());

        // The previous reports are dropped last, so that the problems keep their age.
        let next =
            unfit.iter().filter(|kind| misses_share(&node, kind)).filter_map(|kind| report(&node, kind));
        let next = next.collect();
        drop(std::mem::replace(&mut reported, next));
    }
}

/// Returns whether it matters that this node is unfit for a kind. It doesn't for an only child, which has to run somewhere, or for
/// a kind that has worked here and that no rebalance moves.
fn misses_share(node: &Node, kind: &Kind) -> bool {
    let Some(FailedStart { child, .. }) = failed_start(node, kind) else { return false };
    let family = Family::of(kind, &child);
    let config = node.config();
    let is_rebalanced = matches!(family, Family::Set(_))
        || config.rebalance_children_after.is_some()
        || config.rebalance_by_load;
    (is_rebalanced || !has_worked_here(node, &family)) && running_in(node, &family, 2, |_, _| true).len() > 1
}

/// Reports the last failure of a kind for which this node is unfit, if that child runs on another node.
pub(super) fn report(node: &Node, kind: &Kind) -> Option<Reported> {
    let FailedStart { child, error } = failed_start(node, kind)?;
    let child = node.name_client().child_info(&child)?;
    let host = &child.stage.holder()?.node.node;

    let here = node.name();
    let problem = match has_worked_here(node, &Family::of(kind, &child.name)) {
        true => format!("its last start on {here} has failed, so no rebalance moves its kind there"),
        false => format!("none like it has started on {here}"),
    };
    let actor_tracker = node.runtime().lease_guard().actor_tracker();
    let detail = format!("it runs on {host}, but {problem}: {error}");
    let reported = actor_tracker.report(actor_name(&child.name, &child.spec), Trouble::FailsToStart, detail);

    let mover = node.names().mover().clone();
    let here = node.id().clone();
    let name = child.name;
    Some(reported.on_restart(move || {
        mover.move_to(&name, here.clone());
    }))
}

fn failed_start(node: &Node, kind: &Kind) -> Option<FailedStart> {
    node.names().table().start_log().unfit(kind, node.id()).cloned()
}

fn has_worked_here(node: &Node, family: &Family) -> bool {
    let own_starts = node.runtime().lease_guard().actor_tracker().own_starts();
    matches!(own_starts.of(family), Some(Starts::Succeeded))
}
