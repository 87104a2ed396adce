//! Collects the busiest actors, keys and methods of all nodes.
//!
//! A receiver counts handlers and rejections. A sender counts keys, and the casts for which it has no capacity. So the
//! figures of one actor can come from several nodes, and are added up.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tumen_actors::task;
use tumen_actors::usage::{Rates, UsageRow, View};
use tumen_core::sorting::SharedSort;
use tumen_core::supervision::{ActorName, Role};
use tumen_core::{NodeName, SortedMap};

use super::top_limits;
use crate::node::membership::cluster_client::ClusterClient;
use crate::node::membership::peer_query::PeerQuery;
use crate::reports::limits::TopLimit;
use crate::reports::top::{ClusterTop, TopEntry, TopNode, TopOrder, TopQuery};
use crate::text::text_of;

/// Maximum wait for a node. The slow ones are of most interest here.
const RESPONSE_WITHIN: Duration = Duration::from_secs(2);
const LIMIT_DEFAULT: usize = 10;
const LIMIT_MAX: usize = 1000;
/// A node sends up to this many entries of a list even for a lower limit, because small parts can add up to a large sum.
const SENT_MIN: usize = 100;

/// The part of a node that reports its busiest actors, and requests those of the other nodes.
pub(crate) struct Tops {
    cluster: ClusterClient,
}

/// The answer of one node.
#[derive(Serialize, Deserialize)]
pub(crate) struct Report {
    node: TopNode,
    actors: Vec<TopEntry>,
    keys: Vec<TopEntry>,
    methods: Vec<TopEntry>,
    /// The actors for which the most casts of this node wait, with their numbers.
    casts: Vec<(ActorName, usize)>,
    #[serde(default)]
    limits: Vec<TopLimit>,
}

/// Identifies an entry within its list.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct EntryId {
    role: Role,
    kind: String,
    name: String,
    actor: Option<String>,
}

impl Tops {
    pub(crate) const fn new(cluster: ClusterClient) -> Self {
        Self { cluster }
    }

    /// Queries these members, and adds up their responses.
    pub(crate) async fn collect(&self, members: Vec<NodeName>, query: &TopQuery) -> ClusterTop {
        let questions: Vec<_> = members.iter().map(|name| self.ask(name, query)).collect();
        let responses = task::join_all(questions).await;

        let mut top = ClusterTop::default();
        let mut casts: SortedMap<ActorName, usize> = SortedMap::new();
        for (node, response) in members.into_iter().zip(responses) {
            match response {
                Ok(report) => {
                    if selects(query, Some(&node)) {
                        top.nodes.push(report.node);
                        top.methods.extend(report.methods);
                        top.limits.extend(report.limits);
                    }
                    top.actors.extend(report.actors);
                    top.keys.extend(report.keys);
                    for (actor, count) in report.casts {
                        *casts.entry(actor).or_default() += count;
                    }
                }
                Err(err) => top.nodes.push(TopNode {
                    node,
                    fullness: None,
                    per_second: None,
                    refused_per_second: None,
                    error: Some(err),
                }),
            }
        }

        let mut actors = added_up(top.actors);
        for (ActorName { role, kind, name }, count) in casts {
            if let Some(actor) = actors.get_mut(&EntryId { role, kind, name, actor: None }) {
                add_waiting_casts(actor, count);
            }
        }
        actors.retain(|_, actor| selects(query, actor.node.as_ref()));
        top.keys = added_up(top.keys).into_values().filter_map(|key| share_of_actor(key, &actors)).collect();
        top.actors = actors.into_values().collect();
        top.methods = added_up(top.methods).into_values().collect();

        for list in [&mut top.actors, &mut top.keys, &mut top.methods] {
            sort(list, query.sort);
            list.truncate(limit_of(query));
        }
        top_limits::sort(&mut top.limits, query.sort);
        top.limits.truncate(limit_of(query));
        top
    }

    pub(crate) fn own(&self, query: &TopQuery) -> Report {
        let methods = self.entries(View::Methods);
        let node = TopNode {
            node: self.cluster.own_name().clone(),
            fullness: Some(self.cluster.runtime().lease_guard().actor_tracker().usage().fullness()),
            per_second: Some(methods.iter().fold(0.0, |sum, it| sum + it.per_second)),
            refused_per_second: Some(methods.iter().fold(0.0, |sum, it| sum + it.refused_per_second)),
            error: None,
        };

        // Entities must not displace the actors whose keys other nodes report.
        let mut actors = busiest(self.entries(View::Placed), query);
        actors.extend(busiest(self.entries(View::Entities), query));
        Report {
            node,
            actors,
            keys: busiest(self.entries(View::Keys), query),
            methods: busiest(methods, query),
            casts: self.waiting_casts(),
            limits: if query.kind.is_none() { top_limits::own(self.cluster.runtime()) } else { Vec::new() },
        }
    }

    async fn ask(&self, name: &NodeName, query: &TopQuery) -> Result<Report, String> {
        if name == self.cluster.own_name() {
            return Ok(self.own(query));
        }
        if self.cluster.live_node_infos().iter().all(|it| it.name() != name) {
            return Err("it is unreachable".to_owned());
        }

        let request = serde_json::json!(query).to_string().into_bytes();
        let report = self.cluster.ask_json(name, PeerQuery::TOP, &request, RESPONSE_WITHIN).await;
        report.ok_or_else(|| {
            format!("it did not answer within {RESPONSE_WITHIN:?}; `tumen actors` shows whether a handler blocks its threads")
        })
    }

    fn waiting_casts(&self) -> Vec<(ActorName, usize)> {
        let mut casts = self.cluster.runtime().router().waiting_casts();
        casts.extend(self.cluster.runtime().names().waiting_casts());
        casts.shared_sort_by(|one, other| other.1.cmp(&one.1).then_with(|| one.0.cmp(&other.0)));
        casts.truncate(SENT_MIN);
        casts
    }

    fn entries(&self, view: View) -> Vec<TopEntry> {
        let rows = self.cluster.runtime().lease_guard().actor_tracker().rates(view);
        rows.into_iter().filter(|row| !row.actor.is_built_in()).map(|row| self.entry(view, row)).collect()
    }

    fn entry(&self, view: View, UsageRow { actor, method, key, figures }: UsageRow<Rates>) -> TopEntry {
        let has_run_here = figures.per_second > 0.0 || figures.busy > 0.0;
        let mut entry = TopEntry {
            role: actor.role,
            kind: actor.kind,
            name: actor.name,
            actor: None,
            node: has_run_here.then(|| self.cluster.own_name().clone()),
            per_second: figures.per_second,
            busy: figures.busy,
            wait_ms: figures.wait.map(|wait| 1000.0 * wait.as_secs_f64()),
            refused_per_second: figures.refused_per_second,
        };

        match view {
            // An unusually slow sample can stand for more time than has passed.
            View::Placed | View::Entities => entry.busy = entry.busy.min(1.0),
            View::Methods => {
                entry.name = self.cluster.runtime().lease_guard().actor_tracker().method_name(method);
            }
            View::Keys => {
                let key = text_of(&key);
                entry.actor = Some(std::mem::replace(&mut entry.name, key));
            }
        }
        entry
    }
}

/// Returns the entries that a node sends.
fn busiest(mut entries: Vec<TopEntry>, query: &TopQuery) -> Vec<TopEntry> {
    entries.retain(|entry| query.kind.as_ref().is_none_or(|kind| *kind == entry.kind));
    sort(&mut entries, query.sort);

    // A rejection here may belong to an actor that is among the busiest of another node.
    let len = limit_of(query).max(SENT_MIN).min(entries.len());
    let rest = entries.split_off(len);
    entries.extend(rest.into_iter().filter(|entry| entry.refused_per_second > 0.0).take(len));
    entries
}

fn added_up(mut parts: Vec<TopEntry>) -> SortedMap<EntryId, TopEntry> {
    // The first part of an entry names its node.
    sort(&mut parts, TopOrder::Rate);

    let mut sums: SortedMap<EntryId, TopEntry> = SortedMap::new();
    for part in parts {
        let id = EntryId {
            role: part.role,
            kind: part.kind.clone(),
            name: part.name.clone(),
            actor: part.actor.clone(),
        };
        let Some(sum) = sums.get_mut(&id) else {
            sums.insert(id, part);
            continue;
        };

        sum.node = sum.node.take().or(part.node);
        sum.per_second += part.per_second;
        sum.busy += part.busy;
        sum.refused_per_second += part.refused_per_second;
        if let Some(wait) = part.wait_ms {
            let mean = sum.wait_ms.get_or_insert(wait);
            *mean += (wait - *mean) * part.per_second / sum.per_second;
        }
    }
    sums
}

/// Casts carry no time of their arrival, so their wait is estimated from their number. The first one is in its handler.
fn add_waiting_casts(actor: &mut TopEntry, count: usize) {
    if actor.per_second > 0.0 {
        let wait_ms = 1000.0 * count.saturating_sub(1) as f64 * actor.busy / actor.per_second;
        actor.wait_ms = Some(wait_ms.max(actor.wait_ms.unwrap_or(0.0)));
    }
}

/// Gives a key its share of its actor's figures. `None`: that actor is not among the busiest.
fn share_of_actor(key: TopEntry, actors: &SortedMap<EntryId, TopEntry>) -> Option<TopEntry> {
    let id = EntryId { role: key.role, kind: key.kind.clone(), name: key.actor.clone()?, actor: None };
    let actor = actors.get(&id)?;
    let share = (key.per_second / (actor.per_second + actor.refused_per_second)).min(1.0);
    Some(TopEntry {
        node: actor.node.clone(),
        per_second: share * actor.per_second,
        busy: share * actor.busy,
        wait_ms: actor.wait_ms,
        refused_per_second: share * actor.refused_per_second,
        ..key
    })
}

fn sort(entries: &mut [TopEntry], order: TopOrder) {
    entries.shared_sort_by(|one, other| {
        figure(other, order).total_cmp(&figure(one, order)).then(other.per_second.total_cmp(&one.per_second))
    });
}

fn figure(entry: &TopEntry, order: TopOrder) -> f64 {
    match order {
        TopOrder::Busy => entry.busy,
        TopOrder::Rate => entry.per_second,
        TopOrder::Wait => entry.wait_ms.unwrap_or(0.0),
        TopOrder::Refused => entry.refused_per_second,
    }
}

fn selects(query: &TopQuery, node: Option<&NodeName>) -> bool {
    query.node.is_none() || query.node.as_deref() == node.map(NodeName::as_str)
}

fn limit_of(query: &TopQuery) -> usize {
    query.limit.unwrap_or(LIMIT_DEFAULT).min(LIMIT_MAX)
}
