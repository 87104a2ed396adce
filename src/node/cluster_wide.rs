//! The cluster-wide configuration: keys with values that are the same on every node. A majority of the voters commits all
//! changes in one order.

use std::fmt;
use std::time::Duration;

use futures_util::stream;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tumen_actors::cluster::config_store::ConfigWatch;
use tumen_actors::cluster::pubsub;
use tumen_actors::node::{ConfigFailure, ConfigWriteStep, Runtime};
use tumen_core::cluster::configuration::{self, Entry, ExpectedVersion, Invalid, Json, Key, Written};
use tumen_core::{ConfigVersion, NodeBoot};

use super::handle::Node;
use super::knowledge::{self, Explained};
use super::subscription::{News, Subscription, sealed};
use crate::audit;
use crate::error::{Error, Result};

/// Number of reports that can wait for a slow subscriber.
const REPORTS_LEN: usize = 1024;

/// The cluster-wide configuration: keys with values that every node reads from its own memory. [`Node::cluster_config`] returns it.
#[derive(Clone, Copy, Debug)]
pub struct ClusterConfig<'a> {
    node: &'a Node,
}

/// A value of the cluster-wide configuration. Clones are cheap.
#[derive(Clone, PartialEq, Eq)]
pub struct ConfigValue(Entry);

/// A change of the cluster-wide configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigEvent {
    /// The value of a key was changed or deleted.
    Updated {
        /// Version of the change. It rises by one with each change of any key.
        version: ConfigVersion,
        /// The key.
        key: String,
        /// The new value. `None` if the value was deleted.
        value: Option<ConfigValue>,
    },
    /// Changes of any keys were left out before the next event, because this subscriber was too slow or its node was
    /// disconnected. The next events contain only the values that still apply.
    Missed {
        /// Number of changes that were left out.
        count: u64,
    },
}

/// A node's report about a configuration write that is under way. See [`ConfigWriteStep`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigWriteEvent {
    /// Node and boot that sent the report.
    pub by: NodeBoot,
    /// The report.
    pub report: ConfigWriteStep,
}

impl ConfigValue {
    /// Returns the version of the change that stored the value.
    pub const fn version(&self) -> ConfigVersion {
        self.0.version
    }

    /// Returns the value as JSON.
    pub fn json(&self) -> &str {
        self.0.value.as_str()
    }

    /// Decodes the value.
    ///
    /// # Errors
    /// The value has a different type.
    pub fn read<T: DeserializeOwned>(&self) -> Result<T> {
        decode_entry(&self.0)
    }
}

impl fmt::Debug for ConfigValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (version {})", self.json(), self.version())
    }
}

fn decode_entry<T: DeserializeOwned>(entry: &Entry) -> Result<T> {
    serde_json::from_str(entry.value.as_str())
        .map_err(|why| ConfigFailure::Invalid(Invalid::OtherType(why.to_string())).into())
}

/// Encodes a value in the form in which it is stored.
fn encode_value(value: &impl Serialize) -> Result<Json, ConfigFailure> {
    let json = serde_json::to_string(value).map_err(|why| Invalid::ValueJson(why.to_string()))?;
    Ok(Json::new(&json)?)
}

impl ClusterConfig<'_> {
    /// Stores a value under a key of the cluster-wide configuration. The value can have any type that serde supports, and at
    /// most 64 KiB as JSON. After `Ok`, a majority of the voters has stored the value, so it cannot be lost, and this node
    /// reads it. [`ClusterConfig::wait_for`] waits until another node reads it. All changes of all keys have the same order
    /// on every node.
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
    /// [`ConfigFailure::Call`] with `NoQuorum`: no majority answers. Nothing changed, and this call will change nothing
    /// later. With `Timeout`: the leader received the write, and the result is not known. It may still be applied. To repeat
    /// the write safely, read the key and call [`ClusterConfig::compare_and_set`] with the present version.
    #[doc(alias = "set_cluster_wide")]
    pub fn set<T: Serialize>(
        self,
        key: &str,
        value: T,
    ) -> impl Future<Output = Result<ConfigVersion>> + Send + use<T> {
        let written = encode_value(&value);
        drop(value);
        self.node.config_client().write_value(key, ExpectedVersion::Anything, Some(written))
    }

    /// Stores a value if the present value is the expected one. If several callers try this at the same time, one succeeds.
    ///
    /// # Errors
    /// As [`ClusterConfig::set`]. [`ConfigFailure::Refused`]: the present value is a different one. Contains its
    /// version. Nothing changed.
    pub fn compare_and_set<T: Serialize>(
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
    /// The value has a different type. Or the node has no value and can't know whether there is one, because it has not joined
    /// or reaches no majority.
    pub fn get<T: DeserializeOwned>(self, key: &str) -> Result<Option<T>> {
        let runtime = self.node.runtime();
        match runtime.configuration().with_entry(key, |entry| entry.map(decode_entry)) {
            Some(decoded) => decoded.map(Some),
            None => knowledge::check_configuration(runtime).map(|()| None),
        }
    }

    /// Returns the stored value of a key with the version of its last change. See [`Node::informed`].
    pub fn value(self, key: &str) -> Option<ConfigValue> {
        self.node.runtime().configuration().get(key).map(ConfigValue)
    }

    /// Returns all keys with this prefix and their values, ordered by the bytes of the keys. See [`Node::informed`].
    pub fn values(self, prefix: &str) -> Vec<(String, ConfigValue)> {
        let view = self.node.runtime().configuration().view();
        let all = view.configuration().of_users(prefix);
        all.map(|(key, entry)| (key.as_str().to_owned(), ConfigValue(entry.clone()))).collect()
    }

    /// Returns the version of the last change that this node knows. Zero if there was none.
    pub fn version(self) -> ConfigVersion {
        self.node.runtime().configuration().version()
    }

    /// Waits until this node knows this change. There is no deadline: a node that is cut off waits until it is connected
    /// again.
    ///
    /// # Errors
    /// The node stops meanwhile.
    pub async fn wait_for(self, version: ConfigVersion) -> Result<()> {
        tokio::select! {
            biased;
            () = self.node.runtime().configuration().reached(version) => Ok(()),
            ended = self.node.ended() => ended.and(Err(Error::Stopped)),
        }
    }

    /// Subscribes to all changes of keys with this prefix. The subscriber first receives the present values in the order in
    /// which they were stored. It then receives each change once and in order, even if the leader changes. A slow subscriber
    /// delays no other part of the node and receives the number of changes that it missed.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # use tumen::ConfigEvent;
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
        self.node.config_client().subscription_of(self.node.runtime().configuration().watch(prefix.into()))
    }
}

impl Node {
    /// Returns the configuration that all nodes share, for values such as feature switches. [`Node::config`] has this node's
    /// settings.
    pub const fn cluster_config(&self) -> ClusterConfig<'_> {
        ClusterConfig { node: self }
    }
}

/// The part of a node that writes and watches the cluster-wide configuration.
pub(crate) struct ConfigClient {
    runtime: Runtime,
    call_deadline: Duration,
}

impl ConfigClient {
    pub(super) const fn new(runtime: Runtime, call_deadline: Duration) -> Self {
        Self { runtime, call_deadline }
    }

    /// Subscribes after this change, for a client that has received all changes up to it.
    pub(crate) fn watch_after(&self, prefix: String, after: ConfigVersion) -> Subscription<ConfigEvent> {
        self.subscription_of(self.runtime.configuration().watch_after(prefix, after))
    }

    /// Carries out a write whose value is encoded already.
    pub(crate) async fn write(
        &self,
        key: &str,
        expected: ExpectedVersion,
        value: Option<Json>,
    ) -> Result<Written> {
        let key = Key::new(key).map_err(ConfigFailure::from)?;
        self.runtime.configure(key, expected, value, self.call_deadline).await.explained(&self.runtime)
    }

    fn write_value(
        &self,
        key: &str,
        expected: ExpectedVersion,
        value: Option<Result<Json, ConfigFailure>>,
    ) -> impl Future<Output = Result<ConfigVersion>> + Send + use<> {
        let runtime = self.runtime.clone();
        let key = key.to_owned();
        let within = self.call_deadline;
        async move {
            let what = format!("{} configuration {key}", if value.is_some() { "set" } else { "delete" });
            let done = async {
                let key = Key::new(&key).map_err(ConfigFailure::from)?;
                let written =
                    runtime.configure(key, expected, value.transpose()?, within).await.explained(&runtime)?;
                Ok(written.version)
            };
            let done = done.await;
            audit::record_program_call(&runtime.id().node, &what, &done);
            done
        }
    }

    fn subscription_of(&self, watch: ConfigWatch) -> Subscription<ConfigEvent> {
        let pending = Vec::new().into_iter();
        Subscription::new(stream::unfold(
            (self.runtime.clone(), watch, pending),
            |(runtime, mut watch, mut pending)| async move {
                loop {
                    if let Some(event) = pending.next() {
                        return Some((to_event(event), (runtime, watch, pending)));
                    }
                    pending = tokio::select! {
                        biased;
                        heard = watch.next() => heard.into_iter(),
                        _ = runtime.ended() => return None,
                    };
                }
            },
        ))
    }
}

fn to_event(event: configuration::WatchEvent) -> ConfigEvent {
    match event {
        configuration::WatchEvent::Changed { version, key, value } => ConfigEvent::Updated {
            version,
            key: key.as_str().to_owned(),
            value: value.map(|value| ConfigValue(Entry { version, value })),
        },
        configuration::WatchEvent::Missed { count } => ConfigEvent::Missed { count },
    }
}

impl News for ConfigEvent {}

impl sealed::Source for ConfigEvent {
    fn subscribe(node: &Node) -> Subscription<Self> {
        node.cluster_config().watch("")
    }
}

impl News for ConfigWriteEvent {}

impl sealed::Source for ConfigWriteEvent {
    fn subscribe(node: &Node) -> Subscription<Self> {
        let reports = node.runtime().config_write_steps(REPORTS_LEN);
        Subscription::new(stream::unfold(reports, |mut reports| async move {
            loop {
                // Missed reports are skipped. No decision depends on them.
                let pubsub::TopicEvent::Message(message) = reports.recv().await? else { continue };
                if let Some(report) = ConfigWriteStep::read(&message) {
                    return Some((ConfigWriteEvent { by: message.publisher, report }, reports));
                }
            }
        }))
    }
}
