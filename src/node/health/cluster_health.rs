//! The health of the cluster, as this node sees it.

use std::collections::BTreeMap;

use tumen_actors::node::Runtime;
use tumen_core::ClusterName;
use tumen_core::cluster::health::{Reason, Status};
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::sorting::CollectOrdered;

use crate::node::workers::partition::partition_name;
use crate::reports::health::HealthReason;

/// Converts a reason with its numbers.
pub(crate) fn reason_shape(snapshot: Option<&Snapshot>, reason: &Reason) -> HealthReason {
    HealthReason {
        code: reason.code().to_owned(),
        status: reason.status(),
        message: reason.to_string(),
        node: reason.node().map(ToString::to_string),
        partition: reason.partition().map(|partition| partition_name(snapshot, partition)),
        numbers: reason.numbers().into_iter().map(|(name, number)| (name.to_owned(), number)).collect_map(),
    }
}

/// Returns a reason for the health report if this node knows another cluster with the same name. The message says how to
/// resolve the conflict.
pub(crate) fn two_clusters(runtime: &Runtime, name: &ClusterName) -> Option<HealthReason> {
    let rival = runtime.rival()?;
    let message = format!(
        "there are two clusters named {}: {} here, and {} at {}. Both may contain data that is in use, so neither is removed \
         automatically. Choose the one to keep, and run `tumen cluster rejoin --http http://HOST:PORT` for each node of the other: \
         these nodes drop their data and join the first one",
        name, rival.ours, rival.theirs, rival.address
    );
    Some(HealthReason {
        code: "two_clusters".into(),
        status: Status::Critical,
        message,
        node: None,
        partition: None,
        numbers: BTreeMap::new(),
    })
}
