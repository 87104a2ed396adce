//! Writes all stored values of a kind again, as this program's types write them. That erases the fields that they skip.

use futures_util::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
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

/// Number of partitions whose workers log their states concurrently.
const CONCURRENCY: usize = 4;

/// What a [rewrite](crate::Admin::rewrite_kind) does with the fields and variants that the running version doesn't know.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unknown {
    /// They stay stored. A replicated worker that has any can't be rewritten.
    Keep,
    /// They are erased permanently. An unknown variant becomes the `#[serde(other)]` variant.
    Drop,
}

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

    let mut count = 0;
    if is_entity {
        count += node.entity_parts().rewrite(name, unknown).await?;
    }
    if let Some(kind) = worker {
        count += rewrite_worker(node, &snapshot, &kind, unknown).await?;
    }
    Ok(count)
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
