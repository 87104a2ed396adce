//! Keeps the data in a replicated worker's state that another version of the application wrote and this one doesn't know.
//!
//! | The data is | State snapshots have | This version's writes |
//! |---|---|---|
//! | in the state, or in a value that a change stores | the state, merged with the data | receive the data that they would replace |
//! | elsewhere in a change, so its effect is unknown | a [`Replay`] | continue until that is too long |
//! | in a worker with its [own format](own_format) | a [`Replay`] | continue until that is too long |
//! | in a state that is too large to merge | a [`Replay`] | are rejected |

mod own_format;

use std::collections::BTreeSet;

use bytes::Bytes;
use tumen_actors::calls::MachineError;
use tumen_actors::calls::state_machine::{StateFormat, StoredState};
use tumen_core::encoding::{self, Encoding, KeptData, UnknownParts};
use tumen_core::partitions::entry::Change;
use tumen_core::table::Payload;

use super::any_state::AnyState;
use super::replicated::Replicated;
use super::whole_state::Pieces;
use crate::stored_state::{Reading, with_encoding};

/// Length of a state up to which its unknown data is merged, in bytes. That takes about 30 times as much memory.
const STATE_LEN_MAX: usize = 4 << 20;
/// Length of a state up to which a doubt about unknown data is settled by a search of all of it, in bytes.
const SEARCHED_LEN_MAX: usize = 4 * STATE_LEN_MAX;
/// Memory of a replay's changes at which a primary rejects further ones, in bytes. Other replicas take twice as much,
/// because a primary of the other version rejects nothing.
const REPLAY_LEN_MAX: usize = 32 << 20;
/// Maximum number of remembered paths. Further ones are checked each time.
const PATHS_MAX: usize = 1024;

/// How an operator resolves a replay. A migration doesn't help for a field of a change, because changes have no
/// version.
const ADVICE: &str = "deploy a version that knows this data; to drop a field of the state, raise STATE_VERSION; to drop one \
                      of a change, declare it with #[serde(default, skip_serializing)]";

/// Why a backup or a change would lose data of another version.
#[derive(Debug, thiserror::Error)]
pub(super) enum UnknownDataError {
    #[error("data of {kind} that this version doesn't know ({ADVICE})")]
    Incomplete { kind: &'static str },
    #[error("the changes since one that this version doesn't know have reached {len_max} bytes; {ADVICE}")]
    ReplayFull { len_max: usize },
    #[error(
        "it could overwrite data that this version doesn't know, in a state of more than {STATE_LEN_MAX} bytes; {ADVICE}"
    )]
    StateTooLarge,
    #[error("{0}; deploy the version that wrote this data, or raise STATE_VERSION to drop it")]
    Unmergeable(encoding::Error),
}

/// The unknown data of one worker.
#[derive(Clone)]
pub(super) struct UnknownData {
    /// The data that has a place in the state. `None` if there is none.
    kept: Option<Box<KeptData>>,
    replay: Option<Box<Replay>>,
    /// The [paths](UnknownParts::paths) in changes whose unknown data `apply` was seen to store.
    stored_paths: BTreeSet<u64>,
    /// Length of the last state that was read or merged, in bytes.
    state_len: usize,
    /// True if the state has become too large for `kept`, so that only `replay` has the data.
    is_too_large: bool,
    /// Not unknown, but equally outside of the worker's own value.
    pub(super) pieces: Pieces,
}

/// The last state that is missing nothing, and all changes since. The version that knows them computes the true state
/// from it.
#[derive(Clone)]
struct Replay {
    state: StoredState,
    changes: Vec<Change>,
    /// Memory of the changes in bytes. A primary's worker only counts its own, because its replica keeps them.
    len: usize,
    /// Set while its only reason is a shorter state in the worker's own format: the `len` after which that is checked again.
    recheck_after: Option<usize>,
}

impl UnknownData {
    pub(super) const fn none() -> Self {
        Self {
            kept: None,
            replay: None,
            stored_paths: BTreeSet::new(),
            state_len: 0,
            is_too_large: false,
            pieces: Pieces::new(),
        }
    }

    /// Finds the unknown data of a stored state, which was read as `worker`.
    pub(super) fn of_state(worker: &dyn AnyState, stored: &[u8], reading: Reading) -> Self {
        let mut data = Self { state_len: stored.len(), ..Self::none() };
        if !reading.may_lack_data() {
            return data;
        }
        if stored.len() > STATE_LEN_MAX {
            if reading.lacks_data() || has_unnoticed_data(worker, stored) {
                data.begin_replay(copy_of(worker, stored));
                data.stop_merging(worker.kind());
            }
            return data;
        }

        let resolved = if reading.has_duplicates {
            encoding::resolve_duplicates(stored, worker.rewrites().state)
        } else {
            None
        };
        let stored = resolved.as_deref().unwrap_or(stored);
        if worker
            .encode_named()
            .is_ok_and(|known| encoding::has_unknown(stored, &known, worker.rewrites().state))
        {
            data.kept = Some(Box::new(KeptData::new(stored.len(), Some(stored))));
        }
        data
    }

    /// As [`Self::of_state`], for a worker with its own `restore`.
    pub(super) fn of_own_format(worker: &dyn AnyState, stored: &[u8]) -> Self {
        let mut data = Self { state_len: stored.len(), ..Self::none() };
        if own_format::has_shrunk(worker, stored) {
            tracing::warn!(
                kind = worker.kind(),
                limit = REPLAY_LEN_MAX,
                "`restore` has skipped a part of a state, all further changes are kept up to a limit and then rejected: {ADVICE}"
            );
            data.begin_replay(copy_of(worker, stored)).recheck_after = Some(0);
        }
        data
    }

    /// Fails if `worker` is now missing data of another version. It may read the whole state.
    pub(super) fn check_complete(&self, worker: &dyn AnyState) -> Result<(), UnknownDataError> {
        // Later changes may have deleted all values that had any.
        let is_left = |kept: &KeptData| {
            let mut kept = kept.clone();
            let Ok(state) = worker.encode_named() else { return true };
            kept.merge(state, worker.rewrites());
            !kept.is_empty()
        };
        if self.replay.is_some() || self.kept.as_deref().is_some_and(is_left) {
            return Err(UnknownDataError::Incomplete { kind: worker.kind() });
        }
        Ok(())
    }

    /// Fails if no further change can be kept. The replica then keeps its log, as for any change that it can't read.
    #[inline]
    pub(super) fn check_capacity(&self) -> Result<(), UnknownDataError> {
        self.check_replay_len(2 * REPLAY_LEN_MAX)
    }

    /// Fails if a primary with this data rejects every change.
    #[inline]
    pub(super) fn check_writable(&self) -> Result<(), UnknownDataError> {
        if self.is_too_large {
            return Err(UnknownDataError::StateTooLarge);
        }
        self.check_replay_len(REPLAY_LEN_MAX)
    }

    fn check_replay_len(&self, len_max: usize) -> Result<(), UnknownDataError> {
        if self.replay.as_ref().is_some_and(|replay| replay.len >= len_max) {
            return Err(UnknownDataError::ReplayFull { len_max });
        }
        Ok(())
    }

    /// Applies a change of the log, and keeps its unknown data. `reading` is `None` if it has no field names.
    #[inline]
    pub(super) fn apply<W: Replicated>(
        &mut self,
        worker: &mut W,
        change: &Change,
        decoded: W::Change,
        reading: Option<Reading>,
    ) {
        let may_lack_data = reading.is_some_and(Reading::may_lack_data) && !self.is_too_large;
        let parts =
            if may_lack_data { unknown_parts(change, encoding::encode(&decoded), worker) } else { None };
        match parts {
            Some(parts) => {
                let previous = self.state_to_check(worker, &parts);
                worker.apply(decoded);
                self.handle_unknown_applied(worker, previous, &parts);
            }
            None => worker.apply(decoded),
        }
        self.record(change, reading);
    }

    #[inline]
    fn record(&mut self, change: &Change, reading: Option<Reading>) {
        if reading.is_some()
            && let Some(kept) = &mut self.kept
        {
            kept.record(&change.payload.bytes());
        }
        if let Some(replay) = &mut self.replay {
            replay.len += memory_of(&change.payload.bytes());
            // A slice would keep the log's memory.
            let payload = Payload::Encoded(Bytes::copy_from_slice(&change.payload.bytes()));
            replay.changes.push(Change { payload, ..change.clone() });
        }
    }

    /// Returns the state before a change with unknown data, if the change has to be checked. The check reads the whole state, so
    /// it runs once for each path.
    #[cold]
    fn state_to_check(&mut self, worker: &dyn AnyState, parts: &UnknownParts) -> Option<StoredState> {
        self.replay.iter_mut().for_each(|replay| replay.recheck_after = None);
        if self.replay.is_some() || parts.paths().is_subset(&self.stored_paths) {
            return None;
        }
        // A state that can't be written gets no snapshot, so its log stays.
        self.write_state(worker).ok()
    }

    /// Begins a replay from the previous state, unless the current state has a place for the unknown data of the
    /// change.
    #[cold]
    fn handle_unknown_applied(
        &mut self,
        worker: &dyn AnyState,
        previous: Option<StoredState>,
        parts: &UnknownParts,
    ) {
        self.kept.get_or_insert_with(|| Box::new(KeptData::new(self.state_len, None)));

        let Some(previous) = previous else { return };
        if previous.bytes.len() > STATE_LEN_MAX {
            self.begin_replay(previous);
            self.stop_merging(worker.kind());
        } else if let (Ok(state), Some(_)) = with_encoding(Encoding::Named, || worker.write_snapshot())
            && parts.are_in(&state)
        {
            // A worker's own format has no reading, and nothing can be merged into it.
            self.stored_paths.extend(parts.paths().into_iter().take(PATHS_MAX - self.stored_paths.len()));
        } else {
            tracing::warn!(
                kind = worker.kind(),
                limit = REPLAY_LEN_MAX,
                "a change has data that this version doesn't know, all further changes are kept up to a limit and then \
                 rejected: {ADVICE}"
            );
            self.begin_replay(previous);
        }
    }

    fn begin_replay(&mut self, state: StoredState) -> &mut Replay {
        self.replay.get_or_insert_with(|| {
            Box::new(Replay { state, changes: Vec::new(), len: 0, recheck_after: None })
        })
    }

    /// Leaves the data to the replay, which must have begun.
    fn stop_merging(&mut self, kind: &str) {
        tracing::error!(
            kind,
            limit = STATE_LEN_MAX,
            "a large state has data that this version doesn't know, this node rejects changes to it: {ADVICE}"
        );
        self.kept = None;
        self.is_too_large = true;
    }

    /// Limits the memory of the recorded changes, which `worker` has applied.
    #[inline]
    pub(super) fn compact(&mut self, worker: &dyn AnyState) {
        if let Some(replay) = &mut self.replay
            && replay.recheck_after.is_some_and(|len| replay.len > len)
        {
            // The check reads the whole state, so its intervals grow.
            replay.recheck_after = Some(4 * replay.len);
            self.replay.take_if(|_| own_format::has_unsteady_len(worker));
        }
        if self.kept.as_ref().is_some_and(|kept| kept.is_merge_due())
            && let Ok(state) = worker.encode_named()
        {
            self.state_len = self.kept.iter_mut().fold(state, |state, kept| merge(worker, kept, state)).len();
            self.kept.take_if(|kept| kept.is_empty());
            if self.kept.is_some()
                && self.state_len > STATE_LEN_MAX
                && let Ok(state) = self.write_state(worker)
            {
                self.begin_replay(state);
                self.stop_merging(worker.kind());
            }
        }
    }

    /// Serialises the present state, with the unknown data that has a place in it.
    pub(super) fn write_state(&self, worker: &dyn AnyState) -> Result<StoredState, MachineError> {
        let (bytes, reading) = with_encoding(worker.state_encoding(), || worker.write_snapshot());
        Ok(self.complete_state(worker, bytes.map_err(MachineError::unwritable)?, reading))
    }

    /// As [`Self::write_state`], unless the state wouldn't read back.
    pub(super) fn write_checked_state(&self, worker: &dyn AnyState) -> Result<StoredState, MachineError> {
        let (bytes, reading) = worker.write_checked_snapshot();
        Ok(self.complete_state(worker, bytes?, reading))
    }

    fn complete_state(
        &self,
        worker: &dyn AnyState,
        mut bytes: Bytes,
        reading: Option<Reading>,
    ) -> StoredState {
        let encoding = worker.state_encoding();
        if reading.is_some()
            && let Some(kept) = &self.kept
        {
            bytes = merge(worker, &mut kept.clone(), bytes.into()).into();
        }
        let format = (encoding == Encoding::Named)
            .then_some(StateFormat { version: worker.state_version(), encoding });
        StoredState { format, bytes }
    }

    /// The state and the changes that a state snapshot must have in place of the present state.
    pub(super) fn replay(&self) -> Option<(&StoredState, &[Change])> {
        self.replay.as_ref().map(|replay| (&replay.state, &replay.changes[..]))
    }

    /// On the primary: adds to a change with field names the unknown data of the values that it replaces.
    #[inline]
    pub(super) fn complete(
        &mut self,
        worker: &dyn AnyState,
        change: Bytes,
    ) -> Result<Bytes, UnknownDataError> {
        self.compact(worker);
        self.check_writable()?;
        let Some(kept) = &mut self.kept else { return Ok(change) };
        let changed_state = || worker.encode_changed(&change);
        let completed = kept.complete(&change, || worker.encode_named(), changed_state, worker.rewrites());
        let completed = completed.map_err(UnknownDataError::Unmergeable)?;
        if kept.is_empty() {
            self.kept = None;
        }
        Ok(completed.into())
    }

    /// On the primary: records a change that [`Self::complete`] has returned, once it is applied.
    #[inline]
    pub(super) fn handle_committed(&mut self, change: &[u8]) {
        self.kept.iter_mut().for_each(|kept| kept.record(change));
        self.replay.iter_mut().for_each(|replay| replay.len += memory_of(change));
    }

    #[inline]
    pub(super) const fn is_empty(&self) -> bool {
        self.kept.is_none() && self.replay.is_none()
    }
}

/// Returns the data of a change that is missing in `known`, which is this version's encoding of it.
fn unknown_parts(
    change: &Change,
    known: Result<Vec<u8>, encoding::Error>,
    worker: &dyn AnyState,
) -> Option<UnknownParts> {
    UnknownParts::of(&change.payload.bytes(), &known.ok()?, worker.rewrites().change)
}

fn copy_of(worker: &dyn AnyState, stored: &[u8]) -> StoredState {
    let format = Some(StateFormat { version: worker.state_version(), encoding: Encoding::Named });
    StoredState { format, bytes: Bytes::copy_from_slice(stored) }
}

fn merge(worker: &dyn AnyState, kept: &mut KeptData, state: Vec<u8>) -> Vec<u8> {
    let (state, doubt) = kept.merge(state, worker.rewrites());
    if let Some(reason) = doubt {
        tracing::warn!(kind = worker.kind(), error = %reason, "data of another version has no certain place in the state");
    }
    state
}

/// Returns whether a large state has unknown data in `flatten`, `tag` or `untagged` types, where serde skips it silently.
fn has_unnoticed_data(worker: &dyn AnyState, stored: &[u8]) -> bool {
    let Ok(known) = worker.encode_named() else { return false };
    encoding::may_have_unknown(stored, &known, worker.rewrites().state)
        && (stored.len() > SEARCHED_LEN_MAX || encoding::has_unknown(stored, &known, worker.rewrites().state))
}

const fn memory_of(change: &[u8]) -> usize {
    size_of::<Change>() + change.len()
}
