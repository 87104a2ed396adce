//! Format of the kinds' states in a state snapshot.
//!
//! ```text
//!  by number   count │ state of kind 0 │ state of kind 1 │ ..
//!  by name     65535 │ name, state if any, later changes │ name, .. │ ..
//! ```
//!
//! A snapshot is written by number whenever that can hold all its data.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tumen_core::cluster::deploys::kinds::KindIdTable;
use tumen_core::encoding::Encoding;
use tumen_core::ids::Kind;
use tumen_core::partitions::entry::{Change, KindId};
use tumen_core::table::Payload;

use crate::calls::state_machine::{StateFormat, StoredState};
use crate::calls::{MachineError, StateMachine};
use crate::table::TableError;

/// Replaces the count of kinds in a snapshot that identifies kinds by name.
const BY_NAME: u16 = u16::MAX;

/// A flag in the length of a worker's state, which means that a description of the format follows. No state is that
/// long.
const HAS_FORMAT: u64 = 1 << 63;

/// The data of one kind as bytes. A program that doesn't have the kind keeps it in this form.
#[derive(Clone, Debug, Default)]
pub(super) struct KindData {
    /// `None`: the state of a new worker.
    state: Option<StoredState>,
    /// Changes since that state, each as encoding, length and bytes. Only the kind's own code can apply them.
    changes: Vec<u8>,
}

impl KindData {
    pub(super) const fn of(state: StoredState) -> Self {
        Self { state: Some(state), changes: Vec::new() }
    }

    /// Returns whether it is a state of no bytes, without changes.
    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn push(&mut self, change: &Change) {
        self.push_encoded(change.encoding, &change.payload.bytes());
    }

    pub(super) fn push_encoded(&mut self, encoding: Encoding, change: &[u8]) {
        self.changes.put_u8(byte_of(encoding));
        self.changes.put_u32_le(change.len() as u32);
        self.changes.extend_from_slice(change);
    }

    /// Length of the changes in bytes.
    pub(super) const fn changes_len(&self) -> usize {
        self.changes.len()
    }

    /// Length of the state and the changes in bytes.
    pub(super) fn len(&self) -> usize {
        self.state.as_ref().map_or(0, |state| state.bytes.len()) + self.changes.len()
    }

    /// Reads the state into a new worker, and applies the changes.
    pub(super) fn load_into(self, kind: KindId, worker: &mut dyn StateMachine) -> Result<(), MachineError> {
        let (stored, changes) = self.into_parts(kind);
        if let Some(stored) = stored {
            worker.read_state(&stored)?;
        }
        for change in changes {
            worker.apply_all(&[change.ok_or_else(|| MachineError::unreadable(ReadError::Truncated))?])?;
        }
        Ok(())
    }

    /// Copies the state, because a slice would keep the whole snapshot in memory.
    pub(super) fn detached(mut self) -> Self {
        if let Some(state) = &mut self.state {
            state.bytes = Bytes::copy_from_slice(&state.bytes);
        }
        self
    }

    /// Returns the state and the changes that follow it. An item `None`: the changes are malformed.
    pub(super) fn into_parts(
        self,
        kind: KindId,
    ) -> (Option<StoredState>, impl Iterator<Item = Option<Change>>) {
        let mut rest = Bytes::from(self.changes);
        let take_change = move |rest: &mut Bytes| {
            let encoding = take_encoding(rest)?;
            let len = rest.try_get_u32_le().ok()?;
            Some(Change { kind: kind.clone(), encoding, payload: Payload::Encoded(take(rest, len.into())?) })
        };
        (self.state, std::iter::from_fn(move || rest.has_remaining().then(|| take_change(&mut rest))))
    }
}

/// Appends the data of these kinds to the parts of a snapshot.
pub(super) fn write(kind_ids: &KindIdTable, kinds: BTreeMap<Kind, KindData>, parts: &mut Vec<Bytes>) {
    let plain_state = |kind| kinds.get(kind).filter(|data| data.changes.is_empty())?.state.as_ref();
    let numbered: Vec<&StoredState> = kind_ids.kinds().iter().map_while(plain_state).collect();
    if numbered.len() == kinds.len() && numbered.len() >= kind_ids.workers().len() {
        parts.push(Bytes::copy_from_slice(&(numbered.len() as u16).to_le_bytes()));
        return parts.extend(numbered.into_iter().flat_map(|state| [header_of(state), state.bytes.clone()]));
    }
    parts.push(Bytes::copy_from_slice(&BY_NAME.to_le_bytes()));
    parts.push(Bytes::copy_from_slice(&(kinds.len() as u32).to_le_bytes()));
    for (kind, KindData { state, changes }) in kinds {
        let mut header = BytesMut::new();
        header.put_u64_le(kind.as_str().len() as u64);
        header.extend_from_slice(kind.as_str().as_bytes());
        header.put_u8(state.is_some().into());
        parts.push(header.freeze());
        parts.extend(state.into_iter().flat_map(|state| [header_of(&state), state.bytes]));
        parts.extend([Bytes::copy_from_slice(&(changes.len() as u64).to_le_bytes()), changes.into()]);
    }
}

/// Reason why a state snapshot, or an entry that follows it, is unreadable.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error("it is truncated")]
    Truncated,
    #[error("it is followed by {0} unexpected bytes")]
    Trailing(usize),
    #[error("it has {count} kinds of workers, but the cluster began with the replicated workers {kind_ids}")]
    OtherKinds { count: u16, kind_ids: KindIdTable },
    #[error("its kind is unknown")]
    UnknownKind,
    #[error("{0}")]
    Malformed(String),
    #[error(transparent)]
    Rows(#[from] TableError),
}

/// Reads what [`write`] wrote.
pub(super) fn read(kind_ids: &KindIdTable, mut bytes: Bytes) -> Result<Vec<(Kind, KindData)>, ReadError> {
    let kinds = match bytes.try_get_u16_le().map_err(|_| ReadError::Truncated)? {
        BY_NAME => {
            let count = bytes.try_get_u32_le().map_err(|_| ReadError::Truncated)?;
            (0..count).map(|_| take_named(&mut bytes)).collect::<Option<_>>()
        }
        count => {
            let numbered = kind_ids.kinds().get(..count.into());
            let Some(numbered) = numbered.filter(|kinds| kinds.len() >= kind_ids.workers().len()) else {
                return Err(ReadError::OtherKinds { count, kind_ids: kind_ids.clone() });
            };
            numbered.iter().map(|kind| Some((kind.clone(), KindData::of(take_state(&mut bytes)?)))).collect()
        }
    };
    let kinds = kinds.ok_or(ReadError::Truncated)?;
    if bytes.has_remaining() {
        return Err(ReadError::Trailing(bytes.len()));
    }
    Ok(kinds)
}

/// Takes bytes that follow their length.
pub(super) fn take_part(bytes: &mut Bytes) -> Option<Bytes> {
    let len = bytes.try_get_u64_le().ok()?;
    take(bytes, len)
}

fn take_named(bytes: &mut Bytes) -> Option<(Kind, KindData)> {
    let kind = Kind::new(std::str::from_utf8(&take_part(bytes)?).ok()?).ok()?;
    let state = if bytes.try_get_u8().ok()? == 0 { None } else { Some(take_state(bytes)?) };
    Some((kind, KindData { state, changes: take_part(bytes)?.to_vec() }))
}

/// The bytes that precede a worker's state.
fn header_of(StoredState { format, bytes: state }: &StoredState) -> Bytes {
    let mut bytes = BytesMut::new();
    match format {
        None => bytes.put_u64_le(state.len() as u64),
        Some(StateFormat { version, encoding }) => {
            bytes.put_u64_le(state.len() as u64 | HAS_FORMAT);
            bytes.put_u32_le(*version);
            bytes.put_u8(byte_of(*encoding));
        }
    }
    bytes.freeze()
}

fn take_state(bytes: &mut Bytes) -> Option<StoredState> {
    let len = bytes.try_get_u64_le().ok()?;
    let format = match len & HAS_FORMAT {
        0 => None,
        _ => Some(StateFormat { version: bytes.try_get_u32_le().ok()?, encoding: take_encoding(bytes)? }),
    };
    Some(StoredState { format, bytes: take(bytes, len & !HAS_FORMAT)? })
}

fn byte_of(encoding: Encoding) -> u8 {
    u8::from(encoding == Encoding::Named)
}

fn take_encoding(bytes: &mut Bytes) -> Option<Encoding> {
    match bytes.try_get_u8().ok()? {
        0 => Some(Encoding::Positional),
        1 => Some(Encoding::Named),
        _ => None,
    }
}

fn take(bytes: &mut Bytes, len: u64) -> Option<Bytes> {
    let len = usize::try_from(len).ok()?;
    (len <= bytes.len()).then(|| bytes.split_to(len))
}
