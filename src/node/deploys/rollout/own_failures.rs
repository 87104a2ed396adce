//! Names this node in health while children that run on other nodes don't start on it.

use std::time::Duration;

use tumen_actors::maintenance_timer;
use tumen_actors::names::children::child::actor_name;
use tumen_actors::supervision::Reported;
use tumen_actors::supervision::own_starts::{Family, Starts};
use tumen_core::ids::{Kind, NodeName};
use tumen_core::supervision::Trouble;

use super::trials::running_in;
use crate::node::Node;

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Time for which a failure counts. Trials and rebalances repeat their moves sooner.
const COUNTS_FOR: Duration = Duration::from_secs(660);
/// The beginning of each report. It tells them from those about a child that starts nowhere.
const RUNS_ELSEWHERE: &str = "it runs on";

/// Runs for as long as the node.
pub(crate) async fn report_own_failures(node: Node) {
    let mut reported: Vec<Reported> = Vec::new();
    loop {
        maintenance_timer::pause(CHECK_EVERY).await;
        let mut failing = node.runtime().lease_guard().actor_tracker().own_starts().failing();
        // After an outage, an only child has failed on all nodes but one.
        failing.retain(|family| running_in(&node, family, 2, |_, _| true).len() > 1);

        // The previous reports are dropped last, so that the problems keep their age.
        let next = failing.iter().filter_map(|family| report(&node, family)).collect();
        drop(std::mem::replace(&mut reported, next));
    }
}

/// Returns a test of whether a member has made such a report about a kind.
pub(crate) fn unfit_hosts(node: &Node) -> impl Fn(&NodeName, &Kind) -> bool + Send + Sync {
    let mut reports = node.admin().troubled_actors();
    reports.retain(|it| it.trouble == Trouble::FailsToStart && it.detail.starts_with(RUNS_ELSEWHERE));
    move |host: &NodeName, kind: &Kind| reports.iter().any(|it| it.node == *host && it.kind == kind.as_str())
}

/// Reports the last failure of a family that has never started here, if that child runs on another node.
pub(super) fn report(node: &Node, family: &Family) -> Option<Reported> {
    let actor_tracker = node.runtime().lease_guard().actor_tracker();
    let Starts::Failed { child, reason, at } = actor_tracker.own_starts().of(family)? else { return None };
    let child = node.name_client().child_info(&child)?;
    let host = &child.stage.holder()?.node.node;
    if at.elapsed() > COUNTS_FOR {
        return None;
    }

    let detail =
        format!("{RUNS_ELSEWHERE} {host}, but none like it has started on {}: {reason}", node.name());
    let reported = actor_tracker.report(actor_name(&child.name, &child.spec), Trouble::FailsToStart, detail);
    let mover = node.names().mover().clone();
    let here = node.id().clone();
    let name = child.name;
    Some(reported.on_restart(move || {
        mover.move_to(&name, here.clone());
    }))
}
