//! `tumen data check` and `salvage`: read the data directory of a stopped node, and never write to it.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use indicatif::HumanCount;
use tumen::__cli::salvage::{self, Content, Piece, Report};
use tumen_actors::table::OlderRows;

use crate::commands::backup::archive::{FileInfo, Manifest, NewArchive, NewFile, file_error};
use crate::commands::backup::create::{bar, create};
use crate::commands::backup::missing::missing_text;
use crate::commands::client::CliError;
use crate::commands::output::{print_error, print_line, table};

/// Interval of the lines about progress, if there is no terminal for a bar.
const PROGRESS_EVERY: Duration = Duration::from_secs(5);

/// Subcommands of `tumen data`.
#[derive(Debug, Subcommand)]
pub(crate) enum DataCommand {
    /// Read all files, and list what is damaged and what can be salvaged. Exits with code 1 if anything is damaged.
    Check(Source),
    /// Write all readable data to a backup. Exits with code 1 if the backup is incomplete.
    ///
    /// The command reads only this node's replicas, which may lag behind the replicas on other nodes. Restore the
    /// result with `tumen restore`, and add --incomplete if data is missing.
    ///
    /// The command needs about twice as much memory as the size of copies.redb and the log segments.
    Salvage {
        #[command(flatten)]
        source: Source,
        /// Directory for the backup, outside of DIR. It must be empty or not exist.
        #[arg(long, value_name = "BACKUP", default_value = "salvaged", value_parser = crate::commands::paths::parser())]
        to: PathBuf,
        /// Also save the intact rows that a damaged or missing newer file may have replaced or deleted.
        #[arg(long)]
        older_rows: bool,
    },
}

/// Options of both subcommands.
#[derive(Debug, Args)]
pub(crate) struct Source {
    /// Data directory of a stopped node, or a directory under its `set-aside`. Nothing in it is changed.
    #[arg(value_parser = crate::commands::paths::parser())]
    dir: PathBuf,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
}

impl DataCommand {
    pub(crate) fn run(&self) -> Result<(), CliError> {
        match self {
            Self::Check(source) => check(source),
            Self::Salvage { source, to, older_rows } => {
                let older_rows = if *older_rows { OlderRows::Include } else { OlderRows::Omit };
                check_outside(&source.dir, to)?;
                create(to, source.json, |archive| write_files(&source.dir, older_rows, archive)).map(drop)
            }
        }
    }
}

fn check(Source { dir, json }: &Source) -> Result<(), CliError> {
    let mut counts = BTreeMap::<String, u64>::new();
    let Report { damage, missing, .. } = read(dir, OlderRows::Omit, |piece| {
        let name = match &piece.content {
            Content::Kind(name) | Content::Subject(name) => (*name).to_owned(),
            Content::State { kind, .. } => format!("states of {kind}"),
        };
        *counts.entry(name).or_default() += piece.records;
        Ok(())
    })?;

    let dir = dir.display();
    if *json {
        print_line(serde_json::json!({ "readable": counts, "damage": damage, "missing": missing }))?;
    } else {
        let rows = counts.into_iter().map(|(name, count)| [name, HumanCount(count).to_string()]);
        print_line(table(["CONTENT", "READABLE RECORDS"], rows))?;
        damage.iter().try_for_each(|what| print_line(format_args!("damaged: {what}")))?;
        if !missing.is_empty() {
            print_line(format_args!("a salvage would lack:{}", missing_text(&missing)))?;
        }
        if damage.is_empty() {
            print_line(format_args!("{dir}: no damage"))?;
        }
    }

    if damage.is_empty() {
        return Ok(());
    }
    Err(CliError::Backup(format!(
        "{dir} is damaged. Nothing was changed. `tumen data salvage {dir}` saves what is readable"
    )))
}

/// Rejects a backup inside the directory that is read, also by way of links.
fn check_outside(dir: &Path, to: &Path) -> Result<(), CliError> {
    let dir = dir.canonicalize().map_err(file_error(dir))?;
    let absolute = std::path::absolute(to).map_err(file_error(to))?;
    let existing = absolute.ancestors().find_map(|ancestor| ancestor.canonicalize().ok());
    if existing.is_some_and(|existing| existing.starts_with(&dir)) {
        let reason = format!(
            "this is inside {}, which must not change; choose another place with --to",
            dir.display()
        );
        return Err(CliError::File { path: to.to_owned(), reason });
    }
    Ok(())
}

fn write_files(dir: &Path, older_rows: OlderRows, archive: &NewArchive) -> Result<Manifest, CliError> {
    let mut open = BTreeMap::<Content, NewFile>::new();
    let mut files = Vec::new();
    let report = read(dir, older_rows, |Piece { content, bytes, records, .. }| {
        let file = open.remove(content).map_or_else(|| archive.file(&file_name(content)), Ok)?;
        file.append(bytes, *records)?;
        match content {
            // There can be more of these than a process may open.
            Content::State { .. } => files.push(finish(content, file)?),
            Content::Kind(_) | Content::Subject(_) => drop(open.insert(content.clone(), file)),
        }
        Ok(())
    })?;
    for (content, file) in open {
        files.push(finish(&content, file)?);
    }

    report.damage.iter().for_each(|what| print_error(&format!("damaged: {what}")));
    let mut manifest = Manifest { files, missing: report.missing, ..Manifest::default() };
    if let Some(snapshot) = report.snapshot {
        if snapshot.members.len() > 1 {
            print_error(&"these are the replicas of one node; other nodes may have later writes");
        }
        manifest.cluster = snapshot.name.to_string();
        manifest.id = snapshot.cluster.to_string();
        manifest.partitions = snapshot.users().spec.partitions;
        manifest.mode = snapshot.users().spec.mode.to_string();
    }
    Ok(manifest)
}

fn file_name(content: &Content) -> String {
    match content {
        Content::Kind(kind) => format!("{kind}.kind.jsonl.gz"),
        Content::Subject(subject) => format!("{subject}.jsonl.gz"),
        Content::State { kind, partition } => format!("{kind}.{partition}.state.gz"),
    }
}

fn finish(content: &Content, file: NewFile) -> Result<FileInfo, CliError> {
    let info = file.finish()?;
    Ok(match content {
        Content::Kind(kind) => FileInfo { kind: Some((*kind).to_owned()), ..info },
        Content::Subject(subject) => FileInfo { subject: Some((*subject).to_owned()), ..info },
        Content::State { kind, .. } => FileInfo { kind: Some(kind.to_string()), is_state: true, ..info },
    })
}

/// Passes on all readable data, and shows the progress.
fn read(
    dir: &Path,
    older_rows: OlderRows,
    mut take: impl FnMut(&Piece<'_>) -> Result<(), CliError>,
) -> Result<Report, CliError> {
    let bar = bar(100, "{bar:30} {pos}%, {msg}, {elapsed}").with_message("reading logs and states");
    bar.enable_steady_tick(Duration::from_millis(250));
    let mut records = 0;
    let mut shown_at: Option<Instant> = None;
    let report = salvage::read(dir, older_rows, &mut |piece| {
        records += piece.records;
        bar.set_position(piece.percent);
        bar.set_message(format!("{} records", HumanCount(records)));
        if bar.is_hidden() && shown_at.is_none_or(|at| at.elapsed() >= PROGRESS_EVERY) {
            shown_at = Some(Instant::now());
            print_error(&format!("reading: {}%, {}", piece.percent, bar.message()));
        }
        take(piece).map_err(io::Error::other)
    });
    bar.finish_and_clear();
    report.map_err(|err| err.downcast().unwrap_or_else(file_error(dir)))
}
