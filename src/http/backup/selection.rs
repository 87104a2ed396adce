//! The partitions to which a request of a restore is limited.

use std::collections::BTreeSet;

use axum::http::Uri;
use tumen_core::PartitionId;
use tumen_core::names::{Name, directory_of};
use tumen_core::partitions::routing::RouteError;

use crate::error::Result;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::query;
use crate::node::{Node, Partition};

/// The value of the parameter `partitions`.
pub(super) enum Selection {
    All,
    Only(BTreeSet<PartitionId>),
}

impl Selection {
    pub(super) fn of(node: &Node, uri: &Uri) -> Result<Self, ErrorResponse> {
        let Some(names) = query::text(uri, "partitions")? else { return Ok(Self::All) };
        Ok(Self::Only(parse_partitions(node, &names)?))
    }

    pub(super) fn has(&self, partition: PartitionId) -> bool {
        match self {
            Self::All => true,
            Self::Only(partitions) => partitions.contains(&partition),
        }
    }

    /// Returns whether it has the directory of a name, or of a key of the metadata.
    pub(super) fn has_name(&self, name: &[u8]) -> bool {
        match self {
            Self::All => true,
            Self::Only(_) => Name::new(name).is_ok_and(|name| self.has(directory_of(&name))),
        }
    }

    /// The selected partitions of the users.
    pub(super) fn of_users(&self, node: &Node) -> Vec<PartitionId> {
        node.admin()
            .list_partitions()
            .iter()
            .map(|partition| partition.id)
            .filter(|id| self.has(*id))
            .collect()
    }
}

/// Finds the partitions and directories in a list with commas.
pub(super) fn parse_partitions(node: &Node, names: &str) -> Result<BTreeSet<PartitionId>> {
    let known = node.cluster().view().ok_or(RouteError::NoPlan)?;
    names.split_terminator(',').map(|name| Ok(Partition::or_directory(known.view(), name)?.id)).collect()
}
