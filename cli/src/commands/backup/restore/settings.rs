//! Compares the settings of a backup's cluster with those of the cluster that gets it.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use tumen::__cli::shapes::BackupSettings;

use crate::commands::backup::archive::Manifest;
use crate::commands::client::{CliError, Client};
use crate::migrations::saved_settings;

/// The modes, from the weakest.
const MODES: [&str; 3] = ["async", "sync", "strong"];

/// A setting with two values.
#[derive(Serialize)]
pub(super) struct Difference {
    setting: String,
    backup: String,
    cluster: String,
}

/// Returns the settings that differ.
pub(super) fn differences(client: &Client, manifest: &Manifest) -> Result<Vec<Difference>, CliError> {
    // A salvage doesn't know its cluster's settings.
    if manifest.mode.is_empty() {
        return Ok(Vec::new());
    }
    let present = client.get::<BackupSettings>("/backup")?.value.settings;
    let saved = saved_settings(manifest, &present);

    let names: BTreeSet<&String> = saved.keys().chain(present.keys()).collect();
    let differing = names.into_iter().filter(|name| saved.get(*name) != present.get(*name));
    let value_of =
        |all: &BTreeMap<String, String>, name: &str| all.get(name).map_or("none", String::as_str).to_owned();
    let difference = |name: &String| Difference {
        setting: name.clone(),
        backup: value_of(&saved, name),
        cluster: value_of(&present, name),
    };
    Ok(differing.map(difference).collect())
}

/// Warns of a cluster that promises less for its writes than that of the backup.
pub(super) fn warn_of_weaker_mode(differences: &[Difference]) {
    let rank = |mode: &str| MODES.iter().position(|known| *known == mode);
    let weaker = differences.iter().find(|it| it.setting == "mode" && rank(&it.cluster) < rank(&it.backup));
    if let Some(Difference { backup, cluster, .. }) = weaker {
        eprintln!(
            "warning: the mode {cluster} can lose more writes than {backup}; `tumen cluster set mode {backup}` changes it"
        );
    }
}

impl std::fmt::Display for Difference {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} is {} here, and was {} in the backup", self.setting, self.cluster, self.backup)
    }
}
