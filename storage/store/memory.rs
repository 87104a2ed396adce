//! The store of a node without `data_dir`, and of a simulated disk.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tumen_core::storage::Writes;

use super::WriteState;
use super::error::StoreError;
use super::record::{Batch, Change, Keyspace};

type WaitingBatch = (Batch, oneshot::Sender<Result<(), StoreError>>);

#[derive(Debug, Default)]
pub(super) struct Memory {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    spaces: BTreeMap<Keyspace, BTreeMap<Vec<u8>, Bytes>>,
    closed: bool,
    /// Batches that wait for the end of a stall. `None`: there is no stall.
    stalled: Option<Vec<WaitingBatch>>,
    /// Number of batches that took effect.
    written: u64,
}

impl State {
    fn apply(&mut self, batch: Batch) {
        self.written += 1;
        for change in batch.changes {
            match change {
                Change::Put { space, key, value } => {
                    self.spaces.entry(space).or_default().insert(key, value);
                }
                Change::Remove { space, keys } if keys.start < keys.end => {
                    let records = self.spaces.entry(space).or_default();
                    let mut rest = records.split_off(&keys.start);
                    records.append(&mut rest.split_off(&keys.end));
                }
                Change::Remove { .. } => {}
            }
        }
    }
}

impl Memory {
    /// Writes immediately, even during a stall.
    pub(super) fn write(&self, batch: Batch) -> Result<(), StoreError> {
        self.open().map(|mut state| state.apply(batch))
    }

    pub(super) fn submit(&self, batch: Batch) -> WriteState {
        let mut state = match self.open() {
            Ok(state) => state,
            Err(error) => return WriteState::Done(Err(error)),
        };
        let Some(waiting) = &mut state.stalled else {
            state.apply(batch);
            return WriteState::Done(Ok(()));
        };
        let (done, written) = oneshot::channel();
        waiting.push((batch, done));
        WriteState::Pending(written)
    }

    pub(super) fn set_stalled(&self, is_stalled: bool) {
        let mut state = self.state.lock();
        if is_stalled {
            state.stalled.get_or_insert_default();
            return;
        }
        for (batch, done) in state.stalled.take().into_iter().flatten() {
            state.apply(batch);
            // The caller may have stopped waiting.
            let _ = done.send(Ok(()));
        }
    }

    pub(super) fn writes(&self) -> Writes {
        let state = self.state.lock();
        Writes { ended: state.written, is_waiting: state.stalled.as_ref().is_some_and(|all| !all.is_empty()) }
    }

    /// Closes this store, and returns an open one with its records.
    pub(super) fn reopen(&self) -> Self {
        self.close();
        Self {
            state: Mutex::new(State {
                spaces: std::mem::take(&mut self.state.lock().spaces),
                ..State::default()
            }),
        }
    }

    pub(super) fn read(&self, space: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self.open()?.spaces.get(&space).and_then(|records| records.get(key)).cloned())
    }

    pub(super) fn scan(
        &self,
        space: Keyspace,
        keys: Range<Vec<u8>>,
        size_max: usize,
    ) -> Result<Vec<(Vec<u8>, Bytes)>, StoreError> {
        let state = self.open()?;
        let mut found = Vec::new();
        let mut size = 0;
        if keys.start >= keys.end {
            return Ok(found);
        }
        let Some(records) = state.spaces.get(&space) else {
            return Ok(found);
        };
        for (key, value) in records.range(keys) {
            size += value.len();
            if size > size_max && !found.is_empty() {
                break;
            }
            found.push((key.clone(), value.clone()));
        }
        Ok(found)
    }

    pub(super) fn last(&self, space: Keyspace) -> Result<Option<(Vec<u8>, Bytes)>, StoreError> {
        let state = self.open()?;
        let last = state.spaces.get(&space).and_then(|records| records.last_key_value());
        Ok(last.map(|(key, value)| (key.clone(), value.clone())))
    }

    pub(super) fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        state.stalled = None;
    }

    fn open(&self) -> Result<MutexGuard<'_, State>, StoreError> {
        let state = self.state.lock();
        if state.closed { Err(StoreError::Closed) } else { Ok(state) }
    }
}
