//! Reports a declared singleton that was terminated. It stays stopped until an operator or a restarted node starts it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tumen_actors::maintenance_timer;
use tumen_actors::names::children::child::actor_name;
use tumen_actors::supervision::Reported;
use tumen_core::names::children::jobs::JobForm;
use tumen_core::supervision::Trouble;

use super::REVIEW_EVERY;
use crate::node::children::declarations::Singleton;
use crate::node::handle::Node;

/// Returns when this node should request the singleton again.
pub(super) async fn wait_for_restart(node: &Node, singleton: &Singleton) {
    let table = node.names().table();
    let is_wanted = Arc::new(AtomicBool::new(false));
    let mut reported = None;
    while !is_wanted.load(Ordering::Relaxed) {
        // No operator has stopped a job whose form another node has replaced.
        if table.job(&singleton.name).is_some_and(|job| job.form == JobForm::Sharded) {
            return;
        }
        maintenance_timer::pause(REVIEW_EVERY).await;

        if table.claim(&singleton.name).is_some() || !table.later_names(&singleton.name).is_empty() {
            reported = None;
        } else if reported.is_none() {
            reported = Some(report(node, singleton, Arc::clone(&is_wanted)));
        }
    }
}

fn report(node: &Node, Singleton { name, spec, .. }: &Singleton, is_wanted: Arc<AtomicBool>) -> Reported {
    let detail = format!(
        "it starts again when a node restarts; `tumen actors restart child {name}` starts it now, without its previous \
         saved state"
    );
    let actor_tracker = node.runtime().lease_guard().actor_tracker();
    let reported = actor_tracker.report(actor_name(name, spec), Trouble::Stopped, detail);
    reported.on_restart(move || is_wanted.store(true, Ordering::Relaxed))
}
