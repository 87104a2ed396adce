//! `tumen partition`: shows or moves one partition, accepts the loss of data, or acknowledges a possible loss.

mod accept_loss;

use clap::Subcommand;
use tumen::__cli::shapes::{CopyDetail, PartitionDetail, PartitionIds};

use super::load_balance;
use crate::commands::client::{CliError, Client, CommonArgs, encoded};
use crate::commands::output::{show, table};

/// Subcommands of `tumen partition`.
#[derive(Debug, Subcommand)]
pub(crate) enum PartitionCommand {
    /// Show the state of a partition, its valid replicas and what it waits for.
    Show {
        /// Id of the partition, such as `partition-7`.
        id: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Move the primary of a partition to a node. Rebalancing does not move the primary again until that node stops.
    Move {
        /// Id of the partition, such as `partition-7`.
        id: String,
        /// The node that becomes the primary. If it has no replica of the partition yet, it receives one first.
        #[arg(long, value_name = "NODE")]
        to: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Let a lost, stalled or damaged partition continue with the data that is left.
    ///
    /// A lost partition continues from the best replica on any running node, even if that replica is outdated. If there
    /// is no replica, the partition starts empty. Any later writes are lost, so first start all nodes that may have the
    /// partition's data. If a better replica returns afterwards, it is quarantined.
    ///
    /// A stalled partition loses no writes. It continues with the available replicas, and each write needs fewer
    /// replicas until you add nodes. A damaged partition loses only the rows that no replica can read.
    ///
    /// For any other partition, the command fails and changes nothing.
    AcceptLoss {
        #[command(flatten)]
        args: accept_loss::AcceptLossArgs,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Clear the warning about partitions that may have lost their last writes in a failover or a power failure. This does not change
    /// any data.
    Acknowledge {
        /// Has no effect, because this command asks for no confirmation.
        #[arg(long, hide = true)]
        yes: bool,
        #[command(flatten)]
        common: CommonArgs,
    },
}

/// Runs the subcommand.
pub(crate) fn run(client: &Client, json: bool, command: &PartitionCommand) -> Result<(), CliError> {
    match command {
        PartitionCommand::Show { id, .. } => show(&client.get(&partition_path(id))?, json, detail_text),
        PartitionCommand::Move { id, to, .. } => load_balance::pin(client, json, "partition", id, to),
        PartitionCommand::AcceptLoss { args, .. } => accept_loss::run(client, json, args),
        PartitionCommand::Acknowledge { .. } => {
            show(&client.post("/partitions/acknowledge", &serde_json::json!({}))?, json, acknowledged_text)
        }
    }
}

fn partition_path(id: &str) -> String {
    format!("/partitions/{}", encoded(id))
}

fn detail_text(detail: &PartitionDetail) -> String {
    let PartitionDetail { partition, state, waits_for, copies, write_quorum, seal_quorum, .. } = detail;
    let primary = partition.primary_node.as_deref().unwrap_or("none");
    let waits = match waits_for.as_slice() {
        [] => String::new(),
        nodes => format!(", waits for {}", nodes.join(", ")),
    };
    let head = format!("{} is {state}{waits}; primary {primary}, epoch {}", partition.id, partition.epoch);
    if copies.is_empty() {
        return format!("{head}; no replica counts for quorums");
    }
    let quorums = format!(
        "a write needs {write_quorum} of {} replicas, a new primary needs {seal_quorum}",
        copies.len()
    );
    format!("{head}\n{quorums}\n{}", replica_table(copies))
}

fn replica_table(copies: &[CopyDetail]) -> String {
    let rows = copies.iter().map(|replica| {
        let sequence = replica.sequence.map_or_else(|| "-".into(), |sequence| sequence.to_string());
        [replica.node.clone(), replica.life.clone(), replica.state.clone(), sequence]
    });
    table(["REPLICA ON", "STORE ID", "STATE", "SEQUENCE"], rows)
}

fn acknowledged_text(done: &PartitionIds) -> String {
    match done.partitions.as_slice() {
        [] => "no possible loss of writes is recorded; nothing was changed".to_owned(),
        ids => format!("acknowledged that writes may be missing in {}", ids.join(", ")),
    }
}
