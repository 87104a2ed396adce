//! Values that are the same on every node: the cluster-wide configuration, and metadata such as the version of a schema. Any
//! node can write them, and each node reads them from its own memory.

use serde::Serialize;
use serde::de::DeserializeOwned;
use tumen_actors::node::ConfigFailure;
use tumen_core::ConfigVersion;
use tumen_core::cluster::configuration::{ExpectedVersion, Invalid, Json};
use tumen_core::names::{FencingToken, Name};

use crate::error::{Error, Result};
use crate::node::configuration::cluster_wide::{ConfigEvent, ConfigValue, decode_entry};
use crate::node::handle::Node;
use crate::node::membership::unavailability::{self, Explained};
use crate::node::topics::subscription::Subscription;

/// The cluster-wide configuration: keys with values that every node reads from its own memory. [`Node::cluster_config`] returns it.
#[derive(Clone, Copy, Debug)]
pub struct ClusterConfig<'a> {
    node: &'a Node,
}

/// # Shared configuration
impl Node {
    /// Returns the configuration that all nodes share, for values such as feature flags. For this node's own
    /// settings, see [`Node::config`].
    pub const fn cluster_config(&self) -> ClusterConfig<'_> {
        ClusterConfig { node: self }
    }

    /// Stores cluster metadata under a key, replacing any earlier value. The value can be of any serde type
    /// that can be converted to JSON, and its JSON is limited to
    /// [`VALUE_LEN_MAX`](crate::names::VALUE_LEN_MAX) bytes.
    ///
    /// All nodes see the writes to a key in the same order. This node reads the new value as soon as the
    /// method returns, and other nodes read it a moment later. To wait for all nodes, call
    /// [`Node::await_visible`] with the key.
    ///
    /// Keys follow the same rules as names but have their own namespace, so a key never conflicts with a registered
    /// name. A value stays until you delete it, even if its writer is gone. Use metadata for small values that are read
    /// often, because every node stores all of it.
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
    /// [`Error::BadName`]: the key is invalid. [`Error::Call`]: the value can't be converted to JSON and back.
    /// [`Error::Name`]: the value is too long, there is no space left, or the name directory (the shard of
    /// the registry) that stores the key doesn't respond. It is safe to retry the call.
    pub async fn put_meta<T: Serialize + DeserializeOwned + Sync>(
        &self,
        key: impl AsRef<[u8]>,
        value: &T,
    ) -> Result<FencingToken> {
        let key = Name::new(key)?;
        let json = crate::json::store(value).map_err(|err| {
            Error::runtime_rejection(format!("the metadata for {key} cannot be converted to JSON: {err}"))
        })?;
        let written = self.names().put_meta(&key, json.into(), self.config().call_deadline).await;
        let FencingToken(number) = written.explained(self.runtime())?;
        Ok(FencingToken(number + self.runtime().lease_guard().restore_pause().number_floor()))
    }

    /// Returns the metadata under a key as this node knows it, or `None` if the key has no value. This is a
    /// local read.
    ///
    /// # Errors
    /// [`Error::BadName`]: the key is invalid. [`Error::Call`]: the value is not a `T`. If this node has no
    /// value for the key and can't tell whether one exists, the method returns the same error as
    /// [`Node::lookup`].
    pub fn get_meta<T: DeserializeOwned>(&self, key: impl AsRef<[u8]>) -> Result<Option<T>> {
        let key = Name::new(key)?;
        let meta = self.names().meta(&key);
        if meta.is_none() {
            unavailability::check_name(self.runtime(), &key)?;
        }
        let decoded = meta.map(|meta| serde_json::from_slice(&meta.value)).transpose();
        decoded.map_err(|err| {
            Error::runtime_rejection(format!("the metadata under {key} has a different type: {err}"))
        })
    }

    /// Deletes the metadata under a key. Returns whether the key had a value.
    ///
    /// # Errors
    /// [`Error::BadName`]: the key is invalid. [`Error::Name`]: the name directory (the shard of the
    /// registry) that stores the key doesn't respond.
    pub async fn delete_meta(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        let key = Name::new(key)?;
        self.names().remove_meta(&key, self.config().call_deadline).await.explained(self.runtime())
    }
}

impl ClusterConfig<'_> {
    /// Stores a value under a key in the cluster-wide configuration. The value is stored as JSON of at most 64 KiB.
    /// A value that JSON can't represent, such as `f64::INFINITY` or `Some(None)`, is rejected.
    ///
    /// After `Ok`, a majority of the voters has stored the value, so the value can't be lost, and this node
    /// reads it. On another node, [`ClusterConfig::wait_for`] waits until that node reads it. Every node sees
    /// all changes to all keys in the same order.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn switch(node: Node) -> Result<()> {
    /// let version = node.cluster_config().set("feature", true).await?;
    /// assert_eq!(node.cluster_config().get("feature")?, Some(true));
    /// println!("everybody has it who has version {version}");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ConfigFailure::Call`] with `NoQuorum`: no majority of the voters responds. Nothing changed, and this call will
    /// change nothing later.
    ///
    /// With `Timeout`: the leader received the write, and the outcome is unknown. The write may still be applied. To
    /// retry it safely, read the key and call [`ClusterConfig::compare_and_set`] with the current version.
    #[doc(alias = "set_cluster_wide")]
    pub fn set<T: Serialize + DeserializeOwned>(
        self,
        key: &str,
        value: T,
    ) -> impl Future<Output = Result<ConfigVersion>> + Send + use<T> {
        let written = encode_value(&value);
        drop(value);
        self.node.config_client().write_value(key, ExpectedVersion::Anything, Some(written))
    }

    /// Stores a value if the current value is the expected one. If several callers try this concurrently, only one
    /// succeeds.
    ///
    /// # Errors
    /// As [`ClusterConfig::set`]. [`ConfigFailure::Refused`]: the current value is not the expected one. The error
    /// contains the current version. Nothing changed.
    pub fn compare_and_set<T: Serialize + DeserializeOwned>(
        self,
        key: &str,
        expected: ExpectedVersion,
        value: T,
    ) -> impl Future<Output = Result<ConfigVersion>> + Send + use<T> {
        let written = encode_value(&value);
        drop(value);
        self.node.config_client().write_value(key, expected, Some(written))
    }

    /// Deletes a key, if it exists. Returns a version at which the key has no value.
    ///
    /// # Errors
    /// As [`ClusterConfig::set`].
    pub fn delete(self, key: &str) -> impl Future<Output = Result<ConfigVersion>> + Send + use<> {
        self.node.config_client().write_value(key, ExpectedVersion::Anything, None)
    }

    /// Returns the value of a key as this node knows it, or `None` if there is none. This is a local read that never waits.
    ///
    /// # Errors
    /// The value is not a `T`. The method also fails if this node has no value for the key and can't tell
    /// whether one exists, because the node hasn't joined yet or can't reach a majority.
    pub fn get<T: DeserializeOwned>(self, key: &str) -> Result<Option<T>> {
        let runtime = self.node.runtime();
        match runtime.configuration().with_entry(key, |entry| entry.map(decode_entry)) {
            Some(decoded) => decoded.map(Some),
            None => unavailability::check_configuration(runtime).map(|()| None),
        }
    }

    /// Returns the stored value of a key with the version of its last change.
    ///
    /// # Errors
    /// This node has no value for the key, and can't tell whether one exists. See [`Self::get`].
    pub fn value(self, key: &str) -> Result<Option<ConfigValue>> {
        match self.known_value(key) {
            Some(value) => Ok(Some(value)),
            None => unavailability::check_configuration(self.node.runtime()).map(|()| None),
        }
    }

    /// Returns all keys with this prefix and their values, ordered by the bytes of the keys.
    ///
    /// # Errors
    /// This node may be missing values, because it hasn't joined yet or can't reach a majority.
    pub fn values(self, prefix: &str) -> Result<Vec<(String, ConfigValue)>> {
        unavailability::check_configuration(self.node.runtime())?;
        Ok(self.known_values(prefix))
    }

    pub(crate) fn known_value(self, key: &str) -> Option<ConfigValue> {
        self.node.runtime().configuration().get(key).map(ConfigValue)
    }

    pub(crate) fn known_values(self, prefix: &str) -> Vec<(String, ConfigValue)> {
        let view = self.node.runtime().configuration().view();
        let all = view.configuration().of_users(prefix);
        all.map(|(key, entry)| (key.as_str().to_owned(), ConfigValue(entry.clone()))).collect()
    }

    /// Returns the version of the last change that this node knows. Zero if there was none.
    pub fn version(self) -> ConfigVersion {
        self.node.runtime().configuration().version()
    }

    /// Waits until this node has received this change. There is no deadline, so an isolated node waits until it
    /// reconnects.
    ///
    /// # Errors
    /// The node stops during the wait.
    pub async fn wait_for(self, version: ConfigVersion) -> Result<()> {
        tokio::select! {
            biased;
            () = self.node.runtime().configuration().reached(version) => Ok(()),
            result = self.node.ended() => result.and(Err(Error::Stopped)),
        }
    }

    /// Subscribes to all changes of keys with this prefix. The subscriber first receives the current values, in the
    /// order in which they were stored. It then receives each change once and in order, even if the leader changes. A
    /// slow subscriber doesn't delay the rest of the node, and is told how many changes it missed.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # use tumen::cluster::ConfigEvent;
    /// # async fn follow(node: Node) -> Result<()> {
    /// let mut changes = node.cluster_config().watch("limits/");
    /// while let Some(event) = changes.next().await {
    ///     match event {
    ///         ConfigEvent::Updated { key, value: Some(value), .. } => println!("{key} is {}", value.read::<u32>()?),
    ///         ConfigEvent::Updated { key, value: None, .. } => println!("{key} is gone"),
    ///         ConfigEvent::Missed { count } => println!("{count} changes went by unheard"),
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "config_updated")]
    pub fn watch(self, prefix: impl Into<String>) -> Subscription<ConfigEvent> {
        self.node.config_client().watch(prefix.into())
    }
}

/// Encodes a value in the form in which it is stored.
fn encode_value<T: Serialize + DeserializeOwned>(value: &T) -> Result<Json, ConfigFailure> {
    let json = crate::json::store(value).map_err(Invalid::ValueJson)?;
    Ok(Json::new(&json)?)
}
