//! `tumen cluster settings` and `tumen cluster set`: settings that all nodes share and that can be changed at run time.

use clap::Subcommand;
use tumen::__cli::shapes::{ClusterLease, ClusterSettingChanged, ClusterSettings, SetClusterSetting};
use tumen_core::cluster::replication::quorum_floor;

use crate::commands::client::{CliError, Client, CommonArgs, encoded};
use crate::commands::output::{show, table};

/// Subcommands for the cluster's settings.
#[derive(Debug, Subcommand)]
pub(crate) enum SettingsCommand {
    /// Show the effective cluster settings, and any different values that the contacted node was started with.
    Settings {
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Change a setting of the running cluster.
    ///
    /// mode: `async`, `sync` or `strong`. After this command returns, every acknowledged write has the guarantee of the new
    /// mode. Each partition pauses briefly, and its clients wait.
    ///
    /// replication: number of replicas per partition, 1 to 16. Replicas are created or removed in the background after
    /// this command returns. `tumen health` shows when all replicas exist.
    ///
    /// min-replicas: the smallest number of replicas that must have a write. If nodes fail or stop, a partition stalls
    /// instead of acknowledging writes on fewer replicas. The value ranges from 1 to a majority of the replicas.
    /// `default` means 2 once a partition has had three replicas, and 1 otherwise. Nodes have no flag for this
    /// setting.
    ///
    /// strategy: placement strategy for the replicas.
    ///
    /// lease: a duration such as `2s`, or `auto`. Other nodes wait about this long before they take over from an
    /// unresponsive node. With `auto` the lease is 600 ms, and grows while a slow network requires it. A fixed duration
    /// must be at least twice --election-timeout-max, and less than --stop-deadline. Requests continue during the
    /// change. `tumen status` shows the current lease.
    ///
    /// The new value survives restarts and overrides the flags of the nodes. Update the flags too, because a node that
    /// is started with a stronger mode than the cluster's current mode does not become ready. The number of partitions
    /// and the partitioner cannot be changed.
    Set {
        /// Setting to change: mode, replication, min-replicas, strategy or lease.
        setting: String,
        /// New value.
        value: String,
        #[command(flatten)]
        common: CommonArgs,
    },
}

impl SettingsCommand {
    pub(crate) const fn common(&self) -> &CommonArgs {
        match self {
            Self::Settings { common } | Self::Set { common, .. } => common,
        }
    }
}

/// Runs the subcommand.
pub(crate) fn run(client: &Client, json: bool, command: &SettingsCommand) -> Result<(), CliError> {
    match command {
        SettingsCommand::Settings { .. } => show(&client.get("/cluster/settings")?, json, settings_table),
        SettingsCommand::Set { setting, value, .. } => {
            let body = serde_json::to_string(&SetClusterSetting { value: value.as_str().into() });
            let body = body.map_err(std::io::Error::from)?;
            let path = format!("/cluster/settings/{}", encoded(setting));
            show(&client.put_json(&path, &body, None)?, json, change_text)
        }
    }
}

/// The settings whose value differs from the one that the contacted node was started with, each with a remedy.
pub(crate) fn differences(client: &Client) -> Result<Vec<String>, CliError> {
    let settings = client.get::<ClusterSettings>("/cluster/settings")?.value.settings;
    Ok(settings.into_iter().filter_map(|one| one.advice).collect())
}

/// The lease in force. A node without a snapshot does not report it.
pub(crate) fn lease(client: &Client) -> Result<Option<ClusterLease>, CliError> {
    match client.get("/cluster/lease") {
        Ok(response) => Ok(Some(response.value)),
        Err(CliError::Rejected(_)) => Ok(None),
        Err(err) => Err(err),
    }
}

fn settings_table(response: &ClusterSettings) -> String {
    let rows = response.settings.iter().map(|one| {
        let own_value = one.started_with.clone().unwrap_or_else(|| "-".into());
        [one.name.clone(), one.value.clone(), own_value]
    });
    let settings = table(["SETTING", "IN FORCE", "THIS NODE WAS STARTED WITH"], rows);
    let advice = response.settings.iter().filter_map(|one| one.advice.as_deref());
    [settings.as_str()].into_iter().chain(advice).collect::<Vec<_>>().join("\n")
}

fn change_text(done: &ClusterSettingChanged) -> String {
    let ClusterSettingChanged { name, value, version, changed } = done;
    if *changed && matches!(&*name.replace('_', "-"), quorum_floor::SETTING | "lease") {
        format!("{name} is {value} from now on")
    } else if *changed {
        format!("{name} is {value} since version {version}; start nodes with --{name} {value} from now on")
    } else {
        format!("{name} is already {value}; nothing was changed (version {version})")
    }
}
