//! `tumen restore --entity`: brings back one entity, and changes no other.

use serde::{Deserialize, Serialize};
use tumen::http::shapes::{BeginRestore, RestoreSupport, UnfinishedRestore};
use tumen_core::entities::backup::ExportPart;
use tumen_core::entities::effects;
use tumen_core::entities::messages::{Letter, Tray};
use tumen_core::entities::{WORKER_KIND, split_id};
use tumen_core::partitions::session::keys::owners_of_entity;

use super::waiting_work::read_part;
use super::{RestoreArgs, check_unfinished, has_entities, post_piece};
use crate::commands::backup::archive::Archive;
use crate::commands::backup::create::{KEYS, now_ms};
use crate::commands::client::{CliError, Client};
use crate::commands::output::{print_line, table};

/// Length of the lines that a node is certain to write as one log entry, in bytes.
const AT_ONCE_LEN: usize = 768 << 10;

/// What a backup has of one entity.
#[derive(Default)]
struct Found {
    /// Its record and its items, in pieces.
    pieces: Vec<Vec<u8>>,
    /// Its idempotency keys, likewise.
    keys: Vec<Vec<u8>>,
    left_out: Vec<LeftOut>,
    overdue_schedules: usize,
}

/// A message or an effect that is not sent again.
#[derive(Serialize)]
struct LeftOut {
    what: &'static str,
    name: String,
    from: String,
    to: String,
}

/// The part of a line in the file of keys that names the key's owner.
#[derive(Deserialize)]
struct Owned {
    owner: Option<String>,
}

pub(super) fn run(client: &Client, archive: &Archive, id: &str, args: &RestoreArgs) -> Result<(), CliError> {
    let found = Found::in_backup(archive, id)?;
    let Some(first) = found.pieces.first() else {
        return Err(CliError::Backup(format!("the backup has no entity {id:?}. Nothing was changed")));
    };
    let support = client.get::<RestoreSupport>("/backup")?.value;
    // A node before 0.1.6 would ignore the parameter, and write the record.
    if support.can_replace && !args.unreadable {
        post_piece(client, &format!("/backup/kinds/{WORKER_KIND}?check=true"), first)
            .map_err(|why| CliError::Backup(format!("{why}. Nothing was changed")))?;
    }

    let source = format!("{} --entity {id}", super::source_of(archive));
    let begin = BeginRestore {
        backup: format!("{}+{id}", archive.manifest.name()),
        source: Some(source),
        overwrite: false,
    };
    // A handler must not run between two pieces, so a large entity needs the pause.
    let pauses = check_unfinished(client, &begin)? || found.pieces.len() > 1;
    if !args.dry_run {
        let pause = if pauses { " It is large, so the whole application pauses meanwhile." } else { "" };
        args.consent.ask(&format!("The restore replaces {id} by its state in the backup.{pause}"))?;
        write(client, &found, support.has_cuts, pauses.then_some(&begin))?;
    }
    report(archive, id, &found, args)
}

fn write(
    client: &Client,
    found: &Found,
    has_keys: bool,
    pause: Option<&BeginRestore>,
) -> Result<(), CliError> {
    let begun = pause.map(|begin| client.post::<UnfinishedRestore>("/restore", begin)).transpose()?;
    let query = begun.as_ref().map(|begun| format!("restore={}", begun.value.id)).unwrap_or_default();

    for piece in &found.pieces {
        post_piece(client, &format!("/backup/kinds/{WORKER_KIND}?forget_keys={has_keys}&{query}"), piece)?;
    }
    for piece in found.keys.iter().filter(|_| has_keys) {
        post_piece(client, &format!("/backup/{KEYS}?{query}"), piece)?;
    }

    if begun.is_some() {
        let last = client.post_bytes::<UnfinishedRestore>(&format!("/restore/children?{query}"), b"")?;
        client.delete(&format!("/restore?restore={}", last.value.id))?;
    }
    Ok(())
}

fn report(archive: &Archive, id: &str, found: &Found, args: &RestoreArgs) -> Result<(), CliError> {
    let Found { left_out, overdue_schedules, .. } = found;
    if args.common.json {
        return Ok(print_line(serde_json::json!({
            "entity": id, "dry_run": args.dry_run, "left_out": left_out, "overdue_schedules": overdue_schedules,
        }))?);
    }

    print_line(archive.manifest.description())?;
    if !left_out.is_empty() {
        print_line("these were waiting in the backup, and are not sent again:")?;
        let row = |it: &LeftOut| [it.what.to_owned(), it.name.clone(), it.from.clone(), it.to.clone()];
        print_line(table(["WHAT", "NAME", "FROM", "TO"], left_out.iter().map(row)))?;
    }
    if *overdue_schedules > 0 {
        print_line(format_args!("overdue schedules, which fire again: {overdue_schedules}"))?;
    }
    let outcome = if args.dry_run { "can be restored; nothing was changed" } else { "is restored" };
    Ok(print_line(format_args!("{id} {outcome}"))?)
}

impl Found {
    fn in_backup(archive: &Archive, id: &str) -> Result<Self, CliError> {
        let (kind, key) = split_id(id).ok_or_else(|| {
            CliError::Backup(format!("--entity {id}: expected KIND/KEY, such as account/ann"))
        })?;
        let owners = owners_of_entity(kind, key).map(|owner| format!("{owner:016x}"));

        let mut found = Self::default();
        for file in &archive.manifest.files {
            if has_entities(file) && !file.is_state {
                archive.each_line(file, |line| found.add_if_own(id, line))?;
            } else if file.subject.as_deref() == Some(KEYS) {
                archive.each_line(file, |line| {
                    let Owned { owner } = serde_json::from_slice(line).map_err(std::io::Error::from)?;
                    if owner.is_some_and(|owner| owners.contains(&owner)) {
                        push_line(&mut found.keys, line);
                    }
                    Ok(())
                })?;
            }
        }
        Ok(found)
    }

    fn add_if_own(&mut self, id: &str, line: &[u8]) -> Result<(), CliError> {
        match ExportPart::decode(&read_part(line)?) {
            Some(ExportPart::Letter { change, .. }) => {
                for (tray, _, bytes) in ExportPart::letters_in(change) {
                    let letter = Letter::decode(&bytes).filter(|letter| letter.from == id || letter.to == id);
                    self.left_out.extend(letter.map(|letter| LeftOut::of(tray, &letter)));
                }
            }
            Some(part) if part.id() == id => {
                push_line(&mut self.pieces, line);
                if let ExportPart::Record(record) = part {
                    self.overdue_schedules =
                        record.reminders().iter().filter(|it| it.due.0 <= now_ms()).count();
                }
            }
            Some(_) | None => {}
        }
        Ok(())
    }
}

impl LeftOut {
    fn of(tray: Tray, letter: &Letter<'_>) -> Self {
        let is_effect = effects::is_effect(letter.to);
        let what = match tray {
            Tray::Dead => "dead letter",
            _ if is_effect => "effect",
            Tray::Delayed(_) => "delayed message",
            Tray::Inbox | Tray::Outbox(_) => "message",
        };
        let to = if is_effect { "" } else { letter.to };
        Self { what, name: letter.name.to_owned(), from: letter.from.to_owned(), to: to.to_owned() }
    }
}

fn push_line(pieces: &mut Vec<Vec<u8>>, line: &[u8]) {
    match pieces.last_mut().filter(|piece| piece.len() + line.len() <= AT_ONCE_LEN) {
        Some(piece) => piece.extend_from_slice(line),
        None => pieces.push(line.to_vec()),
    }
}
