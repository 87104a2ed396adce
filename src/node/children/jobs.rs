//! A node's part in [jobs](tumen_core::names::children::jobs). [`status`] describes a job for operators, and [`overlap`] ends the
//! process before a job runs twice.

pub(crate) mod overlap;
pub(crate) mod status;

use tumen_actors::names::NameFailure;
#[cfg(feature = "http")]
use tumen_core::Kind;
use tumen_core::names::Name;
use tumen_core::names::children::jobs::JobOrder;
#[cfg(feature = "http")]
use tumen_core::names::children::jobs::is_named_like;
use tumen_core::names::registry::request::Request;

use crate::node::handle::Node;

/// Returns whether a singleton or a set from a backup is a job that has another form by now.
#[cfg(feature = "http")]
pub(crate) fn is_previous_form(node: &Node, name: &Name, kind: &Kind, is_sharded: bool) -> bool {
    let other_kind = if is_sharded {
        node.name_client().child_info(name).map(|child| child.spec.kind.clone())
    } else {
        node.shard_client().sets.get(name).map(|set| set.record.spec.kind.clone())
    };
    is_named_like(kind, name) && other_kind.as_ref() == Some(kind)
}

pub(crate) async fn send(node: &Node, job: &Name, order: JobOrder) -> Result<(), NameFailure> {
    node.names().send(Request::Job { name: job.clone(), order }, node.config().call_deadline).await
}
