//! What the command knows about backups and quarantined data from versions before 0.1.14. No other module knows these versions.

use std::collections::BTreeMap;
use std::path::Path;

use tumen::__cli::shapes::SetAside;

use crate::commands::Manifest;

/// The warning for a backup that [`has_older_effect_ids`].
pub(crate) const OLDER_EFFECT_IDS: &str = "this backup is from before 0.1.13, which derives the ids of effects differently. An \
    effect that has run since the backup can run again under a NEW id, so that a payment provider, for example, charges twice. \
    Pause the effects with `tumen effects hold` or --hold-effects, and check them before you release them";

/// The warning for an entity whose idempotency keys can't be matched with its messages.
pub(crate) const KEYS_WITHOUT_MESSAGES: &str = "some idempotency keys of sent messages are from before 0.1.14, and don't record \
    their messages. They are left alone, so a client's retry may be acknowledged although the restore has rolled its message back";

/// Returns whether the work in a backup can run again under other ids than it had in the backup's cluster.
pub(crate) fn has_older_effect_ids(manifest: &Manifest) -> bool {
    let version: Vec<u64> = manifest.tumen.split(['.', '-']).map_while(|part| part.parse().ok()).collect();
    manifest.has_nodes_before_0_1_13 || version[..] < [0, 1, 13][..]
}

/// Returns the settings of a backup's cluster. An early backup records only two, so the others count as equal to the `present`
/// ones.
pub(crate) fn saved_settings(
    manifest: &Manifest,
    present: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    if !manifest.settings.is_empty() {
        return manifest.settings.clone();
    }
    let mut saved = present.clone();
    saved.insert("mode".to_owned(), manifest.mode.clone());
    saved.insert("partitions".to_owned(), manifest.partitions.to_string());
    saved
}

/// Returns whether quarantined data is a single file, which an early version has renamed without moving it into `set-aside`.
pub(crate) fn is_single_file(entry: &SetAside) -> bool {
    Path::new(&entry.path).parent().is_none_or(|dir| !dir.ends_with("set-aside"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn effects_have_older_ids_if_the_command_or_a_node_was_older() {
        let written_by = |version: &str| Manifest { tumen: version.into(), ..Manifest::default() };
        for (version, is_older) in
            [("0.1.2", true), ("0.1.12", true), ("0.1.13", false), ("0.2.0-rc1", false)]
        {
            assert_eq!(has_older_effect_ids(&written_by(version)), is_older, "{version}");
        }
        assert!(has_older_effect_ids(&Manifest { has_nodes_before_0_1_13: true, ..written_by("0.1.14") }));
    }

    #[test]
    fn an_early_backup_differs_only_in_the_settings_that_it_records() {
        let settings = |mode: &str, partitions: &str| {
            let pairs = [("mode", mode), ("partitions", partitions), ("replication", "3")];
            BTreeMap::from(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())))
        };
        let manifest = Manifest { mode: "sync".into(), partitions: 8, ..Manifest::default() };
        assert_eq!(saved_settings(&manifest, &settings("strong", "64")), settings("sync", "8"));
    }
}
