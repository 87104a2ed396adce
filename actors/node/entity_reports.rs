//! Reports between nodes about the entities that their primaries can't read, and the indexes that are not ready. A topic
//! retains every node's last report.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};
use tumen_core::cluster::health::Reason;
use tumen_core::cluster::snapshot::Snapshot;
use tumen_core::cluster::topics::Topic;
use tumen_core::sorting::CollectOrdered;

use crate::cluster::pubsub::Hub;
use crate::entities::{EntityCounters, EntityKinds};
use crate::{codec, transport};

/// The values of a counter, by kind.
type Counts = BTreeMap<String, u64>;

pub(super) struct EntityReports {
    unreadable: CounterReports,
    unready_indexes: CounterReports,
}

/// The reports about one counter.
struct CounterReports {
    counter: fn(&EntityCounters) -> &AtomicU64,
    kinds: EntityKinds,
    hub: Hub,
    topic: Topic,
    /// This node's last report.
    published: Mutex<Counts>,
    /// The sum of the reports of all members.
    total: Mutex<Counts>,
}

impl EntityReports {
    pub(super) fn new(kinds: EntityKinds, hub: Hub) -> Self {
        Self {
            unreadable: CounterReports::new(kinds.clone(), hub.clone(), "unreadable-entities", |it| {
                &it.unreadable
            }),
            unready_indexes: CounterReports::new(kinds, hub, "unready-indexes", |it| &it.unready_indexes),
        }
    }

    /// Publishes this node's reports and collects those of the members. Returns true if a sum has changed.
    pub(super) fn refresh(&self, snapshot: &Snapshot) -> bool {
        self.unreadable.refresh(snapshot) | self.unready_indexes.refresh(snapshot)
    }

    /// The reasons for the health monitor.
    pub(super) fn reasons(&self) -> Vec<Reason> {
        let unreadable =
            self.unreadable.sum().map(|(entities, kinds)| Reason::EntitiesUnreadable { entities, kinds });
        let unready = self.unready_indexes.sum().map(|(_, kinds)| Reason::IndexesNotReady { kinds });
        unreadable.into_iter().chain(unready).collect()
    }
}

impl CounterReports {
    fn new(kinds: EntityKinds, hub: Hub, topic: &str, counter: fn(&EntityCounters) -> &AtomicU64) -> Self {
        let topic = Topic::new(topic).expect("a short name");
        Self { counter, kinds, hub, topic, published: Mutex::default(), total: Mutex::default() }
    }

    /// The cluster's count and its kinds, unless it is zero.
    fn sum(&self) -> Option<(u64, Vec<String>)> {
        let total = lock(&self.total);
        let sum = total.values().fold(0, |sum: u64, count| sum.saturating_add(*count));
        (sum > 0).then(|| (sum, total.keys().cloned().collect()))
    }

    fn refresh(&self, snapshot: &Snapshot) -> bool {
        self.publish();
        let mut total = Counts::new();
        for message in self.hub.current(&self.topic).iter().filter(|it| snapshot.names(&it.publisher)) {
            for (kind, count) in
                codec::decode::<Counts>(&message.body, transport::CONTROL_LEN_MAX).unwrap_or_default()
            {
                let sum = total.entry(kind).or_default();
                *sum = sum.saturating_add(count);
            }
        }
        let mut last = lock(&self.total);
        let has_changed = *last != total;
        *last = total;
        has_changed
    }

    fn publish(&self) {
        let counts = self
            .kinds
            .all
            .iter()
            .map(|kind| (kind.name, (self.counter)(&kind.counters).load(Ordering::Relaxed)));
        let own: Counts =
            counts.filter(|(_, count)| *count > 0).map(|(kind, count)| (kind.into(), count)).collect_map();
        let mut published = lock(&self.published);
        if *published == own {
            return;
        }
        if own.is_empty() {
            self.hub.release(&self.topic);
        } else if let Err(error) = self.hub.retain(&self.topic, codec::pack(&own)) {
            return tracing::debug!(%error, "report about entities not published, retrying");
        }
        *published = own;
    }
}

fn lock(counts: &Mutex<Counts>) -> MutexGuard<'_, Counts> {
    counts.lock()
}
