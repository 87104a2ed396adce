//! Metadata of the cluster, such as the version of a schema. Any node can write it, and each node reads it from its own
//! memory.

use serde::Serialize;
use serde::de::DeserializeOwned;
use tumen_core::names::{FencingToken, Name};

use super::handle::Node;
use super::knowledge::{self, Explained};
use crate::error::{Error, Result};

impl Node {
    /// Stores metadata of the cluster under a key. The value can have any serde type that can be converted to JSON, and at
    /// most [`VALUE_LEN_MAX`](crate::names::VALUE_LEN_MAX) bytes as JSON. It replaces an earlier value. All nodes see the
    /// writes of a key in the same order. When the method returns, this node reads the new value. Other nodes read it a
    /// moment later; [`Node::await_visible`] with the key waits for all of them.
    ///
    /// Keys follow the rules of names but are separate from them, so a key never conflicts with a registered name. A value
    /// stays until it is deleted, even if its writer is gone. Metadata is meant for small values that are read often,
    /// because each node stores all of it.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn tell(node: &Node) -> Result<()> {
    /// node.put_meta("schema", &7_u32).await?;
    /// assert_eq!(node.get_meta::<u32>("schema")?, Some(7));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::BadName`]: the key is invalid. [`Error::Call`]: the value cannot be converted to JSON. [`Error::Name`]: the
    /// value is too long, there is no space left, or the directory of the key does not answer. The call can be repeated
    /// safely.
    pub async fn put_meta<T: Serialize + Sync + ?Sized>(
        &self,
        key: impl AsRef<[u8]>,
        value: &T,
    ) -> Result<FencingToken> {
        let key = Name::new(key)?;
        let json = serde_json::to_vec(value).map_err(|why| {
            Error::refused(format!("the metadata for {key} cannot be converted to JSON: {why}"))
        })?;
        self.names().put_meta(&key, json.into(), self.config().call_deadline).await.explained(self.runtime())
    }

    /// Returns the metadata under a key, as far as this node knows. This is a local read. `None` if there is none.
    ///
    /// # Errors
    /// [`Error::BadName`]: the key is invalid. [`Error::Call`]: the value is not a `T`. A node that has no
    /// value and can't know whether there is one returns the error of [`Node::informed`].
    pub fn get_meta<T: DeserializeOwned>(&self, key: impl AsRef<[u8]>) -> Result<Option<T>> {
        let key = Name::new(key)?;
        let meta = self.names().meta(&key);
        if meta.is_none() {
            knowledge::check_name(self.runtime(), &key)?;
        }
        let decoded = meta.map(|meta| serde_json::from_slice(&meta.value)).transpose();
        decoded.map_err(|why| Error::refused(format!("the metadata under {key} has a different type: {why}")))
    }

    /// Deletes the metadata under a key. Returns whether there was any.
    ///
    /// # Errors
    /// [`Error::BadName`]: the key is invalid. [`Error::Name`]: the directory of the key does not answer.
    pub async fn delete_meta(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        let key = Name::new(key)?;
        self.names().remove_meta(&key, self.config().call_deadline).await.explained(self.runtime())
    }
}
