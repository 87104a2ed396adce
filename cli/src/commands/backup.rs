//! `tumen backup`: writes all data of a cluster into a directory.
//!
//! ```text
//! GET /backup ─▶ kinds, partitions ─▶ partitions in parallel ─▶ lines ─▶ gzip ─▶ one file per kind ─▶ backup.json
//! ```

use std::io::{self, BufReader};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant, SystemTime};

use clap::Args;
use indicatif::{HumanBytes, HumanCount, ProgressBar, ProgressStyle};
use tumen::http::shapes::{BackupContents, BackupCut, EndOfRecords, ErrorBody, UnregisteredKinds};
use tumen_core::PartitionId;
use tumen_core::entities::WORKER_KIND;
use tumen_core::entities::mail::requests::{CUT_LOST, NEEDS_CUT};

use super::archive::{CHUNK_LEN, FORMAT, FileInfo, Manifest, NewArchive, NewFile, next_line};
use super::client::{CliError, Client, CommonArgs, encoded};
use super::interrupt::on_interrupt;
use super::output::{print_line, table};

/// Number of partitions that a backup reads in parallel, and of pieces that a restore writes in parallel.
pub(super) const CONCURRENCY: usize = 4;

/// Number of cuts that a backup tries to read.
const CUT_TRIES: u32 = 5;
/// Interval at which a backup asks the primaries to keep its cut.
const KEEP_CUT_EVERY: Duration = Duration::from_secs(60);

/// The subjects of a backup besides the state of workers.
pub(super) const SUBJECTS: [&str; 4] = ["config", "meta", "children", "names"];

/// Options of `tumen backup`.
#[derive(Debug, Args)]
pub(super) struct BackupArgs {
    /// Directory to write to. It must be empty or not exist.
    dir: PathBuf,
    /// Exclude a kind of worker, or config, meta, children or names. Repeatable.
    #[arg(long, value_name = "KIND")]
    without: Vec<String>,
    #[command(flatten)]
    pub(super) common: CommonArgs,
}

pub(super) fn run(client: &Client, args: &BackupArgs) -> Result<(), CliError> {
    let begun = Instant::now();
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
    for kind in client.get::<UnregisteredKinds>("/backup")?.value.unregistered {
        eprintln!(
            "warning: the cluster keeps data of {kind}, which its program no longer registers; the backup omits it"
        );
    }
    let archive = Arc::new(NewArchive::new(&args.dir)?);
    let interrupted = Arc::clone(&archive);
    on_interrupt(move || {
        interrupted.remove();
        "interrupted; the incomplete backup was removed".into()
    });
    let kinds: Vec<&str> = kinds.iter().map(|one| &*one.kind).collect();
    let manifest = write(client, args, &contents, &kinds, &archive).map_err(|why| {
        archive.remove();
        CliError::Backup(format!("{why}; the incomplete backup was removed"))
    })?;
    if args.common.json {
        return Ok(print_line(serde_json::to_string(&manifest).map_err(io::Error::from)?)?);
    }
    let bytes: u64 = manifest.files.iter().map(|file| file.bytes).sum();
    print_line(file_table(&manifest.files))?;
    let (dir, seconds) = (args.dir.display(), begun.elapsed().as_secs_f32());
    Ok(print_line(format_args!("{dir}: backup complete, {} in {seconds:.1} s", HumanBytes(bytes)))?)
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
    let begun_at_ms = now_ms();
    let partitions = contents.partitions;
    let bar =
        bar(u64::from(partitions) * kinds.len() as u64, "{msg} {bar:30} {pos}/{len} partitions, {elapsed}");
    let mut files = Vec::new();
    for kind in kinds {
        bar.set_message((*kind).to_owned());
        let file = archive.file(&format!("{kind}.kind.jsonl.gz"))?;
        match *kind {
            WORKER_KIND => write_entities(client, partitions, &file, &bar)?,
            kind => write_kind(client, (kind, ""), partitions, &file, &bar)?,
        }
        files.push(FileInfo { kind: Some((*kind).to_owned()), ..file.finish()? });
    }
    for subject in SUBJECTS.into_iter().filter(|subject| !args.without.iter().any(|name| name == subject)) {
        bar.set_message(subject);
        let file = archive.file(&format!("{subject}.jsonl.gz"))?;
        copy_records(client, &format!("/backup/{subject}"), &file)?;
        files.push(FileInfo { subject: Some(subject.to_owned()), ..file.finish()? });
    }
    bar.finish_and_clear();
    let manifest = Manifest {
        format: FORMAT,
        tumen: env!("CARGO_PKG_VERSION").to_owned(),
        cluster: contents.cluster.clone(),
        id: contents.id.clone(),
        partitions,
        mode: contents.mode.clone(),
        begun_at_ms,
        ended_at_ms: now_ms(),
        without: args.without.clone(),
        files,
    };
    archive.complete(&manifest)?;
    Ok(manifest)
}

fn now_ms() -> u64 {
    let since_1970 = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX)
}

/// Backs up the entities. If they send messages, it reads one cut, and begins again if a primary has lost its copy.
fn write_entities(
    client: &Client,
    partitions: u32,
    file: &NewFile,
    bar: &ProgressBar,
) -> Result<(), CliError> {
    let (position, mut tries) = (bar.position(), 1);
    loop {
        match write_cut(client, partitions, file, bar) {
            Err(CliError::Rejected(why))
                if tries < CUT_TRIES
                    && [CUT_LOST, NEEDS_CUT].iter().any(|text| why.message.ends_with(text)) =>
            {
                tries += 1;
                file.clear()?;
                bar.set_position(position);
            }
            ended => return ended,
        }
    }
}

fn write_cut(client: &Client, partitions: u32, file: &NewFile, bar: &ProgressBar) -> Result<(), CliError> {
    let cut = match client.post_bytes::<BackupCut>("/backup/cuts", b"") {
        Ok(taken) => taken.value.cut,
        // A node of an older version takes the path for a subject, and its cluster has no messages.
        Err(CliError::Rejected(why)) if ["not_found", "wrong_role"].contains(&&*why.code) => None,
        Err(why) => return Err(why),
    };
    let Some(cut) = cut else { return write_kind(client, (WORKER_KIND, ""), partitions, file, bar) };
    let (path, (is_reading, ended)) = (&format!("/backup/cuts/{cut}"), mpsc::channel::<()>());
    let written = std::thread::scope(|scope| {
        scope.spawn(move || {
            while ended.recv_timeout(KEEP_CUT_EVERY) == Err(RecvTimeoutError::Timeout) {
                // If the copies expire, the next read says so.
                drop(client.order("PUT", path));
            }
        });
        let written = write_kind(client, (WORKER_KIND, &format!("?cut={cut}")), partitions, file, bar);
        drop(is_reading);
        written
    });
    // Otherwise the copies expire.
    drop(client.delete(path));
    written
}

/// Backs up the partitions of one kind, several in parallel.
fn write_kind(
    client: &Client,
    (kind, query): (&str, &str),
    partitions: u32,
    file: &NewFile,
    bar: &ProgressBar,
) -> Result<(), CliError> {
    let (next, failed) = (AtomicU32::new(0), AtomicBool::new(false));
    let read = || {
        while !failed.load(Ordering::Relaxed) {
            let index = next.fetch_add(1, Ordering::Relaxed);
            if index >= partitions {
                break;
            }
            let partition = PartitionId::user(index).to_string();
            let path = format!("/backup/kinds/{}/{}{query}", encoded(kind), encoded(&partition));
            copy_records(client, &path, file).inspect_err(|_| failed.store(true, Ordering::Relaxed))?;
            bar.inc(1);
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let readers: Vec<_> = (0..CONCURRENCY).map(|_| scope.spawn(read)).collect();
        readers.into_iter().try_for_each(|reader| reader.join().expect("a reader does not panic"))
    })
}

/// Copies all records from the response for a path.
fn copy_records(client: &Client, path: &str, file: &NewFile) -> Result<(), CliError> {
    let no_response = |why: String| CliError::NoResponse { url: client.base().to_owned(), why, order: false };
    let mut lines = BufReader::new(client.stream(path)?);
    let (mut chunk, mut records, mut all) = (Vec::new(), 0, 0);
    loop {
        let line_start = chunk.len();
        if !next_line(&mut lines, &mut chunk).map_err(|why| no_response(why.to_string()))? {
            return Err(no_response(format!("{path} ended after {all} records, before its last line")));
        }
        // Records begin with their key or name, so these two prefixes are unambiguous.
        let line = &chunk[line_start..];
        if line.starts_with(b"{\"error\":") {
            let body = serde_json::from_slice::<ErrorBody>(line)
                .map_err(|why| client.unexpected(why.to_string()))?;
            return Err(CliError::Rejected(body.error));
        }
        if line.starts_with(b"{\"end\":") {
            let EndOfRecords { end } =
                serde_json::from_slice(line).map_err(|why| client.unexpected(why.to_string()))?;
            chunk.truncate(line_start);
            if end != all {
                return Err(client.unexpected(format!("{path} has {end} records, but {all} arrived")));
            }
            return if records > 0 { file.append(&chunk, records) } else { Ok(()) };
        }
        records += 1;
        all += 1;
        if chunk.len() >= CHUNK_LEN {
            file.append(&chunk, records)?;
            chunk.clear();
            records = 0;
        }
    }
}
