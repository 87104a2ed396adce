//! `tumen set-aside restore`: brings back rows that the cluster has lost, from data that its nodes have quarantined.
//!
//! When an operator accepts the loss of a partition, the cluster continues without some of its rows. A node that still has
//! such rows moves its files into a quarantined directory, which `tumen set-aside list` shows as an *entry*. This command
//! turns the rows of these entries into a temporary backup, and restores that backup:
//!
//! 1. Download the entries into a work directory, and find the lost rows in them.
//! 2. Pause the application, so that no client changes a row between steps 3 and 4.
//! 3. Compare the lost rows with the cluster's present rows. Write those that are safe to restore into the backup. Rows that
//!    clients have changed since the loss are only reported.
//! 4. Restore the backup, which resumes the application.
//!
//! A cluster pauses its application only for a restore. So step 2 begins a *placeholder* restore that writes nothing, and
//! step 4 replaces it by the real one without resuming in between.
//!
//! If a step before 4 fails, the command ends the placeholder, and nothing has changed. If step 4 fails, an entity with
//! collections may be half written. The application then stays paused, and the backup stays on disk, so that `tumen restore`
//! can finish it.

mod differences;

use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use tumen::__cli::lost_rows;
use tumen::__cli::shapes::{BeginRestore, SetAside, SetAsideList, UnfinishedRestore};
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
use crate::migrations::is_single_file;

/// Name of the placeholder restore. The cluster stores it, so a later command recognises an interrupted run.
const PLACEHOLDER: &str = "the data that was set aside";
/// Subdirectory of the work directory for the temporary backup.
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
    let entries = choose_entries(list, &args.names)?;
    check_losses_accepted(client)?;
    let is_still_paused = has_placeholder(client)?;

    let work_dir = args.work_dir.join(format!("lost-rows-{}-{}", now_ms(), std::process::id()));
    let work_dir = std::path::absolute(&work_dir).map_err(file_error(&work_dir))?;
    private_files::create_dir_all(&work_dir).map_err(|err| {
        unchanged_error(&format!("{}: {err}", work_dir.display()), "Choose another place with --work-dir")
    })?;
    let shown = work_dir.display().to_string();
    on_interrupt(move || {
        format!("interrupted, and the application may pause; repeat the command, and then remove {shown}")
    });

    let mut placeholder = None;
    let prepared = download_lost_rows(client, args, &entries, &work_dir).and_then(|lost| {
        // The pause of an interrupted run must end even if no row is left to restore.
        if !args.dry_run && (is_still_paused || !lost.is_empty()) {
            placeholder = Some(begin_placeholder(client)?);
        }
        create_backup(client, args, lost, &work_dir)
    });
    let report = prepared.map_err(|err| {
        drop(fs::remove_dir_all(&work_dir));
        let may_stay_paused = !args.dry_run && end_placeholder(client).is_err();
        let advice = if may_stay_paused {
            "The application may pause until you repeat the command"
        } else {
            "Repeat the command"
        };
        unchanged_error(&err.to_string(), advice)
    })?;

    if let Some(placeholder) = placeholder {
        restore_backup(client, &placeholder, &work_dir.join(BACKUP_DIR), || {
            mark_restored(client, args, &entries);
        })?;
    }
    fs::remove_dir_all(&work_dir).map_err(file_error(&work_dir))?;

    Ok(match args.common.json {
        true => print_line(serde_json::json!(report)),
        false => print_line(report.text(args)),
    }?)
}

/// Returns the entries that can contain rows: those with these names, or all if no name is given.
fn choose_entries(list: SetAsideList, names: &[String]) -> Result<Vec<SetAside>, CliError> {
    if let Some(name) = names.iter().find(|name| list.entries.iter().all(|entry| entry.name != **name)) {
        return Err(unchanged_error(
            &format!("nothing is set aside under the name {name:?}"),
            "See `tumen set-aside list`",
        ));
    }
    if names.is_empty()
        && let Some(node) = list.unanswered.first()
    {
        return Err(unchanged_error(
            &format!("{node} may have newer rows"),
            "Repeat the command, or name the entries to use",
        ));
    }

    // An entry `votes-…` has only the state of Raft.
    let has_rows = |entry: &SetAside| !entry.name.starts_with("votes-") && !is_single_file(entry);
    let is_chosen = |entry: &SetAside| names.is_empty() || names.contains(&entry.name);
    Ok(list.entries.into_iter().filter(|entry| has_rows(entry) && is_chosen(entry)).collect())
}

/// Checks that no loss waits for the operator's decision. Only an accepted loss defines which rows are lost.
fn check_losses_accepted(client: &Client) -> Result<(), CliError> {
    if !lasting(|| lost_partitions(client))?.is_empty()
        || !lasting(|| cluster_health::reasons(client, "rows_lost"))?.is_empty()
    {
        return Err(unchanged_error("a loss is not accepted yet", "`tumen doctor` says what to do first"));
    }
    Ok(())
}

/// Returns whether the placeholder of an interrupted run still pauses the application.
///
/// # Errors
/// A real restore is unfinished.
fn has_placeholder(client: &Client) -> Result<bool, CliError> {
    match unfinished(client)? {
        Some(other) if other.backup != PLACEHOLDER => Err(unchanged_error(
            "a restore is unfinished",
            &format!("Continue it with `tumen restore {}`", other.source),
        )),
        placeholder => Ok(placeholder.is_some()),
    }
}

/// Step 1: copies the entries into the work directory, and returns the lost rows of each partition.
fn download_lost_rows(
    client: &Client,
    args: &LostRowsArgs,
    entries: &[SetAside],
    dir: &Path,
) -> Result<Vec<LostRows>, CliError> {
    // The cluster's snapshot (its partition assignment) records which losses were accepted.
    let snapshot = client.stream("/backup/rows")?;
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

/// Step 3: compares the lost rows with the present ones, and writes those to restore into a backup in the work directory.
fn create_backup(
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
        lost_rows::compare(rows, present, older_rows, dir, |finding| {
            differences.add(finding).map_err(std::io::Error::other)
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

/// Step 4: replaces the placeholder by a restore of the backup in `dir`, and finishes that restore.
///
/// `on_begun` runs as soon as the real restore has begun. From then on the rows will be written, by this command or by
/// `tumen restore`.
fn restore_backup(
    client: &Client,
    placeholder: &UnfinishedRestore,
    dir: &Path,
    on_begun: impl Fn(),
) -> Result<(), CliError> {
    let archive = Archive::open(dir)?;
    let source = dir.display().to_string();
    let writing = || {
        // If the application has run meanwhile, the comparison is outdated.
        if unfinished(client)?.is_none_or(|restore| restore.id != placeholder.id) {
            return Err(CliError::Backup(
                "another command has ended the pause, so nothing was written".into(),
            ));
        }
        let request =
            BeginRestore { backup: archive.manifest.name(), source: Some(source.clone()), overwrite: true };
        let restore = begin(client, &request)?;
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

/// Records in each entry that its rows were restored. Otherwise a second run would bring back rows that clients have deleted
/// since this one.
fn mark_restored(client: &Client, args: &LostRowsArgs, entries: &[SetAside]) {
    for SetAside { node, name, .. } in entries {
        let path = format!(
            "/cluster/set-aside/{}/{}/restored?older_rows={}",
            encoded(node),
            encoded(name),
            args.older_rows
        );
        // This is only a warning, because a node's full disk must not prevent the restore.
        if let Err(err) = client.order("POST", &path) {
            print_error(&format!(
                "{err}; remove {name} of {node} before another run, which could bring back deleted rows"
            ));
        }
    }
}

/// Step 2: pauses the application.
fn begin_placeholder(client: &Client) -> Result<UnfinishedRestore, CliError> {
    begin(client, &BeginRestore { backup: PLACEHOLDER.to_owned(), source: None, overwrite: false })
}

fn begin(client: &Client, request: &BeginRestore) -> Result<UnfinishedRestore, CliError> {
    Ok(client.post_bytes("/restore", &serde_json::to_vec(request).map_err(std::io::Error::from)?)?.value)
}

/// Resumes the application if a placeholder pauses it. A real restore stays unfinished.
fn end_placeholder(client: &Client) -> Result<(), CliError> {
    let placeholder = unfinished(client)?.filter(|restore| restore.backup == PLACEHOLDER);
    placeholder.map_or(Ok(()), |restore| client.delete(&format!("/restore?restore={}", restore.id)))
}

/// Returns the error for a failure before step 4.
fn unchanged_error(reason: &str, advice: &str) -> CliError {
    CliError::Backup(format!("{reason}. No row was changed. {advice}"))
}
