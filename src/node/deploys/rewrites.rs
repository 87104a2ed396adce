//! Writes all stored values of a kind again, as this program's types write them. That erases the fields that they skip.

use futures_util::{StreamExt, TryStreamExt, stream};
use tumen_core::cluster::deploys::programs::PartitionKind;
use tumen_core::cluster::deploys::release::Release;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::encoding::Encoding;
use tumen_core::partitions::request::MessageId;
use tumen_core::table::entities::WORKER_KIND;
use tumen_core::table::values::KV_KIND;
use tumen_core::{Kind, PartitionId};

use crate::error::{Error, Result};
use crate::message::backup::encode_backup;
use crate::node::handle::Node;
use crate::stored_state::rewriting::Unknown;

/// Number of partitions whose workers log their states concurrently.
const CONCURRENCY: usize = 4;

/// Returns the type of the message that rewrites a worker's state. It contains an [`Unknown`].
pub(crate) fn rewrite_id(kind: &str) -> MessageId {
    MessageId::of(&format!("tumen.rewrite:{kind}")).in_encoding(Encoding::Named)
}

/// Returns the number of entities, or of a worker's partitions.
pub(crate) async fn rewrite(node: &Node, name: &str, unknown: Unknown) -> Result<u64> {
    let snapshot = node.cluster().require_snapshot()?;
    node.partition_client().check_not_restoring()?;
    if !snapshot.is_at(Release::V0_3_0) {
        return Err(Error::runtime_rejection(
            "a rewrite needs the cluster version 0.3.0; nothing changed; finish the upgrade of tumen first",
        ));
    }

    let router = node.runtime().router();
    let worker = Kind::new(name)
        .ok()
        .filter(|kind| ![KV_KIND, WORKER_KIND].contains(&name) && router.detached_state(kind).is_some());
    let is_entity = snapshot.runs(PartitionKind::Entity(name));
    if worker.is_none() && !is_entity {
        return Err(Error::NotFound(format!(
            "this program has no entity and no replicated worker of the kind {name}; nothing changed"
        )));
    }

    check_one_release(node, &snapshot).await?;

    let mut count = 0;
    if is_entity {
        count += node.entity_parts().rewrite(name, unknown).await?;
    }
    if let Some(kind) = worker {
        count += rewrite_worker(node, &snapshot, &kind, unknown).await?;
    }
    Ok(count)
}

/// Each primary writes its own program's fields, so a previous release would keep those that the rewrite is meant to erase.
async fn check_one_release(node: &Node, snapshot: &Snapshot) -> Result<()> {
    let programs = node.declarations().collect().await;
    let hosts_data = |boot| snapshot.members.iter().any(|it| it.id() == boot && it.info.weight > 0);
    let mut releases = programs.known.iter().filter(|it| hosts_data(&it.boot)).map(|it| it.release);
    let first = releases.next();
    if programs.are_complete() && releases.all(|release| Some(release) == first) {
        return Ok(());
    }
    Err(Error::runtime_rejection(
        "the nodes don't all run one build of the program, or one doesn't respond; nothing changed; finish the deploy first",
    ))
}

async fn rewrite_worker(node: &Node, snapshot: &Snapshot, kind: &Kind, unknown: Unknown) -> Result<u64> {
    let body = encode_backup(&unknown).map_err(Error::runtime_rejection)?;
    let count = snapshot.users().spec.partitions;
    let client = node.partition_client();
    let message = rewrite_id(kind.as_str());

    let writes =
        (0..count).map(|index| client.write_durably(kind, PartitionId::user(index), message, body.clone()));
    let written = stream::iter(Vec::from_iter(writes)).buffered(CONCURRENCY).try_collect::<Vec<_>>().await;
    written.map_err(|reason| {
        Error::failed(format!("{kind} may be rewritten in some partitions, but not in all: {reason}"))
    })?;
    Ok(count.into())
}
