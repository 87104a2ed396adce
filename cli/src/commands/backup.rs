//! `tumen backup`: writes all data of a cluster into a directory.
//!
//! ```text
//! GET /backup ─▶ kinds, partitions ─▶ partitions in parallel ─▶ lines ─▶ gzip ─▶ one file per kind ─▶ backup.json
//! ```

mod reading;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Instant, SystemTime};

use clap::Args;
use indicatif::{HumanBytes, HumanCount, ProgressBar, ProgressStyle};
use tumen::http::shapes::{BackupContents, UnregisteredKinds};
use tumen_core::entities::WORKER_KIND;

use self::reading::Reader;
pub(super) use self::reading::{in_parallel, read_records};
use super::archive::{FileInfo, INCOMPLETE, Manifest, NewArchive};
use super::client::{CliError, Client, CommonArgs};
use super::interrupt::on_interrupt;
use super::missing::{Missing, missing_text};
use super::output::{print_line, table};

/// Number of partitions that a backup reads in parallel, and of pieces that a restore writes in parallel.
pub(super) const CONCURRENCY: usize = 4;

/// The subjects of a backup besides the state of workers.
pub(super) const SUBJECTS: [&str; 4] = ["config", "meta", "children", "names"];

/// Options of `tumen backup`.
#[derive(Debug, Args)]
pub(super) struct BackupArgs {
    /// Directory to write to. It must be empty or not exist.
    #[arg(value_parser = super::paths::parser())]
    dir: PathBuf,
    /// Exclude a kind of worker, or config, meta, children or names. Repeatable.
    #[arg(long, value_name = "KIND")]
    without: Vec<String>,
    #[command(flatten)]
    pub(super) common: CommonArgs,
}

pub(super) fn run(client: &Client, args: &BackupArgs) -> Result<(), CliError> {
    let contents = contents(client)?;
    let known: Vec<&str> = contents.kinds.iter().map(|one| &*one.kind).chain(SUBJECTS).collect();
    check_without(&args.without, &known)?;

    let kinds: Vec<_> = contents.kinds.iter().filter(|one| !args.without.contains(&one.kind)).collect();
    let unsupported: Vec<&str> = kinds.iter().filter(|one| !one.backs_up).map(|one| &*one.kind).collect();
    if !unsupported.is_empty() {
        let without: Vec<String> = unsupported.iter().map(|kind| format!("--without {kind}")).collect();
        return Err(CliError::Backup(format!(
            "workers of these kinds have state that cannot be backed up: {}. Nothing was written. Implement tumen::Backup for them and \
             register them with .backs_up(), or exclude them with {}",
            unsupported.join(", "),
            without.join(" ")
        )));
    }

    let unregistered = client.get::<UnregisteredKinds>("/backup")?.value.unregistered;
    for kind in &unregistered {
        eprintln!(
            "warning: the cluster keeps data of {kind}, which its program no longer registers; the backup only names it. \
             `tumen data salvage` saves it from a stopped node"
        );
    }

    let kinds: Vec<&str> = kinds.iter().map(|one| &*one.kind).collect();
    create(&args.dir, args.common.json, |archive| {
        Ok(Manifest { unregistered, ..write(client, args, &contents, &kinds, archive)? })
    })
}

/// Lets `fill` write the files of a new backup, adds the manifest, and prints the result.
///
/// # Errors
/// The backup failed and was removed, or it stays and lacks data.
pub(super) fn create(
    dir: &Path,
    json: bool,
    fill: impl FnOnce(&NewArchive) -> Result<Manifest, CliError>,
) -> Result<(), CliError> {
    let begun = Instant::now();
    let begun_at_ms = now_ms();
    let archive = Arc::new(NewArchive::new(dir)?);
    let interrupted = Arc::clone(&archive);
    on_interrupt(move || {
        interrupted.remove();
        "interrupted; the incomplete backup was removed".into()
    });

    let written = fill(&archive).and_then(|manifest| {
        let manifest = Manifest { begun_at_ms, ended_at_ms: now_ms(), ..manifest }.with_versions();
        archive.complete(&manifest).map(|()| manifest)
    });
    let manifest = written.map_err(|why| {
        archive.remove();
        CliError::Backup(format!("{why}; the incomplete backup was removed"))
    })?;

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
    Ok(())
}

/// Returns the kinds and subjects that the cluster can back up. Fails on a node of a version without backups.
pub(super) fn contents(client: &Client) -> Result<BackupContents, CliError> {
    match client.get::<BackupContents>("/backup") {
        Ok(contents) => Ok(contents.value),
        Err(CliError::Rejected(why)) if why.code == "not_found" => Err(CliError::Backup(format!(
            "the node at {} runs an older version, which has no backups; update all nodes first",
            client.base()
        ))),
        Err(why) => Err(why),
    }
}

/// Rejects unknown names in `--without`, so that a misspelt one is not ignored.
pub(super) fn check_without(without: &[String], known: &[&str]) -> Result<(), CliError> {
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

pub(super) fn file_table(files: &[FileInfo]) -> String {
    let row = |file: &FileInfo| {
        let records = HumanCount(file.records).to_string();
        [file.about().to_owned(), records, HumanBytes(file.bytes).to_string(), file.name.clone()]
    };
    table(["CONTENT", "RECORDS", "SIZE", "FILE"], files.iter().map(row))
}

/// A progress bar, visible only on a terminal.
pub(super) fn bar(len: u64, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("the template is well-formed");
    ProgressBar::new(len).with_style(style)
}

fn write(
    client: &Client,
    args: &BackupArgs,
    contents: &BackupContents,
    kinds: &[&str],
    archive: &NewArchive,
) -> Result<Manifest, CliError> {
    let partitions = contents.partitions;
    let bar =
        bar(u64::from(partitions) * kinds.len() as u64, "{msg} {bar:30} {pos}/{len} partitions, {elapsed}");
    let reader = Reader { client, partitions, missing: Missing::new(client, partitions), bar: &bar };

    let mut files = Vec::new();
    for kind in kinds {
        bar.set_message((*kind).to_owned());
        let file = archive.file(&format!("{kind}.kind.jsonl.gz"))?;
        match *kind {
            WORKER_KIND => reader.write_entities(&file)?,
            kind => reader.write_kind(kind, "", &file)?,
        }
        files.push(FileInfo { kind: Some((*kind).to_owned()), ..file.finish()? });
    }

    for subject in SUBJECTS.into_iter().filter(|subject| !args.without.iter().any(|name| name == subject)) {
        bar.set_message(subject);
        let file = archive.file(&format!("{subject}.jsonl.gz"))?;
        reader.copy(&format!("/backup/{subject}?gaps=true"), &file)?;
        files.push(FileInfo { subject: Some(subject.to_owned()), ..file.finish()? });
    }

    bar.finish_and_clear();
    Ok(Manifest {
        cluster: contents.cluster.clone(),
        id: contents.id.clone(),
        partitions,
        mode: contents.mode.clone(),
        without: args.without.clone(),
        files,
        missing: reader.missing.list(),
        ..Manifest::default()
    })
}

pub(super) fn now_ms() -> u64 {
    let since_1970 = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX)
}
