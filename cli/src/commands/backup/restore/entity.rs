//! `tumen restore --entity`: brings back one entity, and changes no other.

use serde::Deserialize;
use tumen::http::shapes::{BeginRestore, RestoreStage, RestoreSupport, UnfinishedRestore};
use tumen_core::entities::backup::ExportPart;
use tumen_core::entities::backup::one_entity::{Fate, Pending};
use tumen_core::entities::messages::Letter;
use tumen_core::entities::{WORKER_KIND, split_id};
use tumen_core::partitions::session::keys::owners_of_entity;

use super::waiting_work::read_part;
use super::{
    RESTART_WITHIN, RestoreArgs, abandoning, check_unfinished, has_entities, post_piece, unfinished,
};
use crate::commands::backup::archive::Archive;
use crate::commands::backup::create::KEYS;
use crate::commands::client::{CliError, Client};
use crate::commands::interrupt::on_interrupt;
use crate::commands::output::{print_line, table};

/// Length of the lines that a node is certain to write as one log entry, in bytes.
const AT_ONCE_LEN: usize = 4 << 20;
/// Number of lines that one request writes of a larger entity. A line of items has about 256 KiB.
const ITEMS_AT_ONCE: usize = 4;
/// The same for its idempotency keys.
const KEYS_AT_ONCE: usize = 256;

const PAUSED: &str = "the application may be PAUSED, with a part of the entity written; continue with the same command, or end \
    the pause with `tumen restore --abandon`, which leaves the entity incomplete";
/// The node can't cancel a request that already waits in the entity's mailbox.
const MAY_STILL_RUN: &str = "the restore may still run when its turn comes in the entity's mailbox, and then replaces the whole \
    entity; nothing is paused. Run the command again to be sure of the outcome";

/// The lines that a backup has of one entity.
#[derive(Default)]
struct Found {
    /// Its record, and then its items.
    state: Vec<String>,
    /// The messages from and to it, and its effects.
    letters: Vec<String>,
    keys: Vec<String>,
}

/// The part of a line in the file of keys that names the key's owner.
#[derive(Deserialize)]
struct Owned {
    owner: Option<String>,
}

/// The response to `POST /backup/entity`.
#[derive(Default, Deserialize)]
struct Report {
    overdue: Vec<String>,
    pending: Vec<Pending>,
    unanswered: Vec<String>,
}

pub(super) fn run(client: &Client, archive: &Archive, id: &str, args: &RestoreArgs) -> Result<(), CliError> {
    let found = Found::in_backup(archive, id)?;
    let Some(record) = found.state.first() else {
        return Err(CliError::Backup(format!("the backup has no entity {id:?}. Nothing was changed")));
    };
    if !client.get::<RestoreSupport>("/backup")?.value.can_restore_entity {
        let why = "--entity needs 0.1.13 on all nodes, and the present data format. Nothing was changed. Finish the upgrade first";
        return Err(CliError::Backup(why.into()));
    }
    if !args.unreadable {
        post_piece(client, &format!("/backup/kinds/{WORKER_KIND}?check=true"), record.as_bytes())
            .map_err(|why| CliError::Backup(format!("{why}. Nothing was changed")))?;
    }

    let source = format!("{} --entity {id}", super::source_of(archive));
    let begin = BeginRestore {
        backup: format!("{}+{id}", archive.manifest.name()),
        source: Some(source),
        overwrite: false,
    };
    // A handler must not run between two log entries, so a large entity needs the pause.
    let len: usize = found.state.iter().chain(&found.keys).map(String::len).sum();
    let pauses = check_unfinished(client, &begin, args)? || len > AT_ONCE_LEN;

    if args.dry_run {
        let report = found.send(client, id, false, "check=true")?;
        return print_report(archive, id, &report, args);
    }

    let drops = if args.drop_messages {
        " It drops the messages and effects that the entity has produced since."
    } else {
        ""
    };
    let pause = if pauses { " The entity is large, so the whole application pauses meanwhile." } else { "" };
    args.consent.ask(&format!("The restore replaces {id} by its state in the backup.{drops}{pause}"))?;

    let options = format!("drop_messages={}&run_overdue={}", args.drop_messages, args.run_overdue);
    let report = if pauses {
        on_interrupt(|| format!("interrupted: {PAUSED}"));
        found.send_in_pause(client, id, &begin, &options).map_err(|why| match unfinished(client) {
            Ok(None) => why,
            Ok(Some(_)) | Err(_) => CliError::Backup(format!("{why}; {PAUSED}")),
        })?
    } else {
        on_interrupt(|| format!("interrupted: {MAY_STILL_RUN}"));
        found.send(client, id, true, &options)?
    };
    print_report(archive, id, &report, args)?;

    // Only the operator knows whether this entity was all that the abandoned restore left out.
    if let Ok(Some(missing)) = abandoning::missing(client) {
        eprintln!(
            "warning: health still reports that the cluster is missing {missing}. Once you have restored all of that, run \
             `tumen restore --accept`"
        );
    }
    Ok(())
}

fn print_report(archive: &Archive, id: &str, report: &Report, args: &RestoreArgs) -> Result<(), CliError> {
    let Report { overdue, pending, unanswered } = report;
    if args.common.json {
        let (left_out, waiting): (Vec<_>, Vec<_>) =
            pending.iter().partition(|it| it.fate == Fate::NotSentAgain);
        return Ok(print_line(serde_json::json!({
            "entity": id, "dry_run": args.dry_run, "left_out": left_out, "waiting": waiting, "unanswered": unanswered,
            "overdue_schedules": overdue.len(), "overdue": overdue,
        }))?);
    }

    print_line(archive.manifest.description())?;
    if !pending.is_empty() {
        let row = |it: &Pending| {
            [&*it.what, &it.name, &it.from, &it.to, fate_text(it.fate, args)].map(str::to_owned)
        };
        print_line(table(["WHAT", "NAME", "FROM", "TO", "OUTCOME"], pending.iter().map(row)))?;
    }
    if !unanswered.is_empty() {
        print_line(format_args!(
            "not searched for messages, because they did not respond: {}",
            unanswered.join(", ")
        ))?;
    }
    if !overdue.is_empty() {
        let fate = if args.run_overdue {
            "they run again"
        } else {
            "they are skipped unless you add --run-overdue, and a periodic one continues at its next time"
        };
        print_line(format_args!("overdue schedules: {}; {fate}", overdue.join(", ")))?;
    }
    let outcome = if args.dry_run { "can be restored; nothing was changed" } else { "is restored" };
    Ok(print_line(format_args!("{id} {outcome}"))?)
}

const fn fate_text(fate: Fate, args: &RestoreArgs) -> &'static str {
    match fate {
        Fate::NotSentAgain => "only in the backup, not sent again",
        Fate::Kept => "waits, and stays",
        Fate::RolledBack if args.dry_run && args.drop_messages => {
            "its cause is rolled back; would be dropped"
        }
        Fate::RolledBack => "GOES OUT although its cause is rolled back; --drop-messages drops it",
        Fate::InFlight => "GOES OUT although its cause is rolled back; already in flight",
        Fate::Dropped => "dropped",
        Fate::DroppedAfterAttempt => "dropped, but an attempt MAY HAVE RUN",
    }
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
                        found.keys.push(String::from_utf8_lossy(line).into());
                    }
                    Ok(())
                })?;
            }
        }
        Ok(found)
    }

    fn add_if_own(&mut self, id: &str, line: &[u8]) -> Result<(), CliError> {
        let is_own = |letter: Letter<'_>| letter.from == id || letter.to == id;
        match ExportPart::decode(&read_part(line)?) {
            Some(ExportPart::Letter { change, .. }) => {
                if ExportPart::letters_in(change)
                    .iter()
                    .any(|(.., bytes)| Letter::decode(bytes).is_some_and(is_own))
                {
                    self.letters.push(String::from_utf8_lossy(line).into());
                }
            }
            Some(part) if part.id() == id => self.state.push(String::from_utf8_lossy(line).into()),
            Some(_) | None => {}
        }
        Ok(())
    }

    /// Sends the record and the letters, and if `is_whole` also the items and the keys.
    fn send(&self, client: &Client, id: &str, is_whole: bool, query: &str) -> Result<Report, CliError> {
        let state = if is_whole { &self.state[..] } else { &self.state[..1] };
        let records = [state, &self.letters].concat().join(",");
        let keys = if is_whole { format!("[{}]", self.keys.join(",")) } else { "null".to_owned() };
        let body = format!(r#"{{"entity":{},"records":[{records}],"keys":{keys}}}"#, serde_json::json!(id));
        let client = client.waiting_at_least(RESTART_WITHIN);
        Ok(client.post_bytes(&format!("/backup/entity?{query}"), body.as_bytes())?.value)
    }

    /// Writes the entity in pieces while the application pauses.
    fn send_in_pause(
        &self,
        client: &Client,
        id: &str,
        begin: &BeginRestore,
        options: &str,
    ) -> Result<Report, CliError> {
        let begun = client.post::<UnfinishedRestore>("/restore", begin)?.value;
        let query = format!("restore={}", begun.id);
        if begun.stage == RestoreStage::Children {
            // An earlier command has written everything, and calls have been handled since.
            client.delete(&format!("/restore?{query}"))?;
            return Ok(Report::default());
        }

        for piece in self.state.chunks(ITEMS_AT_ONCE) {
            post_piece(
                client,
                &format!("/backup/kinds/{WORKER_KIND}?forget_keys=true&{query}"),
                piece.concat().as_bytes(),
            )?;
        }
        for piece in self.keys.chunks(KEYS_AT_ONCE) {
            post_piece(client, &format!("/backup/{KEYS}?{query}"), piece.concat().as_bytes())?;
        }

        // This writes the record again, without its overdue schedules. The items stay, because the record has their mark.
        let report = self.send(client, id, false, &format!("{options}&{query}"))?;
        // A restore that ends in its first stage counts as abandoned.
        let last = client.post_bytes::<UnfinishedRestore>(&format!("/restore/children?{query}"), b"")?;
        client.delete(&format!("/restore?restore={}", last.value.id))?;
        Ok(report)
    }
}
