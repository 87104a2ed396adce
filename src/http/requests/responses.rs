//! Conversion of the node's state into the types of the HTTP interface, and the entity tags with which clients cache
//! responses.

use std::collections::{BTreeMap, BTreeSet};

use axum::http::StatusCode;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, HeaderMap, HeaderValue, IF_NONE_MATCH};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use tumen_core::cluster::consensus::requests::AcceptLossOutcome;
use tumen_core::cluster::membership::local_view::LocalView;
use tumen_core::cluster::membership::member::NodeInfo;
use tumen_core::cluster::membership::start_marks::Mark;
use tumen_core::cluster::placement::coordinator::Preview;
use tumen_core::cluster::placement::snapshot::{Assignment, Mode, Snapshot};
use tumen_core::partitioner::Partitioner;
use tumen_core::partitions::replication::{
    CopyReport, CopyState, LogPosition, PartitionState, PrimaryReport, ReplicaId,
};
use tumen_core::sorting::{CollectOrdered, SharedSort};
use tumen_core::wire::stable_hash;
use tumen_core::{Epoch, NodeName, PartitionId, Term};

use crate::http::shapes;
use crate::node::{Partition, PartitionStats};

/// Responds with data that depends only on the snapshot and this node's view of it. The tag changes after any change of
/// ownership, after a loss, and when the node is isolated. If the client has the current tag, the response is not even
/// computed.
pub(crate) fn tagged_by_view<T: Serialize>(
    view: Option<LocalView<'_>>,
    headers: &HeaderMap,
    body: impl FnOnce() -> T,
) -> Response {
    respond_with_tag(view.map_or(0, |view| view.tag()), headers, || json(&body()))
}

/// Responds with other data. The tag is a hash of the response.
pub(crate) fn tagged_by_content<T: Serialize>(headers: &HeaderMap, body: &T) -> Response {
    let json = json(body);
    respond_with_tag(stable_hash(&json), headers, || json)
}

fn json<T: Serialize>(body: &T) -> Vec<u8> {
    serde_json::to_vec(body).expect("our types have text keys and always serialise")
}

fn respond_with_tag(tag: u64, headers: &HeaderMap, body: impl FnOnce() -> Vec<u8>) -> Response {
    let tag = format!("\"{tag:016x}\"");
    let etag = HeaderValue::from_str(&tag).expect("a tag is hexadecimal digits");
    let is_known = headers.get_all(IF_NONE_MATCH).iter().any(|known| contains_tag(known, &etag));
    // Clients may cache the response, but must revalidate it each time.
    let cache_headers = [(ETAG, etag), (CACHE_CONTROL, HeaderValue::from_static("no-cache"))];
    if is_known {
        return (StatusCode::NOT_MODIFIED, cache_headers).into_response();
    }
    let json = HeaderValue::from_static("application/json");
    (cache_headers, [(CONTENT_TYPE, json)], body()).into_response()
}

/// Returns whether a client's list of tags contains this one. The comparison is weak, as usual for `If-None-Match`.
pub(crate) fn contains_tag(list: &HeaderValue, tag: &HeaderValue) -> bool {
    let Ok(list) = list.to_str() else { return false };
    list.split(',')
        .map(str::trim)
        .any(|known| known == "*" || known.strip_prefix("W/").unwrap_or(known).as_bytes() == tag.as_bytes())
}

impl From<Partition> for shapes::Partition {
    fn from(partition: Partition) -> Self {
        Self {
            id: partition.name,
            primary_node: partition.primary_node.map(|name| name.to_string()),
            replica_nodes: strings(&partition.replica_nodes),
            epoch: partition.epoch.0,
            lost: false,
        }
    }
}

/// Converts a partition. Adds whether it is lost.
pub(crate) fn partition(partition: Partition, lost: &BTreeMap<PartitionId, Epoch>) -> shapes::Partition {
    let lost = lost.contains_key(&partition.id);
    shapes::Partition { lost, ..partition.into() }
}

/// Converts a partition with the report of its primary. `None` means that the primary sent no report.
pub(crate) fn partition_detail(
    partition: shapes::Partition,
    view: LocalView<'_>,
    id: PartitionId,
    report: Option<&PrimaryReport>,
) -> shapes::PartitionDetail {
    let snapshot = view.snapshot();
    let replicated = snapshot.group(id.group).is_some_and(|group| group.spec.replicated);
    let committed = snapshot.assignment(id).map(Assignment::record).unwrap_or_default();
    let record = report.map_or(&committed, |report| &report.record);

    let state = match report {
        // This node is the primary, but may not answer clients without a lease.
        Some(report) if view.is_isolated() && report.state != PartitionState::Lost => "unserved",
        Some(report) => state_name(report.state),
        None if partition.primary_node.is_none() => "unserved",
        None if replicated => "unknown",
        None => "serving",
    };

    let copies: Vec<shapes::CopyDetail> = match report {
        Some(report) => report.copies.iter().map(reported_replica).collect(),
        None => record.members.iter().map(|id| replica_detail(id, "unknown", None)).collect(),
    };
    let is_waiting = matches!(state, "opening" | "stalled" | "lost");
    let awaited = copies.iter().filter(|replica| is_waiting && replica.state != "here");

    shapes::PartitionDetail {
        state: state.to_owned(),
        waits_for: awaited.map(|replica| replica.node.clone()).collect(),
        revision: record.revision.0,
        high: record.high,
        write_quorum: if replicated { record.write_quorum() } else { 0 },
        seal_quorum: if replicated { record.seal_quorum() } else { 0 },
        copies,
        partition,
    }
}

const fn state_name(state: PartitionState) -> &'static str {
    match state {
        PartitionState::Opening => "opening",
        PartitionState::Serving => "serving",
        PartitionState::Stalled => "stalled",
        PartitionState::Releasing => "releasing",
        PartitionState::Lost => "lost",
    }
}

fn reported_replica(replica: &CopyReport) -> shapes::CopyDetail {
    let state = match replica.state {
        CopyState::Here => "here",
        CopyState::Awaited => "awaited",
        CopyState::Away => "away",
        CopyState::Gone => "gone",
    };
    replica_detail(&replica.id, state, replica.sequence)
}

fn replica_detail(id: &ReplicaId, state: &str, sequence: Option<u64>) -> shapes::CopyDetail {
    let node = id.node.to_string();
    let store_id = format!("{:x}", id.life.0);
    shapes::CopyDetail { node, life: store_id, state: state.to_owned(), sequence }
}

/// Converts the result of accepting a loss.
pub(crate) fn loss_accepted(name: String, accepted: &AcceptLossOutcome) -> shapes::LossAccepted {
    let survivor = |(id, last): &(ReplicaId, LogPosition)| replica_detail(id, "here", Some(last.sequence));
    let gone = |id: &ReplicaId| replica_detail(id, "unknown", None);
    shapes::LossAccepted {
        partition: name,
        version: accepted.version.0,
        epoch: accepted.epoch.0,
        survivors: accepted.survivors.iter().map(survivor).collect(),
        given_up: accepted.given_up.iter().map(gone).collect(),
        empty: accepted.survivors.is_empty(),
        changed: true,
    }
}

pub(crate) fn partitions(
    partitions: Vec<Partition>,
    lost: &BTreeMap<PartitionId, Epoch>,
) -> shapes::Partitions {
    shapes::Partitions::new(partitions.into_iter().map(|one| partition(one, lost)).collect())
}

impl From<PartitionStats> for shapes::PartitionStats {
    fn from(stats: PartitionStats) -> Self {
        Self {
            total_partitions: stats.total_partitions,
            partitions_per_node: stats
                .partitions_per_node
                .into_iter()
                .map(|(n, count)| (n.to_string(), count))
                .collect_map(),
            replicas_per_node: stats
                .replicas_per_node
                .into_iter()
                .map(|(n, count)| (n.to_string(), count))
                .collect_map(),
        }
    }
}

/// Input of `GET /cluster`.
pub(crate) struct ClusterInput<'a> {
    pub(crate) name: &'a str,
    pub(crate) view: Option<LocalView<'a>>,
    /// Nodes that this node can reach, including itself.
    pub(crate) reachable: &'a [NodeInfo],
    pub(crate) leader: Option<NodeName>,
    pub(crate) term: Term,
    pub(crate) voting: &'a BTreeSet<NodeName>,
    pub(crate) mode: Mode,
}

/// Converts the cluster: its members, and the nodes that this node can reach and that are not members yet.
pub(crate) fn cluster(input: &ClusterInput<'_>) -> shapes::Cluster {
    let snapshot = input.view.map(|view| view.snapshot());
    let members = snapshot.map(|snapshot| &snapshot.members[..]).unwrap_or_default();
    let committed: BTreeSet<&NodeName> = members.iter().map(|member| member.name()).collect();
    let joining = input.reachable.iter().filter(|info| !committed.contains(info.name()));
    let node = |info: &NodeInfo, state| node(info, state, input.voting.contains(info.name()));
    let mut nodes: Vec<shapes::Node> = (input.view.iter().flat_map(|view| {
        members.iter().map(|member| node(&member.info, view.state_of(member.id(), member.status)))
    }))
    .chain(joining.map(|info| node(info, "joining")))
    .collect();
    nodes.shared_sort_by(|a, b| a.name.cmp(&b.name));
    shapes::Cluster {
        name: input.name.to_owned(),
        id: snapshot.map(|snapshot| snapshot.cluster.to_string()),
        version: snapshot.map_or(0, |snapshot| snapshot.version.0),
        term: input.term.0,
        leader: input.leader.as_ref().map(ToString::to_string),
        mode: input.mode.to_string(),
        nodes,
    }
}

pub(crate) fn node(info: &NodeInfo, state: &str, votes: bool) -> shapes::Node {
    shapes::Node {
        name: info.name().to_string(),
        state: state.to_owned(),
        votes,
        boot: format!("{:x}", info.boot().0),
        address: info.address.clone(),
        http: info.http.clone(),
        zone: info.zone.as_ref().map(ToString::to_string),
        weight: info.weight,
        services: info.hosted().cloned().chain(info.is_caller().then(|| Mark::Caller.service())).collect(),
    }
}

/// Returns the labels of the cluster's nodes. A member's committed description has precedence, as in [`cluster`].
pub(crate) fn labels(
    cluster: &shapes::Cluster,
    snapshot: Option<&Snapshot>,
    reachable: &[NodeInfo],
) -> shapes::NodeLabels {
    let members = snapshot.iter().flat_map(|snapshot| &snapshot.members).map(|member| &member.info);
    let infos: Vec<&NodeInfo> = members.chain(reachable).collect();

    let mut shape = shapes::NodeLabels::default();
    for node in &cluster.nodes {
        let info = infos.iter().find(|info| info.name().as_str() == node.name);
        let labels = info.map(|info| info.labels()).unwrap_or_default();
        if !labels.as_slice().is_empty() {
            shape.labels.insert(node.name.clone(), labels.as_slice().to_vec());
        }
    }
    shape
}

pub(crate) fn plan(preview: Preview, partitioner: &Partitioner, partitions: u32) -> shapes::Plan {
    let moves = preview.moves.into_iter().map(|change| shapes::Move {
        partition: partitioner.name(change.partition.index, partitions),
        from: strings(&change.from),
        to: strings(&change.to),
    });
    shapes::Plan {
        moves: moves.collect(),
        moved: count(preview.certificate.moved),
        lower_bound: count(preview.certificate.lower_bound),
    }
}

/// Converts a count to the type of the responses. A cluster never has enough replicas to exceed the limit of the type.
pub(crate) fn count(copies: u64) -> u32 {
    u32::try_from(copies).unwrap_or(u32::MAX)
}

fn strings(names: &[NodeName]) -> Vec<String> {
    names.iter().map(ToString::to_string).collect()
}

#[cfg(test)]
mod tests {
    use tumen_core::cluster::membership::member::Status;

    use super::*;
    use crate::http::testing::{member, test_snapshot};

    fn headers(if_none_match: &str) -> HeaderMap {
        [(IF_NONE_MATCH, HeaderValue::from_str(if_none_match).unwrap())].into_iter().collect()
    }

    #[test]
    fn a_response_that_is_known_is_not_sent_again() {
        let snapshot = test_snapshot(Partitioner::Hash);
        let tag = format!("\"{:016x}\"", snapshot.hash);
        let fresh = tagged_by_view(Some((&snapshot).into()), &HeaderMap::new(), || "answer");
        assert_eq!((fresh.status(), fresh.headers()[ETAG].to_str().unwrap()), (StatusCode::OK, &*tag));
        for known in [tag.clone(), format!("W/{tag}"), format!("\"a\", {tag}"), "*".into()] {
            let response = tagged_by_view(Some((&snapshot).into()), &headers(&known), || -> &str {
                panic!("it is not even made")
            });
            assert_eq!(response.status(), StatusCode::NOT_MODIFIED, "{known}");
            assert_eq!(response.headers()[ETAG].to_str().unwrap(), tag);
        }
        for other in ["\"0000000000000000\"", "", "a", &tag[1..]] {
            assert_eq!(
                tagged_by_view(Some((&snapshot).into()), &headers(other), || "").status(),
                StatusCode::OK,
                "{other}"
            );
        }
    }

    #[test]
    fn any_change_of_ownership_changes_the_tag() {
        let before = test_snapshot(Partitioner::Hash);
        let changes: [fn(&mut Assignment); 3] = [
            |assignment| assignment.copies.swap(0, 1),
            |assignment| assignment.copies[1] = 3,
            |assignment| assignment.copies.truncate(1),
        ];
        // Two partitions that swap their nodes leave the counts unchanged. The hash changes.
        for change in changes {
            let mut after = before.clone();
            change(&mut after.groups[0].assignments[0]);
            assert_ne!(after.sealed().hash, before.hash);
        }
    }

    #[test]
    fn a_cluster_lists_members_and_newcomers() {
        let snapshot = test_snapshot(Partitioner::Hash);
        let reachable = [member("node-11", 99, Status::Up).info, member("node-2", 12, Status::Up).info];
        let input = ClusterInput {
            name: "shop",
            view: Some((&snapshot).into()),
            reachable: &reachable,
            leader: None,
            term: Term(2),
            voting: &["node-1", "node-2", "node-3"].map(|name| NodeName::new(name).unwrap()).into(),
            mode: Mode::Sync,
        };
        let response = cluster(&input);
        let listed: Vec<_> = response.nodes.iter().map(|node| (&*node.name, &*node.state)).collect();
        let votes: Vec<_> = response.nodes.iter().map(|node| node.votes).collect();
        assert_eq!(votes, [true, false, true, true, false]);
        let up = |name| (name, "up");
        assert_eq!(listed, [up("node-1"), ("node-11", "joining"), up("node-2"), up("node-3"), up("node-4")]);
        assert_eq!(
            (response.version, response.id.as_deref(), &*response.mode),
            (7, Some("0000000000000abc"), "sync")
        );
        let before = cluster(&ClusterInput { view: None, ..input });
        assert_eq!((before.version, before.nodes.len(), &*before.nodes[1].state), (0, 2, "joining"));
    }
}
