//! `tumen partition`: shows one partition, or accepts the data loss of a lost one.

use std::io::{self, IsTerminal, Write};

use clap::Subcommand;
use tumen::http::shapes::{CopyDetail, LossAccepted, PartitionDetail};

use super::client::{CliError, Client, CommonArgs, encoded};
use super::output::{show, table};

/// Subcommands of `tumen partition`.
#[derive(Debug, Subcommand)]
pub(super) enum PartitionCommand {
    /// Show the state of a partition, its valid replicas and what it waits for.
    Show {
        /// Id of the partition, such as `partition-7`.
        id: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Give up the missing replicas of a lost or stalled partition. It continues with the remaining data, or empty if none is left.
    ///
    /// Acknowledged writes that no remaining replica has are lost, even if a replica with them returns later. First start all
    /// nodes that may still have its data. Replicas with a damaged file are deleted, and count as missing.
    ///
    /// A stalled partition loses no write: it continues with the present replicas, and a write then needs fewer of them until
    /// nodes are added. The command is refused if the partition is neither lost nor stalled.
    AcceptLoss {
        /// Id of the partition, such as `partition-7`.
        id: String,
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        common: CommonArgs,
    },
}

/// Runs the subcommand.
pub(super) fn run(client: &Client, json: bool, command: &PartitionCommand) -> Result<(), CliError> {
    match command {
        PartitionCommand::Show { id, .. } => show(&client.get(&partition_path(id))?, json, detail_text),
        PartitionCommand::AcceptLoss { id, yes, .. } => {
            if !yes {
                let detail = client.get::<PartitionDetail>(&partition_path(id))?.value;
                confirm(&detail)?;
            }
            let response =
                client.post(&format!("{}/accept-loss", partition_path(id)), &serde_json::json!({}))?;
            show(&response, json, accept_text)
        }
    }
}

fn partition_path(id: &str) -> String {
    format!("/partitions/{}", encoded(id))
}

/// Shows the remaining data and asks the user to type the partition's id.
fn confirm(detail: &PartitionDetail) -> Result<(), CliError> {
    if !io::stdin().is_terminal() {
        return Err(CliError::Unconfirmed("there is no terminal for the confirmation; use --yes".into()));
    }
    let id = &detail.partition.id;
    let mut out = io::stderr().lock();
    writeln!(out, "{}", detail_text(detail))?;
    writeln!(
        out,
        "Writes that none of the present replicas has are lost for good, even if another replica returns."
    )?;
    writeln!(
        out,
        "Replicas with a damaged file are deleted first. If all are damaged, the partition becomes empty."
    )?;
    write!(out, "Type {id} to continue with the remaining replicas: ")?;
    out.flush()?;
    let mut typed = String::new();
    io::stdin().read_line(&mut typed)?;
    if typed.trim() == id {
        Ok(())
    } else {
        Err(CliError::Unconfirmed("the typed text does not match".into()))
    }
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

fn accept_text(done: &LossAccepted) -> String {
    let nodes = |copies: &[CopyDetail]| match copies {
        [] => "no node".to_owned(),
        copies => copies.iter().map(|replica| replica.node.as_str()).collect::<Vec<_>>().join(", "),
    };
    let LossAccepted { partition, version, epoch, survivors, given_up, empty, .. } = done;
    let begins =
        if *empty { "starts empty".to_owned() } else { format!("continues with {}", nodes(survivors)) };
    format!(
        "version {version}: {partition} {begins} in epoch {epoch}; dropped the replicas on {}",
        nodes(given_up)
    )
}
