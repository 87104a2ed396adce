//! Deletes the data of a kind that no member declares. The entities of a removed kind are deleted like any others, and
//! `removed_workers` deletes the state of a worker.

use tumen_core::cluster::deploys::programs::PartitionKind;
use tumen_core::cluster::deploys::stored_kinds::DataKind;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::table::entities::WORKER_KIND;
use tumen_core::table::values::KV_KIND;

use crate::error::{Error, Result};
use crate::node::handle::Node;

/// Deletes the stored data of the entity or the worker with this name.
pub(crate) async fn delete(node: &Node, name: &str) -> Result<()> {
    let snapshot = node.cluster().require_snapshot()?;
    node.partition_client().check_not_restoring()?;

    let mut kinds = node.runtime().undeclared_kinds();
    kinds.retain(|kind| kind.name() == name);
    if kinds.is_empty() {
        return Err(nothing_to_delete(&snapshot, name));
    }
    for kind in &kinds {
        check_deletable(&snapshot, kind)?;
    }

    for kind in kinds {
        match kind {
            DataKind::Entity(_) => node.entity_parts().delete_undeclared(name).await?,
            DataKind::Worker(_) => node.removed_workers().delete(&snapshot, name).await?,
        }
    }
    Ok(())
}

fn nothing_to_delete(snapshot: &Snapshot, name: &str) -> Error {
    if snapshot.runs(PartitionKind::Entity(name)) || snapshot.runs(PartitionKind::Worker(name)) {
        return Error::runtime_rejection(format!(
            "a member declares the kind {name}; nothing was deleted; deploy a program without that kind first"
        ));
    }
    Error::NotFound(format!("no member reports stored data of a kind {name}; nothing was deleted"))
}

/// Only their own built-in workers can change the rows of entities and of the key-value store.
fn check_deletable(snapshot: &Snapshot, kind: &DataKind) -> Result<()> {
    let remedy = match kind {
        DataKind::Entity(_) if !snapshot.runs(PartitionKind::Worker(WORKER_KIND)) => {
            "deleting entities needs a program that registers at least one kind of entity; deploy one, and retry"
        }
        DataKind::Worker(name) if name == KV_KIND => {
            "deploy a program that has the key-value store, and delete its keys"
        }
        _ => return Ok(()),
    };
    Err(Error::runtime_rejection(format!("the data of {kind} was not deleted: {remedy}")))
}
