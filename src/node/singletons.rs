//! The singletons that are registered with a node's builder. The node requests them once it is ready, and again if the
//! cluster loses one. Only a directory of an older version gives them up.
//!
//! ```text
//!  ready ─▶ start ─ Ok ───────────────────────────────▶ listen ─ lost ─▶ pause ─▶ start
//!             └ failed ─▶ the directory keeps trying ───┘   └ terminated or ignored ─▶ end
//! ```

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::Instant;
use tumen_actors::clock::random_u64;
use tumen_actors::names::NameFailure;
use tumen_actors::names::child::actor_name;
use tumen_core::names::directory::DirectoryEvent;
use tumen_core::names::restart_limit::is_same_child;
use tumen_core::names::{FencingToken, Name, Reason, Spec};
use tumen_core::supervision::{Supervision, Trouble};

use super::handle::Node;
use crate::audit;
use crate::error::Error;

/// Delay after the first failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Pauses between requests.
const RETRIES: Supervision = Supervision::new().pauses(RETRY_DELAY, Duration::from_secs(10));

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
    let mut failures = 0_u32;
    loop {
        let mut events = node.names().events();
        let mut trouble = None;
        let why = match request(node, name, spec).await {
            Ok(since) => {
                let begun = Instant::now();
                let Some(reason) = wait_until_lost(node, &mut events, name, since).await else {
                    return;
                };
                if begun.elapsed() > Supervision::STABLE_AFTER {
                    failures = 0;
                }
                trouble = matches!(reason, Reason::StartFailed(_) | Reason::GivenUp(_))
                    .then_some(Trouble::FailsToStart);
                reason.to_string()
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
                match why {
                    Error::Name(NameFailure::NoSuchKind { .. }) => trouble = Some(Trouble::LacksKind),
                    Error::Name(NameFailure::StartFailed(_)) => trouble = Some(Trouble::FailsToStart),
                    _ => {}
                }
                why.to_string()
            }
        };

        failures = failures.saturating_add(1);
        let pause = RETRIES.pause(failures, random_u64());
        tracing::warn!(%name, %why, retry_in = ?pause, "singleton not started, this node requests it again");
        // No directory has the singleton, so none reports it.
        let overseer = node.runtime().lease_guard().overseer();
        let _reported = trouble.map(|trouble| overseer.report(actor_name(name, spec), trouble, why));
        tokio::time::sleep(pause).await;
    }
}

/// Makes the directory keep the singleton, and returns the number of its claim. It may not run yet.
async fn request(node: &Node, name: &Name, spec: &Spec) -> Result<FencingToken, Error> {
    let kept = || {
        node.name_client()
            .child_info(name)
            .filter(|child| is_same_child(&child.spec, spec))
            .map(|child| child.fence)
    };

    // A wait for the restart of a known singleton would mistake its termination for a failed start.
    if node
        .name_client()
        .child_info(name)
        .is_some_and(|child| child.restarts > 0 && child.stage.holder().is_none())
        && let Some(number) = kept()
    {
        return Ok(number);
    }

    let started = node.name_client().start(name, spec.clone(), bytes::Bytes::new()).await;
    audit::record_program_call(node.name(), &format!("start singleton {name}"), &started);
    match started {
        Ok(found) => Ok(found.fence),
        Err(why @ Error::Name(NameFailure::StartFailed(_) | NameFailure::StartTimeout)) => {
            node.names().keep_running(name, spec.clone(), node.config().call_deadline).await?;
            kept().ok_or(why)
        }
        Err(why) => Err(why),
    }
}

fn runs_with_other_arguments(node: &Node, name: &Name, spec: &Spec) -> bool {
    node.name_client()
        .child_info(name)
        .is_some_and(|child| child.spec.kind == spec.kind && child.spec.args != spec.args)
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
            Err(RecvError::Lagged(_)) if node.name_client().child_info(singleton).is_none() => return None,
            Err(RecvError::Lagged(_)) => {}
            Err(RecvError::Closed) => return None,
        }
    }
}
