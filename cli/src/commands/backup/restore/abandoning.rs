//! `tumen restore --abandon` and `--accept`: the cluster continues with a part of a backup.

use tumen::__cli::shapes::RestoreMissing;
use tumen_core::cluster::backup::restore::AWAITED;

use super::unfinished;
use crate::commands::backup::archive::FileInfo;
use crate::commands::client::{CliError, Client};
use crate::commands::output::print_line;

/// Tells the cluster which files the restore with this id has yet to write.
pub(super) fn note_missing(
    client: &Client,
    id: u64,
    source: &str,
    files: &[&FileInfo],
) -> Result<(), CliError> {
    let names: Vec<&str> = files.iter().filter(|file| file.records > 0).map(|file| file.about()).collect();
    let missing =
        (!names.is_empty()).then(|| format!("all or some records of {} from {source}", names.join(", ")));
    client.put_order(&format!("/restore/missing?restore={id}"), &serde_json::json!({ "missing": missing }))
}

/// Returns what the last restore has not written.
pub(crate) fn missing(client: &Client) -> Result<Option<String>, CliError> {
    Ok(client.get::<RestoreMissing>("/restore")?.value.missing)
}

pub(super) fn abandon(client: &Client, json: bool) -> Result<(), CliError> {
    let restore = unfinished(client)?;
    if let Some(restore) = &restore {
        client.delete(&format!("/restore?restore={}", restore.id))?;
    }
    let source = restore.map(|restore| restore.source);
    let missing = missing(client)?;
    if json {
        return Ok(print_line(serde_json::json!({ "abandoned": source, "missing": missing }))?);
    }

    match source.as_deref() {
        Some(AWAITED) => print_line("the cluster no longer waits for a restore, and begins empty")?,
        Some(source) => print_line(format_args!(
            "the restore of {source} is abandoned; the application continues with a part of that backup"
        ))?,
        None => print_line("no restore is unfinished; nothing was changed")?,
    }
    if let Some(missing) = missing {
        print_line(format_args!(
            "the cluster lacks {missing}; health says so until `tumen restore --accept`"
        ))?;
    }
    Ok(())
}

pub(super) fn accept(client: &Client, json: bool) -> Result<(), CliError> {
    let missing = missing(client)?;
    if missing.is_some() {
        client.delete("/restore/missing")?;
    }
    Ok(match missing {
        missing if json => print_line(serde_json::json!({ "accepted": missing })),
        Some(missing) => print_line(format_args!("accepted that the cluster lacks {missing}")),
        None => print_line("no restore was abandoned; nothing was changed"),
    }?)
}
