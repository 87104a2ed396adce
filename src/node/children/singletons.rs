//! The singletons that are registered with a node's builder. The node requests them once it is ready, and again if the
//! cluster loses one. Only a directory of an older version gives them up.
//!
//! ```text
//!  ready ─▶ start ─ Ok ───────────────────────────────▶ listen ─ lost ─▶ pause ─▶ start
//!             └ failed ─▶ the directory keeps trying ───┘   └ terminated ─▶ reported until an operator restarts it
//! ```
//!
//! While it listens, it [follows deploys](deploys) with another name.

mod deploys;
mod stopped;
mod undeclared;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::Instant;
use tumen_actors::clock::random_u64;
use tumen_actors::maintenance_timer;
use tumen_actors::names::NameFailure;
use tumen_actors::names::children::child::{ChildFactory, ChildStartInfo, actor_name};
use tumen_core::names::children::specification::is_same_child;
use tumen_core::names::registry::directory::DirectoryEvent;
use tumen_core::names::registry::era::Era;
use tumen_core::names::{ChildStatus, FencingToken, Name, Reason, Specification, directory_of};
use tumen_core::supervision::{Supervision, Trouble};

use self::deploys::Deploys;
pub(crate) use self::undeclared::report_undeclared;
use super::child_kind::ChildKind;
use super::declarations::Singleton;
use super::jobs;
use crate::audit;
use crate::error::Error;
use crate::node::handle::Node;

/// Interval at which a singleton is compared with its declarations.
const REVIEW_EVERY: Duration = Duration::from_millis(500);

/// Delay after the first failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Pauses between requests.
const RETRIES: Supervision = Supervision::new().pauses(RETRY_DELAY, Duration::from_secs(10));

/// Adds a previous name to a singleton of the builder.
pub(crate) fn add_former_name(
    singletons: &mut [Result<Singleton, Error>],
    from: &[u8],
    to: &[u8],
) -> Result<(), Error> {
    let to = Name::new(to)?;
    let Some(singleton) = singletons.iter_mut().flatten().find(|singleton| singleton.name == to) else {
        return Err(Error::Registration(format!(
            "there is no singleton {to}; call `singleton` before `renamed_singleton`"
        )));
    };
    singleton.former_names.push(Name::new(from)?);
    Ok(())
}

/// Returns the factory of a kind. A singleton whose stored arguments this version can't read starts with the declared ones.
pub(crate) fn factory_of(kind: &ChildKind, singletons: &[Singleton]) -> ChildFactory {
    let declared: Vec<Singleton> =
        singletons.iter().filter(|it| it.spec.kind == kind.kind).cloned().collect();
    let start = Arc::clone(&kind.start);
    let accepts_args = kind.accepts_args;

    Arc::new(move |mut info: ChildStartInfo| {
        let singleton =
            declared.iter().find(|it| it.name == info.name || it.former_names.contains(&info.name));
        if let Some(singleton) = singleton
            && !accepts_args(&info.args)
        {
            info.args = singleton.spec.args.clone();
        }
        start(info)
    })
}

/// Keeps the singleton running. Returns when the singleton has decided not to run, or the node has terminated.
pub(crate) async fn keep_running(node: Node, singleton: Singleton) {
    if node.serving().await.is_ok() {
        tokio::select! {
            biased;
            () = request_start(&node, &singleton) => {}
            _ = node.ended() => {}
        }
    }
}

async fn request_start(node: &Node, singleton: &Singleton) {
    let Singleton { name, spec, .. } = singleton;
    let deploys = Deploys::new(node, singleton);
    let mut failures = 0_u32;
    loop {
        deploys.take_over().await;
        while jobs::awaits_own_form(node, name) {
            node.inquiries().declarations.set_requested(name);
            maintenance_timer::pause(REVIEW_EVERY).await;
        }

        let mut events = node.names().events();
        let era = era_of(node, name);
        let mut problem = None;
        let requested = request(node, name, spec).await;
        node.inquiries().declarations.set_requested(name);
        let cause = match requested {
            Ok(since) => {
                let begun = Instant::now();
                let mut is_outdated = false;
                let lost = tokio::select! {
                    biased;
                    lost = wait_until_lost(node, &mut events, name, since) => lost,
                    () = wait_for_next_era(node, name, era) => continue,
                    never = deploys.follow(&mut is_outdated) => match never {},
                };
                let reason = match lost {
                    Some(Reason::Normal | Reason::Ignored) | None => {
                        // An operator who terminates a singleton with other arguments wants it to start with the new ones.
                        if deploys.wait_for_restore().await || deploys.is_renamed() || is_outdated {
                            continue;
                        }
                        if lost != Some(Reason::Normal) {
                            return;
                        }
                        stopped::wait_for_restart(node, singleton).await;
                        continue;
                    }
                    Some(reason) => reason,
                };

                if begun.elapsed() > Supervision::STABLE_AFTER {
                    failures = 0;
                }
                problem = matches!(reason, Reason::StartFailed(_) | Reason::GivenUp(_))
                    .then_some(Trouble::FailsToStart);
                reason.to_string()
            }
            Err(Error::Name(NameFailure::Ignored)) => {
                return tracing::info!(%name, "singleton decided not to run");
            }
            Err(_) if deploys.is_renamed() => continue,
            Err(cause) => {
                match cause {
                    Error::Name(NameFailure::NoSuchKind { .. }) => problem = Some(Trouble::LacksKind),
                    Error::Name(NameFailure::StartFailed(_)) => problem = Some(Trouble::FailsToStart),
                    _ => {}
                }
                cause.to_string()
            }
        };

        failures = failures.saturating_add(1);
        let delay = RETRIES.pause(failures, random_u64());
        tracing::warn!(%name, why = %cause, retry_in = ?delay, "singleton not started, this node requests it again");
        // No directory has the singleton, so none reports it.
        let actor_tracker = node.runtime().lease_guard().actor_tracker();
        let _reported = problem.map(|problem| actor_tracker.report(actor_name(name, spec), problem, cause));
        tokio::time::sleep(delay).await;
    }
}

/// Makes the directory keep the singleton, and returns the number of its claim. It may not run yet.
async fn request(node: &Node, name: &Name, spec: &Specification) -> Result<FencingToken, Error> {
    let is_declared = || node.names().table().declaration(name).is_some();
    let present = || {
        let child = node.name_client().child_info(name)?;
        let is_ending = matches!(child.stage, ChildStatus::Stopping { moves: false, .. });
        (!is_ending && (child.spec.kind == spec.kind || is_declared())).then_some(child)
    };
    let kept = || present().map(|child| child.fence);

    // A wait for the restart of a known singleton would mistake its termination for a failed start.
    if let Some(child) = present()
        && (child.restarts > 0 || is_declared() || !is_same_child(&child.spec, spec))
    {
        return Ok(child.fence);
    }

    let started = node.name_client().start(name, spec.clone(), bytes::Bytes::new()).await;
    audit::record_program_call(node.name(), &format!("start singleton {name}"), &started);
    match started {
        Ok(Some(found)) => Ok(found.fence),
        Ok(None) => {
            Err(Error::NotFound(format!("the singleton {name} was terminated right after its start")))
        }
        Err(
            err @ (Error::Name(NameFailure::StartFailed(_) | NameFailure::StartTimeout)
            | Error::ChildWaits(_)),
        ) => {
            node.names().keep_running(name, spec.clone(), node.config().call_deadline).await?;
            kept().ok_or(err)
        }
        Err(err) => Err(err),
    }
}

fn era_of(node: &Node, name: &Name) -> Option<Era> {
    node.snapshot().map(|snapshot| Era::of(&snapshot, directory_of(name)))
}

/// Waits until the directory may have lost the singleton.
async fn wait_for_next_era(node: &Node, name: &Name, era: Option<Era>) {
    let mut snapshots = node.runtime().snapshots().subscribe();
    while era_of(node, name) == era && snapshots.changed().await.is_ok() {}
    // The nodes bring back what they know, with the arguments that were in force.
    maintenance_timer::sleep(RETRY_DELAY).await;
}

/// Waits until the cluster no longer restarts the singleton, and returns the reason. `None`: this node is ending.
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
                DirectoryEvent::Unregistered { name, claim_number, reason, will_restart: false, .. }
                    if name == singleton && *claim_number >= since =>
                {
                    return Some(reason.clone());
                }
                DirectoryEvent::Registered { .. }
                | DirectoryEvent::Updated { .. }
                | DirectoryEvent::Unregistered { .. } => {}
            },
            // The reason was missed. The singleton may have been terminated, which is final, so it must not be started
            // again.
            Err(RecvError::Lagged(_)) if node.name_client().child_info(singleton).is_none() => {
                return Some(Reason::Normal);
            }
            Err(RecvError::Lagged(_)) => {}
            Err(RecvError::Closed) => return None,
        }
    }
}
