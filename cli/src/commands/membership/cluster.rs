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
    /// Continue from the contacted node alone after the permanent loss of a majority of the voters.
    ///
    /// The command shows what the node has and what would be lost, and asks whether the missing members are stopped. The
    /// cluster then continues with this node as its only member, under a new generation. It keeps its name, its
    /// configuration and this node's data. Other nodes join it with their usual command lines. A node that still has data of
    /// the former generation first moves it to `set-aside` in its data directory.
    ///
    /// The command is refused while a majority works. If a missing node can return with its data, start it first: then no
    /// recovery is needed. If a missing member still runs, both generations acknowledge writes until they meet. The writes
    /// of the former generation are then discarded.
    Recover(recover::RecoverArgs),
    /// The settings that all nodes share.
    #[command(flatten)]
    Settings(settings::SettingsCommand),
    /// Switch the cluster to the newest data format, after tumen was upgraded on all nodes. This is final.
    ///
    /// Until the switch a cluster keeps the format of tumen 0.1.1 and can go back to that version. Afterwards it refuses
    /// older nodes, and they can't open its data directories. Requests continue meanwhile. `tumen status` shows the format.
    ///
    /// The command is refused while a member runs an older version, even if that member is stopped. It is safe to repeat.
    Upgrade(CommonArgs),
    /// Make a node that waits for members of its former cluster found a new, empty cluster without them.
    ///
    /// Use this only if those members are gone for good; `tumen status` lists them. The node refuses if it waits for no
    /// members. With an arbiter the cluster begins with its copy of the children, if that is readable and has this cookie.
    /// Otherwise it sets that copy aside: see `tumen cluster former-copies`.
    Found(bootstrap::FoundArgs),
    /// List the copies of former clusters' children that the arbiter keeps, or delete one.
    ///
    /// A cluster that begins without the arbiter's copy sets it aside, in the Lease LEASE-copy-PLACE or the row
    /// CLUSTER/copy/PLACE. To go back to it, stop all nodes, put its text into the head of the copy, and start them again. The
    /// manual's page on arbiters has the commands.
    FormerCopies(bootstrap::FormerCopiesArgs),
    /// Make a node leave its cluster and join the other cluster of the same name that it has detected.
    ///
    /// The node's data in its present cluster is not transferred. `tumen doctor` shows the other cluster. The node refuses
    /// if it knows of no other cluster.
    Rejoin(bootstrap::RejoinArgs),
}

impl ClusterCommand {
    pub(crate) const fn common(&self) -> &CommonArgs {
        match self {
            Self::Recover(args) => args.common(),
            Self::Settings(command) => command.common(),
            Self::Upgrade(common) => common,
            Self::Found(args) => &args.common,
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
        ClusterCommand::Found(args) => bootstrap::found_cluster(client, args),
        ClusterCommand::FormerCopies(args) => bootstrap::former_copies(client, args),
        ClusterCommand::Rejoin(args) => bootstrap::rejoin_cluster(client, args),
    }
}
