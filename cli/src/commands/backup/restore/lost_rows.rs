//! `tumen set-aside restore`: brings back the abandoned rows, from the quarantined directories of all nodes.
//!
//! ```text
//! download ─▶ pause ─▶ compare with the cluster's rows ─▶ a backup with only the differences ─▶ write it ─▶ end
//! ```
//!
//! An entity with collections is written in several steps. So the backup stays after a failure, and `tumen restore` continues with it.

mod differences;

use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use tumen::http::lost_rows;
use tumen::http::shapes::{BeginRestore, SetAside, SetAsideList, UnfinishedRestore};
use tumen_actors::private_files;
use tumen_actors::replication::offline::{LostRows, RestoreMark};
use tumen_actors::table::OlderRows;

use self::differences::{Differences, LostRowsReport};
use super::scope::{Scope, lasting};
use super::{FileResults, unfinished, write_files};
use crate::commands::backup::archive::{Archive, Manifest, NewArchive, file_error};
use crate::commands::backup::create::{bar, now_ms};
use crate::commands::client::{CliError, Client, CommonArgs, encoded};
use crate::commands::health::cluster_health;
use crate::commands::health::doctor::lost_partitions;
use crate::commands::interrupt::on_interrupt;
use crate::commands::output::{print_error, print_line};

/// Name of the restore until it has its backup. It has written nothing then.
const COMPARING: &str = "the data that was set aside";
/// The backup's place in the work directory.
const BACKUP_DIR: &str = "backup";

/// Options of `tumen set-aside restore`.
#[derive(Debug, Args)]
pub(crate) struct LostRowsArgs {
    /// Use only these entries of `tumen set-aside list`.
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// Also restore rows that may be outdated, because an unreadable later write may have replaced or deleted them. The
    /// command lists these rows.
    #[arg(long)]
    older_rows: bool,
    /// Ignore earlier runs of this command, for example an abandoned run. Rows that were restored and then deleted by
    /// clients are restored again.
    #[arg(long)]
    again: bool,
    /// Show the result, without pausing or writing anything.
    #[arg(long)]
    dry_run: bool,
    /// Directory for temporary files. It needs enough free space for the quarantined entries and the affected
    /// partitions.
    #[arg(long, value_name = "DIR", default_value = ".")]
    work_dir: PathBuf,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

pub(crate) fn run(client: &Client, args: &LostRowsArgs, list: SetAsideList) -> Result<(), CliError> {
    let entries = choose(list, &args.names)?;
    let is_paused = check_cluster(client)?;

    let dir = args.work_dir.join(format!("lost-rows-{}-{}", now_ms(), std::process::id()));
    let dir = std::path::absolute(&dir).map_err(file_error(&dir))?;
    private_files::create_dir_all(&dir).map_err(|err| {
        refused(&format!("{}: {err}", dir.display()), "Choose another place with --work-dir")
    })?;
    let shown = dir.display().to_string();
    on_interrupt(move || {
        format!("interrupted, and the application may pause; repeat the command, and then remove {shown}")
    });

    let mut pause = None;
    let compared = download(client, args, &entries, &dir).and_then(|lost| {
        if !args.dry_run && (is_paused || !lost.is_empty()) {
            pause = Some(begin(client, COMPARING, None)?);
        }
        compare(client, args, lost, &dir)
    });
    let report = compared.map_err(|err| {
        drop(fs::remove_dir_all(&dir));
        let pauses = !args.dry_run && end_comparison(client).is_err();
        let advice = if pauses {
            "The application may pause until you repeat the command"
        } else {
            "Repeat the command"
        };
        refused(&err.to_string(), advice)
    })?;

    if let Some(pause) = pause {
        write(client, &pause, &dir.join(BACKUP_DIR), || mark_restored(client, args, &entries))?;
    }
    fs::remove_dir_all(&dir).map_err(file_error(&dir))?;

    Ok(match args.common.json {
        true => print_line(serde_json::json!(report)),
        false => print_line(report.text(args)),
    }?)
}

fn choose(list: SetAsideList, names: &[String]) -> Result<Vec<SetAside>, CliError> {
    if let Some(name) = names.iter().find(|name| list.entries.iter().all(|entry| entry.name != **name)) {
        return Err(refused(
            &format!("nothing is set aside under the name {name:?}"),
            "See `tumen set-aside list`",
        ));
    }
    if names.is_empty()
        && let Some(node) = list.unanswered.first()
    {
        return Err(refused(
            &format!("{node} may have newer rows"),
            "Repeat the command, or name the entries to use",
        ));
    }

    // Older versions renamed single files in their place.
    let has_replicas = |entry: &SetAside| {
        !entry.name.starts_with("votes-")
            && Path::new(&entry.path).parent().is_some_and(|it| it.ends_with("set-aside"))
    };
    Ok(list
        .entries
        .into_iter()
        .filter(|it| has_replicas(it) && (names.is_empty() || names.contains(&it.name)))
        .collect())
}

/// Returns whether an interrupted comparison still pauses the application.
fn check_cluster(client: &Client) -> Result<bool, CliError> {
    if !lasting(|| lost_partitions(client))?.is_empty()
        || !lasting(|| cluster_health::reasons(client, "rows_lost"))?.is_empty()
    {
        return Err(refused("a loss is not accepted yet", "`tumen doctor` says what to do first"));
    }
    match unfinished(client)? {
        Some(other) if other.backup != COMPARING => Err(refused(
            "a restore is unfinished",
            &format!("Continue it with `tumen restore {}`", other.source),
        )),
        own => Ok(own.is_some()),
    }
}

fn download(
    client: &Client,
    args: &LostRowsArgs,
    entries: &[SetAside],
    dir: &Path,
) -> Result<Vec<LostRows>, CliError> {
    let snapshot = client.stream("/backup/rows").map_err(|reason| match reason {
        CliError::Rejected(reason) if reason.code == "not_found" => {
            CliError::Backup("this needs 0.1.6 or later on all nodes".into())
        }
        other => other,
    })?;
    let snapshot = read_all(snapshot).map_err(|reason| client.unexpected(reason.to_string()))?;

    let copying =
        bar(entries.iter().map(|entry| entry.bytes).sum(), "copying {bar:30} {bytes}/{total_bytes}");
    let mut copies = Vec::new();
    for SetAside { node, name, .. } in entries {
        let copy = dir.join(copies.len().to_string());
        let files = client.stream(&format!("/cluster/set-aside/{}/{}", encoded(node), encoded(name)))?;
        lost_rows::download(files, &copy, |len| copying.inc(len)).map_err(|reason| {
            CliError::Backup(format!("{name} of {node} cannot be copied to {}: {reason}", dir.display()))
        })?;
        if args.again {
            RestoreMark::remove_all(&copy).map_err(file_error(&copy))?;
        }
        copies.push(copy);
    }
    copying.finish_and_clear();

    lost_rows::read(&copies, snapshot.as_slice()).map_err(file_error(dir))
}

fn read_all(mut response: impl std::io::Read) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    response.read_to_end(&mut bytes).map(|_| bytes)
}

/// Writes the backup.
fn compare(
    client: &Client,
    args: &LostRowsArgs,
    lost: Vec<LostRows>,
    dir: &Path,
) -> Result<LostRowsReport, CliError> {
    let older_rows = if args.older_rows { OlderRows::Include } else { OlderRows::Omit };
    let archive = NewArchive::new(&dir.join(BACKUP_DIR))?;
    let mut differences = Differences::new(&archive);
    let comparing = bar(lost.len() as u64, "comparing {bar:30} {pos}/{len} partitions");
    for rows in lost {
        let partition = rows.partition;
        let present = client.stream(&format!("/backup/rows/{partition}"))?;
        lost_rows::compare(rows, present, older_rows, dir, |found| {
            differences.add(found).map_err(std::io::Error::other)
        })
        .map_err(|err| CliError::Backup(format!("{partition} cannot be compared: {err}")))?;
        comparing.inc(1);
    }
    comparing.finish_and_clear();
    let (files, report) = differences.finish()?;
    let manifest = Manifest { files, begun_at_ms: now_ms(), keeps_messages: true, ..Manifest::default() };
    archive.complete(&manifest.with_versions())?;
    Ok(report)
}

/// `on_begun` runs once the application pauses until this backup is written, by whichever command.
fn write(
    client: &Client,
    pause: &UnfinishedRestore,
    dir: &Path,
    on_begun: impl Fn(),
) -> Result<(), CliError> {
    let archive = Archive::open(dir)?;
    let source = dir.display().to_string();
    let writing = || {
        if unfinished(client)?.is_none_or(|restore| restore.id != pause.id) {
            return Err(CliError::Backup(
                "another command has ended the pause, so nothing was written".into(),
            ));
        }
        let restore = begin(client, &archive.manifest.name(), Some(source.clone()))?;
        on_begun();
        let files = Vec::from_iter(&archive.manifest.files);
        write_files(client, &archive, &files, &Scope::default(), restore, &FileResults::default())
    };
    writing().map_err(|err| {
        CliError::Backup(format!(
            "{err}; the application may pause. Keep {source}, and repeat the command for the next step"
        ))
    })
}

fn mark_restored(client: &Client, args: &LostRowsArgs, entries: &[SetAside]) {
    for SetAside { node, name, .. } in entries {
        let path = format!(
            "/cluster/set-aside/{}/{}/restored?older_rows={}",
            encoded(node),
            encoded(name),
            args.older_rows
        );
        // A full disk must not keep the rows away.
        if let Err(err) = client.order("POST", &path) {
            print_error(&format!(
                "{err}; remove {name} of {node} before another run, which could bring back deleted rows"
            ));
        }
    }
}

/// A restore with a `source` takes the place of the comparison.
fn begin(client: &Client, backup: &str, source: Option<String>) -> Result<UnfinishedRestore, CliError> {
    let request = BeginRestore { backup: backup.to_owned(), overwrite: source.is_some(), source };
    Ok(client.post_bytes("/restore", &serde_json::to_vec(&request).map_err(std::io::Error::from)?)?.value)
}

fn end_comparison(client: &Client) -> Result<(), CliError> {
    let own = unfinished(client)?.filter(|restore| restore.backup == COMPARING);
    own.map_or(Ok(()), |restore| client.delete(&format!("/restore?restore={}", restore.id)))
}

fn refused(reason: &str, advice: &str) -> CliError {
    CliError::Backup(format!("{reason}. No row was changed. {advice}"))
}
