//! The cost of a cluster change, computed from the cluster's HTTP interface before and after it.

use std::fmt;

use serde::Serialize;
use tumen::__cli::shapes::{Cluster, Partition, Partitions};
use tumen_core::NodeName;
use tumen_core::assignment::{Candidate, Certificate, Layout, Problem, certify};
use tumen_core::cluster::membership::member::Zone;

use super::cluster_error::ClusterError;
use super::http_client::HttpClient;

/// The cluster as seen by one node, at a single version.
#[derive(Clone, Debug)]
pub struct ObservedCluster {
    /// The members and the version.
    pub cluster: Cluster,
    /// The partitions at that version.
    pub partitions: Vec<Partition>,
}

impl ObservedCluster {
    /// Queries a node.
    ///
    /// # Errors
    /// The node did not respond, or its snapshot changed between the requests.
    pub fn query(client: &HttpClient, node: &str) -> Result<Self, ClusterError> {
        let before: Cluster = client.get_json(node, "/cluster")?;
        let Partitions { partitions, .. } = client.get_json(node, "/partitions")?;
        let cluster: Cluster = client.get_json(node, "/cluster")?;
        if before.version != cluster.version {
            return Err(ClusterError::State(format!(
                "the snapshot changed from version {1} to {0}",
                cluster.version, before.version
            )));
        }
        Ok(Self { cluster, partitions })
    }

    /// Number of partitions whose primary is this node, and number of other replicas on it.
    pub fn replicas_on(&self, node: &str) -> (usize, usize) {
        let led = self.partitions.iter().filter(|p| p.primary_node.as_deref() == Some(node)).count();
        let held = self.partitions.iter().filter(|p| p.replica_nodes.iter().any(|r| r == node)).count();
        (led, held)
    }

    fn layout(&self) -> Result<Layout, ClusterError> {
        let rows: Vec<Vec<NodeName>> = (self.partitions.iter())
            .map(|p| p.primary_node.iter().chain(&p.replica_nodes).map(|name| node_name(name)).collect())
            .collect::<Result<_, _>>()?;
        Ok(Layout::from_names(&rows))
    }
}

/// A change of the cluster with its versions and cost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Change {
    /// Description of the change.
    pub(crate) what: String,
    /// Version of the snapshot before the change; 0 before the first one.
    pub(crate) from_version: u64,
    /// Version of the snapshot after the change.
    pub(crate) to_version: u64,
    /// Cost of the change and its lower bound.
    #[serde(flatten)]
    pub(crate) certificate: Certificate,
}

impl Change {
    /// Compares two snapshots of a cluster with `replication` replicas per partition.
    ///
    /// # Errors
    /// A node returned an invalid snapshot.
    pub(crate) fn between(
        what: String,
        before: Option<&ObservedCluster>,
        after: &ObservedCluster,
        replication: u32,
    ) -> Result<Self, ClusterError> {
        let candidates = after.cluster.nodes.iter().filter(|node| node.state != "joining").map(|node| {
            let name = node_name(&node.name)?;
            let zone = node.zone.as_deref().map(|zone| Zone(zone.into()));
            let not_up = (node.state != "up").then(|| name.clone());
            Ok((Candidate { name, zone, weight: node.weight }, not_up))
        });
        let candidates: Vec<_> = candidates.collect::<Result<_, ClusterError>>()?;
        let not_up: Vec<NodeName> = candidates.iter().filter_map(|(_, away)| away.clone()).collect();
        let nodes: Vec<Candidate> = candidates.into_iter().map(|(candidate, _)| candidate).collect();

        let count =
            u32::try_from(after.partitions.len()).map_err(|err| ClusterError::State(err.to_string()))?;
        let previous = before.map(ObservedCluster::layout).transpose()?;
        let mut problem = Problem::new(&nodes, count, replication);
        problem.previous = previous.as_ref();
        problem.copies_only = &not_up;

        Ok(Self {
            what,
            from_version: before.map_or(0, |before| before.cluster.version),
            to_version: after.cluster.version,
            certificate: certify(&problem, &after.layout()?),
        })
    }

    /// Returns whether only unavoidable moves were made.
    pub(crate) const fn is_minimal(&self) -> bool {
        self.certificate.moved == self.certificate.lower_bound
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { what, from_version, to_version, certificate } = self;
        let Certificate { moved, lower_bound, primary_changes, .. } = certificate;
        write!(
            f,
            "{what}: version {from_version} → {to_version}, {moved} replicas moved (minimum {lower_bound}), {primary_changes} primaries changed"
        )
    }
}

fn node_name(name: &str) -> Result<NodeName, ClusterError> {
    NodeName::new(name).map_err(|err| ClusterError::NodeName { name: name.to_owned(), why: err })
}

#[cfg(test)]
mod tests {
    use super::*;
    use tumen::__cli::shapes::Node;

    fn observed(version: u64, nodes: &[(&str, &str)], rows: &[&[&str]]) -> ObservedCluster {
        let node = |(name, state): &(&str, &str)| Node {
            name: (*name).into(),
            state: (*state).into(),
            votes: true,
            boot: "1".into(),
            address: "127.0.0.1:1".into(),
            http: None,
            zone: None,
            weight: 100,
            services: Vec::new(),
        };
        let partition = |(index, row): (usize, &&[&str])| Partition {
            id: format!("partition-{index}"),
            primary_node: row.first().map(|name| (*name).into()),
            replica_nodes: row.iter().skip(1).map(|name| (*name).into()).collect(),
            epoch: 1,
            lost: false,
        };
        let cluster = Cluster {
            name: "c".into(),
            id: Some("1".into()),
            version,
            term: 1,
            leader: None,
            mode: "async".into(),
            nodes: nodes.iter().map(node).collect(),
        };
        ObservedCluster { cluster, partitions: rows.iter().enumerate().map(partition).collect() }
    }

    #[test]
    fn a_change_is_weighed_by_what_two_nodes_show() {
        let one = observed(1, &[("a", "up")], &[&["a"], &["a"]]);
        let two = observed(3, &[("a", "up"), ("b", "up")], &[&["b", "a"], &["a", "b"]]);
        let founded = Change::between("founded".into(), None, &one, 2).unwrap();
        assert_eq!((founded.from_version, founded.certificate.moved, founded.is_minimal()), (0, 2, true));
        let joined = Change::between("b joined".into(), Some(&one), &two, 2).unwrap();
        assert_eq!((joined.certificate.moved, joined.certificate.lower_bound), (2, 2));
        assert_eq!(joined.certificate.primary_changes, 1);
        let lost = observed(4, &[("a", "up"), ("b", "lost")], &[&["a", "b"], &["a", "b"]]);
        let lost = Change::between("b lost".into(), Some(&two), &lost, 2).unwrap();
        assert_eq!((lost.certificate.moved, lost.certificate.lower_bound), (0, 0));
        assert_eq!(two.replicas_on("b"), (1, 1));
    }
}
