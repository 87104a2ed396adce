//! Reports the arbiter's state to health and readiness.

use std::time::Duration;

use tumen_core::cluster::arbiter::{Action, ArbiterConcern, CopyStatus, Loss, is_data_at_risk};
use tumen_core::cluster::health::Reason;

use super::keeping;
use crate::cluster::health_monitor::Source;
use crate::node::arbiter::record::{Arbitration, Failure};
use crate::node::parts::NodeParts;
use crate::transport::tls::format_minute;

/// How long health reports a past event. No operator has to acknowledge it.
const REPORTED_FOR: Duration = Duration::from_secs(600);

/// Passes the outcome of a round to health, which logs each change.
pub(super) fn report(parts: &NodeParts, arbitration: &Arbitration, outcome: Result<Action, Failure>) {
    let is_paused = parts.runtime.lease_guard.closed_for().is_some_and(|time| time >= arbitration.window / 5);
    let mut state = arbitration.state.lock();
    state.obstacle = if let Ok(Action::Wait(obstacle)) = outcome { Some(obstacle) } else { None };
    let failure = outcome.err().or_else(|| state.claim_failure.clone());
    if failure != state.failure
        && let Some(reason) = &failure
    {
        tracing::warn!(why = %reason, "arbiter's record not read or written, retrying");
    }
    state.failure = failure;

    let mut reasons = Vec::new();
    let mut add = |concern, details: String| reasons.push(Reason::Arbiter { concern, details });
    if let Some(reason) = &state.failure {
        add(
            ArbiterConcern::Failing,
            format!(
                "{reason}; the cluster pauses {:?} after the last renewal by any node",
                arbitration.window
            ),
        );
    }
    // A node whose claims fail doesn't resume by waiting.
    if is_paused
        && state.failure.is_none()
        && let Some(obstacle) = state.obstacle
    {
        add(ArbiterConcern::Waiting, obstacle.to_string());
    }
    if state.went_back_at.is_some_and(|at| parts.clock.now().since(at) < REPORTED_FOR) {
        add(
            ArbiterConcern::WentBack,
            "the arbiter's record was deleted, or its store has lost writes".to_owned(),
        );
    }

    if let Some(record) = state.watch.known() {
        if !record.is_binding {
            add(
                ArbiterConcern::Off,
                "no node can take over until all members have used the arbiter for a full window".to_owned(),
            );
        }
        if let Some((loss, at)) = record.loss
            && Duration::from_millis(record.time.0.saturating_sub(at.0)) < REPORTED_FOR
        {
            add(ArbiterConcern::TakenOver, describe_loss(loss, record.copy_status));
        }
    }
    if let Some((concern, details)) =
        arbitration.copy_client.as_ref().and_then(|it| keeping::concern(parts, it, state.watch.copy_status()))
    {
        add(concern, details);
    }
    drop(state);

    if let Some((place, at)) = arbitration.copy_client.as_ref().and_then(|it| *it.store.last_former.lock())
        && at.elapsed() < REPORTED_FOR
    {
        let details = format!(
            "the cluster continues without some changes to children, metadata or configuration, which are kept as the former \
             copy {place}; see `tumen cluster former-copies`"
        );
        add(ArbiterConcern::FormerCopy, details);
    }

    if !arbitration.may_lose_data && parts.view.snapshots.newest().is_some_and(|it| is_data_at_risk(&it)) {
        let details = "entities, replicated state and the key-value store are only in the memory of one node, and are lost \
                       when it stops or restarts; the arbiter keeps no copy of them";
        add(ArbiterConcern::DataAtRisk, details.to_owned());
    }
    parts.view.health.report(Source::new("arbiter"), reasons);
}

/// Describes a loss, including the time of the copy. That time is old if the store was restored from a backup.
pub(super) fn describe_loss(loss: Loss, copy_status: CopyStatus) -> String {
    if !matches!(loss, Loss::Partitions | Loss::Data)
        && let Some(seconds) = copy_status.copy_time.map(|time| time.0 / 1000)
        && let Some(minute) = format_minute(seconds)
    {
        return format!("{loss}; the arbiter's copy was from {minute}:{:02} UTC", seconds % 60);
    }
    loss.to_string()
}
