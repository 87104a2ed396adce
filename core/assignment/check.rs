//! Validation of a layout. It applies to the result of every strategy, including users' own.

use crate::assignment::{Layout, Problem};
use crate::ids::NodeName;

/// Why a layout was rejected. Nothing was committed, and the current layout stays in effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Illegal {
    /// The number of partitions is wrong.
    #[error("the layout has {found} partitions, expected {wanted}")]
    Partitions {
        /// Expected number.
        wanted: u32,
        /// Actual number.
        found: usize,
    },
    /// The number of a partition's replicas is wrong.
    #[error("partition {partition} has {found} replicas, expected {wanted}")]
    Copies {
        /// The partition.
        partition: u32,
        /// Expected number of replicas.
        wanted: u32,
        /// Actual number of replicas.
        found: usize,
    },
    /// Two replicas are on the same node.
    #[error("partition {partition} has two replicas on {node}")]
    Twice {
        /// The partition.
        partition: u32,
        /// The node.
        node: NodeName,
    },
    /// A replica is on a node that is not a candidate, because it is gone or unknown.
    #[error("partition {partition} has a replica on {node}, which is not a live member")]
    Dead {
        /// The partition.
        partition: u32,
        /// The node.
        node: NodeName,
    },
    /// A replica is on a drained node.
    #[error("partition {partition} has a replica on {node}, which has weight 0 and accepts none")]
    Drained {
        /// The partition.
        partition: u32,
        /// The node.
        node: NodeName,
    },
    /// A row contains an index beyond the layout's list of nodes.
    #[error(
        "partition {partition} has a replica on node number {index}, but the layout lists only {nodes} nodes"
    )]
    Unlisted {
        /// The partition.
        partition: u32,
        /// The index.
        index: u32,
        /// Number of nodes in the list.
        nodes: usize,
    },
    /// The primary is on a node that may only keep replicas, although another member could serve.
    #[error("partition {partition} has {node} as its primary, which may only hold replicas")]
    Primary {
        /// The partition.
        partition: u32,
        /// The node.
        node: NodeName,
    },
}

/// Permissions of a node in a layout.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Eligibility {
    Dead,
    Drained,
    ReplicasOnly,
    Full,
}

/// Checks that `layout` solves `problem`: every partition has the right number of replicas on different live nodes.
///
/// Balance, zones and movement are not checked here, but by [`certify`](crate::assignment::certify).
///
/// # Errors
/// The first fault, in the order of the partitions.
pub fn check(problem: &Problem<'_>, layout: &Layout) -> Result<(), Illegal> {
    if layout.len() != problem.partitions as usize {
        return Err(Illegal::Partitions { wanted: problem.partitions, found: layout.len() });
    }

    let eligibilities = eligibility_by_node(problem, layout);
    let wanted = problem.copies();
    for (partition, row) in (0..).zip(layout.rows()) {
        if row.len() != wanted as usize {
            return Err(Illegal::Copies { partition, wanted, found: row.len() });
        }

        for (at, index) in row.iter().enumerate() {
            let Some(eligibility) = eligibilities.get(*index as usize) else {
                return Err(Illegal::Unlisted { partition, index: *index, nodes: eligibilities.len() });
            };
            let node = || layout.nodes()[*index as usize].clone();
            match eligibility {
                Eligibility::Dead => return Err(Illegal::Dead { partition, node: node() }),
                Eligibility::Drained => return Err(Illegal::Drained { partition, node: node() }),
                Eligibility::ReplicasOnly | Eligibility::Full => {}
            }
            if row[..at].contains(index) {
                return Err(Illegal::Twice { partition, node: node() });
            }
        }

        let eligibility_of = |index: &u32| eligibilities[*index as usize];
        if let Some(first) = row.first()
            && eligibility_of(first) == Eligibility::ReplicasOnly
            && row.iter().any(|member| eligibility_of(member) == Eligibility::Full)
        {
            return Err(Illegal::Primary { partition, node: layout.nodes()[*first as usize].clone() });
        }
    }
    Ok(())
}

fn eligibility_by_node(problem: &Problem<'_>, layout: &Layout) -> Vec<Eligibility> {
    let mut eligibilities = vec![Eligibility::Dead; layout.nodes().len()];
    for candidate in problem.nodes {
        if let Some(at) = layout.index_of(&candidate.name) {
            eligibilities[at as usize] =
                if candidate.weight == 0 { Eligibility::Drained } else { Eligibility::Full };
        }
    }
    for name in problem.copies_only {
        if let Some(at) = layout.index_of(name)
            && eligibilities[at as usize] == Eligibility::Full
        {
            eligibilities[at as usize] = Eligibility::ReplicasOnly;
        }
    }
    eligibilities
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::assignment::Candidate;

    fn name(name: &str) -> NodeName {
        name.parse().unwrap()
    }

    fn check_rows(rows: &[&[u32]]) -> Result<(), Illegal> {
        let nodes: Vec<_> = ["a", "b", "c", "d", "idle"]
            .into_iter()
            .map(|n| Candidate { weight: u32::from(n != "idle"), ..Candidate::new(name(n)) })
            .collect();
        let away = [name("d")];
        let problem = Problem { copies_only: &away, ..Problem::new(&nodes, 1, 2) };
        let mut layout = Layout::new(["a", "b", "c", "d", "gone", "idle"].map(name).to_vec());
        rows.iter().for_each(|row| layout.push_row(row));
        check(&problem, &layout)
    }

    #[test]
    fn a_legal_layout_passes_and_each_fault_is_named() {
        assert_eq!(check_rows(&[&[0, 1]]), Ok(()));
        assert_eq!(check_rows(&[&[0, 3]]), Ok(()));
        assert_eq!(check_rows(&[]), Err(Illegal::Partitions { wanted: 1, found: 0 }));
        assert_eq!(check_rows(&[&[0]]), Err(Illegal::Copies { partition: 0, wanted: 2, found: 1 }));
        assert_eq!(check_rows(&[&[0, 1, 2]]), Err(Illegal::Copies { partition: 0, wanted: 2, found: 3 }));
        assert_eq!(check_rows(&[&[1, 1]]), Err(Illegal::Twice { partition: 0, node: name("b") }));
        assert_eq!(check_rows(&[&[0, 4]]), Err(Illegal::Dead { partition: 0, node: name("gone") }));
        assert_eq!(check_rows(&[&[0, 5]]), Err(Illegal::Drained { partition: 0, node: name("idle") }));
        assert_eq!(check_rows(&[&[0, 6]]), Err(Illegal::Unlisted { partition: 0, index: 6, nodes: 6 }));
        assert_eq!(check_rows(&[&[3, 0]]), Err(Illegal::Primary { partition: 0, node: name("d") }));
    }
}
