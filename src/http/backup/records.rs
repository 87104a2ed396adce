//! The records of a backup, each written as one line of JSON.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tumen_core::names::children::placement::PlacementStrategy;
use tumen_core::names::children::shards;
use tumen_core::names::children::tree::{Link, Record, Rules};
use tumen_core::names::{ChildStatus, Claim, Name, Owner, Specification};
use tumen_core::supervision::Restart;
use tumen_core::{GroupId, Kind, PartitionId};

use super::text::TextBytes;
use crate::error::{Error, Result};
use crate::http::shapes::MissingData;
use crate::message::backup::{Part, Parts};
use crate::names::Spec;
use crate::node::Node;

/// Approximate number of bytes of changes in one page. A page is small so that it does not keep a runtime thread or a worker
/// busy for long.
pub(super) const PAGE_LEN: u32 = 256 << 10;
/// Number of names, or of metadata keys, in one page.
const PAGE_RECORDS: usize = 4096;

/// Subject of records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RecordScope {
    /// The state of one kind of worker, in one partition.
    Worker(Kind, PartitionId),
    /// The idempotency keys. Only a consistent snapshot has them.
    Keys,
    Config,
    Meta,
    Children,
    Names,
}

impl RecordScope {
    /// Finds a subject by its name in a path. Kinds of worker have other paths.
    pub(super) fn named(name: &str) -> Option<Self> {
        match name {
            "keys" => Some(Self::Keys),
            "config" => Some(Self::Config),
            "meta" => Some(Self::Meta),
            "children" => Some(Self::Children),
            "names" => Some(Self::Names),
            _ => None,
        }
    }
}

/// A part of a worker's state.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct PartRecord {
    pub(super) key: TextBytes,
    pub(super) change: TextBytes,
}

/// A value of the configuration or of the metadata.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ValueRecord {
    pub(super) key: TextBytes,
    /// The JSON, with exactly the bytes that were stored.
    pub(super) value: TextBytes,
}

/// A child or singleton.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ChildRecord {
    pub(super) name: TextBytes,
    pub(super) kind: Kind,
    /// The arguments in the encoding of the kind's start function.
    pub(super) args: TextBytes,
    pub(super) restart: Restart,
    pub(super) restarts_max: u32,
    pub(super) window: Duration,
    pub(super) placing: PlacementStrategy,
    pub(super) value: TextBytes,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    owner: Option<OwnerRecord>,
}

/// The link from a child to its owner.
#[derive(Debug, Serialize, Deserialize)]
struct OwnerRecord {
    name: TextBytes,
    depth: u32,
    rules: Rules,
}

/// A name that an actor registered for itself.
#[derive(Debug, Serialize)]
struct NameRecord {
    name: TextBytes,
    node: String,
    value: TextBytes,
}

impl ChildRecord {
    /// Returns `None` if the name is not held by a child, or if the child is being terminated. A shard
    /// follows from the record of its set, which is metadata.
    pub(super) fn of(name: &Name, claim: &Claim, in_tree: Option<Record>) -> Option<Self> {
        let Owner::Child(child) = &claim.owner else { return None };
        if matches!(child.status, ChildStatus::Stopping { moves: false, .. })
            || shards::parse(name).is_some()
            || shards::is_guard(&child.spec)
        {
            return None;
        }
        let Spec { kind, args, restart, restarts_max, window, placing } = child.spec.to_released();
        Some(Self {
            name: text(name.as_bytes()),
            kind,
            args: TextBytes(args),
            restart,
            restarts_max,
            window,
            placing,
            value: TextBytes(claim.value.clone()),
            owner: in_tree.and_then(|record| record.link).map(|link| OwnerRecord {
                name: text(link.owner.as_bytes()),
                depth: link.depth,
                rules: link.rules,
            }),
        })
    }

    pub(super) fn link(&self) -> Result<Option<Link>> {
        let Some(OwnerRecord { name, depth, rules }) = &self.owner else { return Ok(None) };
        Ok(Some(Link { owner: Name::new(&name.0)?, owner_id: None, depth: *depth, rules: *rules }))
    }

    pub(super) fn spec(self) -> (Specification, Bytes) {
        let Self { kind, args, restart, restarts_max, window, placing, value, .. } = self;
        (
            Specification::from_released(Spec { kind, args: args.0, restart, restarts_max, window, placing }),
            value.0,
        )
    }
}

pub(super) fn text(bytes: &[u8]) -> TextBytes {
    TextBytes(Bytes::copy_from_slice(bytes))
}

/// Some records of a subject, ordered by their keys.
#[derive(Debug, Default)]
pub(super) struct Page {
    /// One line per record.
    pub(super) lines: Vec<u8>,
    pub(super) records: u64,
    /// The data that cannot be read.
    pub(super) missing: Vec<MissingData>,
    /// The last key, if further records follow.
    pub(super) next: Option<Bytes>,
}

impl Page {
    pub(super) fn push(&mut self, record: &impl Serialize) -> Result<()> {
        serde_json::to_writer(&mut self.lines, record).map_err(Error::failed)?;
        self.lines.push(b'\n');
        self.records += 1;
        Ok(())
    }

    pub(super) fn push_parts(
        &mut self,
        partition: PartitionId,
        Parts { parts, next, missing, .. }: Parts,
    ) -> Result<()> {
        self.missing.extend(missing.into_iter().map(|rows| MissingData::new(partition, rows)));
        self.next = next;
        let record = |Part { key, change }| PartRecord { key: TextBytes(key), change: TextBytes(change) };
        parts.into_iter().try_for_each(|part| self.push(&record(part)))
    }

    /// Begins a page, with the gaps that lost directories leave in its subject.
    pub(super) fn new(node: &Node, subject: &RecordScope) -> Self {
        let mut page = Self::default();
        if matches!(subject, RecordScope::Meta | RecordScope::Children) {
            let lost = node.runtime().lost_partitions();
            let directories = lost.keys().filter(|partition| partition.group == GroupId::Names);
            let what = "metadata and children that this node doesn't know, because the directory is lost";
            page.missing.extend(directories.map(|directory| MissingData::new(directory, what)));
        }
        page
    }

    /// Reads the next records after a key, or the first ones if the key is empty.
    pub(super) async fn read(node: &Node, subject: &RecordScope, after: Bytes) -> Result<Self> {
        if matches!(subject, RecordScope::Meta | RecordScope::Children) && node.names().table().awaits_copy()
        {
            node.consistent_snapshots().wait_for_directories(&node.consistent_snapshots().places()).await?;
        }

        let mut page = Self::new(node, subject);
        match subject {
            RecordScope::Worker(kind, partition) => {
                page.push_parts(
                    *partition,
                    node.backups().read_parts(kind, *partition, after, PAGE_LEN).await?,
                )?;
            }
            RecordScope::Keys => {
                return Err(Error::runtime_rejection("idempotency keys are read from a cut; pass cut=ID"));
            }
            // The whole configuration has at most 4 MiB.
            RecordScope::Config => {
                for (key, value) in node.cluster_config().known_values("") {
                    page.push(&ValueRecord {
                        key: text(key.as_bytes()),
                        value: text(value.json().as_bytes()),
                    })?;
                }
            }
            RecordScope::Meta => {
                let all = node.names().select_meta(b"", usize::MAX);
                let mut rest = all.into_iter().filter(|(key, _)| *key.as_bytes() > *after);
                for (key, meta) in rest.by_ref().take(PAGE_RECORDS) {
                    page.push(&ValueRecord { key: text(key.as_bytes()), value: TextBytes(meta.value) })?;
                    page.next = Some(Bytes::copy_from_slice(key.as_bytes()));
                }
                if rest.next().is_none() {
                    page.next = None;
                }
            }
            RecordScope::Children | RecordScope::Names => {
                let children = *subject == RecordScope::Children;
                let found = node.names().table().select(b"", PAGE_RECORDS, |name, standing| {
                    *name.as_bytes() > *after && standing.child().is_some() == children
                });
                let last_name = if found.len() == PAGE_RECORDS { found.last() } else { None };
                page.next = last_name.map(|(name, _)| Bytes::copy_from_slice(name.as_bytes()));
                for (name, claim) in &found {
                    if children {
                        let table = node.names().table();
                        let in_tree = table.tree_entry(name).map(|entry| entry.record);
                        // A child that has exited since the page was selected would be restored without its parent.
                        if let Some(child) = ChildRecord::of(name, claim, in_tree)
                            && table.claim(name).is_some()
                        {
                            page.push(&child)?;
                        }
                    } else if let Some(found) = node.known_holder(name.as_bytes()) {
                        let node = found.node.node.to_string();
                        page.push(&NameRecord {
                            name: text(name.as_bytes()),
                            node,
                            value: TextBytes(found.value),
                        })?;
                    }
                }
            }
        }
        Ok(page)
    }
}
