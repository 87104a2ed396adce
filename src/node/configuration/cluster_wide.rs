//! The cluster-wide configuration: keys with values that are the same on every node. A majority of the voters commits all
//! changes in one order.

use std::fmt;
use std::time::Duration;

use futures_util::stream;
use serde::de::DeserializeOwned;
use tumen_actors::cluster::config_store::ConfigWatch;
use tumen_actors::node::{ConfigFailure, ConfigWriteStep, Runtime};
#[cfg(feature = "http")]
use tumen_core::cluster::configuration::Written;
use tumen_core::cluster::configuration::{self, ConfigurationEntry, ExpectedVersion, Invalid, Json, Key};
use tumen_core::{ConfigVersion, NodeBoot};

use crate::audit;
use crate::error::Result;
use crate::node::membership::unavailability::Explained;
use crate::node::topics::subscription::Subscription;

/// A value of the cluster-wide configuration. Clones are cheap.
#[derive(Clone, PartialEq, Eq)]
pub struct ConfigValue(pub(crate) ConfigurationEntry);

/// A change of the cluster-wide configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigEvent {
    /// The value of a key was changed or deleted.
    Updated {
        /// Version of the change, which increases by one with each change to any key.
        version: ConfigVersion,
        /// The key.
        key: String,
        /// The new value. `None` if the value was deleted.
        value: Option<ConfigValue>,
    },
    /// Some changes were skipped before the next event, because this subscriber was too slow or its node was
    /// disconnected. The changes may concern any key. The following events contain all present values, and the deletion
    /// of each other key that this subscription has delivered. So you may keep your copy, or clear it.
    Missed {
        /// Number of changes that were skipped.
        count: u64,
    },
}

/// A node's report about a configuration write that is in progress. See [`ConfigWriteStep`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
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

pub(crate) fn decode_entry<T: DeserializeOwned>(entry: &ConfigurationEntry) -> Result<T> {
    serde_json::from_str(entry.value.as_str())
        .map_err(|err| ConfigFailure::Invalid(Invalid::OtherType(err.to_string())).into())
}

/// The part of a node that writes and watches the cluster-wide configuration.
#[derive(Clone)]
pub(crate) struct ConfigClient {
    runtime: Runtime,
    call_deadline: Duration,
}

impl ConfigClient {
    pub(crate) const fn new(runtime: Runtime, call_deadline: Duration) -> Self {
        Self { runtime, call_deadline }
    }

    pub(crate) fn watch(&self, prefix: String) -> Subscription<ConfigEvent> {
        self.subscription_of(self.runtime.configuration().watch(prefix))
    }

    /// Subscribes after this change, for a client that has received all changes up to it.
    pub(crate) fn watch_after(&self, prefix: String, after: ConfigVersion) -> Subscription<ConfigEvent> {
        self.subscription_of(self.runtime.configuration().watch_after(prefix, after))
    }

    /// Carries out a write whose value is encoded already.
    #[cfg(feature = "http")]
    pub(crate) async fn write(
        &self,
        key: &str,
        expected: ExpectedVersion,
        value: Option<Json>,
    ) -> Result<Written> {
        let key = Key::new(key).map_err(ConfigFailure::from)?;
        self.runtime.configure(key, expected, value, self.call_deadline).await.explained(&self.runtime)
    }

    pub(crate) fn write_value(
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
            value: value.map(|value| ConfigValue(ConfigurationEntry { version, value })),
        },
        configuration::WatchEvent::Missed { count } => ConfigEvent::Missed { count },
    }
}
