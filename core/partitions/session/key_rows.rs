//! Idempotency keys as rows of the replica's table. A key's row is in one log entry with the changes of its request.
//!
//! ```text
//!  `y` · digest of the key    time (u64) · fingerprint (u64) · 0, or 1 and the note · nothing, or position and reply
//!  `m` · "time"               time (u64)
//! ```
//!
//! From the cluster version 0.3.0 on, the 1 may be a 2. The key's [`KeyHistory`] then follows the note, as tagged fields.
//!
//! One more byte follows the reply of a call that deleted its entity, and [tagged fields](crate::fields) follow the empty reply
//! to a sent message. A node that doesn't know them ignores them.
//!
//! The time is that of [`KeyClock`], so neither a wall clock nor a failover makes a key expire early.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use super::erasure::REPLY_ERASED;
use super::keys::{FirstUse, KeyHistory, KeyNote, derived_key};
use super::stored_reply::StoredReply;
use super::{RecordedResult, RequestVerdict};
use crate::fields::{self, Field, FieldError, Unknown};
use crate::partitions::entry::encoding::{put_position, put_reply, read_position, read_reply};
use crate::partitions::failure::{Cause, Failure};
use crate::partitions::identity::{Fingerprint, KeyDigest, Keyed, LogPosition};
use crate::partitions::request::{CallError, Reply};
use crate::table::Row;
use crate::table::attempts::FailedAttempts;
use crate::time::{MonotonicTime, UnixMillis};

const KEY: u8 = b'y';
/// Tag of the id of the message that the key's request has stored. Tag 1 would be mistaken for the byte that marks a
/// deletion.
const MESSAGE: Field = Field::optional(2);
/// Set in a time that the clock has not reached yet. Only a cluster of 0.2.0 has such keys.
const DATED_FORWARD: u64 = 1 << 63;
/// Set in the time of a [lasting key](super::nested) whose call has changed nothing.
const UNCHANGED: u64 = 1 << 62;
const MARKS: u64 = DATED_FORWARD | UNCHANGED;
/// The time of a key that stays until it is released.
const KEPT_TIME: u64 = DATED_FORWARD | 1 << 61;
/// Precedes a note.
const WITH_NOTE: u8 = 1;
/// Precedes a note and a history.
const WITH_HISTORY: u8 = 2;
const FIRST_USE: Field = Field::optional(1);
const ATTEMPTS: Field = Field::optional(2);
const IS_KEPT: Field = Field::optional(3);
/// Length of the time in a row.
const TIME_LEN: usize = 8;
/// Length of the time and the fingerprint in a row.
const NOTE_AT: usize = 16;
/// Key of the row with the newest time of the [`KeyClock`].
pub const CLOCK: &[u8] = b"mtime";
/// Longest time between two rows of the clock while there are keys. A failover extends the retention of keys by at most
/// this time.
const CLOCK_EVERY_MAX: Duration = Duration::from_secs(60);

/// The rows at the end of the log.
pub trait KeyRows {
    /// The row with this key.
    fn get(&self, key: &[u8]) -> Option<Row>;

    /// Returns whether a new key may be stored.
    fn has_capacity(&self) -> bool;
}

/// The record of one key.
pub(super) struct KeyRow {
    /// See [`is_unchanged`].
    is_unchanged: bool,
    fingerprint: Fingerprint,
    note: Option<KeyNote>,
    result: RecordedResult,
}

impl KeyRow {
    /// Returns the row of a request, for the entry at this position. `reply` is `None` for a step.
    pub(super) fn encode(
        time: u64,
        keyed: &Keyed,
        note: Option<&KeyNote>,
        at: LogPosition,
        reply: Option<&Reply>,
    ) -> Row {
        let mut value = BytesMut::with_capacity(128);
        value.put_u64_le(time);
        value.put_u64_le(keyed.fingerprint.0);
        put_note(note, &mut value);
        if let Some(reply) = reply {
            put_position(&mut value, at);
            put_reply(&mut value, reply);
            if let Some(id) = note.and_then(|note| note.message) {
                MESSAGE.put(&id.to_le_bytes(), &mut value);
                Unknown::NONE.end_list(&mut value);
            }
        }
        Row::put(&row_key(keyed.key), &[&value])
    }

    /// Finds the record of a key. A row that can't be read leaves its request in doubt.
    pub(super) fn find(rows: &impl KeyRows, key: KeyDigest) -> Option<Self> {
        let row = rows.get(&row_key(key))?;
        let in_doubt = Self {
            is_unchanged: false,
            fingerprint: Fingerprint(0),
            note: None,
            result: RecordedResult::InDoubt,
        };
        Some(Self::decode(Bytes::copy_from_slice(row.value())).unwrap_or(in_doubt))
    }

    fn decode(mut value: Bytes) -> Option<Self> {
        let is_unchanged = value.try_get_u64_le().ok()? & UNCHANGED != 0;
        let fingerprint = Fingerprint(value.try_get_u64_le().ok()?);
        let note = take_note(&mut value).ok()?;
        let result = if value.is_empty() {
            RecordedResult::InDoubt
        } else {
            let at = read_position(&mut value).ok()?;
            RecordedResult::Replied { at, reply: StoredReply::copy_of(&read_reply(&mut value).ok()?) }
        };
        Some(Self { is_unchanged, fingerprint, note, result })
    }

    /// The failed attempts of its request, if the key is open.
    fn attempts(&self) -> Option<&FailedAttempts> {
        self.note.as_ref()?.history.attempts.as_ref()
    }

    fn has_effect(&self) -> bool {
        !self.is_unchanged && self.attempts().is_none_or(|attempts| !attempts.calls.is_empty())
    }

    /// Returns whether a request with other content may take over this key of its owner, because the first one has had no effect.
    pub(super) fn yields_to(&self, request: &Keyed, note: &KeyNote) -> bool {
        let is_other = |own: &KeyNote| own.owner == note.owner && !own.has_content_of(note);
        !self.has_effect()
            && self.fingerprint != request.fingerprint
            && self.note.as_ref().is_some_and(is_other)
    }

    pub(super) fn into_history(self) -> KeyHistory {
        self.note.map(|note| note.history).unwrap_or_default()
    }

    pub(super) fn first_use(self) -> FirstUse {
        match self.note {
            Some(note) => FirstUse::Noted(self.fingerprint, note),
            None => FirstUse::WithoutNote(self.fingerprint),
        }
    }

    pub(super) fn verdict(&self, keyed: &Keyed, commit_position: LogPosition) -> RequestVerdict {
        if self.fingerprint != keyed.fingerprint {
            RequestVerdict::KeyReused
        } else if self.attempts().is_some() {
            RequestVerdict::Run
        } else {
            self.result.verdict(commit_position)
        }
    }
}

fn put_note(note: Option<&KeyNote>, into: &mut BytesMut) {
    let Some(note) = note else { return into.put_u8(0) };
    let has_history = note.history != KeyHistory::default();
    into.put_u8(if has_history { WITH_HISTORY } else { WITH_NOTE });
    note.encode_into(into);
    if !has_history {
        return;
    }

    let KeyHistory { first_use, attempts, is_kept } = &note.history;
    if let Some(time) = first_use {
        FIRST_USE.put_number(time.0, into);
    }
    if let Some(attempts) = attempts {
        ATTEMPTS.put(&attempts.encode(), into);
    }
    if *is_kept {
        IS_KEPT.put(&[], into);
    }
    Unknown::NONE.end_list(into);
}

/// Takes what [`put_note`] wrote from the front of `bytes`.
fn take_note(bytes: &mut Bytes) -> Result<Option<KeyNote>, FieldError> {
    let form = bytes.try_get_u8().map_err(|_| FieldError::Malformed)?;
    if form == 0 {
        return Ok(None);
    }

    let mut note = KeyNote::decode(bytes).ok_or(FieldError::Malformed)?;
    if form == WITH_HISTORY {
        let mut rest = &bytes[..];
        let ([first_use, attempts, is_kept], _) = fields::read(&mut rest, [FIRST_USE, ATTEMPTS, IS_KEPT])?;
        note.history = KeyHistory {
            first_use: first_use.map(fields::number).transpose()?.map(UnixMillis),
            attempts: attempts.map(FailedAttempts::decode),
            is_kept: is_kept.is_some(),
        };
        bytes.advance(bytes.len() - rest.len());
    }
    Ok(Some(note))
}

/// Returns the note in a row, and the bytes that follow it.
fn split_at_note(row: &Row) -> Option<(KeyNote, Bytes)> {
    let mut rest = Bytes::copy_from_slice(row.value().get(NOTE_AT..)?);
    Some((take_note(&mut rest).ok()??, rest))
}

/// Returns a row with another note. `start` has its time and its fingerprint.
fn join_at_note(row: &Row, start: &[u8], note: &KeyNote, rest: &[u8]) -> Row {
    let mut encoded = BytesMut::new();
    put_note(Some(note), &mut encoded);
    Row::put(row.key(), &[start, &encoded, rest])
}

/// Returns the failed attempts in the row of a lasting key, unless its call has had no effect.
pub fn attempts_if_effective(row: &Row) -> Option<FailedAttempts> {
    match KeyRow::decode(Bytes::copy_from_slice(row.value())) {
        Some(key) if !key.has_effect() => None,
        key => Some(key.and_then(|key| key.into_history().attempts).unwrap_or_default()),
    }
}

/// Returns the row with which a key stays until it is released, unless this row does that.
pub fn keep_until_released(row: &Row) -> Option<Row> {
    let (mut note, rest) = split_at_note(row).filter(|(note, _)| !note.history.is_kept)?;
    note.history.is_kept = true;
    let start = [&KEPT_TIME.to_le_bytes(), &row.value()[TIME_LEN..NOTE_AT]].concat();
    Some(join_at_note(row, &start, &note, &rest))
}

/// Returns the row that lets a key's request run again after a restore. It keeps the time of the key's first use, if it has one.
pub fn roll_back(row: &Row) -> Row {
    let Some((mut note, _)) = split_at_note(row).filter(|(note, _)| note.history.first_use.is_some()) else {
        return Row::deletion(row.key());
    };
    note.history.attempts.get_or_insert_default();
    join_at_note(row, &row.value()[..NOTE_AT], &note, &[])
}

/// Returns whether this is the row of an [open](KeyHistory::attempts) key.
pub fn is_open(row: &Row) -> bool {
    split_at_note(row).is_some_and(|(note, _)| note.history.attempts.is_some())
}

/// The reply in the row of an idempotency key, if it may contain users' data.
#[derive(Debug)]
pub struct ErasableReply<'a> {
    row: &'a Row,
    /// The reply's offset in the row's value.
    start: usize,
    is_rejection: bool,
    /// The [owner](super::keys::owner_of) of the key, if it has a note.
    pub owner: Option<u64>,
    /// Position of the log entry that wrote the row.
    pub at: LogPosition,
    /// True if the call has deleted the key's owner.
    pub is_of_deletion: bool,
}

impl<'a> ErasableReply<'a> {
    /// `None`: the row has no reply, an erased one, or one of a single byte such as `()`.
    pub fn of(row: &'a Row) -> Option<Self> {
        time_of_key(row)?;
        let mut value = Bytes::from_owner(row.clone()).slice_ref(row.value().get(NOTE_AT..)?);
        let owner = take_note(&mut value).ok()?.map(|note| note.owner);
        let at = read_position(&mut value).ok()?;

        let start = row.value().len() - value.len();
        let is_rejection = match read_reply(&mut value).ok()? {
            Ok(reply) if reply.len() > 1 => false,
            Err(CallError::WorkerFailed(reason)) if reason.cause != Cause::ReplyErased => false,
            Err(CallError::Rejected(reason)) if reason.cause != Cause::ReplyErased => !reason.maybe_changed,
            _ => return None,
        };
        Some(Self { row, start, is_rejection, owner, at, is_of_deletion: !value.is_empty() })
    }

    /// Returns the row with an error in place of the reply. It expires at the same time.
    pub fn erase(&self) -> Row {
        let reason = Failure::new(Cause::ReplyErased, REPLY_ERASED);
        let error =
            if self.is_rejection { CallError::Rejected(reason) } else { CallError::WorkerFailed(reason) };
        let mut reply = BytesMut::new();
        put_reply(&mut reply, &Err(error));
        Row::put(self.row.key(), &[&self.row.value()[..self.start], &reply[..]])
    }
}

/// An idempotency key as it is stored in a backup, independent of its partition's clock and log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedKey {
    /// The digest under which it was stored.
    pub digest: u128,
    /// Time since its first use, in milliseconds.
    pub age_ms: u64,
    /// The value of its row, without the time.
    pub record: Bytes,
}

impl CopiedKey {
    /// Copies a row, when the clock of its partition shows `now`. `None`: it is not the row of a key.
    pub fn of(row: &Row, now: u64) -> Option<Self> {
        let age_ms = now.saturating_sub(time_of_key(row)?);
        let digest = u128::from_be_bytes(row.key()[1..].try_into().ok()?);
        Some(Self { digest, age_ms, record: Bytes::copy_from_slice(&row.value()[TIME_LEN..]) })
    }

    /// Its [owner](super::keys::owner_of), if it has a note.
    pub fn owner(&self) -> Option<u64> {
        owner_in(self.record.get(NOTE_AT - TIME_LEN..)?)
    }

    /// Identity of the message that its request has stored, if it records one.
    pub fn message(&self) -> Option<u128> {
        let mut rest = Bytes::copy_from_slice(self.record.get(NOTE_AT - TIME_LEN..)?);
        take_note(&mut rest).ok()??;
        read_position(&mut rest).ok()?;
        drop(read_reply(&mut rest).ok()?);
        let ([id], _) = fields::read(&mut &rest[..], [MESSAGE]).ok()?;
        Some(u128::from_le_bytes(id?.try_into().ok()?))
    }

    /// Returns the key's row for the entry at the position `at`, when the clock shows `now`. `None` if the key is
    /// damaged.
    ///
    /// Two owners may have used the same key in two partitions that the restore has merged. The second owner then gets
    /// the row that it would have got in this partition. For that, `owner_of` returns the owner of an existing row.
    pub fn to_row(&self, now: u64, at: LogPosition, owner_of: impl Fn(&[u8]) -> Option<u64>) -> Option<Row> {
        let mut rest = self.record.clone();
        rest.try_get_u64_le().ok()?;
        let is_kept = take_note(&mut rest).ok()?.is_some_and(|note| note.history.is_kept);

        let mut value = BytesMut::with_capacity(TIME_LEN + self.record.len());
        value.put_u64_le(if is_kept { KEPT_TIME } else { now.saturating_sub(self.age_ms) });
        value.put_slice(&self.record[..self.record.len() - rest.len()]);
        if !rest.is_empty() {
            // A retry waits until the stored position is committed, which may never happen to a position from another
            // log.
            read_position(&mut rest).ok()?;
            drop(read_reply(&mut rest.clone()).ok()?);
            put_position(&mut value, at);
            value.put_slice(&rest);
        }

        let mut digest = KeyDigest(self.digest);
        if let Some(owner) = self.owner()
            && owner_of(&row_key(digest)).is_some_and(|present| present != owner)
        {
            digest = derived_key(digest, &owner.to_le_bytes());
        }
        Some(Row::put(&row_key(digest), &[&value]))
    }
}

/// The owner of the key in a row, if it has a note.
pub fn owner_of_row(row: &Row) -> Option<u64> {
    owner_in(row.value().get(NOTE_AT..)?)
}

/// [`CopiedKey::message`] of the key in a row.
pub fn message_of_row(row: &Row) -> Option<u128> {
    CopiedKey::of(row, 0)?.message()
}

fn owner_in(note: &[u8]) -> Option<u64> {
    let [WITH_NOTE | WITH_HISTORY, note @ ..] = note else { return None };
    note.first_chunk().copied().map(u64::from_le_bytes)
}

/// Returns whether this is the row of one of this owner's keys, without decoding it.
pub fn has_owner(row: &Row, owner: u64) -> bool {
    owner_of_row(row) == Some(owner)
}

/// Returns whether a key's row says that its call has changed nothing. Only that of a lasting key can.
pub fn is_unchanged(row: &Row) -> bool {
    row.value().try_get_u64_le().is_ok_and(|time| time & UNCHANGED != 0)
}

/// Marks a row with a reply as that of a call which deleted its entity.
pub fn mark_deletion(row: &Row) -> Row {
    Row::put(row.key(), &[row.value(), &[1]])
}

/// Returns the key of the row for an idempotency key.
pub fn row_key(key: KeyDigest) -> [u8; 17] {
    let mut bytes = [KEY; 17];
    bytes[1..].copy_from_slice(&key.0.to_be_bytes());
    bytes
}

/// Returns the time to store for a key that is used at `now`. Keys expire in the order of their times, so one that is needed for
/// less or more than `retention` is dated back or forward.
pub(super) fn date(now: u64, note: Option<&KeyNote>, retention: Duration) -> u64 {
    let Some(KeyNote { lifetime: Some(lifetime), is_unchanged, .. }) = note else { return now };
    let time = match lifetime.checked_sub(retention) {
        Some(more) => now.saturating_add(millis(more)) | DATED_FORWARD,
        None => now.saturating_sub(millis(retention.saturating_sub(*lifetime))),
    };
    if *is_unchanged { time | UNCHANGED } else { time }
}

/// The time from which the retention of an idempotency key counts. `None`: it is another row.
pub fn time_of_key(row: &Row) -> Option<u64> {
    let time = row.value().try_get_u64_le().ok().filter(|_| row.key().first() == Some(&KEY))?;
    Some(time & !MARKS)
}

/// A time that the [`KeyClock`] has reached, by the row of a key or of the clock. It is 0 for any other row.
pub fn clock_time_in(row: &Row) -> u64 {
    let has_time = row.key() == CLOCK || row.key().first() == Some(&KEY);
    row.value().try_get_u64_le().ok().filter(|time| has_time && time & MARKS == 0).unwrap_or(0)
}

/// The total time for which the primaries of a partition have served, in milliseconds. Each primary continues from the
/// newest time in the table, so the clock may be slow but is never fast.
#[derive(Clone, Copy, Debug)]
pub struct KeyClock {
    /// A monotonic time on this primary, and the clock's value at that time.
    start: Option<Start>,
    time: u64,
    /// The newest time in the log.
    logged: u64,
}

/// The clock's time when its primary first read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Start {
    at: MonotonicTime,
    time: u64,
}

impl KeyClock {
    /// Continues from the newest time in the log.
    pub const fn after(logged: u64) -> Self {
        Self { start: None, time: logged, logged }
    }

    /// The primary's clock shows `now`.
    pub fn handle_time(&mut self, now: MonotonicTime) {
        let start = *self.start.get_or_insert(Start { at: now, time: self.time });
        self.time = self.time.max(start.time.saturating_add(millis(now.since(start.at))));
    }

    /// Advances the clock, so that keys can be inserted with an age of up to `retention`. That would age existing keys,
    /// so there must be none.
    pub fn make_room_for(&mut self, retention: Duration) {
        if self.time < millis(retention) {
            self.time = millis(retention);
            self.start = None;
        }
    }

    /// The present time.
    pub const fn time(&self) -> u64 {
        self.time
    }

    /// Keys that were written before this time have expired.
    pub fn expired_before(&self, retention: Duration) -> u64 {
        self.time.saturating_sub(millis(retention))
    }

    /// Returns the row that tells the next primary the time, if one is due.
    pub fn take_due_row(&mut self, retention: Duration) -> Option<Row> {
        (self.time - self.logged >= millis(CLOCK_EVERY_MAX.min(retention / 16))).then(|| self.take_row())
    }

    /// Returns the row that tells the next primary the time, even if it isn't due.
    pub fn take_row(&mut self) -> Row {
        self.logged = self.time;
        Row::put(CLOCK, &[&self.time.to_le_bytes()])
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
