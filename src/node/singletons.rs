//! The singletons that are registered with a node's builder. The node requests them once it is ready, and again if the
//! cluster gives one up.
//!
//! ```text
//!  ready ─▶ start ─ Ok ─▶ listen ─ given up ─▶ wait ─▶ start
//!             └ failed ─▶ wait, twice as long each time ─┘     terminated or ignored ─▶ end
//! ```

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::Instant;
use tumen_actors::names::NameFailure;
use tumen_core::names::directory::DirectoryEvent;
use tumen_core::names::{FencingToken, Name, Reason, Spec};

use super::handle::Node;
use crate::audit;
use crate::error::Error;

/// Delay after the first failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Maximum delay.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// A singleton that the cluster should run.
#[derive(Clone, Debug)]
pub(super) struct Singleton {
    pub(super) name: Name,
    pub(super) spec: Spec,
}

/// Keeps the singleton running. Returns when it was terminated or the node has ended.
pub(super) async fn keep_running(node: Node, singleton: Singleton) {
    if node.ready().await.is_ok() {
        tokio::select! {
            biased;
            () = request_start(&node, &singleton) => {}
            _ = node.ended() => {}
        }
    }
}

async fn request_start(node: &Node, Singleton { name, spec }: &Singleton) {
    let mut wait = RETRY_DELAY;
    loop {
        let mut events = node.names().events();
        let started = node.start_named(name, spec.clone(), bytes::Bytes::new()).await;
        audit::record_program_call(node.name(), &format!("start singleton {name}"), &started);
        match started {
            Ok(found) => {
                let begun = Instant::now();
                let Some(reason) = wait_until_lost(node, &mut events, name, found.fence).await else {
                    return;
                };
                tracing::warn!(%name, %reason, retry_in = ?wait, "singleton given up by the cluster, this node requests it again");
                if begun.elapsed() > RETRY_DELAY_MAX {
                    wait = RETRY_DELAY;
                }
            }
            Err(Error::Name(NameFailure::Ignored)) => {
                return tracing::info!(%name, "singleton decided not to run");
            }
            Err(_) if runs_with_other_arguments(node, name, spec) => {
                tracing::warn!(
                    %name,
                    "singleton keeps the arguments of its first start; terminate it, and this node starts it with the new ones"
                );
                while runs_with_other_arguments(node, name, spec) {
                    tumen_actors::upkeep::sleep(RETRY_DELAY).await;
                }
                continue;
            }
            Err(why) => {
                tracing::warn!(%name, %why, retry_in = ?wait, "singleton not started, this node requests it again");
            }
        }
        tokio::time::sleep(wait).await;
        wait = (2 * wait).min(RETRY_DELAY_MAX);
    }
}

fn runs_with_other_arguments(node: &Node, name: &Name, spec: &Spec) -> bool {
    node.child(name).is_some_and(|child| child.spec.kind == spec.kind && child.spec.args != spec.args)
}

/// Waits until the cluster has given the singleton up and returns the reason. Returns `None` if it was terminated, if it is
/// not to run, or if the reason is not known.
async fn wait_until_lost(
    node: &Node,
    events: &mut broadcast::Receiver<Arc<DirectoryEvent>>,
    singleton: &Name,
    since: FencingToken,
) -> Option<Reason> {
    loop {
        match events.recv().await {
            Ok(event) => match &*event {
                // The next cluster has its own numbers and may use the name for something else.
                DirectoryEvent::Unregistered { name, reason: reason @ Reason::Dropped, .. }
                    if name == singleton =>
                {
                    return Some(reason.clone());
                }
                DirectoryEvent::Unregistered { name, number, reason, will_restart: false, .. }
                    if name == singleton && *number >= since =>
                {
                    let is_intended = matches!(reason, Reason::Normal | Reason::Ignored);
                    return (!is_intended).then(|| reason.clone());
                }
                DirectoryEvent::Registered { .. }
                | DirectoryEvent::Updated { .. }
                | DirectoryEvent::Unregistered { .. } => {}
            },
            // The reason was missed. The singleton may have been terminated, which is final, so it must not be started
            // again.
            Err(RecvError::Lagged(_)) if node.child(singleton).is_none() => return None,
            Err(RecvError::Lagged(_)) => {}
            Err(RecvError::Closed) => return None,
        }
    }
}
