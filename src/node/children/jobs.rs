//! The [jobs](tumen_core::names::children::jobs) that a node declares. The node keeps their records up to date, and
//! removes the form of a previous deploy once no member declares that form any more.
//!
//! The keepers of singletons and sets start the declared form, as soon as its name is free. [`status`] describes a job for
//! operators.

pub(crate) mod status;

use std::time::Duration;

use tumen_actors::maintenance_timer;
use tumen_actors::names::NameFailure;
use tumen_actors::supervision::Reported;
use tumen_core::Kind;
use tumen_core::names::children::jobs::{JobForm, JobOrder, is_named_like};
use tumen_core::names::children::shards;
use tumen_core::names::registry::request::Request;
use tumen_core::names::{Claim, Name};

use super::declarations::DeclaredJob;
use crate::node::handle::Node;

const REVIEW_EVERY: Duration = Duration::from_millis(500);

/// Runs for as long as the node.
pub(crate) async fn keep(node: Node, job: DeclaredJob) {
    if node.serving().await.is_err() {
        return;
    }

    let mut reported = None;
    loop {
        if let Err(error) = review(&node, &job, &mut reported).await {
            tracing::debug!(job = %job.name, %error, "job not brought up to date, retrying");
        }
        maintenance_timer::pause(REVIEW_EVERY).await;
    }
}

async fn review(node: &Node, job: &DeclaredJob, reported: &mut Option<Reported>) -> Result<(), NameFailure> {
    let is_sharded = job.form == JobForm::Sharded;
    let declarations = &node.inquiries().declarations;

    let has_set = has_other_form(node, &job.name, false);
    let present_key = if has_set { shards::key_of(&job.name) } else { job.name.clone() };
    if let Some(hosts) = declarations.declarers_of(&present_key).await {
        node.names().mover().set_job_hosts(&job.kind, hosts);
    }

    if !has_other_form(node, &job.name, is_sharded) {
        *reported = None;
        return record_form(node, job).await;
    }

    let other_key = if is_sharded { job.name.clone() } else { shards::key_of(&job.name) };
    if is_restoring(node) || !declarations.none_declares(&other_key).await {
        *reported = None;
        return Ok(());
    }

    tracing::info!(job = %job.name, form = ?job.form, "job changes its form, the previous form keeps its saved state");
    send(node, &job.name, JobOrder::Replace(job.form, job.times.clone())).await
}

/// Creates or updates the record of a job. During a deploy the nodes disagree about a job, so only a node that runs the
/// job replaces an existing record.
pub(crate) async fn record_form(node: &Node, job: &DeclaredJob) -> Result<(), NameFailure> {
    let table = node.names().table();
    let is_due = match table.job(&job.name) {
        None => true,
        Some(record) if record.form == job.form && record.times == job.times => false,
        Some(_) if job.form == JobForm::Sharded => node.shard_client().sets.get(&job.name).is_some(),
        Some(_) => table.claim(&job.name).as_ref().and_then(Claim::node) == Some(node.id()),
    };
    if !is_due || is_restoring(node) {
        return Ok(());
    }
    send(node, &job.name, JobOrder::Declare(job.form, job.times.clone())).await
}

/// Returns whether this node declares a job under the name, which still exists in another form.
pub(crate) fn awaits_own_form(node: &Node, name: &Name) -> bool {
    let job = node.inquiries().declarations.job(name);
    job.is_some_and(|job| has_other_form(node, name, job.form == JobForm::Sharded))
}

/// Returns whether a singleton or a set from a backup is a job that has another form by now.
pub(crate) fn is_previous_form(node: &Node, name: &Name, kind: &Kind, is_sharded: bool) -> bool {
    is_named_like(kind, name) && has_other_form(node, name, is_sharded)
}

pub(crate) async fn send(node: &Node, job: &Name, order: JobOrder) -> Result<(), NameFailure> {
    node.names().send(Request::Job { name: job.clone(), order }, node.config().call_deadline).await
}

fn has_other_form(node: &Node, name: &Name, is_sharded: bool) -> bool {
    if is_sharded {
        return node
            .name_client()
            .child_info(name)
            .is_some_and(|child| is_named_like(&child.spec.kind, name));
    }
    node.shard_client().sets.get(name).is_some_and(|set| is_named_like(&set.record.spec.kind, name))
}

fn is_restoring(node: &Node) -> bool {
    node.runtime().lease_guard().restore_pause().blocks_timers()
}
