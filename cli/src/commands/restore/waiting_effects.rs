//! Counts the effects that a restore would let run.

use std::collections::BTreeMap;

use serde::Deserialize;
use tumen_core::entities::effects;
use tumen_core::entities::messages::Tray;

use super::{has_entities, piece_len};
use crate::commands::archive::{Archive, FileInfo};
use crate::commands::client::CliError;
use crate::commands::effects::HELD;

/// A line in the file of entities. Its texts keep printable bytes as they are.
#[derive(Deserialize)]
struct Record {
    key: String,
    change: String,
}

/// Returns the numbers of a backup's unfinished effects, by their names.
pub(super) fn count(archive: &Archive, files: &[&FileInfo]) -> Result<BTreeMap<String, u64>, CliError> {
    let inbox = String::from_utf8_lossy(&Tray::INBOX.0).into_owned();
    let mut counts = BTreeMap::new();

    for file in files.iter().filter(|file| has_entities(file) && !file.is_state) {
        let mut records = archive.records(file, piece_len(file))?;
        while let Some((lines, _)) = records.next()? {
            for record in serde_json::Deserializer::from_slice(&lines).into_iter() {
                let Record { key, change } = record.map_err(std::io::Error::from)?;
                // Dead letters are in another collection.
                if let Some(name) = effects::name_of(&key)
                    && change.contains(&inbox)
                {
                    *counts.entry(name.to_owned()).or_default() += 1;
                }
            }
        }
    }
    Ok(counts)
}

pub(super) fn text(counts: &BTreeMap<String, u64>, is_held: bool) -> String {
    let total: u64 = counts.values().sum();
    let kinds: Vec<_> = counts.iter().map(|(name, count)| format!("{count} of {name}")).collect();
    let fate = if is_held { HELD } else { "they run after the restore, unless you add --hold-effects" };
    format!("unfinished effects in the backup: {total} ({}); {fate}", kinds.join(", "))
}
