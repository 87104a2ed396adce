//! Writes records of a backup into this cluster.

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use serde::de::DeserializeOwned;
use tumen_actors::names::NameFailure;
use tumen_actors::names::children::trees::WantedChild;
use tumen_core::cluster::configuration::{ExpectedVersion, Json};
use tumen_core::cluster::deploys::stored_names::SavedValue;
use tumen_core::names::children::declared::pause::Paused;
use tumen_core::names::children::ending::Register;
use tumen_core::names::children::jobs;
use tumen_core::names::children::records::is_internal;
use tumen_core::names::children::saved::{self, Saved};
use tumen_core::names::children::specification::is_same_child;
use tumen_core::names::children::{schedules, shards};
use tumen_core::names::{Name, directory_of};

use super::super::shapes::Restored;
use super::records::{ChildRecord, RecordScope, ValueRecord};
use super::selection::Selection;
use crate::error::{Error, Result};
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::json_body::{InvalidBody, Parser};
use crate::names::tree_error;
use crate::node::Node;
use crate::node::children::jobs::is_previous_form;
use crate::node::membership::unavailability::Explained;
use crate::text::text_of;

/// Number of values or children that are written concurrently.
const CONCURRENCY: usize = 32;

/// Treatment of records whose key has a different value in this cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Existing {
    /// Only count them, and write no record.
    Count,
    /// Keep the present values, and count them.
    Keep,
    /// Replace the present values.
    Replace,
    /// Delete the present values, and write no record.
    Remove,
}

/// Present value of a record's key.
enum PresentValue {
    Nothing,
    Same,
    Other,
}

/// Parses lines as records.
///
/// # Errors
/// A line is no such record. Nothing changed.
pub(super) fn parse_records<T: DeserializeOwned>(lines: &[u8]) -> Result<Vec<T>, ErrorResponse> {
    let parser = Parser::new();
    let lines = lines.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    lines.enumerate().map(|(at, line)| parser.parse(line).map_err(|err| unreadable(at, &err))).collect()
}

fn unreadable(at: usize, reason: &InvalidBody) -> ErrorResponse {
    let message = format!("record {} cannot be read: {reason}", at + 1);
    match reason {
        InvalidBody::Json(_) => Error::runtime_rejection(message).into(),
        InvalidBody::Misspelt { .. } | InvalidBody::Ignored(_) | InvalidBody::Within { .. } => {
            ErrorResponse::bad_request(message)
        }
    }
}

/// Writes records of the subjects besides workers. An error contains the result of the records before it.
pub(super) async fn restore(
    node: &Node,
    subject: &RecordScope,
    lines: &[u8],
    existing: Existing,
    selection: &Selection,
) -> Result<Restored, Box<(Restored, ErrorResponse)>> {
    let without_records = |reason| Box::new((Restored::default(), reason));
    match subject {
        // The configuration belongs to no partition.
        RecordScope::Config if !matches!(selection, Selection::All) => Ok(Restored::default()),
        RecordScope::Config => {
            let records = parse_records::<ValueRecord>(lines).map_err(without_records)?;
            write_each(records, |record| restore_config(node, record, existing)).await
        }
        RecordScope::Meta => {
            let mut records = parse_records::<ValueRecord>(lines).map_err(without_records)?;
            records.iter_mut().for_each(|record| follow_rename(node, record));
            records.retain(|record| selection.has_name(&record.key.0));
            // A node of an older version takes internal records for the users' metadata.
            records.retain(|record| !is_internal(&record.key.0));
            records.retain(|record| !is_set_of_previous_form(node, record));
            records
                .iter()
                .try_for_each(|record| check_mapping(node, record))
                .map_err(|reason| without_records(reason.into()))?;
            wait_for_ending_children(node, existing)
                .await
                .map_err(|reason| without_records(reason.into()))?;
            write_each(records, |record| restore_meta(node, record, existing)).await
        }
        RecordScope::Children => {
            let mut records = parse_records::<ChildRecord>(lines).map_err(without_records)?;
            for record in &mut records {
                if let Some(present) = Name::new(&record.name.0).ok().and_then(|name| renamed(node, &name)) {
                    record.name.0 = Bytes::copy_from_slice(present.as_bytes());
                }
            }
            records.retain(|record| selection.has_name(&record.name.0));
            wait_for_ending_children(node, existing)
                .await
                .map_err(|reason| without_records(reason.into()))?;
            write_each(records, |record| restore_child(node, record, existing)).await
        }
        RecordScope::Names | RecordScope::Keys | RecordScope::Worker(..) => Err(without_records(
            Error::runtime_rejection(
                "names cannot be restored, because each belongs to the actor that registered it",
            )
            .into(),
        )),
    }
}

/// A job keeps the form that the program declares now. The backup's saved state is restored for a rollback.
fn is_set_of_previous_form(node: &Node, record: &ValueRecord) -> bool {
    let set = Name::new(&record.key.0).ok().and_then(|key| shards::Record::decode(&key, &record.value.0));
    set.is_some_and(|set| is_previous_form(node, &set.name, &set.spec.kind, true))
}

/// Returns the present name of a singleton that was renamed since the backup.
fn renamed(node: &Node, name: &Name) -> Option<Name> {
    node.names().table().later_names(name).pop()
}

/// Gives the schedules or the saved state of such a singleton the key of its present name.
fn follow_rename(node: &Node, record: &mut ValueRecord) {
    let Ok(key) = Name::new(&record.key.0) else { return };
    if let Some(previous) = Saved::decode(&key, &record.value.0)
        && let Some(name) = renamed(node, &previous.name)
    {
        record.key.0 = Bytes::copy_from_slice(saved::key_of(&name).as_bytes());
        record.value.0 = Saved::brought(name, previous.state).encode();
    } else if schedules::is_key(&key) {
        let declared = node.names().table().declarations(directory_of(&key));
        let previous =
            declared.iter().find(|it| it.renamed_to.is_some() && schedules::key_of(&it.name) == key);
        if let Some(name) = previous.and_then(|previous| renamed(node, &previous.name)) {
            record.key.0 = Bytes::copy_from_slice(schedules::key_of(&name).as_bytes());
        }
    }
}

/// Calls `write` for each record and counts the present values.
async fn write_each<T, F>(
    records: Vec<T>,
    write: impl Fn(T) -> F,
) -> Result<Restored, Box<(Restored, ErrorResponse)>>
where
    F: Future<Output = Result<(String, PresentValue, bool)>>,
{
    let mut done = Restored::default();
    let mut failed = None;

    let mut writes = stream::iter(records).map(write).buffer_unordered(CONCURRENCY);
    while let Some(written) = writes.next().await {
        match written {
            Ok((key, present, written)) => {
                done.written += u64::from(written);
                match present {
                    PresentValue::Nothing => {}
                    PresentValue::Same => done.same += 1,
                    PresentValue::Other => {
                        done.different += 1;
                        // The example is the smallest key, so it does not depend on the order in which the writes finish.
                        done.example = Some(done.example.take().map_or(key.clone(), |known| known.min(key)));
                    }
                }
            }
            Err(reason) => failed = failed.or(Some(reason)),
        }
    }

    match failed {
        Some(reason) => Err(Box::new((done, reason.into()))),
        None => Ok(done),
    }
}

/// Returns whether a record must be written.
const fn must_write(present: &PresentValue, existing: Existing) -> bool {
    match (existing, present) {
        (Existing::Count | Existing::Remove, _)
        | (_, PresentValue::Same)
        | (Existing::Keep, PresentValue::Other) => false,
        (Existing::Keep, PresentValue::Nothing)
        | (Existing::Replace, PresentValue::Nothing | PresentValue::Other) => true,
    }
}

async fn restore_config(
    node: &Node,
    record: ValueRecord,
    existing: Existing,
) -> Result<(String, PresentValue, bool)> {
    let text = |bytes: &[u8]| {
        String::from_utf8(bytes.to_vec())
            .map_err(|_| Error::runtime_rejection("keys and values of the configuration must be UTF-8 text"))
    };
    let key = text(&record.key.0)?;
    let value = text(&record.value.0)?;
    if existing == Existing::Remove {
        node.config_client().write(&key, ExpectedVersion::Anything, None).await?;
    }

    let present = match node.cluster_config().known_value(&key) {
        None => PresentValue::Nothing,
        Some(found) if found.json() == value => PresentValue::Same,
        Some(_) => PresentValue::Other,
    };

    let written = must_write(&present, existing);
    if written {
        serde_json::from_str::<serde::de::IgnoredAny>(&value).map_err(|err| {
            Error::runtime_rejection(format!("the value of {key} is not valid JSON: {err}"))
        })?;
        let json = Json::new(&value).map_err(tumen_actors::node::ConfigFailure::from)?;
        let expected =
            if existing == Existing::Keep { ExpectedVersion::Nothing } else { ExpectedVersion::Anything };
        node.config_client().write(&key, expected, Some(json)).await?;
    }
    Ok((key, present, written))
}

async fn restore_meta(
    node: &Node,
    record: ValueRecord,
    existing: Existing,
) -> Result<(String, PresentValue, bool)> {
    let key = Name::new(&record.key.0)?;
    let value = record.value.0;
    if existing == Existing::Remove {
        node.delete_meta(key.as_bytes()).await?;
    }

    // The rest of a saved state's record describes its writer.
    let content = |value: &Bytes| match Saved::decode(&key, value) {
        Some(Saved { state, .. }) => state.slice_ref(SavedValue::read(&state).value),
        None => value.clone(),
    };
    let present = match node.names().meta(&key) {
        None => PresentValue::Nothing,
        Some(found) if content(&found.value) == content(&value) => PresentValue::Same,
        Some(found) if shards::is_key(&key) => compare_sets(&key, &found.value, &value),
        // A singleton of the new cluster has begun a wait of its own.
        Some(_) if schedules::is_key(&key) => PresentValue::Nothing,
        // So has each job, whose record the nodes create when they start.
        Some(_) if jobs::is_key(&key) => PresentValue::Nothing,
        // A note only describes a state.
        Some(_) if Register::of(&key).is_some() => PresentValue::Nothing,
        Some(_) => PresentValue::Other,
    };
    let written = must_write(&present, existing);
    if written {
        node.names().put_meta(&key, value, node.config().call_deadline).await?;
    }
    Ok((text_of(key.as_bytes()), present, written))
}

/// A child that was terminated before the restore deletes its state, and those below it, only when it has stopped.
async fn wait_for_ending_children(node: &Node, existing: Existing) -> Result<()> {
    if existing == Existing::Count {
        return Ok(());
    }
    match node.names().trees().wait_for_all_ends(node.config().start_deadline).await? {
        None => Ok(()),
        Some(child) => Err(Error::NotRunning(format!(
            "the child {child} is still ending, and could delete restored state; these records were not written; repeat the \
             restore when it has ended").into())),
    }
}

/// Rejects a set whose saved states would reach shards that own other keys.
fn check_mapping(node: &Node, record: &ValueRecord) -> Result<()> {
    let restored =
        Name::new(&record.key.0).ok().and_then(|key| shards::Record::decode(&key, &record.value.0));
    let Some(shards::Record { name, mapping, .. }) = restored else { return Ok(()) };

    match node.shard_client().sets.mapping_of(&name) {
        Some(present) if present != mapping => Err(Error::invalid(format!(
            "the set of shards {name} has the mapping `{mapping}` in the backup and `{present}` here, so its saved state would \
             belong to other keys; restore into a cluster that declares the set with the backup's mapping"
        ))),
        _ => Ok(()),
    }
}

/// Only the count of a set is data. One that no command has changed gives way.
fn compare_sets(key: &Name, present: &[u8], restored: &[u8]) -> PresentValue {
    let counts = |value| shards::Record::decode(key, value).map(|it| (it.declared, it.wanted));
    match counts(present) {
        same if same == counts(restored) => PresentValue::Same,
        Some((declared, wanted)) if declared != wanted => PresentValue::Other,
        _ => PresentValue::Nothing,
    }
}

async fn restore_child(
    node: &Node,
    record: ChildRecord,
    existing: Existing,
) -> Result<(String, PresentValue, bool)> {
    let name = Name::new(&record.name.0)?;
    if existing == Existing::Remove {
        if node.name_client().child_info(&name).is_some() {
            remove_child(node, &name).await?;
        }
        return Ok((text_of(name.as_bytes()), PresentValue::Nothing, false));
    }

    let trees = node.names().trees();
    let link = record.link()?;
    let has_same_owner =
        || match (&link, node.names().table().tree_entry(&name).and_then(|it| it.record.link)) {
            (Some(link), Some(present)) => link.matches(&present),
            (link, present) => link.is_none() && present.is_none(),
        };

    let (spec, value) = record.spec();
    let known = node.names().child_kinds();
    if !known.contains(&spec.kind) {
        // Its saved state is restored all the same, and a renamed singleton inherits that.
        if node.runtime().program_names().has_retired(&name.to_string()) {
            return Ok((text_of(name.as_bytes()), PresentValue::Same, false));
        }
        // This check also applies if records are only counted, so that the problem is found before anything is written.
        return Err(NameFailure::NoSuchKind { kind: spec.kind, known }.into());
    }

    // A paused singleton starts once its pause is over, which may be at the end of this restore.
    if is_previous_form(node, &name, &spec.kind, false) || Paused::read(node.names().table(), &name).is_some()
    {
        return Ok((text_of(name.as_bytes()), PresentValue::Same, false));
    }

    // A builder decides the arguments of its singleton.
    let is_declared = node.names().table().declaration(&name).is_some();
    let present = match node.name_client().child_info(&name) {
        Some(found) if is_same_child(&found.spec, &spec) && has_same_owner() => PresentValue::Same,
        Some(found) if is_declared && found.spec.kind == spec.kind && has_same_owner() => PresentValue::Same,
        Some(_) => PresentValue::Other,
        None if node.known_holder(name.as_bytes()).is_some() => PresentValue::Other,
        None => PresentValue::Nothing,
    };

    let written = must_write(&present, existing);
    if written && matches!(present, PresentValue::Other) && node.name_client().child_info(&name).is_some() {
        if has_same_owner() && node.names().table().has_state(&name) {
            node.names().respecify(&name, &spec, node.config().start_deadline).await?;
        } else {
            terminate_keeping_state(node, &name).await?;
        }
    }

    // A child that stays needs its link again, because the restore may replace its owner.
    let stays = matches!(present, PresentValue::Same) && existing != Existing::Count;
    let started = match link {
        Some(link) if written || stays => {
            let wanted = WantedChild { name: name.clone(), spec, value };
            let restored = trees.restore(&wanted, link, node.config().start_deadline).await;
            restored.map_err(|failure| node.name_client().explain_start(&name, tree_error(failure)))
        }
        None if written => node.name_client().start(&name, spec, value).await.map(drop),
        _ => Ok(()),
    };
    match started {
        // The nodes with the child's labels may join after the restore.
        Ok(()) | Err(Error::ChildWaits(_)) => Ok((text_of(name.as_bytes()), present, written)),
        Err(error) => Err(error),
    }
}

/// Terminates a child that is not in the backup. Its parent restarts, because only the parent's `start` knows whether
/// it needs the child.
async fn remove_child(node: &Node, name: &Name) -> Result<()> {
    // The owner goes first: a repeated restore no longer finds the child.
    if let Some(link) = node.names().table().tree_entry(name).and_then(|it| it.record.link) {
        node.names().relocate(&link.owner, node.config().call_deadline).await?;
    }
    terminate(node, name).await
}

/// Unlike an operator, a restore also terminates a declared singleton. That starts again after the restore.
async fn terminate(node: &Node, name: &Name) -> Result<()> {
    node.names().terminate(name, node.config().call_deadline).await.explained(node.runtime())
}

/// The child's saved state and schedules are those of the backup already.
async fn terminate_keeping_state(node: &Node, name: &Name) -> Result<()> {
    let keys = [saved::key_of(name), schedules::key_of(name)];
    let restored = keys.map(|key| Some((node.names().meta(&key)?.value, key)));
    terminate(node, name).await?;
    for record in restored {
        let Some((value, key)) = record else { continue };
        node.names().put_meta(&key, value, node.config().call_deadline).await?;
    }
    Ok(())
}
