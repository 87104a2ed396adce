//! What keeps a [rollout](super::rollout) from passing this node, such as workers that fail to start.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tumen_actors::node::Runtime;
use tumen_core::NodeBoot;
use tumen_core::cluster::deploys::programs::Programs;
use tumen_core::cluster::membership::member::{Member, Status};
use tumen_core::cluster::placement::failed_starts::WorkerId;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::supervision::{Role, Trouble};

use crate::node::children::supervision::unhealthy::TroubledActor;

/// Time for which actors must run. In it a node that has just become ready also receives its primaries and requests its singletons.
pub(crate) const STEADY_FOR: Duration = Duration::from_secs(3);

/// A reason not to stop the next node.
#[derive(Clone)]
pub(crate) struct RolloutBlocker {
    pub(crate) text: String,
    /// False if nothing points to the release, as when the eldest node fails too. This node then stays in the load balancer.
    pub(crate) is_of_release: bool,
    pub(crate) evidence: Evidence,
}

/// How much a blocker's text says about a fault, from least to most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Evidence {
    /// The rollout only waits for a trial.
    Nothing,
    /// Health reports a problem of an actor that hasn't failed, such as a slow start.
    Symptom,
    /// The text has an actor's error.
    Error,
}

/// The result of this node's checks.
pub(crate) struct Rollout {
    /// A trial restarts a child, so none begins unless a probe has asked for it.
    pub(crate) probed: Notify,
    pub(crate) obstacle: Mutex<Option<RolloutBlocker>>,
}

impl Default for Rollout {
    fn default() -> Self {
        Self { probed: Notify::new(), obstacle: Mutex::new(Some(RolloutBlocker::too_early())) }
    }
}

impl Rollout {
    /// Returns the last result. The first call begins the checks.
    #[cfg(feature = "http")]
    pub(crate) fn obstacle(&self) -> Option<RolloutBlocker> {
        self.probed.notify_one();
        self.obstacle.lock().clone()
    }
}

impl RolloutBlocker {
    pub(crate) fn too_early() -> Self {
        Self {
            text: format!("the actors have not run for {STEADY_FOR:?} yet"),
            is_of_release: true,
            evidence: Evidence::Nothing,
        }
    }

    /// Returns the blocker that the probe reports. One that only waits, or is slow, must not hide the error of another.
    pub(crate) fn worst_of(blockers: impl Iterator<Item = Self>) -> Option<Self> {
        blockers.max_by_key(|blocker| (blocker.is_of_release, blocker.evidence))
    }
}

/// Returns a worker that doesn't start on this node, even if its partition has moved away since.
pub(crate) fn failing_worker(runtime: &Runtime) -> Option<RolloutBlocker> {
    let snapshot = runtime.snapshots().newest()?;
    let reports = runtime.failed_starts();
    let eldest = eldest(up_members(&snapshot).filter(|member| member.info.weight > 0))?;
    let led_by_eldest = led_by(&snapshot, eldest);
    let fails_on_eldest = |worker: &WorkerId| {
        let Some(report) = reports.get(eldest) else { return false };
        let fails = |&partition: &u32| {
            report.workers.contains_key(&WorkerId { kind: worker.kind.clone(), partition })
        };
        fails(&worker.partition) || led_by_eldest.iter().all(fails)
    };

    // A node that has received no partition can't try its workers, so the failures on other nodes count for it.
    let is_untried = takes_partitions(runtime) && led_by(&snapshot, runtime.id()).is_empty();
    let counted = reports.iter().filter(|(host, _)| *host == runtime.id() || is_untried);
    let failures = counted.flat_map(|(host, report)| report.workers.keys().map(move |worker| (host, worker)));
    let (host, worker) = failures.min_by_key(|(_, worker)| fails_on_eldest(worker))?;

    let unhealthy = TroubledActor::all(runtime).into_iter().find(|actor| {
        let is_same =
            actor.node == host.node && actor.role == Role::Worker && actor.kind == worker.kind.as_str();
        is_same && actor.trouble == Trouble::FailsToStart
    });
    let detail = unhealthy.map_or_else(|| "see its log".to_owned(), |actor| actor.detail);
    let text = format!("worker {} fails to start on {}: {detail}", worker.kind, host.node);
    Some(RolloutBlocker { text, is_of_release: !fails_on_eldest(worker), evidence: Evidence::Error })
}

/// Under manual rebalancing all primaries can gather on the eldest node, so that no other one has started a worker.
pub(crate) fn untried_workers(runtime: &Runtime) -> Option<RolloutBlocker> {
    let snapshot = runtime.snapshots().newest()?;
    let eldest = eldest(up_members(&snapshot).filter(|member| member.info.weight > 0))?;
    let partitions = snapshot.users().assignments.len();
    let can_spread = takes_partitions(runtime) && partitions > 1 && !Programs::differ(&snapshot.members);
    if !can_spread || eldest == runtime.id() || led_by(&snapshot, eldest).len() < partitions {
        return None;
    }

    let text = format!("only {} runs workers; if that lasts, run `tumen rebalance` or drain it", eldest.node);
    Some(RolloutBlocker { text, is_of_release: false, evidence: Evidence::Nothing })
}

fn takes_partitions(runtime: &Runtime) -> bool {
    runtime.info().weight > 0 && !runtime.info().is_caller()
}

pub(crate) fn up_members(snapshot: &Snapshot) -> impl Iterator<Item = &Member> {
    snapshot.servers().filter(|member| member.status == Status::Up)
}

pub(crate) fn eldest<'a>(members: impl Iterator<Item = &'a Member>) -> Option<&'a NodeBoot> {
    members.map(Member::id).min_by_key(|id| id.boot)
}

/// Returns the indexes of the users' partitions whose primary is this node.
pub(crate) fn led_by(snapshot: &Snapshot, node: &NodeBoot) -> Vec<u32> {
    let assignments = (0..).zip(snapshot.users().assignments.iter());
    let led = assignments.filter(|(_, it)| snapshot.primary(it).is_some_and(|primary| primary.id() == node));
    led.map(|(index, _)| index).collect()
}

#[cfg(test)]
mod tests {
    use super::{Evidence, RolloutBlocker};

    #[test]
    fn a_trial_that_waits_does_not_hide_a_failure_of_the_release() {
        let failure = |is_of_release| RolloutBlocker {
            text: "broken".to_owned(),
            is_of_release,
            evidence: Evidence::Error,
        };
        let reported =
            |blockers: [RolloutBlocker; 2]| RolloutBlocker::worst_of(blockers.into_iter()).unwrap();

        assert_eq!(reported([failure(true), RolloutBlocker::too_early()]).text, "broken");
        assert_eq!(reported([RolloutBlocker::too_early(), failure(true)]).text, "broken");
        assert!(reported([RolloutBlocker::too_early(), failure(false)]).is_of_release);
    }
}
