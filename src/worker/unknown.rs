//! Keeps the data in a replicated worker that another version of the application wrote and this one doesn't know.
//!
//! Only the application's `apply` knows where a change puts its values, so tumen never merges such data into a state. From
//! the first unknown data on, state snapshots have a [`Replay`] instead, from which the other version computes the true state.
//!
//! | The unknown data is | This version's changes |
//! |---|---|
//! | only empty fields | continue. A replay that gets too long is dropped |
//! | anything else | continue until the replay is too long, except those that [could overwrite it](UnknownTypes) |
//! | in a state that is too large to search | are rejected |

mod own_format;

use bytes::Bytes;
use tumen_actors::calls::state_machine::{StateFormat, StoredState};
use tumen_core::encoding::{self, Encoding, TypedEncoding, UnknownTypes};
use tumen_core::partitions::entry::Change;
use tumen_core::table::Payload;

use super::any_state::AnyState;
use super::replicated::Replicated;
use super::whole_state::Pieces;
use crate::stored_state::replay_memory::{ReplayMemory, memory_of};
use crate::stored_state::{Reading, with_encoding};

/// Length of a state up to which its unknown data is located, in bytes. That takes about 30 times as much memory.
const STATE_LEN_MAX: usize = 4 << 20;
/// Length of a state up to which a doubt about unknown data is settled by a search of all of it, in bytes.
const SEARCHED_LEN_MAX: usize = 4 * STATE_LEN_MAX;
/// Memory of one replay's changes at which a primary rejects further ones, in bytes.
const REPLAY_LEN_MAX: usize = 32 << 20;
/// The same for all replays of a node.
const NODE_LEN_MAX: usize = 8 * REPLAY_LEN_MAX;
/// Other replicas take this many times as much, because a primary of the other version rejects nothing.
const REPLICA_FACTOR: usize = 2;

/// Why a backup or a change would lose data of another version.
#[derive(Debug, thiserror::Error)]
#[error(
    "{cause}; deploy a version that knows this data, or erase it with `tumen kinds rewrite {kind} --drop-unknown-fields`"
)]
pub(super) struct UnknownDataError {
    kind: &'static str,
    cause: Cause,
}

#[derive(Debug, thiserror::Error)]
enum Cause {
    #[error("data of {0} that this version doesn't know")]
    Incomplete(&'static str),
    #[error("the changes since one that this version doesn't know have reached their limit")]
    ReplayFull,
    #[error(
        "it could overwrite data that this version doesn't know, in a state of more than {STATE_LEN_MAX} bytes"
    )]
    StateTooLarge,
    #[error("{0}")]
    Overwrites(encoding::Error),
}

/// The unknown data of one worker.
#[derive(Clone)]
pub(super) struct UnknownData {
    replay: Option<Box<Replay>>,
    /// Not unknown, but equally outside of the worker's own value.
    pub(super) pieces: Pieces,
}

/// The last state that is missing nothing, and all changes since.
#[derive(Clone)]
struct Replay {
    kind: &'static str,
    state: StoredState,
    changes: Vec<Change>,
    /// Memory of the changes in bytes. A primary's worker only counts its own, because its replica keeps them.
    len: usize,
    types: UnknownTypes,
    unlocated: Option<Unlocated>,
}

/// Unknown data somewhere in a replay's state.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unlocated {
    /// The state is too large to find it.
    InLargeState,
    /// The worker's own format has shrunk. That is checked again once the replay has this length.
    InOwnFormat { recheck_after: usize },
}

impl UnknownData {
    pub(super) const fn none() -> Self {
        Self { replay: None, pieces: Pieces::new() }
    }

    /// Finds the unknown data of a stored state, which was read as `worker`.
    pub(super) fn of_state(worker: &dyn AnyState, stored: &[u8], reading: Reading) -> Self {
        let mut data = Self::none();
        if !reading.may_lack_data() {
            return data;
        }
        if stored.len() > STATE_LEN_MAX {
            if reading.lacks_data() || has_unnoticed_data(worker, stored) {
                data.begin_replay(worker, copy_of(worker, stored)).unlocated = Some(Unlocated::InLargeState);
            }
            return data;
        }

        let rewrite = worker.rewrite();
        let resolved =
            if reading.has_duplicates { encoding::resolve_duplicates(stored, rewrite) } else { None };
        let stored = resolved.as_deref().unwrap_or(stored);
        if let Ok(known) = worker.encode_with_types()
            && let Some(types) = UnknownTypes::of(stored, &known, rewrite)
        {
            data.begin_replay(worker, copy_of(worker, stored)).types = types;
        }
        data
    }

    /// As [`Self::of_state`], for a worker with its own `restore`.
    pub(super) fn of_own_format(worker: &dyn AnyState, stored: &[u8]) -> Self {
        let mut data = Self::none();
        if own_format::has_shrunk(worker, stored) {
            let replay = data.begin_replay(worker, copy_of(worker, stored));
            replay.unlocated = Some(Unlocated::InOwnFormat { recheck_after: 0 });
        }
        data
    }

    fn begin_replay(&mut self, worker: &dyn AnyState, state: StoredState) -> &mut Replay {
        let kind = worker.kind();
        tracing::info!(kind, "a worker has data of another version, so its changes are kept from now on");
        let types = UnknownTypes::default();
        self.replay.insert(Box::new(Replay {
            kind,
            state,
            changes: Vec::new(),
            len: 0,
            types,
            unlocated: None,
        }))
    }

    /// Fails if the worker's value is missing data of another version.
    pub(super) fn check_complete(&self) -> Result<(), UnknownDataError> {
        match &self.replay {
            Some(replay) if replay.has_content() => Err(replay.error(Cause::Incomplete(replay.kind))),
            _ => Ok(()),
        }
    }

    /// Fails if no further change can be kept. The replica then keeps its log, as for any change that it can't read.
    #[inline]
    pub(super) fn check_capacity(&self, memory: &ReplayMemory) -> Result<(), UnknownDataError> {
        self.replay.as_ref().map_or(Ok(()), |replay| replay.check_len(memory, REPLICA_FACTOR))
    }

    /// Fails if a primary with this data rejects every change.
    #[inline]
    pub(super) fn check_writable(&self, memory: &ReplayMemory) -> Result<(), UnknownDataError> {
        let Some(replay) = &self.replay else { return Ok(()) };
        if replay.unlocated == Some(Unlocated::InLargeState) {
            return Err(replay.error(Cause::StateTooLarge));
        }
        replay.check_len(memory, 1)
    }

    /// Applies a change of the log, and keeps its unknown data. `reading` is `None` if it has no field names.
    #[inline]
    pub(super) fn apply<W: Replicated>(
        &mut self,
        worker: &mut W,
        change: &Change,
        decoded: W::Change,
        reading: Option<Reading>,
        memory: &ReplayMemory,
    ) {
        if reading.is_some_and(Reading::may_lack_data)
            && let Ok(known) = encoding::encode_with_types(&decoded)
            && let Some(types) =
                UnknownTypes::of(&change.payload.bytes(), &known, encoding::rewrite::<W::Change>)
        {
            self.add_types(worker, types);
        }
        worker.apply(decoded);

        if let Some(replay) = &mut self.replay {
            replay.len += memory_of(&change.payload.bytes());
            // A slice would keep the log's memory.
            let payload = Payload::Encoded(memory.copy(&change.payload.bytes()));
            replay.changes.push(Change { payload, ..change.clone() });
        }
    }

    /// Notes the unknown data of a change that `worker` has yet to apply.
    #[cold]
    fn add_types(&mut self, worker: &dyn AnyState, types: UnknownTypes) {
        // A state that can't be written gets no snapshot, so its log stays.
        if self.replay.is_none()
            && let (Ok(bytes), _) = with_encoding(worker.state_encoding(), || worker.write_snapshot())
        {
            self.begin_replay(worker, worker.describe(bytes));
        }
        if let Some(replay) = &mut self.replay {
            replay.types.extend(types);
        }
    }

    /// Drops a replay that isn't worth its memory. `worker` has applied its changes.
    #[inline]
    pub(super) fn compact(&mut self, worker: &dyn AnyState, memory: &ReplayMemory) {
        self.replay.take_if(|replay| replay.is_needless(worker, memory));
    }

    /// The state and the changes that a state snapshot must have in place of the present state.
    pub(super) fn replay(&self) -> Option<(&StoredState, &[Change])> {
        self.replay.as_ref().map(|replay| (&replay.state, &replay.changes[..]))
    }

    /// On the primary: checks that a change loses no unknown data.
    #[cold]
    pub(super) fn check_change(
        &mut self,
        worker: &dyn AnyState,
        change: &TypedEncoding,
        memory: &ReplayMemory,
    ) -> Result<(), UnknownDataError> {
        self.compact(worker, memory);
        self.check_writable(memory)?;
        let Some(replay) = &mut self.replay else { return Ok(()) };
        let checked = replay.types.check_change(change, &|| worker.encode_with_types());
        checked.map_err(|err| replay.error(Cause::Overwrites(err)))
    }

    /// On the primary: counts a change of this length, once it is applied.
    #[inline]
    pub(super) fn handle_committed(&mut self, len: usize) {
        self.replay.iter_mut().for_each(|replay| replay.len += size_of::<Change>() + len);
    }

    #[inline]
    pub(super) const fn is_empty(&self) -> bool {
        self.replay.is_none()
    }
}

impl Replay {
    const fn has_content(&self) -> bool {
        self.types.has_content() || self.unlocated.is_some()
    }

    fn check_len(&self, memory: &ReplayMemory, factor: usize) -> Result<(), UnknownDataError> {
        let is_full = self.len >= factor * REPLAY_LEN_MAX || memory.len() >= factor * NODE_LEN_MAX;
        if is_full && self.has_content() { Err(self.error(Cause::ReplayFull)) } else { Ok(()) }
    }

    fn is_needless(&mut self, worker: &dyn AnyState, memory: &ReplayMemory) -> bool {
        if let Some(Unlocated::InOwnFormat { recheck_after }) = &mut self.unlocated
            && self.len > *recheck_after
        {
            // The check reads the whole state, so its intervals grow.
            *recheck_after = 4 * self.len;
            return !self.types.has_content() && own_format::has_unsteady_len(worker);
        }

        // The next change may begin a replay again, which copies the state. So a shorter one stays.
        let is_full =
            self.len >= REPLAY_LEN_MAX || memory.len() >= NODE_LEN_MAX && self.len >= self.state.bytes.len();
        if !is_full || self.has_content() {
            return false;
        }
        tracing::warn!(
            kind = self.kind,
            "empty fields that this version doesn't know are dropped, so the other version will read their defaults"
        );
        true
    }

    const fn error(&self, cause: Cause) -> UnknownDataError {
        UnknownDataError { kind: self.kind, cause }
    }
}

fn copy_of(worker: &dyn AnyState, stored: &[u8]) -> StoredState {
    let format = Some(StateFormat { version: worker.state_version(), encoding: Encoding::Named });
    StoredState { format, bytes: Bytes::copy_from_slice(stored) }
}

/// Returns whether a large state has unknown data in `flatten`, `tag` or `untagged` types, where serde skips it silently.
fn has_unnoticed_data(worker: &dyn AnyState, stored: &[u8]) -> bool {
    let Ok(TypedEncoding { bytes: known, .. }) = worker.encode_with_types() else { return false };
    encoding::may_have_unknown(stored, &known, worker.rewrite())
        && (stored.len() > SEARCHED_LEN_MAX || encoding::has_unknown(stored, &known, worker.rewrite()))
}
