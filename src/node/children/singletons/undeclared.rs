//! Names the singletons in health that still run although no member declares them.

use std::collections::BTreeMap;
use std::time::Duration;

use tumen_actors::maintenance_timer;
use tumen_actors::names::children::child::actor_name;
use tumen_actors::supervision::Reported;
use tumen_core::names::{Name, directories};
use tumen_core::supervision::Trouble;

use crate::node::handle::Node;

/// A singleton is reported if no member declares it at two checks in a row.
const CHECK_EVERY: Duration = Duration::from_secs(2);

/// Keeps the singletons that no member declares any more in the cluster's health. Runs for as long as the node.
pub(crate) async fn report_undeclared(node: Node) {
    let mut found: BTreeMap<Name, Option<Reported>> = BTreeMap::new();
    loop {
        maintenance_timer::pause(CHECK_EVERY).await;
        let before = std::mem::take(&mut found);
        for name in declared_by_others(&node) {
            if node.inquiries().declarations.none_declares(&name).await {
                let reported = if before.contains_key(&name) { report(&node, &name) } else { None };
                found.insert(name, reported);
            }
        }
    }
}

/// Returns the singletons of other builders in the directories that this node leads.
fn declared_by_others(node: &Node) -> Vec<Name> {
    let Some(snapshot) = node.snapshot() else { return Vec::new() };
    let led =
        directories().filter(|id| snapshot.primary_of(*id).is_some_and(|(primary, _)| primary == node.id()));
    led.flat_map(|id| node.names().table().declarations(id))
        .filter(|it| it.renamed_to.is_none() && !node.inquiries().declarations.is_own(&it.name))
        .map(|it| it.name)
        .collect()
}

fn report(node: &Node, name: &Name) -> Option<Reported> {
    let child = node.name_client().child_info(name)?;
    let detail = if node.names().trees().has_saved_state_below(name) {
        "it is kept, and can't be renamed, because the children that it owns have saved state".to_owned()
    } else if node.names().table().job(name).is_some() {
        format!("this job is kept; `tumen jobs remove {name}` deletes it with its history and saved state")
    } else {
        format!("it is kept; `tumen singletons stop {name}` deletes it with its schedules and saved state")
    };
    Some(node.runtime().lease_guard().actor_tracker().report(
        actor_name(name, &child.spec),
        Trouble::Undeclared,
        detail,
    ))
}
