//! Adapts the factory of a kind to the singletons and shards that this node declares.
//!
//! After all nodes were replaced, the directories start their children before their primaries have compared the declarations.
//! So a start waits while its declaration is about to change. The change then stops the instance before any of its code has run.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tumen_actors::names::children::child::{ChildFactory, ChildStartInfo, FactoryError};
use tumen_core::names::children::declared::{DeclaredWork, other_names, trial};
use tumen_core::names::children::shards;
use tumen_core::names::{ChildStatus, Name};

use super::child_kind::ChildKind;
use crate::node::application::NodeCell;
use crate::node::handle::Node;

const CHECK_EVERY: Duration = Duration::from_millis(100);
/// Longest delay. A member that doesn't respond must not keep the child from running.
const DELAY_MAX: Duration = Duration::from_secs(10);

/// Returns the factory of a kind. `declares_any` is true if this node declares any singleton or set.
pub(crate) fn factory_of(kind: &ChildKind, declares_any: bool, node: &NodeCell) -> ChildFactory {
    let start = Arc::clone(&kind.start);
    let node = node.clone();
    let own_kind = kind.kind.clone();
    let accepts_args = kind.accepts_args;
    let delay_max = DELAY_MAX.min(kind.supervision.start_limit() / 2);

    Arc::new(move |mut info: ChildStartInfo| {
        let set = shards::set_of(&info.name).map(|(set, _)| set);
        if !declares_any && set.is_none() {
            return start(info);
        }

        let start = Arc::clone(&start);
        let node = node.clone();
        let own_kind = own_kind.clone();
        Box::pin(async move {
            let node = node.wait().await;
            if let Some(work) = declaration_of(node.get(), &info.name, set.as_ref()) {
                let waiting = Box::pin(wait_for_change(node.get(), work, &info));
                timeout(delay_max, waiting).await.unwrap_or(Ok(()))?;
                // This version may not be able to read the stored arguments.
                if work.spec.kind == own_kind && !accepts_args(&info.args) {
                    info.args = work.spec.args.clone();
                }
            }

            match start(info).await {
                Err(FactoryError::Ignored) if set.is_some() => Err(FactoryError::Failed(
                    "a shard can't decline to run, because its keys need an owner".to_owned(),
                )),
                started => started,
            }
        })
    })
}

fn declaration_of<'a>(node: &'a Node, child: &Name, set: Option<&Name>) -> Option<&'a DeclaredWork> {
    let own = node.declarations().own();
    if let Some(work) = own.work.get(set.unwrap_or(child)) {
        return (work.is_set() == set.is_some()).then_some(work);
    }

    // A singleton that waits for its rename has no claim yet. After a rollback it runs under a later name.
    let table = node.names().table();
    let mut missing = own.work.values().filter(|work| !work.is_set() && table.claim(&work.name).is_none());
    missing.find(|work| other_names(table, own, work).contains(child))
}

async fn wait_for_change(
    node: &Node,
    work: &DeclaredWork,
    info: &ChildStartInfo,
) -> Result<(), FactoryError> {
    let is_renamed = !work.is_set() && work.name != info.name;
    let is_about_to_change = || {
        (is_renamed || trial::is_outdated(node.names().table(), work))
            && node.declarations().expects_change(&work.name)
    };

    // The change and the order to stop are one entry of the log, so the stage is read last.
    while is_about_to_change() || is_stopping(node, &info.name) {
        tracing::debug!(name = %info.name, "start waits for a change of its declaration");
        if timeout(CHECK_EVERY, info.stop_signal.stopping()).await.is_ok() {
            return Err(FactoryError::Failed("it was stopped before its start".to_owned()));
        }
    }
    Ok(())
}

fn is_stopping(node: &Node, child: &Name) -> bool {
    node.name_client().child_info(child).is_some_and(|it| matches!(it.stage, ChildStatus::Stopping { .. }))
}
