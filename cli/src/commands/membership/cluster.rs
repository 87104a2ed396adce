//! `tumen cluster`: commands that affect the cluster as a whole.

use clap::Subcommand;

use super::bootstrap;
use crate::commands::client::{CliError, Client, CommonArgs};
use crate::commands::configuration::settings;
use crate::commands::deploys::upgrade;
use crate::commands::recovery::recover;

/// Subcommands of `tumen cluster`.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Recover the cluster from the contacted node alone, after a majority of the voters has been permanently lost.
    ///
    /// The command shows which data the node has and which data would be lost, and asks you to confirm that the missing
    /// members are stopped. The cluster then continues with this node as its only member, under a new generation. The
    /// cluster keeps its name, its configuration and this node's data. Other nodes can join with their usual command
    /// lines. A node that still has data from the previous generation first quarantines that data under `set-aside` in
    /// its data directory.
    ///
    /// The command fails while a majority of the voters is working. If a missing node can return with its data, start
    /// that node first, and you won't need to recover. If a missing member is still running, both generations
    /// acknowledge writes until they reconnect. The writes of the previous generation are then discarded.
    Recover(recover::RecoverArgs),
    /// The settings that all nodes share.
    #[command(flatten)]
    Settings(settings::SettingsCommand),
    /// Raise the cluster's version, after you have upgraded tumen on all nodes. This cannot be undone.
    ///
    /// You need this command if a node has the setting `upgrade = "manual"`. Until you run it, the cluster stores nothing
    /// that the previous version of tumen can't read, so you can roll back. Afterwards the cluster rejects older nodes, and
    /// older versions can't open its data directories. Requests continue meanwhile.
    /// `tumen status` shows the cluster's version.
    ///
    /// The command fails while any member has an older version, even if that member is stopped. It is safe to run the
    /// command again.
    Upgrade(CommonArgs),
    /// Bootstrap a new, empty cluster on a node that is waiting for the members of its previous cluster.
    ///
    /// Use this command only if those members are permanently gone. `tumen status` lists them. The command fails if the
    /// node isn't waiting for any members. With an arbiter (an external tie-breaker), the new cluster starts from the
    /// arbiter's copy of the children, provided that the copy is readable and has the same cookie. Otherwise the
    /// cluster quarantines the copy: see `tumen cluster former-copies`.
    #[command(name = "found")]
    Bootstrap(bootstrap::BootstrapArgs),
    /// List the copies of previous clusters' children that the arbiter keeps, or delete or restore one copy.
    ///
    /// When a cluster starts without using the arbiter's copy, it quarantines that copy in the Lease LEASE-copy-PLACE
    /// or the row CLUSTER/copy/PLACE.
    FormerCopies(bootstrap::FormerCopiesArgs),
    /// Make a node leave its cluster and join another cluster with the same name that the node has detected.
    ///
    /// The data that the node has in its current cluster is not transferred. `tumen doctor` shows the other cluster.
    /// The command fails if the node knows of no other cluster.
    Rejoin(bootstrap::RejoinArgs),
}

impl ClusterCommand {
    pub(crate) const fn common(&self) -> &CommonArgs {
        match self {
            Self::Recover(args) => args.common(),
            Self::Settings(command) => command.common(),
            Self::Upgrade(common) => common,
            Self::Bootstrap(args) => &args.common,
            Self::FormerCopies(args) => &args.common,
            Self::Rejoin(args) => &args.common,
        }
    }
}

/// Runs the subcommand.
pub(crate) fn run(client: &Client, json: bool, command: &ClusterCommand) -> Result<(), CliError> {
    match command {
        ClusterCommand::Recover(args) => recover::run(client, json, args),
        ClusterCommand::Settings(command) => settings::run(client, json, command),
        ClusterCommand::Upgrade(_) => upgrade::run(client, json),
        ClusterCommand::Bootstrap(args) => bootstrap::bootstrap_cluster(client, args),
        ClusterCommand::FormerCopies(args) => bootstrap::former_copies(client, args),
        ClusterCommand::Rejoin(args) => bootstrap::rejoin_cluster(client, args),
    }
}
