//! `tumen restore --entity`: brings back one entity, and changes no other.

mod report;

use std::collections::BTreeSet;

use serde::Deserialize;
use tumen::__cli::salvage::message_of_key;
use tumen::__cli::shapes::{BeginRestore, RestoreStage, UnfinishedRestore};
use tumen_core::entities::backup::ExportPart;
use tumen_core::entities::messages::DurableMessage;
use tumen_core::entities::{WORKER_KIND, split_id};
use tumen_core::partitions::session::keys::owners_of_entity;

use self::report::EntityRestoreReport;
use super::target::Target;
use super::waiting_work::read_part;
use super::{
    RESTART_WITHIN, RestoreArgs, abandoning, check_unfinished, has_entities, post_piece, unfinished,
};
use crate::commands::backup::archive::Archive;
use crate::commands::backup::create::KEYS;
use crate::commands::client::{CliError, Client};
use crate::commands::interrupt::on_interrupt;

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

const NEEDS_CHOICE: &str = "messages or effects may be waiting whose causes the restore would roll back, so a transfer could arrive \
    without its debit. Nothing was changed. --dry-run lists them. --drop-messages drops them, and --keep-messages delivers them";

const NEEDS_OVERDUE_CHOICE: &str = "the backup has an overdue schedule that would never run. Nothing was changed. --dry-run lists \
    it. --run-overdue runs it, although it may have run already, and --skip-overdue drops it";

/// The lines that a backup has of one entity.
#[derive(Default)]
struct Found {
    id: String,
    /// Its record, and then its items.
    state: Vec<String>,
    /// The messages from and to it, and its effects.
    messages: Vec<String>,
    /// The identities of those messages.
    message_ids: BTreeSet<u128>,
    keys: Vec<String>,
    /// True if the backup may be missing messages that were waiting.
    is_incomplete: bool,
}

/// The part of a line in the file of keys that names the key's owner.
#[derive(Deserialize)]
struct Owned {
    owner: Option<String>,
}

pub(super) fn run(client: &Client, archive: &Archive, id: &str, args: &RestoreArgs) -> Result<(), CliError> {
    let found = Found::in_backup(archive, id)?;
    let Some(record) = found.state.first() else {
        return Err(CliError::Backup(format!("the backup has no entity {id:?}. Nothing was changed")));
    };
    if !args.unreadable {
        post_piece(client, &format!("/backup/kinds/{WORKER_KIND}?check=true"), record.as_bytes())
            .map_err(|reason| CliError::Backup(format!("{reason}. Nothing was changed")))?;
    }

    let source = format!("{} --entity {id}", super::source_of(archive));
    let begin = BeginRestore {
        backup: format!("{}+{id}", archive.manifest.name()),
        source: Some(source),
        overwrite: false,
    };
    // A handler must not run between two log entries, so a large entity needs the pause.
    let len: usize = found.state.iter().chain(&found.keys).map(String::len).sum();
    let continues = check_unfinished(client, &begin, args)?;
    let pauses = continues || len > AT_ONCE_LEN;

    let target = Target::new(client, archive, &begin, args)?;
    target.check_origin()?;

    let overdue = format!("run_overdue={}&skip_overdue={}", args.run_overdue, args.skip_overdue);
    if args.dry_run {
        let report = found.send(client, &[], None, &format!("check=true&{overdue}"))?;
        return report.print(archive, id, args);
    }

    // The node checks this again while it holds the entity. Checking first spares the question and the pause.
    let has_chosen = args.drop_messages || args.keep_messages;
    if !has_chosen || !(args.run_overdue || args.skip_overdue) {
        let report = found.send(client, &[], None, &format!("check=true&{overdue}"))?;
        if !has_chosen && report.needs_choice() {
            return Err(CliError::Backup(NEEDS_CHOICE.into()));
        }
        if !args.skip_overdue && report.drops_schedule() {
            return Err(CliError::Backup(NEEDS_OVERDUE_CHOICE.into()));
        }
    }

    let drops = if args.drop_messages {
        " It drops the messages and effects that the entity has produced since."
    } else {
        ""
    };
    let pause = if pauses { " The entity is large, so the whole application pauses meanwhile." } else { "" };
    target.confirm(Some(&format!("replaces {id} by its state in the backup.{drops}{pause}")))?;

    let options =
        format!("{overdue}&drop_messages={}&keep_messages={}", args.drop_messages, args.keep_messages);
    let report = if pauses {
        on_interrupt(|| format!("interrupted: {PAUSED}"));
        let first = format!("{overdue}&keep_messages={has_chosen}");
        found.send_in_pause(client, &begin, continues, &first, &options).map_err(
            |reason| match unfinished(client) {
                Ok(None) => reason,
                Ok(Some(_)) | Err(_) => CliError::Backup(format!("{reason}; {PAUSED}")),
            },
        )?
    } else {
        on_interrupt(|| format!("interrupted: {MAY_STILL_RUN}"));
        found.send(client, &found.state[1..], Some(&found.keys), &options).map_err(explain_choice)?
    };
    report.print(archive, id, args)?;

    // Only the operator knows whether this entity was all that the abandoned restore left out.
    if let Ok(Some(missing)) = abandoning::missing(client) {
        eprintln!(
            "warning: health still reports that the cluster is missing {missing}. Once you have restored all of that, run \
             `tumen restore --accept`"
        );
    }
    Ok(())
}

impl Found {
    fn in_backup(archive: &Archive, id: &str) -> Result<Self, CliError> {
        let (kind, key) = split_id(id).ok_or_else(|| {
            CliError::Backup(format!("--entity {id}: expected KIND/KEY, such as account/ann"))
        })?;
        let owners = owners_of_entity(kind, key).map(|owner| format!("{owner:016x}"));

        let is_incomplete = !archive.manifest.is_one_moment || !archive.manifest.missing.is_empty();
        let mut found = Self { id: id.to_owned(), is_incomplete, ..Self::default() };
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
        match ExportPart::decode(&read_part(line)?) {
            Some(ExportPart::SentMessage { change, .. }) => {
                let stored = ExportPart::messages_in(change);
                let messages = stored.iter().filter_map(|(.., bytes)| DurableMessage::decode(bytes));
                let own: Vec<_> = messages.filter(|message| message.from == id || message.to == id).collect();
                if !own.is_empty() {
                    self.messages.push(String::from_utf8_lossy(line).into());
                    self.message_ids.extend(own.iter().filter_map(|message| message.id));
                }
            }
            Some(part) if part.id() == id => self.state.push(String::from_utf8_lossy(line).into()),
            Some(_) | None => {}
        }
        Ok(())
    }

    /// Sends the record and the messages with these items. The keys replace the present ones.
    fn send(
        &self,
        client: &Client,
        items: &[String],
        keys: Option<&[String]>,
        query: &str,
    ) -> Result<EntityRestoreReport, CliError> {
        let id = serde_json::json!(self.id);
        let records = [&self.state[..1], items, &self.messages].concat().join(",");
        let keys = keys.map_or_else(|| "null".to_owned(), |keys| format!("[{}]", keys.join(",")));
        let incomplete = self.is_incomplete;
        let body =
            format!(r#"{{"entity":{id},"records":[{records}],"keys":{keys},"incomplete":{incomplete}}}"#);
        let client = client.waiting_at_least(RESTART_WITHIN);
        Ok(client.post_bytes(&format!("/backup/entity?{query}"), body.as_bytes())?.value)
    }

    /// Writes the entity in pieces while the application pauses. `first` and `options` are the parameters of the first and
    /// the last piece.
    fn send_in_pause(
        &self,
        client: &Client,
        begin: &BeginRestore,
        continues: bool,
        first: &str,
        options: &str,
    ) -> Result<EntityRestoreReport, CliError> {
        let begun = client.post::<UnfinishedRestore>("/restore", begin)?.value;
        let query = format!("restore={}", begun.id);
        if begun.stage == RestoreStage::Children {
            // An earlier command has written everything, and calls have been handled since.
            client.delete(&format!("/restore?{query}"))?;
            return Ok(EntityRestoreReport::default());
        }

        // As for a small entity, the record and the keys are replaced together, once the running handler has finished.
        // Only the primary knows whether the key of a waiting message still protects something, so those keys can't
        // follow later.
        let protects_message =
            |line: &String| message_of_key(line.as_bytes()).is_some_and(|id| self.message_ids.contains(&id));
        let (first_keys, other_keys): (Vec<_>, Vec<_>) =
            self.keys.iter().cloned().partition(protects_message);
        if let Err(reason) = self.send(client, &[], Some(&first_keys), &format!("{first}&{query}")) {
            // The entity is unchanged, unless an earlier command has written a part of it.
            if missing_choice(&reason).is_some() && !continues {
                end_pause(client, &query)?;
            }
            return Err(explain_choice(reason));
        }

        for piece in self.state[1..].chunks(ITEMS_AT_ONCE) {
            post_piece(client, &format!("/backup/kinds/{WORKER_KIND}?{query}"), piece.concat().as_bytes())?;
        }
        for piece in other_keys.chunks(KEYS_AT_ONCE) {
            post_piece(client, &format!("/backup/{KEYS}?{query}"), piece.concat().as_bytes())?;
        }

        // Messages are dropped only once the entity is whole. The items stay, because the record has their mark.
        let report = self.send(client, &[], None, &format!("{options}&{query}"))?;
        end_pause(client, &query)?;
        Ok(report)
    }
}

fn end_pause(client: &Client, query: &str) -> Result<(), CliError> {
    // A restore that is finished in its first stage counts as abandoned.
    let last = client.post_bytes::<UnfinishedRestore>(&format!("/restore/children?{query}"), b"")?;
    client.delete(&format!("/restore?restore={}", last.value.id))?;
    Ok(())
}

/// Explains an error that asks for a choice. The node names the parameters of its route, and the operator needs the flags.
fn missing_choice(error: &CliError) -> Option<&'static str> {
    match error {
        CliError::Rejected(reason) if reason.code == "messages_waiting" => Some(NEEDS_CHOICE),
        CliError::Rejected(reason) if reason.code == "schedules_overdue" => Some(NEEDS_OVERDUE_CHOICE),
        _ => None,
    }
}

fn explain_choice(error: CliError) -> CliError {
    missing_choice(&error).map_or(error, |text| CliError::Backup(text.into()))
}
