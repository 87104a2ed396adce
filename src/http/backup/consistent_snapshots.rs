//! Reads the records of a subject from a consistent snapshot.

use bytes::{Buf, Bytes};
use tumen_core::backup::{DirectoryPage, DirectoryQuery};
use tumen_core::{GroupId, PartitionId};

use super::keys::KeyRecord;
use super::records::{ChildRecord, PAGE_LEN, Page, RecordScope, ValueRecord, text};
use super::text::TextBytes;
use crate::error::Result;
use crate::http::shapes::MissingData;
use crate::node::Node;

/// As [`Page::read`]. `without` has the partitions that are missing from the consistent snapshot.
pub(super) async fn read_page(
    node: &Node,
    snapshot_id: u64,
    without: &[PartitionId],
    subject: &RecordScope,
    after: Bytes,
) -> Result<Page> {
    let mut page = Page::new(node, subject);
    match subject {
        RecordScope::Worker(kind, partition) => {
            page.push_parts(
                *partition,
                node.consistent_snapshots()
                    .read_parts(snapshot_id, kind, *partition, after, PAGE_LEN)
                    .await?,
            )?;
        }
        RecordScope::Config => {
            for (key, value) in node.consistent_snapshots().read_configuration(snapshot_id).await? {
                page.push(&ValueRecord { key: text(key.as_bytes()), value: text(value.as_bytes()) })?;
            }
        }
        RecordScope::Keys | RecordScope::Meta | RecordScope::Children => {
            // These subjects have all partitions or directories, one after the other.
            let group = if *subject == RecordScope::Keys { GroupId::Users } else { GroupId::Names };
            let mut within = after;
            let index = within.try_get_u32().unwrap_or(0);
            let places = node.consistent_snapshots().places();
            let next = places
                .into_iter()
                .filter(|it| it.group == group && it.index >= index)
                .min_by_key(|it| it.index);
            let Some(place) = next else { return Ok(page) };

            let last = if without.contains(&place) {
                page.missing.push(MissingData::new(place, "records that were not served"));
                None
            } else if group == GroupId::Users {
                read_keys(node, snapshot_id, place, within, &mut page).await?
            } else {
                read_directory(node, snapshot_id, place, subject, within, &mut page).await?
            };
            let index = if last.is_some() { place.index } else { place.index + 1 };
            page.next = Some([&index.to_be_bytes()[..], &last.unwrap_or_default()].concat().into());
        }
        RecordScope::Names => return Page::read(node, subject, after).await,
    }
    Ok(page)
}

/// Adds the next keys of a partition. Returns where to continue, unless there were none.
async fn read_keys(
    node: &Node,
    snapshot_id: u64,
    partition: PartitionId,
    mut after: Bytes,
    page: &mut Page,
) -> Result<Option<Bytes>> {
    let from = after.try_get_u64().unwrap_or(0);
    let keys = node.consistent_snapshots().read_keys(snapshot_id, partition, from).await?;
    let next = (!keys.is_empty()).then(|| Bytes::copy_from_slice(&(from + keys.len() as u64).to_be_bytes()));

    let spec = super::keys::spec_of(node)?;
    keys.into_iter().try_for_each(|key| page.push(&KeyRecord::new(key, partition, &spec)))?;
    Ok(next)
}

/// The same for the metadata or the children of a directory.
async fn read_directory(
    node: &Node,
    snapshot_id: u64,
    directory: PartitionId,
    subject: &RecordScope,
    after: Bytes,
    page: &mut Page,
) -> Result<Option<Bytes>> {
    let query = if *subject == RecordScope::Meta {
        DirectoryQuery::Meta(after)
    } else {
        DirectoryQuery::Children(after)
    };
    let DirectoryPage { meta, children } =
        node.consistent_snapshots().read_directory(snapshot_id, directory, &query).await?;

    let mut last = None;
    for (key, value) in meta {
        page.push(&ValueRecord { key: text(key.as_bytes()), value: TextBytes(value) })?;
        last = Some(key);
    }
    for (name, claim, in_tree) in children {
        if let Some(child) = ChildRecord::of(&name, &claim, in_tree) {
            page.push(&child)?;
        }
        last = Some(name);
    }
    Ok(last.map(|name| Bytes::copy_from_slice(name.as_bytes())))
}
