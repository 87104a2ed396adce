//! `tumen state export` and `import`: a cluster's state as a file.

use std::io::{self, BufReader, Write};
use std::path::{Path, PathBuf};

use clap::Subcommand;
use serde::{Deserialize, Serialize};
use tumen::__cli::shapes::{Gaps, Import, MissingData};
use tumen::__cli::text;
use tumen::state::{ClusterState, FORMAT, Imported, KvEntry, KvState};
use tumen_core::PartitionId;

use super::missing::{Missing, missing_text};
use super::safety_copy::SafetyCopy;
use crate::commands::client::{CliError, Client, CommonArgs, encoded_bytes};
use crate::commands::confirmation::Consent;
use crate::commands::output::{print_error, print_line};

/// Approximate maximum number of bytes of keys and values per piece of an import. A piece has at least one entry.
const PIECE_LEN: usize = 1 << 20;

/// Format of an incomplete export. Readers that don't expect gaps reject it.
const INCOMPLETE_FORMAT: u32 = 2;

/// An export, or one of its pieces, with the data that could not be read.
#[derive(Serialize, Deserialize)]
struct WithGaps<T> {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    missing: Vec<MissingData>,
    #[serde(flatten)]
    data: T,
}

/// Subcommands of `tumen state`.
#[derive(Debug, Subcommand)]
pub(crate) enum StateCommand {
    /// Write the cluster's nodes, partitions and kv data as JSON.
    ///
    /// If some keys or partitions cannot be read, the command saves the rest, lists what is missing, and exits with
    /// code 1. An incomplete export never replaces a file: if PATH exists, the export is written to PATH.incomplete.
    Export {
        /// File to write, replaced only once the export is complete. Default: stdout.
        #[arg(long, value_name = "PATH", value_parser = crate::commands::paths::parser())]
        file: Option<PathBuf>,
        /// Export only nodes and partitions, without kv data.
        #[arg(long)]
        no_data: bool,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Import kv data into this cluster through ordinary writes. The number of partitions may differ.
    Import {
        /// File written by an export; `-` for stdin.
        #[arg(value_parser = crate::commands::paths::parser())]
        file: PathBuf,
        /// Overwrite existing keys, after a backup of the cluster. Without this flag nothing is written if any key exists.
        #[arg(long)]
        overwrite: bool,
        /// Only check whether any of the keys exists.
        #[arg(long, conflicts_with = "overwrite")]
        dry_run: bool,
        /// Accept an export that is missing some data.
        #[arg(long)]
        incomplete: bool,
        #[command(flatten)]
        consent: Consent,
        #[command(flatten)]
        copy: SafetyCopy,
        #[command(flatten)]
        common: CommonArgs,
    },
}

impl StateCommand {
    pub(crate) const fn common(&self) -> &CommonArgs {
        match self {
            Self::Export { common, .. } | Self::Import { common, .. } => common,
        }
    }

    pub(crate) fn run(&self, client: &Client) -> Result<(), CliError> {
        match self {
            Self::Export { file, no_data, .. } => export(client, file.as_deref(), *no_data),
            Self::Import { file, overwrite, dry_run, incomplete, consent, copy, common } => {
                let state = read_state(file, *incomplete)?;
                if *overwrite {
                    let loss = "This overwrites the cluster's values with those of the export.";
                    copy.confirm_and_take(client, consent, loss, file, &[])?;
                }
                let done = import(client, &state, *overwrite, *dry_run)?;
                if state.entries().next().is_none() && !common.json {
                    let reason =
                        if state.kv.is_empty() { ", because it was exported without data" } else { "" };
                    return Ok(print_line(format_args!(
                        "{} contains no keys{reason}; nothing was changed",
                        file.display()
                    ))?);
                }
                Ok(print_line(result_text(&done, *dry_run, common.json))?)
            }
        }
    }
}

/// Warning about the limits of an export, printed each time because users may rely on the file as a backup.
const EXPORT_WARNING: &str = "the export contains only the data of kv, not that of other workers, nor the configuration, metadata, children and \
                        singletons; `tumen backup DIR` saves all of them";

fn export(client: &Client, file: Option<&Path>, no_data: bool) -> Result<(), CliError> {
    if !no_data {
        print_error(&EXPORT_WARNING);
    }

    let mut state = client.get::<ClusterState>("/state")?.value;
    state.check().map_err(|err| client.unexpected(err.to_string()))?;

    let missing = Missing::new(client, state.partitions.len() as u32);
    if !no_data {
        for (id, partition) in (0..).map(PartitionId::user).zip(&state.partitions) {
            let mut kv = KvState { partition: partition.id.clone(), ..KvState::default() };
            missing.read(id, "kv", || read_partition(client, &mut kv, &missing))?;
            state.kv.push(kv);
        }
    }

    let missing = missing.list();
    if !missing.is_empty() {
        state.format = INCOMPLETE_FORMAT;
    }
    let export = WithGaps { missing, data: state };
    let printed = match file {
        None => write(&export, &mut io::stdout().lock()),
        Some(path) => print_line(write_file(&export, path)?),
    };

    if export.missing.is_empty() {
        return Ok(printed?);
    }
    printed.unwrap_or_else(|err| print_error(&err));
    Err(CliError::Backup(format!(
        "the export is INCOMPLETE. It lacks:{}\nIts field `missing` has this list. `tumen state import --incomplete` reads it",
        missing_text(&export.missing)
    )))
}

/// Returns a summary.
fn write_file(export: &WithGaps<ClusterState>, path: &Path) -> Result<String, CliError> {
    // The previous export may be the last copy of what is missing.
    let mut path = path.to_owned();
    while !export.missing.is_empty() && path.exists() && path.add_extension("incomplete") {}
    let at = |err: io::Error| CliError::File { path: path.clone(), reason: err.to_string() };

    // The file is replaced only as a whole, so that an interrupted export leaves the old one intact.
    tumen_actors::durable::write(&path, 0o600, |mut to| write(export, &mut to)).map_err(at)?;

    let state = &export.data;
    let changed = match state.kv.iter().filter(|kv| !kv.exact).count() {
        inexact if inexact > 0 && export.missing.is_empty() => {
            format!("; {inexact} partitions changed during the export")
        }
        _ => String::new(),
    };
    let keys = state.entries().count();
    Ok(format!(
        "{}: {keys} keys of {} partitions, version {}{changed}",
        path.display(),
        state.partitions.len(),
        state.version
    ))
}

fn write(export: &WithGaps<ClusterState>, to: &mut impl Write) -> io::Result<()> {
    serde_json::to_writer(&mut *to, export)?;
    writeln!(to)?;
    to.flush()
}

/// Reads the kv data of a partition piece by piece. After an error `all` has the pieces before it.
fn read_partition(client: &Client, all: &mut KvState, missing: &Missing<'_>) -> Result<(), CliError> {
    let mut is_exact = true;
    loop {
        let after = all
            .entries
            .last()
            .map_or_else(String::new, |last| format!("&after={}", encoded_bytes(&last.key.0)));
        // The node may wait for the next primary, longer than an ordinary request may take.
        let body = BufReader::new(client.stream(&format!("/state/kv/{}?gaps=true{after}", all.partition))?);
        let WithGaps::<KvState> { missing: gaps, data: piece } =
            serde_json::from_reader(body).map_err(|err| client.unexpected(err.to_string()))?;
        is_exact &= gaps.is_empty()
            && (all.entries.is_empty() || (all.epoch, all.sequence) == (piece.epoch, piece.sequence));
        missing.add(gaps);
        all.epoch = piece.epoch;
        all.sequence = piece.sequence;
        let is_last = piece.exact || piece.entries.is_empty();
        all.entries.extend(piece.entries);
        if is_last {
            all.exact = is_exact;
            return Ok(());
        }
    }
}

/// Reads an exported state from a file.
fn read_state(path: &Path, accepts_gaps: bool) -> Result<ClusterState, CliError> {
    let at = |reason: String| CliError::File { path: path.to_owned(), reason };
    let read = if path == Path::new("-") { text::read(io::stdin().lock()) } else { text::read_file(path) };
    let text = read.map_err(|reason| at(format!("the file {reason}")))?;
    let mut state: ClusterState = serde_json::from_str(&text)
        .map_err(|reason| at(format!("the file is not an exported state: {reason}")))?;

    if state.format == INCOMPLETE_FORMAT
        && let Ok(Gaps { missing, .. }) = serde_json::from_str(&text)
        && !missing.is_empty()
    {
        if !accepts_gaps {
            let missing = missing_text(&missing);
            return Err(at(format!(
                "the export lacks:{missing}\nNothing was changed. --incomplete imports the rest"
            )));
        }
        state.format = FORMAT;
    }
    drop(text);

    if state == ClusterState::default() {
        let reason =
            "the JSON in this file is not an exported state; use a file written by `tumen state export`";
        return Err(at(reason.to_owned()));
    }
    state.check().map_err(|reason| at(reason.to_string()))?;
    Ok(state)
}

fn import(
    client: &Client,
    state: &ClusterState,
    overwrite: bool,
    dry_run: bool,
) -> Result<Imported, CliError> {
    let pieces = pieces(state.entries());
    let mut done = Imported::default();
    // All entries are checked before any is written.
    let rounds: &[bool] = if overwrite {
        &[false]
    } else if dry_run {
        &[true]
    } else {
        &[true, false]
    };

    for dry_run in rounds {
        for entries in &pieces {
            let piece = Import { format: FORMAT, entries: entries.clone(), overwrite, dry_run: *dry_run };
            let response = client.post::<Imported>("/state", &piece);
            let one =
                response.map_err(|err| if done.changed { err.after_partial_change() } else { err })?.value;
            done.written += one.written;
            done.overwritten += one.overwritten;
            done.changed |= one.changed;
        }
    }
    Ok(done)
}

fn pieces<'a>(entries: impl Iterator<Item = &'a KvEntry>) -> Vec<Vec<KvEntry>> {
    let mut pieces: Vec<Vec<KvEntry>> = Vec::new();
    let mut room = 0;
    for entry in entries {
        let len = entry.key.0.len() + entry.value.0.len() + entry.content_type.len();
        if len <= room
            && let Some(piece) = pieces.last_mut()
        {
            piece.push(entry.clone());
        } else {
            pieces.push(vec![entry.clone()]);
            room = PIECE_LEN;
        }
        room = room.saturating_sub(len + 64);
    }
    pieces
}

fn result_text(done: &Imported, dry_run: bool, json: bool) -> String {
    let Imported { written, overwritten, .. } = done;
    match serde_json::to_string(done) {
        Ok(text) if json => text,
        _ if dry_run => "none of the keys exists in this cluster; nothing was changed".into(),
        _ => format!("{written} keys were written, and {overwritten} of them had another value before"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tumen::state::Octets;

    #[test]
    fn pieces_fit_and_lose_nothing() {
        let entry = |len: usize| KvEntry {
            key: Octets("k".into()),
            value: Octets(vec![0; len].into()),
            content_type: String::new(),
        };
        let entries: Vec<KvEntry> = [10, 3 << 20, 10, 600 << 10, 600 << 10, 5].map(entry).into();
        let pieces = pieces(entries.iter());
        assert_eq!(pieces.iter().map(Vec::len).collect::<Vec<_>>(), [1, 1, 2, 2]);
        assert_eq!(pieces.concat(), entries);
    }
}
