//! The finding that quarantined files may contain rows that the cluster has lost.

use super::Finding;
use crate::commands::client::{CliError, Client};
use crate::commands::health::cluster_health;
use crate::commands::recovery::set_aside;

/// Number of directories that are named.
const NAMED_MAX: usize = 8;

const FOR_ROWS: &str = "After you have accepted the loss, `tumen set-aside restore` restores the lost keys and \
    entities that are intact on any node, and leaves all others unchanged. It lists those that \
    may be outdated; `tumen set-aside restore --older-rows` writes them too.";
const FOR_PARTITIONS: &str = "After you have accepted the loss, `tumen set-aside restore` brings back the keys and entities that any node \
    has intact, unless clients have changed them since. It lists those that may be outdated; `tumen set-aside restore --older-rows` \
    writes them too. For messages and your own workers, first run `tumen data salvage PATH --to BACKUP` on the node with the newest \
    data, and `tumen restore BACKUP --incomplete --overwrite --partition ID` while the clients are stopped.";

/// Returns `None` if nothing is lost, or nothing of the lost partitions was quarantined.
pub(super) fn finding(client: &Client, has_lost_partitions: bool) -> Result<Option<Finding>, CliError> {
    if !has_lost_partitions {
        let what = "Older files may still have some of the lost rows.".to_owned();
        return Ok(cluster_health::reasons(client, "rows_lost")?
            .pop()
            .map(|_| Finding::new("rows_salvageable", what, FOR_ROWS)));
    }
    let entries = set_aside::of_cluster(client)?.entries;
    let with_rows = entries.iter().rev().filter(|entry| !entry.name.starts_with("votes-"));
    let places: Vec<_> =
        with_rows.take(NAMED_MAX).map(|entry| format!("{} on {}", entry.path, entry.node)).collect();
    let what =
        format!("Quarantined (set-aside) files may still contain the lost rows: {}.", places.join(", "));
    Ok((!places.is_empty()).then(|| Finding::new("salvageable", what, FOR_PARTITIONS)))
}
