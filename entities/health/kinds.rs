//! Reports between nodes about the entities that their primaries can't read, and the indexes that are not ready. A topic
//! retains every node's last report.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use tokio::time::Instant;
use tumen_actors::cluster::pubsub::Hub;
use tumen_actors::node::health::retained_report::RetainedReport;
use tumen_core::NodeName;
use tumen_core::cluster::health::Reason;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::sorting::CollectOrdered;

use crate::kind::{EntityKind, EntityKinds};

/// A figure for each kind, unless it is zero.
type Counts = BTreeMap<String, u64>;

pub(crate) struct EntityReports {
    unreadable: FigureReports,
    unready_indexes: FigureReports,
    fingerprints: FigureReports,
    state_versions: FigureReports,
    reasons: Mutex<Vec<Reason>>,
}

/// The reports about one figure of each kind.
struct FigureReports {
    figure: fn(&EntityKind) -> u64,
    kinds: EntityKinds,
    retained: RetainedReport<Counts>,
}

impl EntityReports {
    pub(crate) fn new(kinds: EntityKinds, hub: &Hub) -> Self {
        let reports = move |topic: &str, figure: fn(&EntityKind) -> u64| FigureReports {
            figure,
            kinds: kinds.clone(),
            retained: RetainedReport::new(hub, topic),
        };

        Self {
            unreadable: reports("unreadable-entities", |it| it.counters.unreadable.load(Ordering::Relaxed)),
            unready_indexes: reports("unready-indexes", |it| {
                let is_disputed =
                    it.counters.disputed_until.lock().is_some_and(|until| Instant::now() < until);
                it.counters.unready_indexes.load(Ordering::Relaxed) + u64::from(is_disputed)
            }),
            fingerprints: reports("indexes", |it| {
                it.indexes.iter().fold(0, |all, index| all ^ index.unversioned())
            }),
            state_versions: reports("indexed-states", |it| {
                it.indexes.first().map_or(0, |index| u64::from(index.state_version) + 1)
            }),
            reasons: Mutex::default(),
        }
    }

    /// Publishes this node's reports and collects those of the members. Returns true if the reasons have changed.
    pub(crate) fn refresh(&self, snapshot: &Snapshot) -> bool {
        let mut reasons = Vec::new();

        let unreadable = self.unreadable.exchange(snapshot);
        let entities = unreadable.values().flat_map(Counts::values).copied().fold(0, u64::saturating_add);
        if entities > 0 {
            reasons
                .push(Reason::EntitiesUnreadable { entities, kinds: Vec::from_iter(kinds_in(&unreadable)) });
        }

        let mut unready = kinds_in(&self.unready_indexes.exchange(snapshot));
        unready.extend(self.kinds_with_other_indexes(snapshot));
        if !unready.is_empty() {
            reasons.push(Reason::IndexesNotReady { kinds: Vec::from_iter(unready) });
        }

        let mut last = self.reasons.lock();
        let has_changed = *last != reasons;
        *last = reasons;
        has_changed
    }

    /// The reasons for the health monitor.
    pub(crate) fn reasons(&self) -> Vec<Reason> {
        self.reasons.lock().clone()
    }

    /// Returns the kinds for which a primary has other indexes than some member, as during a deploy.
    fn kinds_with_other_indexes(&self, snapshot: &Snapshot) -> BTreeSet<String> {
        let reports = self.fingerprints.exchange(snapshot);
        let declared: BTreeSet<(&String, &u64)> = reports.values().flatten().collect();

        let mut kinds = BTreeSet::new();
        for (kind, fingerprint) in declared {
            let mut primaries = snapshot.users().assignments.iter().filter_map(|it| snapshot.primary(it));
            if primaries
                .any(|primary| reports.get(primary.name()).and_then(|it| it.get(kind)) != Some(fingerprint))
            {
                kinds.insert(kind.clone());
            }
        }

        // An older node may report no versions.
        let versions = self.state_versions.exchange(snapshot);
        let mut first = BTreeMap::new();
        for (kind, version) in versions.values().flatten() {
            if *first.entry(kind).or_insert(version) != version {
                kinds.insert(kind.clone());
            }
        }
        kinds
    }
}

impl FigureReports {
    /// Publishes this node's report, and returns those of all members.
    fn exchange(&self, snapshot: &Snapshot) -> BTreeMap<NodeName, Counts> {
        self.publish();
        let reports = self.retained.collect(|it| snapshot.names(it));
        reports.map(|(publisher, counts)| (publisher.node, counts)).collect_map()
    }

    fn publish(&self) {
        let counts = self.kinds.all.iter().map(|kind| (kind.name, (self.figure)(kind)));
        let own: Counts =
            counts.filter(|(_, count)| *count > 0).map(|(kind, count)| (kind.into(), count)).collect_map();
        self.retained.publish(own);
    }
}

fn kinds_in(reports: &BTreeMap<NodeName, Counts>) -> BTreeSet<String> {
    reports.values().flat_map(Counts::keys).cloned().collect()
}
