//! Reports the work of this node's actors for placement by load, and collects the reports of all members.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tumen_actors::task;
use tumen_actors::usage::{Rates, UsageRow, View};
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::NodeBoot;
use tumen_core::load::{KeyCalls, LoadReport, MovableUnit, Work};
use tumen_core::names::{FencingToken, Name};
use tumen_core::sorting::SharedSort;
use tumen_core::supervision::{ActorName, Role};
use tumen_core::{PartitionId, SortedMap};

use crate::node::membership::cluster_client::ClusterClient;
use crate::node::membership::peer_query::PeerQuery;
use crate::node::workers::partition::index_of_key;

/// Maximum wait for another node's report.
const REPORT_WITHIN: Duration = Duration::from_secs(1);
/// Number of actors that all reports of a survey list together.
const LISTED_MAX: usize = 16_384;
/// Number of keys in a report.
const KEYS_MAX: usize = 16;
/// Highest load that a child can report. Sums of such loads stay finite.
const REPORTED_MAX: f64 = 1e9;

type ReportedLoads = Arc<Mutex<SortedMap<(Name, FencingToken), f64>>>;

/// The part of a node that takes surveys of the load, and responds to them.
pub(crate) struct LoadSurveys {
    cluster: ClusterClient,
    reported: ReportedLoads,
}

/// The load that one instance of a child reports. It counts until this value is dropped.
pub(crate) struct ReportedLoad {
    all: ReportedLoads,
    instance: (Name, FencingToken),
}

impl LoadSurveys {
    pub(crate) fn new(cluster: ClusterClient) -> Self {
        Self { cluster, reported: Arc::default() }
    }

    pub(crate) fn reporter(&self, name: Name, claim_number: FencingToken) -> ReportedLoad {
        ReportedLoad { all: Arc::clone(&self.reported), instance: (name, claim_number) }
    }

    /// Returns the reports of the members that respond, sorted by node. Caller nodes count too, because they shed
    /// calls.
    pub(crate) async fn take(&self, snapshot: &Snapshot) -> Vec<(NodeBoot, LoadReport)> {
        let members = snapshot.members.iter().filter(|it| it.status.may_serve());
        let requests: Vec<_> = members.map(|member| self.report_of(member.id())).collect();
        task::join_all(requests).await.into_iter().flatten().collect()
    }

    async fn report_of(&self, node: &NodeBoot) -> Option<(NodeBoot, LoadReport)> {
        if node == self.cluster.runtime().id() {
            return Some((node.clone(), self.own()));
        }
        Some((node.clone(), self.cluster.ask_json(&node.node, PeerQuery::WORK, &[], REPORT_WITHIN).await?))
    }

    pub(crate) fn own(&self) -> LoadReport {
        let Some(snapshot) = self.cluster.snapshot() else { return LoadReport::default() };
        let runtime = self.cluster.runtime();
        let actor_tracker = runtime.lease_guard().actor_tracker();
        let mut reported: SortedMap<MovableUnit, f64> = self
            .reported
            .lock()
            .iter()
            .map(|((name, _), load)| (MovableUnit::Child(name.clone()), *load))
            .collect();

        let mut actors = Vec::new();
        for UsageRow { actor, figures: rates, .. } in actor_tracker.rates(View::Placed) {
            let Some(subject) = subject_of(&actor) else { continue };
            actors.push(Work {
                reported: reported.remove(&subject),
                subject,
                kind: actor.kind,
                handled: rates.per_second,
                rejected: rates.refused_per_second,
                busy: rates.busy,
                waiting: rates.wait.unwrap_or_default().as_secs_f64() * rates.per_second,
            });
        }
        for (subject, load) in reported {
            actors.push(Work { subject, reported: Some(load), ..Work::default() });
        }

        let primaries = snapshot.users().assignments.iter().filter_map(|it| snapshot.primary(it));
        let count =
            primaries.filter(|it| it.id() == runtime.id()).count() + runtime.names().figures().children;
        let mut report = LoadReport {
            actors,
            keys: self.busiest_keys(&snapshot),
            count,
            fullness: actor_tracker.usage().fullness(),
        };
        report.shorten(LISTED_MAX / snapshot.servers().count().max(1));
        report
    }

    /// An entity's calls are counted where it runs, and those to other keys where they are sent.
    fn busiest_keys(&self, snapshot: &Snapshot) -> Vec<KeyCalls> {
        let actor_tracker = self.cluster.runtime().lease_guard().actor_tracker();
        let calls = |rates: &Rates| rates.per_second + rates.refused_per_second;
        let mut rows = actor_tracker.rates(View::Entities);
        rows.extend(actor_tracker.rates(View::Keys));
        rows.shared_sort_by(|one, other| calls(&other.figures).total_cmp(&calls(&one.figures)));

        let mut busiest = Vec::new();
        for UsageRow { actor, key, figures, .. } in rows.into_iter().take(KEYS_MAX) {
            let (subject, key) = if actor.role == Role::Entity {
                (
                    index_of_key(snapshot, actor.name.as_bytes()).ok().map(MovableUnit::Partition),
                    actor.to_string(),
                )
            } else {
                (subject_of(&actor), format!("key {:?} of the {actor}", String::from_utf8_lossy(&key)))
            };
            busiest.extend(subject.map(|subject| KeyCalls { subject, key, calls: calls(&figures) }));
        }
        busiest
    }
}

impl ReportedLoad {
    pub(crate) fn set(&self, load: f64) {
        let load = if load.is_nan() { 0.0 } else { load.clamp(0.0, REPORTED_MAX) };
        self.all.lock().insert(self.instance.clone(), load);
    }
}

impl Drop for ReportedLoad {
    fn drop(&mut self) {
        self.all.lock().remove(&self.instance);
    }
}

fn subject_of(actor: &ActorName) -> Option<MovableUnit> {
    if matches!(actor.role, Role::Child | Role::Singleton) {
        return Name::from_shown(&actor.name).map(MovableUnit::Child);
    }
    match actor.name.parse::<PartitionId>() {
        Ok(partition) if actor.role == Role::Worker => Some(MovableUnit::Partition(partition.index)),
        Ok(_) | Err(_) => Some(MovableUnit::Others),
    }
}
