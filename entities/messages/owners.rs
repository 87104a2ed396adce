//! Lists the entities to which a partition's messages belong, so that a purge finds those of deleted entities.

use std::ops::Bound::{Excluded, Unbounded};

use bytes::Bytes;
use tumen_actors::codec;
use tumen_actors::table::Table;
use tumen_core::entities::backup::one_entity::Found;
use tumen_core::entities::messages::requests::{OwnersCursor, OwnersPage};
use tumen_core::entities::messages::{DurableMessage, MessageLocation};
use tumen_core::partitions::request::Reply;

use super::store::sent_messages;
use crate::replies::{encode_reply, malformed};

/// Number of messages that one request reads.
const PAGE_MESSAGES: usize = 1024;

/// Handles an [`OwnersCursor`]. May wait for the disk.
pub(crate) fn list(table: &Table, body: &[u8]) -> Reply {
    let OwnersCursor { collection, after } = codec::decode_body(body).map_err(|_| malformed())?;
    let mut page = OwnersPage::default();
    let mut start = after.as_deref().map_or(Unbounded, Excluded);
    let mut count = 0;

    for (collection, id) in (0..).zip(MessageLocation::COLLECTIONS).skip(collection.into()) {
        for stored in sent_messages(table, id, std::mem::replace(&mut start, Unbounded)) {
            let (location, number, bytes) = stored?;
            let found = DurableMessage::decode(&bytes).and_then(|it| Found::of(it.to, location, number, &it));
            for owner in found.into_iter().flat_map(owners) {
                if !owner.is_empty() && table.entity(&owner)?.is_none() {
                    page.absent.insert(owner);
                }
            }

            count += 1;
            if count == PAGE_MESSAGES {
                let after = Some(Bytes::copy_from_slice(&location.key(number)));
                page.next = Some(OwnersCursor { collection, after });
                return encode_reply(&page);
            }
        }
    }
    encode_reply(&page)
}

/// A sender was stored when it sent its message, so a missing one is deleted. A missing receiver proves nothing while the
/// message can still create it.
fn owners(found: Found) -> [String; 2] {
    let is_dead = found.location == MessageLocation::Dead;
    [found.sender, if is_dead { found.receiver } else { String::new() }]
}
