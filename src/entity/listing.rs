//! Reads the stored entities of one kind without activating them.

use std::fmt;
use std::marker::PhantomData;

use futures_util::{Stream, StreamExt};

use super::state;
use super::traits::Entity;
use crate::error::Result;
use crate::node::Node;

/// All stored entities of the kind `E`. An entity is stored from the time its first handler succeeds until it
/// deletes itself.
///
/// Each method reads from the primaries. The partitions are read at different times, so an entity that is
/// created or deleted during the read may or may not appear. To search for entities by the values in their
/// state, use [`Node::find`].
///
/// ```no_run
/// # use tumen::prelude::*;
/// # #[derive(Default, Serialize, Deserialize)]
/// # struct Cart;
/// # impl Entity for Cart { const KIND: &'static str = "cart"; }
/// # async fn report(node: &Node) -> Result<()> {
/// let carts = node.entities::<Cart>();
/// println!("{} carts, such as {:?}", carts.count("user:").await?, carts.keys("user:", "", 10).await?);
/// # Ok(())
/// # }
/// ```
pub struct Entities<E> {
    node: Node,
    entity: PhantomData<fn() -> E>,
}

impl Node {
    /// Returns the stored entities of a kind, to list, count and export them.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f<Cart: Entity>(node: Node) -> Result<()> {
    /// let carts = node.entities::<Cart>();
    /// println!("{} carts", carts.count("").await?);
    /// # Ok(()) }
    /// ```
    pub fn entities<E: Entity>(&self) -> Entities<E> {
        Entities { node: self.clone(), entity: PhantomData }
    }
}

impl<E: Entity> Entities<E> {
    /// Returns a copy of one entity's state, or `None` if the entity isn't stored. All items of the entity's
    /// collections are loaded into memory.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f<Cart: Entity>(node: Node) -> Result<()> {
    /// let stored: Option<Cart> = node.entities::<Cart>().get("ann").await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`EntityRef::query`](super::EntityRef::query).
    pub async fn get(&self, key: &str) -> Result<Option<E>> {
        let copy = self.node.entity_client().entity_copy(E::KIND, key, usize::MAX).await?;
        copy.map(|copy| Ok(state::read_copy(copy)?)).transpose()
    }

    /// Deletes an entity together with its reminders and collections, even if its state can't be decoded. No
    /// handler or hook runs. The method has no effect if the entity isn't stored. As after `cx.delete()`, the entity's
    /// waiting messages and effects still run, and `tumen purge` fails until they have finished.
    ///
    /// # Errors
    /// As [`EntityRef::call`](super::EntityRef::call). The method fails with
    /// [`CallError::Overloaded`](crate::CallError::Overloaded) while one of the entity's handlers is running.
    pub async fn delete(&self, key: &str) -> Result<()> {
        self.node.entity_client().check_entity(E::KIND, key)?;
        self.node.entity_client().delete_entity(E::KIND, key).await
    }

    /// Counts the entities whose keys begin with `prefix`.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f<Cart: Entity>(node: Node) -> Result<()> {
    /// let of_guests = node.entities::<Cart>().count("guest:").await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// A partition did not respond. See [`Node::call`].
    pub async fn count(&self, prefix: &str) -> Result<u64> {
        self.node.entity_client().count_entities(E::KIND, prefix).await
    }

    /// Returns the first `limit` keys that begin with `prefix` and are greater than `after`, in order. For
    /// the first page, pass `""` as `after`. For each further page, pass the last key of the previous page.
    ///
    /// # Errors
    /// As [`Self::count`].
    pub async fn keys(&self, prefix: &str, after: &str, limit: usize) -> Result<Vec<String>> {
        self.node.entity_client().entity_keys(E::KIND, prefix, after, limit).await
    }

    /// Returns the key and state of each entity whose key begins with `prefix`, one partition at a time. The
    /// stream buffers about 256 KiB, or one entity with its collections.
    ///
    /// If a state can't be decoded or a partition doesn't respond, the stream yields an error and then
    /// continues.
    pub fn export(&self, prefix: &str) -> impl Stream<Item = Result<(String, E)>> + Send + Unpin + use<E> {
        self.node.entity_client().entity_records(E::KIND, prefix).map(|copy| {
            let copy = copy?;
            Ok((copy.record.kind_and_key().1.to_owned(), state::read_copy(copy)?))
        })
    }
}

impl<E: Entity> fmt::Debug for Entities<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Entities({})", E::KIND)
    }
}
