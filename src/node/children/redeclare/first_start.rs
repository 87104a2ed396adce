//! Delays the start of a child whose declaration is about to change.
//!
//! After all nodes were replaced, the directories start their children before any node has compared the declarations.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tumen_actors::names::children::child::{ChildFactory, ChildStartInfo, FactoryError};
use tumen_core::names::children::shards;
use tumen_core::names::{ChildStatus, Name};

use super::DeclaredTarget;
use crate::node::application::NodeCell;
use crate::node::children::child_kind::ChildKind;
use crate::node::handle::Node;

const CHECK_EVERY: Duration = Duration::from_millis(100);
/// Longest delay. A member that doesn't answer must not keep the child from running.
const DELAY_MAX: Duration = Duration::from_secs(10);

/// Adds the delay to the factory of a kind. The change stops the delayed instance before any of its code has run.
pub(crate) fn delay_outdated(
    kind: &ChildKind,
    subjects: &[DeclaredTarget],
    node: &NodeCell,
    start: ChildFactory,
) -> ChildFactory {
    if subjects.is_empty() {
        return start;
    }
    let subjects: Arc<[DeclaredTarget]> = subjects.into();
    let node = node.clone();
    let delay_max = DELAY_MAX.min(kind.supervision.start_limit() / 2);

    Arc::new(move |info: ChildStartInfo| {
        let subjects = Arc::clone(&subjects);
        let node = node.clone();
        let start = Arc::clone(&start);
        Box::pin(async move {
            let node = node.wait().await;
            if let Some(subject) = subject_of(node.get(), &subjects, &info.name) {
                let waiting = Box::pin(wait_for_change(node.get(), subject, &info));
                timeout(delay_max, waiting).await.unwrap_or(Ok(()))?;
            }
            start(info).await
        })
    })
}

fn subject_of<'a>(node: &Node, subjects: &'a [DeclaredTarget], child: &Name) -> Option<&'a DeclaredTarget> {
    if let Some((set, _)) = shards::set_of(child) {
        return subjects.iter().find(|it| it.is_set && it.name == set);
    }
    if let Some(singleton) = subjects.iter().find(|it| !it.is_set && it.name == *child) {
        return Some(singleton);
    }

    // A singleton that waits for its rename has no claim yet. After a rollback it runs under a later name.
    let table = node.names().table();
    let mut missing = subjects.iter().filter(|it| !it.is_set && table.claim(&it.name).is_none());
    missing.find(|it| it.former_names.contains(child) || table.later_names(&it.name).contains(child))
}

async fn wait_for_change(
    node: &Node,
    subject: &DeclaredTarget,
    info: &ChildStartInfo,
) -> Result<(), FactoryError> {
    // The change and the order to stop are one entry of the log, so the stage is read last.
    while is_about_to_change(node, subject, &info.name).await || is_stopping(node, &info.name) {
        tracing::debug!(name = %info.name, "start waits for a change of its declaration");
        if timeout(CHECK_EVERY, info.stop_signal.stopping()).await.is_ok() {
            return Err(FactoryError::Failed("it was stopped before its start".to_owned()));
        }
    }
    Ok(())
}

async fn is_about_to_change(node: &Node, subject: &DeclaredTarget, child: &Name) -> bool {
    let declarations = &node.inquiries().declarations;
    if subject.is_set || subject.name == *child {
        return subject.outdated(node).is_some()
            && subject.may_change(node)
            && declarations.may_apply_soon(&subject.key).await;
    }
    subject.may_change(node)
        && !node.names().trees().has_saved_state_below(child)
        && !declarations.some_declares(child).await
}

fn is_stopping(node: &Node, child: &Name) -> bool {
    node.name_client().child_info(child).is_some_and(|it| matches!(it.stage, ChildStatus::Stopping { .. }))
}
