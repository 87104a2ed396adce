//! This node's entries in rooms. An entry is a member of a group that belongs to a value of the program, not to an actor.

use bytes::Bytes;
use tumen_core::names::{ActorAddress, Name};
use tumen_core::topics::{GroupKey, Members};

use super::Exchange;
use crate::caller::changes;

/// The most entries of one node, in all rooms together. Every node stores them.
pub const ROOM_ENTRIES_MAX: usize = 65_536;

/// An entry of this node in a room. It leaves when it is dropped.
#[derive(Debug)]
pub struct RoomEntry {
    exchange: Exchange,
    room: GroupKey,
    number: u64,
}

impl Exchange {
    /// Adds an entry with a value of less than 64 KiB to a room. `None`: this node has [`ROOM_ENTRIES_MAX`] entries.
    pub fn enter(&self, room: &Name, value: Bytes) -> Option<RoomEntry> {
        let mut inner = self.shared.inner.lock();
        if inner.room_entries >= ROOM_ENTRIES_MAX {
            return None;
        }
        inner.room_entries += 1;
        inner.last_room_entry += 1;
        let number = inner.last_room_entry;
        drop(inner);

        let entry = RoomEntry { exchange: self.clone(), room: GroupKey::Room(room.clone()), number };
        entry.set(value);
        Some(entry)
    }

    /// Returns the entries of a room on all nodes that have a session with this one.
    pub fn entries(&self, room: &Name) -> Members {
        self.shared.inner.lock().logic.members(&GroupKey::Room(room.clone())).clone()
    }

    /// Returns the number of [`Self::entries`].
    pub fn count_entries(&self, room: &Name) -> usize {
        self.shared.inner.lock().logic.members(&GroupKey::Room(room.clone())).len()
    }
}

impl RoomEntry {
    /// Replaces the value.
    pub fn set(&self, value: Bytes) {
        changes::add();
        self.exchange.update(|logic| logic.handle_join(&self.room, self.number, value).1);
    }

    /// Returns the address under which all nodes list the entry.
    pub fn address(&self) -> ActorAddress {
        ActorAddress { node: self.exchange.shared.transport.local().clone(), actor: self.number }
    }
}

impl Drop for RoomEntry {
    fn drop(&mut self) {
        self.exchange.update(|logic| logic.handle_leave(&self.room, self.number).1);
        self.exchange.shared.inner.lock().room_entries -= 1;
    }
}
