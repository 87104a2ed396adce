//! Backs up a replicated worker that doesn't implement [`Backup`](super::Backup). tumen can't split its state by key, so
//! each partition's serialised state returns to the partition with the same keys.
//!
//! ```text
//!  state ─ serialise ─▶ pieces ─▶ files ─▶ the log of the same partition ─▶ each replica collects them, and reads the state
//! ```
//!
//! A state may be larger than a log entry, and a restore sends its pieces in any order and possibly twice. So each piece
//! is a change of its own, and a state snapshot includes the pieces of a state that is still incomplete.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use tumen_actors::calls::MachineError;
use tumen_actors::calls::state_machine::{Completeness, StateFormat, StoredState};
use tumen_core::encoding::Encoding;
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::wire::stable_hash;

use super::any_state::AnyState;
use super::context::Context;
use super::replicated::Replicated;
use super::state_machine::read_worker;
use super::unknown::UnknownData;
use crate::error::{Error, Result};
use crate::message::backup::{Part, Parts, ReadParts, decode_backup, encode_backup};
use crate::message::pieces::MARK;
use crate::stored_state::rewriting::Unknown;

/// Length of the part of a state that one piece contains, in bytes.
const PIECE_LEN: usize = 128 << 10;
/// Number of pieces that a rewrite puts into one log entry.
const PIECES_IN_ENTRY: usize = 32;

/// Identifies a serialised state. Each of its pieces repeats this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Header {
    hash: u64,
    len: u64,
    format: Option<StateFormat>,
}

struct Piece {
    header: Header,
    offset: u64,
    bytes: Bytes,
}

/// The pieces of the states that one worker is writing to a backup, or reading from one.
pub(super) struct Pieces {
    /// Kept between two pages, so that a large state is serialised only once.
    outgoing: Mutex<Option<Box<(Header, Bytes)>>>,
    /// If a retry repeats some pieces of a complete state, they stay here without effect until the next restore.
    incoming: Option<Box<Incoming>>,
}

#[derive(Clone)]
struct Incoming {
    header: Header,
    /// The encoded pieces, by offset.
    pieces: BTreeMap<u64, Bytes>,
    received: u64,
}

/// Responds to [`ReadParts`]. A state that equals the default has no parts.
pub(super) fn read_pieces<W: Replicated>(worker: &W, unknown: &UnknownData, body: &[u8]) -> Reply {
    let page = decode_backup(body).map_err(|err| err.to_string());
    let page = page.and_then(|request| page_of(worker, unknown, &request, &|| is_default(worker)));
    page.and_then(|page| encode_backup(&page).map_err(|err| err.to_string()))
        .map_err(|err| CallError::Rejected(format!("{} cannot be backed up: {err}", W::KIND).into()))
}

fn is_default<W: Replicated>(worker: &W) -> bool {
    AnyState::hash(worker).is_ok_and(|own| AnyState::hash(&W::default()).ok() == Some(own))
}

fn page_of(
    worker: &dyn AnyState,
    unknown: &UnknownData,
    ReadParts { after, len_max, place, .. }: &ReadParts,
    is_default: &dyn Fn() -> bool,
) -> Result<Parts, String> {
    let mut page = Parts::default();
    page.missing.extend(unknown.check_complete().err().map(|data| data.to_string()));
    if after.is_empty() && unknown.is_empty() && is_default() {
        return Ok(page);
    }
    let place =
        place.as_ref().ok_or("its partition is unknown here, so it must implement tumen::worker::Backup")?;

    let mut outgoing = unknown.pieces.outgoing.lock();
    let (header, state) = match outgoing.take().filter(|_| !after.is_empty()) {
        Some(kept) => *kept,
        None => serialise(worker)?,
    };
    let prefix = format!("{place}/{:016x}/", header.hash);
    let mut offset = 0;
    if !after.is_empty() {
        let last =
            after.strip_prefix(prefix.as_bytes()).and_then(|last| str::from_utf8(last).ok()?.parse().ok());
        let last: usize = last.ok_or("its state has changed while it was read; run the backup again")?;
        offset = last.saturating_add(PIECE_LEN).min(state.len());
    }

    loop {
        let end = state.len().min(offset + PIECE_LEN);
        let piece = Piece { header, offset: offset as u64, bytes: state.slice(offset..end) };
        page.parts.push(Part { key: format!("{prefix}{offset:010}").into(), change: piece.encode() });
        offset = end;
        page.more = offset < state.len();
        if !page.more || (page.parts.len() + 1) * PIECE_LEN > *len_max as usize {
            break;
        }
    }
    // A request for no bytes only checks whether there is a state.
    if page.more && *len_max > 0 {
        *outgoing = Some(Box::new((header, state)));
    }
    Ok(page)
}

fn serialise(worker: &dyn AnyState) -> Result<(Header, Bytes), String> {
    let StoredState { format, bytes } = worker.write_checked_state().map_err(|err| err.to_string())?;
    Ok((Header { hash: stable_hash(&bytes), len: bytes.len() as u64, format }, bytes))
}

/// On the primary: applies and logs a piece. A state that this program can't read never becomes complete in the log.
pub(super) fn commit_piece<W: Replicated>(worker: &mut W, cx: &mut Context<W>, piece: Bytes) -> Result<()> {
    if let Some(state) = log_piece(cx, piece)? {
        *worker = state;
        cx.outside_changes.handle_applied(worker);
    }
    Ok(())
}

/// Returns the state that the other replicas take, if the piece completes it.
fn log_piece<W: Replicated>(cx: &mut Context<W>, piece: Bytes) -> Result<Option<W>> {
    cx.check_capacity()?;
    let unreadable =
        |err| Error::rejected(format!("this program cannot read the backup of {}: {err}", W::KIND));
    let mut pieces = cx.unknown.pieces.clone();
    let read = pieces.add::<W>(piece.clone()).map_err(unreadable)?;

    let changes = cx.changes.as_mut().ok_or_else(|| Error::rejected("the worker is not replicated"))?;
    changes.commit_in(Encoding::Named, piece, || ()).map_err(Error::rejected)?;
    let state = read.map(|(state, unknown, _)| {
        cx.unknown = unknown;
        state
    });
    cx.unknown.pieces = pieces;
    Ok(state)
}

/// On the primary: logs the whole state as this program writes it, so that every replica drops all other data.
pub(super) async fn rewrite<W: Replicated>(
    worker: &mut W,
    cx: &mut Context<W>,
    unknown: Unknown,
) -> Result<()> {
    if unknown == Unknown::Keep {
        let complete = cx.unknown.check_complete();
        complete.map_err(|data| Error::rejected(format!("the state has {data}")))?;
    }
    // Otherwise a kind without data would get some.
    if cx.unknown.is_empty() && is_default(worker) {
        return Ok(());
    }

    // One handler logs all pieces, because the complete state undoes any change between them. The primary keeps its instance,
    // which may have fields that aren't stored.
    let (header, state) = serialise(worker).map_err(Error::rejected)?;
    for (nth, offset) in (1..).zip((0..state.len()).step_by(PIECE_LEN)) {
        let bytes = state.slice(offset..state.len().min(offset + PIECE_LEN));
        log_piece(cx, Piece { header, offset: offset as u64, bytes }.encode())?;
        if nth % PIECES_IN_ENTRY == 0 {
            cx.durable().await?;
        }
    }
    Ok(())
}

impl Pieces {
    pub(super) const fn new() -> Self {
        Self { outgoing: Mutex::new(None), incoming: None }
    }

    /// Adds a piece. Returns the worker if its state is now complete.
    pub(super) fn add<W: Replicated>(
        &mut self,
        encoded: Bytes,
    ) -> Result<Option<(W, UnknownData, Completeness)>, MachineError> {
        self.collect(encoded, W::STATE_VERSION)?.map(|state| read_worker(&state)).transpose()
    }

    fn collect(&mut self, encoded: Bytes, own_version: u32) -> Result<Option<StoredState>, MachineError> {
        let Piece { header, offset, bytes } =
            Piece::decode(encoded.clone()).ok_or_else(|| MachineError::unreadable("a piece is malformed"))?;
        // The check before a restore sees each page separately, so it would miss this in a large state.
        if header.format.is_some_and(|format| format.version > own_version) {
            return Err(MachineError::unreadable("it has a newer STATE_VERSION"));
        }

        self.incoming.take_if(|incoming| incoming.header != header);
        let incoming = self
            .incoming
            .get_or_insert_with(|| Box::new(Incoming { header, pieces: BTreeMap::new(), received: 0 }));
        if incoming.pieces.insert(offset, encoded).is_none() {
            incoming.received += bytes.len() as u64;
        }
        let Some(complete) = self.incoming.take_if(|incoming| incoming.received >= header.len) else {
            return Ok(None);
        };

        let mut state = Vec::with_capacity(complete.received as usize);
        for piece in complete.pieces.into_values().filter_map(Piece::decode) {
            state.extend_from_slice(&piece.bytes);
        }
        if stable_hash(&state) != header.hash {
            return Err(MachineError::unreadable("its pieces are damaged"));
        }
        Ok(Some(StoredState { format: header.format, bytes: state.into() }))
    }

    /// The pieces of a state that is still incomplete.
    pub(super) fn incoming(&self) -> Vec<Bytes> {
        self.incoming.iter().flat_map(|incoming| incoming.pieces.values().cloned()).collect()
    }
}

impl Clone for Pieces {
    fn clone(&self) -> Self {
        Self { outgoing: Mutex::new(None), incoming: self.incoming.clone() }
    }
}

impl Piece {
    fn encode(&self) -> Bytes {
        let Self { header: Header { hash, len, format }, offset, bytes } = self;
        let mut encoded = BytesMut::with_capacity(30 + bytes.len());
        encoded.put_u8(MARK);
        encoded.put_u8(format.is_some().into());
        encoded.put_u32_le(format.map_or(0, |format| format.version));
        for number in [hash, len, offset] {
            encoded.put_u64_le(*number);
        }
        encoded.extend_from_slice(bytes);
        encoded.freeze()
    }

    fn decode(mut bytes: Bytes) -> Option<Self> {
        let [MARK, has_format @ (0 | 1)] = bytes.try_get_u16_le().ok()?.to_le_bytes() else { return None };
        let format = StateFormat { version: bytes.try_get_u32_le().ok()?, encoding: Encoding::Named };
        let format = (has_format == 1).then_some(format);
        let header = Header { hash: bytes.try_get_u64_le().ok()?, len: bytes.try_get_u64_le().ok()?, format };
        Some(Self { header, offset: bytes.try_get_u64_le().ok()?, bytes })
    }
}
