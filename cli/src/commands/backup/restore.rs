//! `tumen restore`: writes a backup into a cluster while its application pauses.
//!
//! ```text
//! backup.json ─▶ checksums ─▶ check for existing data ─▶ (copy) ─▶ begin ─▶ (delete) ─▶ data ─▶ restart ─▶ children ─▶ end
//! ```

pub(crate) mod abandoning;
mod entity;
pub(crate) mod lost_rows;
mod replacing;
mod scope;
mod settings;
mod target;
mod waiting_work;

use std::collections::BTreeSet;
use std::io::BufRead;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use indicatif::{HumanCount, ProgressBar};
use parking_lot::Mutex;
use serde::Serialize;
use tumen::__cli::shapes::{
    BackupKind, BackupNames, BeginRestore, KeptByKind, RestoreStage, RestoreStatus, Restored,
    UnfinishedRestore,
};
use tumen::admin::MessageBacklog;
use tumen_core::cluster::backup::restore::AWAITED;
use tumen_core::entities::WORKER_KIND;

use self::replacing::Replacement;
use self::scope::Scope;
use self::target::Target;
use self::waiting_work::WaitingWork;
use super::archive::{Archive, FileInfo, Records};
use super::create::{CONCURRENCY, KEYS, SUBJECTS, bar, check_without, contents, file_table};
use super::missing::missing_text;
use super::safety_copy::SafetyCopy;
use crate::commands::client::{CliError, Client, CommonArgs, encoded};
use crate::commands::confirmation::Consent;
use crate::commands::entities::effects;
use crate::commands::interrupt::on_interrupt;
use crate::commands::output::{print_error, print_line};
use crate::migrations::{OLDER_EFFECT_IDS, has_older_effect_ids};

/// Maximum time to retry while a node is overloaded.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time for the restart of all workers and children.
const RESTART_WITHIN: Duration = Duration::from_secs(3600);
/// Pause between two retries.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Options of `tumen restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Directory written by `tumen backup`.
    #[arg(required_unless_present_any = ["abandon", "accept"], value_parser = crate::commands::paths::parser())]
    dir: Option<PathBuf>,
    /// Abandon an unfinished restore. The application resumes with the records that were written so far, and the health
    /// check reports what is missing.
    #[arg(long, group = "over_data", conflicts_with_all = ["dir", "overwrite", "dry_run", "without", "replace", "partition", "incomplete", "hold_effects", "entity"])]
    abandon: bool,
    /// Accept the data that is missing after an abandoned restore, so that the health check no longer reports it.
    #[arg(long, group = "over_data", conflicts_with_all = ["dir", "abandon", "overwrite", "dry_run", "without", "replace", "partition", "incomplete", "hold_effects", "entity"])]
    accept: bool,
    /// Restore only this entity, with its collections, schedules and idempotency keys, while the application keeps
    /// running. The command lists the entity's overdue schedules, and its messages and effects both in the backup and
    /// in the cluster.
    ///
    /// The entity's calls wait while the command searches all partitions for its messages, which takes up to one
    /// call_deadline. If the search times out because very many messages are waiting, raise that setting. A partition
    /// lists up to 6 MiB of messages, and only listed messages are dropped, so run the command again for the others.
    ///
    /// With --json, the list `left_out` has the messages that are not sent again, `unknown` those whose fate is in
    /// doubt, and `waiting` all others. `unanswered` lists the partitions that didn't respond, or had too much to
    /// list. In `schedules`, the fate of an overdue schedule is `present_kept`, `continues`, `never_runs` or
    /// `runs_again`.
    #[arg(long, value_name = "KIND/KEY", group = "over_data", conflicts_with_all = ["overwrite", "without", "replace", "partition", "hold_effects"])]
    entity: Option<String>,
    /// With --entity: run the schedules that have become due since the backup. They may have run already.
    #[arg(long, requires = "entity")]
    run_overdue: bool,
    /// With --entity: accept that an overdue one-time schedule never runs. If the backup has one, the restore needs this
    /// flag or --run-overdue.
    #[arg(long, requires = "entity", conflicts_with = "run_overdue")]
    skip_overdue: bool,
    /// Restore a backup of the cluster with this id, although this is another cluster and has data.
    #[arg(long, value_name = "ID")]
    from_cluster: Option<String>,
    /// Overwrite existing values that have the same keys, and replace children that have the same names but differ from
    /// the backup. All other data in the cluster is kept.
    #[arg(long, group = "over_data")]
    overwrite: bool,
    /// Roll back to the backup: DELETE the cluster's data, messages, idempotency keys, configuration, metadata and
    /// children, and write those of the backup instead. Nothing is deleted until the cluster has read every record,
    /// and the present data is backed up.
    /// Kinds that were excluded with --without, either here or when the backup was taken, are kept.
    #[arg(long, group = "over_data", conflicts_with_all = ["overwrite", "incomplete"])]
    replace: bool,
    /// Restore only these partitions of this cluster, for example after `tumen partition accept-loss`. For a name
    /// directory (a shard of the registry) such as `names-3`, this restores its metadata and children. May be repeated,
    /// or a comma-separated list.
    #[arg(long, value_name = "ID", value_delimiter = ',')]
    partition: Vec<String>,
    /// Accept a backup that is missing some data because that data was unreadable.
    #[arg(long)]
    incomplete: bool,
    /// Accept entity states that the deployed application cannot read. Calls to these entities fail until you deploy a
    /// version that can read them.
    #[arg(long)]
    unreadable: bool,
    /// Don't warn if this cluster's mode can lose more writes than the mode of the cluster that was backed up.
    #[arg(long)]
    weaker_mode: bool,
    /// With --overwrite: replace the cluster's pending messages and dead letters with those of the backup. With
    /// --entity: drop the pending messages, dead letters and effects that the entity has provably produced since the
    /// backup. --replace always replaces the messages, so this flag changes nothing there.
    #[arg(long, requires = "over_data")]
    drop_messages: bool,
    /// With --entity: deliver the pending messages and effects that the entity has produced since the backup, although
    /// the restore rolls back their causes. If there may be any, the restore needs this flag or --drop-messages.
    #[arg(long, requires = "entity", conflicts_with = "drop_messages")]
    keep_messages: bool,
    /// Restore the state of workers without the fields and variants that the deployed application doesn't know. That
    /// data is LOST. Without this flag, such a backup is rejected.
    #[arg(long, conflicts_with = "entity")]
    drop_unknown_fields: bool,
    /// Pause all effects, projections, schedules, timers and tasks until you run `tumen effects release`. The restore of a
    /// whole backup into another cluster always does that, so that a drill sends no charges or emails.
    #[arg(long)]
    hold_effects: bool,
    /// Check the backup without writing anything: verify the checksums, let the deployed application read each state,
    /// compare the settings, and count the unfinished effects and overdue schedules.
    #[arg(long)]
    dry_run: bool,
    /// Exclude a kind (type) of worker, or one of config, meta, children and keys. May be repeated.
    #[arg(long, value_name = "KIND")]
    without: Vec<String>,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    copy: SafetyCopy,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

/// Progress per file.
type FileResults = Arc<Mutex<Vec<FileResult>>>;

/// Result of restoring one file.
#[derive(Clone, Debug, Default, Serialize)]
struct FileResult {
    what: String,
    written: u64,
    same: u64,
    /// Records that were not written, because another client wrote to these keys in the meantime.
    left: u64,
}

pub(crate) fn run(client: &Client, args: &RestoreArgs) -> Result<(), CliError> {
    let begun = Instant::now();
    let dir = match &args.dir {
        Some(dir) => dir,
        None if args.accept => return abandoning::accept(client, args.common.json),
        None => return abandoning::abandon(client, args.common.json),
    };

    let archive = Archive::open(dir)?;
    let files = &archive.manifest.files;
    check_whole(&archive, args)?;

    let hosted = contents(client)?.kinds;
    let known: BTreeSet<&str> = files
        .iter()
        .map(FileInfo::about)
        .chain(hosted.iter().map(|one| &*one.kind))
        .chain(SUBJECTS)
        .collect();
    check_without(&args.without, &Vec::from_iter(known))?;

    archive.check_all()?;
    check_names(client, &archive, &args.without)?;
    if args.entity.is_some() || !args.partition.is_empty() {
        check_not_awaited(client)?;
    }
    if has_older_effect_ids(&archive.manifest) && files.iter().any(has_entities) {
        eprintln!("warning: {OLDER_EFFECT_IDS}");
    }
    if let Some(id) = &args.entity {
        return entity::run(client, &archive, id, args);
    }

    // Names are not restored, because they belong to the actors that registered them.
    let is_wanted = |file: &&FileInfo| {
        file.subject.as_deref() != Some("names") && !args.without.iter().any(|name| name == file.about())
    };
    let files: Vec<&FileInfo> = files.iter().filter(is_wanted).collect();
    check_kinds(client, &hosted, &files)?;

    let scope = Scope::new(client, args)?;
    let differences = settings::differences(client, &archive.manifest)?;
    differences.iter().for_each(|difference| eprintln!("warning: {difference}"));
    if !args.weaker_mode {
        settings::warn_of_weaker_mode(&differences);
    }

    let begin = scope.begin(&archive.manifest.name(), &source_of(&archive), args);
    let continues = check_unfinished(client, &begin, args)?;
    let target = Target::new(client, &archive, &begin, args)?;
    target.check_origin()?;
    check_others(client, &archive, &files, &scope, begin.overwrite || continues)?;
    if args.overwrite && !args.drop_messages && !continues && files.iter().any(|file| has_entities(file)) {
        check_no_messages(client)?;
    }
    let replacement = args.replace.then(|| Replacement::new(client, &archive, &hosted, args)).transpose()?;
    check_records(client, &archive, &files, &scope, args)?;

    if args.dry_run {
        let waiting = WaitingWork::of(&archive, &files)?;
        let unknown_kinds = unknown_kinds(client, &waiting.entity_kinds)?;
        for kind in &unknown_kinds {
            eprintln!(
                "warning: the program doesn't have the entity {kind}, so it has not read these states. They are restored, but \
                 can't be called before a deploy"
            );
        }
        let wanted: Vec<FileInfo> = files.into_iter().cloned().collect();
        if args.common.json {
            let manifest = &archive.manifest;
            return Ok(print_line(serde_json::json!({
                "restored": [], "dry_run": true, "effects": waiting.effects, "overdue_schedules": waiting.overdue_schedules,
                "cluster": manifest.cluster, "age_ms": manifest.age().as_millis() as u64,
                "is_one_moment": manifest.is_one_moment, "differences": differences, "unknown_kinds": unknown_kinds,
                "held": target.holds_work(),
            }))?);
        }
        print_line(file_table(&wanted))?;
        print_line(archive.manifest.description())?;
        let held = if target.holds_work() { Some(effects::held_text(true)) } else { effects::held(client)? };
        waiting.lines(held.as_deref()).iter().try_for_each(print_line)?;
        if let Some(replacement) = &replacement {
            let keys = if scope.forgets_keys { ", and their idempotency keys" } else { "" };
            print_line(format_args!(
                "the restore would first delete the present data of {replacement}{keys}"
            ))?;
        }
        return Ok(print_line(
            "all checksums match, and the backup can be restored into this cluster; nothing was changed",
        )?);
    }

    target.confirm(loss(args, replacement.as_ref()).as_deref())?;
    if target.holds_work() {
        effects::hold(client, true)?;
    }

    let counts = FileResults::default();
    let interrupted = Arc::clone(&counts);
    let replaces = args.replace;
    on_interrupt(move || format!("interrupted: {}", interrupted_text(&interrupted, replaces)));

    let begin = serde_json::to_vec(&begin).map_err(std::io::Error::from)?;
    let begin = || client.post_bytes::<UnfinishedRestore>("/restore", &begin).map(|begun| begun.value);
    let written = begin().and_then(|mut unfinished| {
        if let Some(replacement) = replacement
            && unfinished.stage == RestoreStage::Data
        {
            if scope.is_whole {
                abandoning::note_missing(client, unfinished.id, &unfinished.source, &files)?;
            }
            replacement.delete(&scope, unfinished.id)?;
            // Under the next id the primaries reject a deletion that arrives late.
            unfinished = begin()?;
        }
        write_files(client, &archive, &files, &scope, unfinished, &counts)
    });

    written.map_err(|reason| match unfinished(client) {
        Ok(None) => reason,
        Ok(Some(_)) => CliError::Backup(format!("{reason}; {}", interrupted_text(&counts, replaces))),
        Err(_) => CliError::Backup(format!(
            "{reason}; unless `tumen status` shows otherwise, {}",
            interrupted_text(&counts, replaces)
        )),
    })?;

    let counts = counts.lock().clone();
    if !args.partition.is_empty() && files.iter().any(|file| has_entities(file)) {
        print_error(
            &"the other partitions keep the effects of calls and messages that the restored entities have forgotten",
        );
    }
    let held = effects::held(client)?;
    if args.common.json {
        held.iter().for_each(print_error);
        return Ok(print_line(
            serde_json::json!({ "restored": counts, "dry_run": false, "held": held.is_some() }),
        )?);
    }

    let left: u64 = counts.iter().map(|count| count.left).sum();
    if left > 0 {
        print_line(format_args!(
            "{left} records were not written, because other clients wrote to their keys in the meantime"
        ))?;
    }
    if let Some(held) = held {
        print_line(held)?;
    }
    let dir = dir.display();
    let seconds = begun.elapsed().as_secs_f32();
    Ok(print_line(format_args!("{dir}: restored {} in {seconds:.1} s", written_text(&counts)))?)
}

/// The location of a backup, as health and status show it.
fn source_of(archive: &Archive) -> String {
    std::path::absolute(&archive.dir).unwrap_or_else(|_| archive.dir.clone()).display().to_string()
}

/// Rejects a backup with gaps, unless the operator accepts them.
fn check_whole(archive: &Archive, args: &RestoreArgs) -> Result<(), CliError> {
    for kind in &archive.manifest.unregistered {
        print_error(&format!("the backup lacks the data of {kind}, which the program no longer registered"));
    }
    if archive.manifest.missing.is_empty() {
        return Ok(());
    }
    let lacks = format!("the backup is incomplete. It lacks:{}", missing_text(&archive.manifest.missing));
    if args.incomplete {
        print_error(&lacks);
        return Ok(());
    }
    let advice = match args.replace {
        true => "--replace would delete data that it cannot bring back; use --overwrite --incomplete",
        false => "--incomplete restores the rest",
    };
    Err(CliError::Backup(format!("{lacks}\nNothing was changed. {advice}")))
}

/// Lets the cluster's program read the state of every worker and entity.
fn check_records(
    client: &Client,
    archive: &Archive,
    files: &[&FileInfo],
    scope: &Scope,
    args: &RestoreArgs,
) -> Result<(), CliError> {
    let is_checked = |file: &FileInfo| file.kind.is_some() && !(args.unreadable && has_entities(file));
    let files = files.iter().filter(|file| file.is_state || is_checked(file));
    let checking = bar(files.clone().map(|file| file.records).sum(), "checking {bar:30} {pos}/{len} records");
    for file in files {
        let path = format!("{}?check=true{}", path(file), scope.query_for(file));
        send(client, archive, file, &path, |_, records| checking.inc(records)).map_err(|reason| {
            let advice = if has_entities(file) {
                ". Deploy a program that can read it, or add --unreadable"
            } else {
                ""
            };
            // A check changes nothing, whatever its error claims.
            let reason =
                if let CliError::Rejected(reason) = reason { reason.message } else { reason.to_string() };
            CliError::Backup(format!(
                "{} cannot be restored: {reason}. The restore has not begun{advice}",
                file.name
            ))
        })?;
    }
    checking.finish_and_clear();
    Ok(())
}

/// Formats the result: `1,000 of kv, 3 of config`.
fn written_text(counts: &[FileResult]) -> String {
    let file_text = |count: &FileResult| {
        let same = match count.same {
            0 => String::new(),
            same => format!(" ({} others were already equal)", HumanCount(same)),
        };
        format!("{} of {}{same}", HumanCount(count.written), count.what)
    };
    let counts: Vec<String> = counts.iter().map(file_text).collect();
    if counts.is_empty() { "nothing".into() } else { counts.join(", ") }
}

fn interrupted_text(counts: &FileResults, replaces: bool) -> String {
    let counts = counts.lock();
    let written = written_text(&counts);
    let deleted = if replaces { ". Some or all of the previous data is DELETED already" } else { "" };
    format!(
        "the restore is unfinished, with {written} written, and the application pauses{deleted}; continue with the same command, or end it with `tumen restore --abandon`"
    )
}

/// Returns the unfinished restore.
pub(crate) fn unfinished(client: &Client) -> Result<Option<UnfinishedRestore>, CliError> {
    Ok(client.get::<RestoreStatus>("/restore")?.value.unfinished)
}

/// The end of any restore starts the application, and that of a part would start it without the rest.
fn check_not_awaited(client: &Client) -> Result<(), CliError> {
    if unfinished(client)?.is_some_and(|restore| restore.source == AWAITED) {
        let reason = "this cluster waits for a whole backup, and would start its application with only this part. Nothing \
            was changed. Restore without --entity and --partition";
        return Err(CliError::Backup(reason.into()));
    }
    Ok(())
}

/// Returns those of these kinds of entities that the cluster's program doesn't register.
fn unknown_kinds<'a>(client: &Client, kinds: &'a BTreeSet<String>) -> Result<Vec<&'a str>, CliError> {
    let mut unknown = Vec::new();
    for kind in kinds {
        match client.get::<serde_json::Value>(&format!("/entities/{}?limit=1", encoded(kind))) {
            Err(CliError::Rejected(err)) if err.code == "not_found" => unknown.push(kind.as_str()),
            // A paused cluster lists no keys, but it knows its kinds.
            Ok(_) | Err(CliError::Rejected(_)) => {}
            Err(err) => return Err(err),
        }
    }
    Ok(unknown)
}

/// Returns whether this command continues an unfinished restore.
///
/// # Errors
/// The restore of another backup is unfinished.
fn check_unfinished(client: &Client, begin: &BeginRestore, args: &RestoreArgs) -> Result<bool, CliError> {
    match unfinished(client)? {
        Some(other) if other.backup != begin.backup && other.source != AWAITED && !begin.overwrite => {
            // --overwrite can't be combined with --entity, and would roll back every entity.
            let overwrite = if args.entity.is_some() {
                ""
            } else {
                ". To write this backup over the cluster's data instead, add --overwrite"
            };
            Err(CliError::Backup(format!(
                "another restore is unfinished: {}. Nothing was changed. Continue it with its own options, or end it with \
                 `tumen restore --abandon`{overwrite}",
                other.source
            )))
        }
        unfinished => Ok(unfinished.is_some()),
    }
}

/// Describes the data that the restore replaces, if there is any.
fn loss(args: &RestoreArgs, replacement: Option<&Replacement<'_>>) -> Option<String> {
    let overwritten = "overwrites the cluster's values and children with those of the backup";
    let loss = match replacement {
        Some(replacement) => format!("deletes the present data of {replacement}"),
        None if args.drop_messages => {
            format!("deletes all waiting messages and dead letters, and {overwritten}")
        }
        None if args.overwrite => overwritten.to_owned(),
        None => return None,
    };
    let scope =
        if args.partition.is_empty() { String::new() } else { format!("of {} ", args.partition.join(", ")) };
    Some(format!("{scope}{loss}."))
}

/// Writes the remaining files of a restore, and finishes the restore.
fn write_files(
    client: &Client,
    archive: &Archive,
    files: &[&FileInfo],
    scope: &Scope,
    mut unfinished: UnfinishedRestore,
    counts: &FileResults,
) -> Result<(), CliError> {
    let (children, data): (Vec<&FileInfo>, Vec<&FileInfo>) =
        files.iter().partition(|file| file.subject.as_deref() == Some("children"));
    let writing =
        bar(files.iter().map(|file| file.records).sum(), "{msg} {bar:30} {pos}/{len} records, {elapsed}");
    let note_missing = |unfinished: &UnfinishedRestore, files: &[&FileInfo]| {
        if scope.is_whole {
            abandoning::note_missing(client, unfinished.id, &unfinished.source, files)
        } else {
            Ok(())
        }
    };

    if unfinished.stage == RestoreStage::Data {
        if data.iter().any(|file| has_entities(file)) && !archive.manifest.keeps_messages {
            client.delete(&format!("/backup/messages?restore={}{}", unfinished.id, scope.query()))?;
        }
        for (at, file) in data.iter().enumerate() {
            note_missing(&unfinished, &[&data[at..], &children].concat())?;
            restore(client, archive, file, scope, &unfinished, counts, &writing)?;
        }
        if scope.is_whole {
            note_missing(&unfinished, &children)?;
            client
                .waiting_at_least(RESTART_WITHIN)
                .order("POST", &format!("/restore/restart?restore={}", unfinished.id))?;
        }
        unfinished = client.post_bytes(&format!("/restore/children?restore={}", unfinished.id), b"")?.value;
    }

    children
        .iter()
        .try_for_each(|file| restore(client, archive, file, scope, &unfinished, counts, &writing))?;
    writing.finish_and_clear();
    note_missing(&unfinished, &[])?;
    client.delete(&format!("/restore?restore={}", unfinished.id))
}

fn has_entities(file: &FileInfo) -> bool {
    file.records > 0 && file.kind.as_deref() == Some(WORKER_KIND)
}

/// Checks that no entity of the cluster has sent a message. A message could be in flight when the restore begins.
fn check_no_messages(client: &Client) -> Result<(), CliError> {
    let MessageBacklog { is_used, waiting, delayed, dead, .. } = client.get("/cluster/messages")?.value;
    if !is_used {
        return Ok(());
    }
    Err(CliError::Backup(format!(
        "the entities of this cluster send messages ({waiting} wait, {delayed} are delayed, {dead} are dead letters), which \
         would count twice for restored entities. Nothing was changed. --drop-messages replaces them by those of the backup"
    )))
}

/// Checks that the cluster's program has the fields and variants of the backup's data.
fn check_names(client: &Client, archive: &Archive, without: &[String]) -> Result<(), CliError> {
    let Some(backup) = &archive.manifest.names else { return Ok(()) };
    let BackupNames { recorded_names, mut program_names, .. } = client.get("/backup")?.value;
    program_names.types.retain(|(root, _)| !without.iter().any(|kind| kind == root.owner.name()));
    program_names.check_backup(backup, &recorded_names).map_err(|err| {
        CliError::Backup(format!(
            "the cluster's program would misread this backup, so nothing was restored. {err} Then restart the nodes, and \
             repeat the restore"
        ))
    })
}

/// Checks that the cluster hosts all kinds of workers whose state is in the backup.
fn check_kinds(client: &Client, hosted: &[BackupKind], files: &[&FileInfo]) -> Result<(), CliError> {
    let is_missing = |kind: &&str| !hosted.iter().any(|one| one.kind == **kind && one.backs_up);
    let missing = files.iter().filter(|file| file.records > 0).filter_map(|file| file.kind.as_deref());
    let missing = Vec::from_iter(missing.filter(is_missing).collect::<BTreeSet<_>>());
    if missing.is_empty() {
        return Ok(());
    }
    let without: Vec<String> = missing.iter().map(|kind| format!("--without {kind}")).collect();
    Err(CliError::Backup(format!(
        "the node at {} cannot restore workers of these kinds, because its program does not host them or cannot back them up: {}. \
         Nothing was changed. Exclude them with {}",
        client.base(),
        missing.join(", "),
        without.join(" ")
    )))
}

/// Checks for conflicts with existing data.
///
/// # Errors
/// The cluster has data that the restore would overwrite without `--overwrite`, or it cannot run a child from the backup.
fn check_others(
    client: &Client,
    archive: &Archive,
    files: &[&FileInfo],
    scope: &Scope,
    overwrite: bool,
) -> Result<(), CliError> {
    let mut conflicts = Vec::new();
    let mut checked_kinds = BTreeSet::new();
    // Keys belong to data, which is checked itself.
    for file in files.iter().filter(|file| file.records > 0 && file.subject.as_deref() != Some(KEYS)) {
        if let Some(kind) = &file.kind {
            if overwrite || !checked_kinds.insert(kind) {
                continue;
            }
            let kept = client
                .get::<KeptByKind>(&format!("/backup/kinds/{}?{}", encoded(kind), scope.query()))?
                .value;
            conflicts.extend(
                kept.example
                    .map(|key| format!("workers of the kind {kind} already have data, such as {key:?}")),
            );
            continue;
        }

        let mut records = archive.records(file, piece_len(file))?;
        let mut different = 0;
        let mut example = None;
        while let Some((lines, _)) = records.next()? {
            let result =
                post_piece(client, &format!("{}?existing=count{}", path(file), scope.query()), &lines)?;
            different += result.different;
            example = example.or(result.example);
        }
        conflicts.extend(example.map(|key| {
            format!("{different} entries of {} have other values here, such as {key:?}", file.about())
        }));
    }

    if conflicts.is_empty() || overwrite {
        return Ok(());
    }
    Err(CliError::Backup(format!(
        "the cluster is not empty: {}. Nothing was changed. --overwrite replaces the values of the same keys and keeps all other data, and --replace deletes that too",
        conflicts.join("; ")
    )))
}

fn path(file: &FileInfo) -> String {
    match &file.kind {
        Some(kind) if file.is_state => format!("/backup/states/{}", encoded(kind)),
        Some(kind) => format!("/backup/kinds/{}", encoded(kind)),
        None => format!("/backup/{}", encoded(file.about())),
    }
}

/// Approximate number of bytes per request, small enough to leave the node time for other work. Children and configuration
/// values get smaller pieces, because each child has to start and each value needs a commit by a majority.
fn piece_len(file: &FileInfo) -> usize {
    if file.kind.is_some() || file.subject.as_deref() == Some(KEYS) { 256 << 10 } else { 32 << 10 }
}

/// Writes the records of one file.
fn restore(
    client: &Client,
    archive: &Archive,
    file: &FileInfo,
    scope: &Scope,
    &UnfinishedRestore { id, overwrite, .. }: &UnfinishedRestore,
    counts: &FileResults,
    bar: &ProgressBar,
) -> Result<(), CliError> {
    bar.set_message(file.about().to_owned());
    let existing = match (&file.kind, overwrite) {
        (Some(_), _) if scope.forgets_keys => "&forget_keys=true",
        (Some(_), _) => "",
        (None, true) => "&existing=replace",
        (None, false) => "&existing=keep",
    };
    let path = format!("{}?restore={id}{existing}{}", path(file), scope.query_for(file));

    let at = {
        let mut counts = counts.lock();
        counts.iter().position(|count| count.what == file.about()).unwrap_or_else(|| {
            counts.push(FileResult { what: file.about().to_owned(), ..FileResult::default() });
            counts.len() - 1
        })
    };

    send(client, archive, file, &path, |done, records| {
        let count = &mut counts.lock()[at];
        count.written += done.written;
        count.same += done.same;
        count.left += if overwrite { 0 } else { done.different };
        bar.inc(records);
    })
}

/// Sends one file, several pieces in parallel. `on_sent` receives each response, and the number of the piece's records.
fn send(
    client: &Client,
    archive: &Archive,
    file: &FileInfo,
    path: &str,
    on_sent: impl Fn(Restored, u64) + Sync,
) -> Result<(), CliError> {
    // `None` after the last piece, or after a failure.
    let pieces = Mutex::new(Some(archive.records(file, piece_len(file))?));
    let write = || {
        while let Some((lines, records)) = next_piece(&pieces)? {
            on_sent(post_piece(client, path, &lines).inspect_err(|_| stop(&pieces))?, records);
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let writers: Vec<_> = (0..CONCURRENCY).map(|_| scope.spawn(write)).collect();
        writers.into_iter().try_for_each(|writer| writer.join().expect("a writer does not panic"))
    })
}

type Pieces<R> = Mutex<Option<Records<R>>>;

fn next_piece<R: BufRead>(pieces: &Pieces<R>) -> Result<Option<(Vec<u8>, u64)>, CliError> {
    let mut pieces = pieces.lock();
    pieces.as_mut().map_or(Ok(None), Records::next)
}

fn stop<R>(pieces: &Pieces<R>) {
    *pieces.lock() = None;
}

/// Sends one piece, and retries while the node is overloaded.
fn post_piece(client: &Client, path: &str, lines: &[u8]) -> Result<Restored, CliError> {
    let begun = Instant::now();
    loop {
        match client.post_bytes::<Restored>(path, lines) {
            Ok(done) => return Ok(done.value),
            Err(CliError::Rejected(err)) if err.code == "overloaded" && begun.elapsed() < RETRY_TIMEOUT => {
                std::thread::sleep(RETRY_DELAY);
            }
            Err(err) => return Err(err),
        }
    }
}
