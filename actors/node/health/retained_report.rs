//! A topic on which each node retains its last report of one type.
//!
//! Older nodes read these topics, so a topic's name and the encoding of its type never change.

use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tumen_core::cluster::topics::{PublishError, Topic};
use tumen_core::ids::NodeBoot;

use crate::cluster::pubsub::{Hub, Subscription};
use crate::codec::{self, DecodeError};
use crate::transport::CONTROL_LEN_MAX;

/// Publishes this node's report whenever it changes, and collects the reports of all nodes.
pub struct RetainedReport<T> {
    hub: Hub,
    topic: Topic,
    /// Maximum size of a received report in bytes.
    len_max: usize,
    /// True if a report that can't be published is logged as a warning.
    warns: bool,
    /// The report that the topic retains for this node.
    published: Mutex<Option<T>>,
}

impl<T: PartialEq + Serialize + DeserializeOwned> RetainedReport<T> {
    /// Creates the reports on a topic, whose name must be short.
    pub fn new(hub: &Hub, topic: &str) -> Self {
        Self::with_len_max(hub, topic, CONTROL_LEN_MAX)
    }

    /// A received report of more than `len_max` bytes counts as malformed.
    pub(crate) fn with_len_max(hub: &Hub, topic: &str, len_max: usize) -> Self {
        let topic = Topic::new(topic).expect("a short name");
        Self { hub: hub.clone(), topic, len_max, warns: false, published: Mutex::new(None) }
    }

    /// Logs a report that can't be published as a warning, instead of at debug level.
    pub(crate) fn warn_on_failure(self) -> Self {
        Self { warns: true, ..self }
    }

    /// As [`Self::replace`], but an empty report removes this node's, so that a cluster at rest retains nothing.
    pub fn publish(&self, report: T) -> bool
    where
        T: Default,
    {
        self.replace((report != T::default()).then_some(report))
    }

    /// Replaces or removes this node's report, unless that would change nothing. Returns false after an error, which
    /// it logs. The previous report then stays, so the next call tries again.
    pub(crate) fn replace(&self, report: Option<T>) -> bool {
        let mut published = self.published.lock();
        if *published == report {
            return true;
        }

        match &report {
            Some(report) => {
                if let Err(error) = self.hub.retain(&self.topic, codec::pack(report)) {
                    log_failure(&self.topic, &error, self.warns);
                    return false;
                }
            }
            None => self.hub.release(&self.topic),
        }
        *published = report;
        true
    }

    /// Returns this node's last report, or an empty one.
    pub(crate) fn published(&self) -> T
    where
        T: Clone + Default,
    {
        self.published.lock().clone().unwrap_or_default()
    }

    /// Returns the well-formed reports of the boots that count. This node is a publisher like any other.
    pub fn collect(&self, counts: impl Fn(&NodeBoot) -> bool) -> impl Iterator<Item = (NodeBoot, T)> {
        self.decode(counts).filter_map(|(publisher, report)| Some((publisher, report.ok()?)))
    }

    /// As [`Self::collect`], with an error for each malformed report.
    pub(crate) fn decode(
        &self,
        counts: impl Fn(&NodeBoot) -> bool,
    ) -> impl Iterator<Item = (NodeBoot, Result<T, DecodeError>)> {
        let messages = self.hub.current(&self.topic).into_iter().filter(move |it| counts(&it.publisher));
        messages.map(|message| (message.publisher, codec::decode(&message.body, self.len_max)))
    }

    /// Returns a subscription that yields an event after any node has published a report.
    pub(crate) fn changes(&self) -> Subscription {
        self.hub.subscribe(&self.topic, 1)
    }
}

fn log_failure(topic: &Topic, error: &PublishError, warns: bool) {
    if warns {
        tracing::warn!(%topic, %error, "report not published");
    } else {
        tracing::debug!(%topic, %error, "report not published, retrying");
    }
}
