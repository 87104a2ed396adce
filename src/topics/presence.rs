//! Who is online: rooms whose entries every node knows.
//!
//! ```text
//!  room.track(key, value) ─▶ Tracked ─ update, drop ─▶ list() and watch(), on every node
//!
//!  an entry between nodes:  length of the key (u8) · key · value
//! ```

use std::fmt;
use std::marker::PhantomData;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tumen_actors::codec;
use tumen_actors::topics::{FeedEvent, ROOM_ENTRIES_MAX, RoomEntry};
use tumen_core::encoding;
use tumen_core::names::{ActorAddress, Name};
use tumen_core::topics::{ChangeKind, GroupKey, Members};

use crate::error::{Error, Result};
use crate::node::{Node, Subscription};

/// Maximum length of an encoded value in bytes.
const VALUE_LEN_MAX: usize = 1024;
/// Number of changes that can wait for a watcher.
const CHANGES_MAX: usize = 1024;

/// A room that lists who is online, each with a value of type `T`. Clones are cheap. See [`Node::presence`].
///
/// Each node lists only the entries of the nodes that it is connected to. If a process crashes, its entries are removed as
/// soon as its connections close. If a node is frozen or isolated, its entries are removed after about 1.5 s, or after
/// half the lease if that is longer. When such a node returns, its entries join again with the same ids and their latest
/// values.
///
/// A starting node becomes ready only after it has received the presence entries and group members of the nodes that it is
/// connected to. It waits up to 30 s for each of those nodes.
pub struct Presence<T> {
    node: Node,
    name: Name,
    value_type: PhantomData<fn(T) -> T>,
}

/// A guard that keeps one entry in a room. The entry is removed when the guard is dropped, or when its node stops.
#[must_use = "the entry leaves its room when this is dropped"]
pub struct Tracked<T> {
    node: Node,
    entry: RoomEntry,
    key: String,
    value_type: PhantomData<fn(T)>,
}

/// One entry of a room.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PresenceEntry<T> {
    /// Identifies the entry on all nodes. It contains the name of the entry's node.
    pub id: String,
    /// The key that was tracked, such as a user's name. Several entries may have the same key.
    pub key: String,
    /// The latest value. `None` if this program can't read it, such as a variant that a newer version has added.
    pub value: Option<T>,
}

/// An event of [`Presence::watch`]. In JSON it is an object with one field: `present`, `joined`, `updated` or `left`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum PresenceEvent<T> {
    /// All entries in the room. This list replaces the entries from earlier events.
    Present(Vec<PresenceEntry<T>>),
    /// An entry was added, or the entry's node has reconnected.
    Joined(PresenceEntry<T>),
    /// An entry's value has changed.
    Updated(PresenceEntry<T>),
    /// An entry was dropped, or this node has lost the connection to the entry's node.
    Left(PresenceEntry<T>),
}

impl Node {
    /// Returns the room with this name, which must be 1 to 1,024 bytes long. A room lists who is online. It
    /// exists for as long as it has entries, and is independent of any topic or group with the same name.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(node: Node) -> Result<()> {
    /// let room = node.presence::<String>("room/7")?;
    /// let me = room.track("ann", "reading".into())?;
    /// me.update("typing".into())?;
    ///
    /// let mut changes = room.watch();
    /// while let Some(event) = changes.next().await {
    ///     println!("{event:?}");
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The name is empty or too long.
    pub fn presence<T: Serialize + DeserializeOwned>(&self, name: impl AsRef<[u8]>) -> Result<Presence<T>> {
        Ok(Presence { node: self.clone(), name: Name::new(name)?, value_type: PhantomData })
    }
}

impl<T: Serialize + DeserializeOwned> Presence<T> {
    /// Adds an entry that stays until you drop the returned guard. Each call adds a new entry, so a user with two
    /// browser tabs has two entries. This node lists the entry immediately, and other nodes list it before they receive
    /// any later call or cast from this node. See also [`Self::await_visible`].
    ///
    /// ```no_run
    /// # fn f(room: tumen::topics::Presence<()>) -> tumen::Result<()> {
    /// let me = room.track("ann", ())?;
    /// drop(me); // Ann leaves
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The key is longer than 255 bytes, the encoded value is longer than 1,024 bytes, this node already has
    /// 65,536 entries across all rooms, or the node has stopped. Nothing changed.
    #[expect(clippy::needless_pass_by_value, reason = "callers build the value in place")]
    pub fn track(&self, key: impl Into<String>, value: T) -> Result<Tracked<T>> {
        let key = key.into();
        let entry =
            self.node.exchange().open()?.enter(&self.name, encode(&key, &value)?).ok_or_else(node_is_full)?;
        Ok(Tracked { node: self.node.clone(), entry, key, value_type: PhantomData })
    }

    /// Returns the entries of all nodes to which this node is connected, sorted by node and age. This is a local read.
    ///
    /// ```no_run
    /// # fn f(room: tumen::topics::Presence<()>) {
    /// let is_online = room.list().iter().any(|entry| entry.key == "ann");
    /// # }
    /// ```
    pub fn list(&self) -> Vec<PresenceEntry<T>> {
        decode_all(&self.node.runtime().exchange().entries(&self.name))
    }

    /// Yields [`PresenceEvent::Present`] with all entries, and then each change, until the node stops. A watcher that falls
    /// more than 1,024 changes behind receives `Present` again in their place.
    ///
    /// ```no_run
    /// # async fn f(room: tumen::topics::Presence<()>) {
    /// let mut changes = room.watch();
    /// let present = changes.next().await;
    /// # }
    /// ```
    pub fn watch(&self) -> Subscription<PresenceEvent<T>>
    where
        T: 'static,
    {
        Subscription::new(follow(&self.node, &self.name).map(decode_event))
    }
}

impl<T> Presence<T> {
    /// Waits until all nodes know this node's current entries and their values.
    ///
    /// # Errors
    /// As [`Topic::await_visible`](crate::Topic::await_visible).
    pub async fn await_visible(&self) -> Result<()> {
        self.node.exchange().await_visible(self.node.config().call_deadline).await
    }

    /// Returns the number of entries in [`Self::list`], without reading them.
    pub fn count(&self) -> usize {
        self.node.runtime().exchange().count_entries(&self.name)
    }

    /// Returns the name of the room.
    pub const fn name(&self) -> &Name {
        &self.name
    }
}

impl<T: Serialize + DeserializeOwned> Tracked<T> {
    /// Replaces the entry's value. If you make several updates in quick succession, other nodes may see only
    /// the last one. Setting the same value again causes no event.
    ///
    /// ```no_run
    /// # fn f(me: tumen::topics::Tracked<String>) -> tumen::Result<()> {
    /// me.update("typing".into())?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The encoded value is longer than 1,024 bytes, or the node has stopped. The entry keeps its previous
    /// value.
    #[expect(clippy::needless_pass_by_value, reason = "callers build the value in place")]
    pub fn update(&self, value: T) -> Result<()> {
        self.node.exchange().open()?;
        self.entry.set(encode(&self.key, &value)?);
        Ok(())
    }
}

impl<T> Tracked<T> {
    /// Returns the entry's [`id`](PresenceEntry::id).
    pub fn id(&self) -> String {
        id_of(&self.entry.address())
    }

    /// Returns the entry's key.
    pub fn key(&self) -> &str {
        &self.key
    }
}

fn follow(node: &Node, room: &Name) -> Subscription<FeedEvent> {
    let feed = node.runtime().exchange().feed(GroupKey::Room(room.clone()), CHANGES_MAX);
    Subscription::new(stream::unfold(feed, |mut feed| async move { Some((feed.next().await?, feed)) }))
}

fn node_is_full() -> Error {
    Error::passing(
        "overloaded",
        format!(
            "this node has {ROOM_ENTRIES_MAX} entries of presence, which is the limit; nothing changed; retry later, or on another node"
        ),
    )
}

fn encode(key: &str, value: &(impl Serialize + DeserializeOwned)) -> Result<Bytes> {
    let stored = encoding::store(value).map_err(|err| err.to_string());
    pack(key, stored.and_then(|body| codec::named_frame(&body, VALUE_LEN_MAX).map_err(|err| err.to_string())))
}

fn pack(key: &str, value: Result<Bytes, String>) -> Result<Bytes> {
    let Ok(key_len) = u8::try_from(key.len()) else {
        let len = key.len();
        return Err(Error::invalid(format!(
            "the entry's key has {len} bytes; nothing changed; use at most 255"
        )));
    };
    let value = value.map_err(|err| {
        Error::invalid(format!(
            "the entry's value was rejected: {err}; nothing changed; use a value of at most {VALUE_LEN_MAX} bytes"
        ))
    })?;
    Ok([&[key_len], key.as_bytes(), &value].concat().into())
}

/// Returns the key and the encoded value.
fn unpack(entry: &[u8]) -> Option<(String, &[u8])> {
    let (key_len, rest) = entry.split_first()?;
    let (key, value) = rest.split_at_checked(usize::from(*key_len))?;
    Some((String::from_utf8_lossy(key).into_owned(), value))
}

fn decode_event<T: DeserializeOwned>(event: FeedEvent) -> PresenceEvent<T> {
    let change = match event {
        FeedEvent::All(members) => return PresenceEvent::Present(decode_all(&members)),
        FeedEvent::Change(change) => change,
    };
    let entry = decode(&change.member, &change.value);
    match change.kind {
        ChangeKind::Joined => PresenceEvent::Joined(entry),
        ChangeKind::Updated => PresenceEvent::Updated(entry),
        ChangeKind::Left => PresenceEvent::Left(entry),
    }
}

fn decode_all<T: DeserializeOwned>(members: &Members) -> Vec<PresenceEntry<T>> {
    members.iter().map(|(member, entry)| decode(member, entry)).collect()
}

fn decode<T: DeserializeOwned>(member: &ActorAddress, entry: &[u8]) -> PresenceEntry<T> {
    let (key, value) = unpack(entry).unwrap_or_default();
    PresenceEntry { id: id_of(member), key, value: codec::decode_value(value, value.len()).ok() }
}

fn id_of(ActorAddress { node, actor }: &ActorAddress) -> String {
    format!("{}/{:x}/{actor}", node.node, node.boot.0)
}

impl<T> Clone for Presence<T> {
    fn clone(&self) -> Self {
        Self { node: self.node.clone(), name: self.name.clone(), value_type: PhantomData }
    }
}

impl<T> fmt::Debug for Presence<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Presence({})", self.name)
    }
}

impl<T> fmt::Debug for Tracked<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Tracked({})", self.id())
    }
}
