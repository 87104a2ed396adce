//! `tumen backup`: writes all data of a cluster into a directory.
//!
//! ```text
//! GET /backup ─▶ a consistent snapshot ─▶ partitions in parallel ─▶ lines ─▶ gzip ─▶ one file per kind ─▶ backup.json
//! ```

mod reading;
mod retries;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use clap::Args;
use indicatif::{HumanBytes, HumanCount, ProgressBar, ProgressStyle};
use tumen::__cli::shapes::{
    BackupContents, BackupNames, BackupSettings, CompleteBackup, LastBackup, MissingData, UnregisteredKinds,
};
use tumen_core::cluster::deploys::stored_names::NameRecord;

use self::reading::{Reader, Target};
pub(crate) use self::reading::{in_parallel, read_records};
use self::retries::{Retries, contents_when_back};
use super::archive::{Archive, FileInfo, INCOMPLETE, Manifest, NewArchive};
use super::missing::{Missing, is_unavailable, missing_text};
use super::restore::abandoning;
use crate::commands::client::{CliError, Client, CommonArgs};
use crate::commands::interrupt::on_interrupt;
use crate::commands::output::{print_line, table};

/// Number of partitions that a backup reads in parallel, and of pieces that a restore writes in parallel.
pub(crate) const CONCURRENCY: usize = 4;

/// Maximum time for which a backup waits until all primaries have listed their unregistered kinds.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);
/// Delay between two such requests.
const ANSWER_RETRY_DELAY: Duration = Duration::from_millis(500);

/// The subjects of a backup besides the state of workers.
pub(crate) const SUBJECTS: [&str; 5] = ["config", "meta", "children", KEYS, "names"];
/// The subject of the idempotency keys.
pub(crate) const KEYS: &str = "keys";

/// Options of `tumen backup`.
#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// Directory to write to. It must be empty or not exist.
    #[arg(value_parser = crate::commands::paths::parser())]
    dir: PathBuf,
    /// Exclude a kind (type) of worker, or one of config, meta, children, keys and names. May be repeated.
    #[arg(long, value_name = "KIND")]
    without: Vec<String>,
    /// Verify the existing backup in this directory instead of writing a new one. This needs no cluster.
    #[arg(long, conflicts_with_all = ["without", "record_later", "record"])]
    check: bool,
    /// Don't record this as the cluster's last backup yet. Use this flag if you must upload the backup first.
    #[arg(long, conflicts_with = "record")]
    record_later: bool,
    /// Record the existing backup in this directory as the cluster's last backup, instead of writing a new one. The
    /// status and the metrics then show its age.
    #[arg(long, conflicts_with = "without")]
    record: bool,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

pub(crate) fn run(client: &Client, args: &BackupArgs) -> Result<(), CliError> {
    if args.check || args.record {
        return check(client, args);
    }

    let contents = contents_when_back(client)?;
    let unregistered = client.get::<UnregisteredKinds>("/backup")?.value.unregistered;
    let kinds = contents.kinds.iter().map(|one| &*one.kind).chain(unregistered.iter().map(String::as_str));
    check_without(&args.without, &Vec::from_iter(kinds.chain(SUBJECTS)))?;

    kinds_to_write(&contents, &args.without)?;

    if let Ok(Some(missing)) = abandoning::missing(client) {
        eprintln!("warning: after an abandoned restore the cluster lacks {missing}, and so does this backup");
    }

    let manifest =
        create(&args.dir, args.common.json, |archive| fill(client, contents, &args.without, archive))?;

    if !args.record_later
        && let Err(err) = record(client, &manifest)
    {
        eprintln!("warning: the backup is complete, but status and metrics don't show it: {err}");
    }
    Ok(())
}

/// Takes a backup on behalf of another command, which keeps stdout and Ctrl-C to itself. The cluster doesn't record it.
///
/// # Errors
/// The backup failed and was removed, or it stays and lacks data.
pub(super) fn take_copy(
    client: &Client,
    contents: BackupContents,
    dir: &Path,
    without: &[String],
) -> Result<(), CliError> {
    let manifest = complete(&NewArchive::new(dir)?, |archive| fill(client, contents, without, archive))?;
    if manifest.missing.is_empty() {
        return Ok(());
    }
    Err(CliError::Backup(format!(
        "the backup in {} lacks:{}",
        dir.display(),
        missing_text(&manifest.missing)
    )))
}

/// Writes the cluster's data into the files of a backup.
fn fill(
    client: &Client,
    contents: BackupContents,
    without: &[String],
    archive: &NewArchive,
) -> Result<Manifest, CliError> {
    let settings = client.get::<BackupSettings>("/backup")?.value.settings;
    let mut written = write_with_retries(client, without, contents, archive)?;
    add_unregistered(client, &mut written)?;
    // This comes last, because a deploy may add names during the backup.
    let recorded = client.get::<BackupNames>("/backup")?.value.recorded_names;
    let names = (recorded != NameRecord::default()).then_some(recorded);
    Ok(Manifest { settings, names, ..written })
}

/// Lets `fill` write the files of a new backup, and adds the manifest. A failure removes the files.
fn complete(
    archive: &NewArchive,
    fill: impl FnOnce(&NewArchive) -> Result<Manifest, CliError>,
) -> Result<Manifest, CliError> {
    let begun_at_ms = now_ms();
    let written = fill(archive).and_then(|manifest| {
        let manifest = Manifest { begun_at_ms, ended_at_ms: now_ms(), ..manifest }.with_versions();
        archive.complete(&manifest).map(|()| manifest)
    });
    written.map_err(|err| {
        archive.remove();
        CliError::Backup(format!("{err}; the incomplete backup was removed"))
    })
}

/// Records the stored kinds that the contacted node's program doesn't have. The backup is incomplete unless it excludes them.
/// This runs last, because a deploy may remove a kind during the backup.
fn add_unregistered(client: &Client, manifest: &mut Manifest) -> Result<(), CliError> {
    let begun = Instant::now();
    let UnregisteredKinds { unregistered, unanswered } = loop {
        let found = match client.get::<UnregisteredKinds>("/backup") {
            Ok(found) => found.value,
            Err(err) if begun.elapsed() >= ANSWER_WITHIN => return Err(err),
            // The node may be restarting.
            Err(_) => {
                contents_when_back(client)?;
                continue;
            }
        };
        if found.unanswered.is_empty() || !manifest.missing.is_empty() || begun.elapsed() >= ANSWER_WITHIN {
            break found;
        }
        std::thread::sleep(ANSWER_RETRY_DELAY);
    };

    if manifest.missing.is_empty() && !unanswered.is_empty() {
        let what =
            format!("any data of unregistered kinds on {}, which didn't respond", unanswered.join(", "));
        manifest.missing.push(MissingData::new("cluster", what));
    }
    for kind in unregistered {
        if manifest.files.iter().any(|file| file.kind.as_ref() == Some(&kind)) {
            continue;
        }
        if !manifest.without.contains(&kind) {
            let what = format!(
                "the data of {kind}, which this node's program doesn't register; deploy a program that does, or exclude the \
                 kind with --without {kind}"
            );
            manifest.missing.push(MissingData::new("cluster", what));
        }
        manifest.unregistered.push(kind);
    }
    Ok(())
}

/// Returns the kinds that the backup includes.
fn kinds_to_write<'a>(contents: &'a BackupContents, without: &[String]) -> Result<Vec<&'a str>, CliError> {
    let kinds: Vec<_> = contents.kinds.iter().filter(|one| !without.contains(&one.kind)).collect();
    let unsupported: Vec<&str> = kinds.iter().filter(|one| !one.backs_up).map(|one| &*one.kind).collect();
    if !unsupported.is_empty() {
        let without: Vec<String> = unsupported.iter().map(|kind| format!("--without {kind}")).collect();
        return Err(CliError::Backup(format!(
            "workers of these kinds have state that cannot be backed up: {}. Nothing was written. Implement tumen::worker::Backup for them and \
             register them with .backs_up(), or exclude them with {}",
            unsupported.join(", "),
            without.join(" ")
        )));
    }
    Ok(kinds.iter().map(|one| &*one.kind).collect())
}

/// Checks an existing backup, and with `--record` tells its cluster.
fn check(client: &Client, args: &BackupArgs) -> Result<(), CliError> {
    let archive = Archive::open(&args.dir)?;
    let manifest = &archive.manifest;
    archive.check_all()?;
    archive.check_listed()?;
    for file in manifest.files.iter().filter(|file| !file.is_state) {
        let mut records = 0;
        archive.each_line(file, |_| {
            records += 1;
            Ok(())
        })?;
        if records != file.records {
            return Err(CliError::Backup(format!(
                "{} has {records} records, and not {}",
                file.name, file.records
            )));
        }
    }
    if !manifest.missing.is_empty() {
        return Err(CliError::Backup(format!(
            "the backup is INCOMPLETE. It lacks:{}",
            missing_text(&manifest.missing)
        )));
    }

    if args.record {
        record(client, manifest)?;
    }
    if args.common.json {
        return Ok(print_line(serde_json::to_string(manifest).map_err(io::Error::from)?)?);
    }
    let noted = if args.record { ", and the cluster has noted it" } else { "" };
    print_line(file_table(&manifest.files))?;
    print_line(manifest.description())?;
    Ok(print_line(format_args!("{}: all files are whole{noted}", args.dir.display()))?)
}

/// Tells the cluster that it has this backup.
fn record(client: &Client, manifest: &Manifest) -> Result<(), CliError> {
    let complete = CompleteBackup::new(manifest.id.clone(), manifest.age().as_millis() as u64);
    client.put_order("/backup/last", &complete)
}

/// Age of the cluster's last complete backup, in milliseconds.
pub(crate) fn age_ms(client: &Client) -> Option<u64> {
    client.get::<LastBackup>("/backup/last").ok()?.value.age_ms
}

/// Lets `fill` write the files of a new backup, adds the manifest, and prints the result.
///
/// # Errors
/// The backup failed and was removed, or it stays and lacks data.
pub(crate) fn create(
    dir: &Path,
    json: bool,
    fill: impl FnOnce(&NewArchive) -> Result<Manifest, CliError>,
) -> Result<Manifest, CliError> {
    let begun = Instant::now();
    let archive = Arc::new(NewArchive::new(dir)?);
    let interrupted = Arc::clone(&archive);
    on_interrupt(move || {
        interrupted.remove();
        "interrupted; the incomplete backup was removed".into()
    });

    let manifest = complete(&archive, fill)?;

    let printed = match json {
        true => print_line(serde_json::to_string(&manifest).map_err(io::Error::from)?),
        false => print_line(file_table(&manifest.files)),
    };
    let dir = dir.display();
    // This comes first, because a closed stdout counts as success.
    if !manifest.missing.is_empty() {
        return Err(CliError::Backup(format!(
            "the backup is INCOMPLETE. It lacks:{}\nEverything else is saved, and {dir}/{INCOMPLETE} has this list. Keep your older \
             backups. `tumen restore {dir} --incomplete` restores this one",
            missing_text(&manifest.missing)
        )));
    }

    printed?;
    if !json {
        let bytes = HumanBytes(manifest.files.iter().map(|file| file.bytes).sum());
        print_line(format_args!(
            "{dir}: backup complete, {bytes} in {:.1} s",
            begun.elapsed().as_secs_f32()
        ))?;
    }
    Ok(manifest)
}

/// Returns the kinds and subjects that the cluster can back up.
pub(crate) fn contents(client: &Client) -> Result<BackupContents, CliError> {
    Ok(client.get("/backup")?.value)
}

/// Rejects unknown names in `--without`, so that a misspelt one is not ignored.
pub(crate) fn check_without(without: &[String], known: &[&str]) -> Result<(), CliError> {
    match without.iter().find(|name| !known.contains(&name.as_str())) {
        None => Ok(()),
        Some(name) => {
            let known = known.join(", ");
            Err(CliError::Backup(format!(
                "--without {name}: there is no such kind; nothing was done. The kinds are {known}"
            )))
        }
    }
}

pub(crate) fn file_table(files: &[FileInfo]) -> String {
    let row = |file: &FileInfo| {
        let records = HumanCount(file.records).to_string();
        [file.about().to_owned(), records, HumanBytes(file.bytes).to_string(), file.name.clone()]
    };
    table(["CONTENT", "RECORDS", "SIZE", "FILE"], files.iter().map(row))
}

/// A progress bar, visible only on a terminal.
pub(crate) fn bar(len: u64, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("the template is well-formed");
    ProgressBar::new(len).with_style(style)
}

fn write_with_retries(
    client: &Client,
    without: &[String],
    mut contents: BackupContents,
    archive: &NewArchive,
) -> Result<Manifest, CliError> {
    let missing = Missing::new(client, contents.partitions);
    let mut retries = Retries::default();
    loop {
        let mut err = match write(client, without, &contents, &missing, archive) {
            Ok(manifest) => return Ok(manifest),
            Err(err) => err,
        };
        archive.clear();
        if is_unavailable(&err) {
            err = missing.find_unserved(&err).err().unwrap_or(err);
        }
        contents = retries.wait(client, &contents, err)?;
    }
}

fn write(
    client: &Client,
    without: &[String],
    contents: &BackupContents,
    missing: &Missing<'_>,
    archive: &NewArchive,
) -> Result<Manifest, CliError> {
    let kinds = kinds_to_write(contents, without)?;
    let partitions = contents.partitions;
    let bar =
        bar(u64::from(partitions) * kinds.len() as u64, "{msg} {bar:30} {pos}/{len} partitions, {elapsed}");
    let reader = Reader { client, partitions, missing, bar: &bar };

    let mut targets = Vec::new();
    for name in kinds {
        targets.push(Target { name, is_kind: true, file: archive.file(&format!("{name}.kind.jsonl.gz"))? });
    }
    for name in SUBJECTS.into_iter().filter(|subject| !without.iter().any(|name| name == subject)) {
        targets.push(Target { name, is_kind: false, file: archive.file(&format!("{name}.jsonl.gz"))? });
    }
    reader.write_all(&targets)?;

    let mut files = Vec::new();
    for Target { name, is_kind, file } in targets {
        if is_kind {
            files.push(FileInfo { kind: Some(name.to_owned()), ..file.finish()? });
        } else {
            files.push(FileInfo { subject: Some(name.to_owned()), ..file.finish()? });
        }
    }

    bar.finish_and_clear();
    Ok(Manifest {
        cluster: contents.cluster.clone(),
        id: contents.id.clone(),
        partitions,
        is_one_moment: true,
        mode: contents.mode.clone(),
        without: without.to_vec(),
        files,
        missing: reader.missing.list(),
        ..Manifest::default()
    })
}

pub(crate) fn now_ms() -> u64 {
    let since_1970 = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX)
}
