//! Reports between nodes about the entities that their primaries can't read. A topic retains every node's last report.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use parking_lot::{Mutex, MutexGuard};
use tumen_core::cluster::health::Reason;
use tumen_core::cluster::snapshot::Snapshot;
use tumen_core::cluster::topics::Topic;
use tumen_core::sorting::CollectOrdered;

use crate::cluster::pubsub::Hub;
use crate::entities::EntityKinds;
use crate::{codec, transport};

/// Numbers of unreadable entities, by kind.
type Counts = BTreeMap<String, u64>;

pub(super) struct EntityReports {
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
        let topic = Topic::new("unreadable-entities").expect("a short name");
        Self { kinds, hub, topic, published: Mutex::default(), total: Mutex::default() }
    }

    /// Publishes this node's report and collects those of the members. Returns true if their sum has changed.
    pub(super) fn refresh(&self, snapshot: &Snapshot) -> bool {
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
        let counts =
            self.kinds.all.iter().map(|kind| (kind.name, kind.counters.unreadable.load(Ordering::Relaxed)));
        let own: Counts =
            counts.filter(|(_, count)| *count > 0).map(|(kind, count)| (kind.into(), count)).collect_map();
        let mut published = lock(&self.published);
        if *published == own {
            return;
        }
        if own.is_empty() {
            self.hub.release(&self.topic);
        } else if let Err(error) = self.hub.retain(&self.topic, codec::pack(&own)) {
            return tracing::debug!(%error, "report about unreadable entities not published, retrying");
        }
        *published = own;
    }

    /// The reason for the health monitor, if there are unreadable entities.
    pub(super) fn reason(&self) -> Option<Reason> {
        let total = lock(&self.total);
        let entities = total.values().fold(0, |sum: u64, count| sum.saturating_add(*count));
        (entities > 0)
            .then(|| Reason::EntitiesUnreadable { entities, kinds: total.keys().cloned().collect() })
    }
}

fn lock(counts: &Mutex<Counts>) -> MutexGuard<'_, Counts> {
    counts.lock()
}
