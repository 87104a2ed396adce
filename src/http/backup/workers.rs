//! Checks and writes the data of workers in a backup.

use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use tumen_actors::calls::StateMachine;
use tumen_actors::replication::offline::load_worker;
use tumen_actors::task;
use tumen_core::Kind;
use tumen_core::encoding::Encoding;
use tumen_core::entities::WORKER_KIND;
use tumen_core::entities::backup::ExportPart;
use tumen_core::entities::backup::one_entity::{InBackup, Step};
use tumen_core::partitions::entry::{Change, KindId};
use tumen_core::table::Payload;

use super::records::PartRecord;
use super::restoring::parse_records;
use super::selection::Selection;
use crate::error::{Error, Result};
use crate::http::requests::error_response::ErrorResponse;
use crate::message::backup::{Part, Parts, ReadParts, UNKNOWN_FIELDS, decode_backup, encode_backup, read_id};
use crate::node::Node;
use crate::node::backup::restorer::Restorer;

/// Approximate number of bytes of a salvaged state that are written at a time.
const PAGE_LEN: u32 = 1 << 20;

/// The destination of one kind's data. Its methods return the number of written parts.
pub(super) struct Target<'a> {
    pub(super) node: &'a Node,
    pub(super) kind: Kind,
    pub(super) selection: Selection,
    /// `true`: it only checks that this program can read the data.
    pub(super) is_check: bool,
    /// `true`: the idempotency keys of all that it replaces are deleted.
    pub(super) forgets_keys: bool,
    /// `true`: workers are restored without the data that this program doesn't know.
    pub(super) drops_unknown_fields: bool,
}

impl Target<'_> {
    /// Writes records, and replaces present values.
    pub(super) async fn write_records(&self, lines: &[u8]) -> Result<u64, ErrorResponse> {
        let part = |PartRecord { key, change }| Part { key: key.0, change: change.0 };
        Ok(self.write(parse_records(lines)?.into_iter().map(part).collect()).await?)
    }

    /// Writes a salvaged state. Only the application's code can divide it into parts.
    pub(super) async fn write_state(&self, stored: Bytes) -> Result<u64> {
        let mut state = self.new_state()?;
        let loading = task::spawn_blocking_io(move || load_worker(stored, &mut *state).map(|()| state));
        let loaded = loading.await.map_err(|panicked| self.unreadable(panicked))?;
        let state = loaded.map_err(|err| self.unreadable(err))?;
        let mut written = 0;
        let mut next = Some(Bytes::new());
        while let Some(after) = next {
            let request = ReadParts { after, len_max: PAGE_LEN, accepts_gaps: false, place: None };
            let reply = state
                .query(read_id(self.kind.as_str()), encode_backup(&request).map_err(Error::rejected)?)?;
            let Parts { parts, more, .. } = decode_backup(&reply).map_err(Error::rejected)?;
            next = if more { parts.last().map(|part| part.key.clone()) } else { None };
            written += self.write(parts).await?;
            tokio::task::yield_now().await;
        }
        Ok(written)
    }

    async fn write(&self, parts: Vec<Part>) -> Result<u64> {
        let mut selected = Vec::with_capacity(parts.len());
        for part in parts {
            if self.selection.has(self.node.backups().partition_of_part(&self.kind, &part)?) {
                selected.push(part);
            }
        }
        if self.is_check {
            return self.check(selected).map(|()| 0);
        }

        let written = selected.len() as u64;
        let backups = self.node.backups();
        let is_running = self.node.partition_client().check_not_restoring().is_ok();
        if self.forgets_keys && is_running && self.kind.as_str() == WORKER_KIND {
            return self.replace_running_entities(&selected).await.map(|()| written);
        }

        backups.write_parts(&self.kind, selected.clone(), self.drops_unknown_fields).await?;
        // The write has waited for handlers that began before the pause, so their keys are stored by now.
        if self.forgets_keys {
            backups.forget_keys(&self.kind, &selected).await?;
        }
        Ok(written)
    }

    /// Replaces each entity and deletes its keys in one step, because its handlers may run concurrently.
    async fn replace_running_entities(&self, parts: &[Part]) -> Result<()> {
        for own in parts.chunk_by(|one, next| one.key == next.key) {
            let backup = InBackup::of(&String::from_utf8_lossy(&own[0].key), &[], false);
            let restorer = Restorer { partitions: self.node.partition_client().clone(), backup };

            let keys =
                matches!(ExportPart::decode(&own[0].change), Some(ExportPart::Record(_))).then(Vec::new);
            let parts = own.iter().map(|part| part.change.clone()).collect();
            restorer.write(Step::Replace { hold: None, parts, keys }).await?;
        }
        Ok(())
    }

    /// Applies the parts to a state that is then dropped.
    fn check(&self, parts: Vec<Part>) -> Result<()> {
        if self.kind.as_str() == WORKER_KIND {
            return parts.iter().try_for_each(|part| self.check_entity(&part.change));
        }
        let change = |part: Part| Change {
            kind: KindId::Name(self.kind.clone()),
            encoding: Encoding::Named,
            payload: Payload::Encoded(part.change),
        };
        let changes: Vec<Change> = parts.into_iter().map(change).collect();
        let mut state = self.new_state()?;
        let applied = catch_unwind(AssertUnwindSafe(|| state.apply_all(&changes)));
        applied.map_err(|_| self.unreadable("applying it panicked"))?.map_err(|err| self.unreadable(err))?;
        if !self.drops_unknown_fields && self.has_unknown_fields(&*state) {
            return Err(self.unreadable(UNKNOWN_FIELDS));
        }
        Ok(())
    }

    /// Returns whether a backup of this state would be incomplete, because the program doesn't know all of its data.
    fn has_unknown_fields(&self, state: &dyn StateMachine) -> bool {
        let first_page = || {
            let request = encode_backup(&ReadParts {
                after: Bytes::new(),
                len_max: 0,
                accepts_gaps: true,
                place: None,
            })
            .ok()?;
            decode_backup::<Parts>(&state.query(read_id(self.kind.as_str()), request).ok()?).ok()
        };
        // `Backup::parts` may fail on a fragment of a state. The primary checks each change again.
        catch_unwind(AssertUnwindSafe(first_page)).ok().flatten().is_some_and(|page| !page.missing.is_empty())
    }

    /// Reads the state of an entity. If this program doesn't have the kind, the state is only stored, and waits for a
    /// deploy.
    fn check_entity(&self, part: &[u8]) -> Result<()> {
        let Some(ExportPart::Record(record)) = ExportPart::decode(part) else { return Ok(()) };
        let checked = catch_unwind(AssertUnwindSafe(|| self.node.entity_kinds().check(&record)));
        checked.unwrap_or_else(|_| Err("reading it panicked".to_owned())).map_err(|err| {
            Error::rejected(format!("this program cannot read the entity {:?}: {err}", record.id()))
        })
    }

    fn new_state(&self) -> Result<Box<dyn StateMachine>> {
        let state = self.node.runtime().router().detached_state(&self.kind);
        state.ok_or_else(|| self.unreadable("the kind is not replicated"))
    }

    fn unreadable(&self, reason: impl std::fmt::Display) -> Error {
        Error::rejected(format!("this program cannot read the backup of {}: {reason}", self.kind))
    }
}
