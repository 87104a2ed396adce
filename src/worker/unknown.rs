//! Keeps the data in a replicated worker's state that another version of the application wrote and this one doesn't know.

use bytes::Bytes;
use tumen_core::encoding::{self, Encoding, KeptData, Rewrites, rewrite};

use super::replicated::Replicated;
use super::stored::{Reading, with_encoding};

/// Length of a state up to which its unknown data is kept, in bytes. That takes about 30 times as much memory.
const STATE_LEN_MAX: usize = 4 << 20;

/// The unknown data of one worker.
#[derive(Clone)]
pub(super) struct UnknownData {
    /// `None` if there is none.
    kept: Option<Box<KeptData>>,
    /// Length of the last state that was read or merged, in bytes.
    state_len: usize,
    has_unknown_variant: bool,
}

const fn types<W: Replicated>() -> Rewrites {
    Rewrites { state: rewrite::<W>, change: rewrite::<W::Change> }
}

impl UnknownData {
    pub(super) const NONE: Self = Self { kept: None, state_len: 0, has_unknown_variant: false };

    /// Finds the unknown data of a stored state, which was read as `worker`.
    pub(super) fn of_state<W: Replicated>(
        worker: &W,
        stored: &[u8],
        reading: Reading,
    ) -> Result<Self, String> {
        let mut data =
            Self { state_len: stored.len(), has_unknown_variant: reading.has_unknown_variant, kept: None };
        if !reading.may_lack_data() || !data.can_keep(reading)? {
            if reading.has_skipped_fields {
                warn_about_large_state::<W>();
            }
            return Ok(data);
        }
        let resolved =
            reading.has_duplicates.then(|| encoding::resolve_duplicates(stored, rewrite::<W>)).flatten();
        let stored = resolved.as_deref().unwrap_or(stored);
        if encoding::encode(worker).is_ok_and(|known| encoding::has_unknown(stored, &known, rewrite::<W>)) {
            data.kept = Some(Box::new(KeptData::new(stored.len(), Some(stored))));
        }
        Ok(data)
    }

    /// Returns whether the state is small enough. The error refuses an unknown variant that can't be kept.
    pub(super) fn can_keep(&self, reading: Reading) -> Result<bool, String> {
        match self.state_len <= STATE_LEN_MAX {
            false if reading.has_unknown_variant => Err(format!(
                "it has a variant that this program doesn't know, and a state of more than {STATE_LEN_MAX} bytes can't \
                 keep it"
            )),
            is_small => Ok(is_small),
        }
    }

    /// Records a change with field names before it is applied.
    #[inline]
    pub(super) fn record<W: Replicated>(&mut self, bytes: &[u8], change: &W::Change, reading: Reading) {
        if self.kept.is_none() && reading.may_lack_data() && self.state_len <= STATE_LEN_MAX {
            let known = encoding::encode(change);
            if known.is_ok_and(|known| encoding::has_unknown(bytes, &known, rewrite::<W::Change>)) {
                self.kept = Some(Box::new(KeptData::new(self.state_len, None)));
            }
        }
        if let Some(kept) = &mut self.kept {
            self.has_unknown_variant |= reading.has_unknown_variant;
            kept.record(bytes);
        }
    }

    /// Limits the memory of the recorded changes, which `worker` has applied.
    #[inline]
    pub(super) fn compact<W: Replicated>(&mut self, worker: &W) {
        if self.kept.as_ref().is_some_and(|kept| kept.is_merge_due())
            && let Ok(state) = encoding::encode(worker)
        {
            self.merge::<W>(state);
        }
    }

    /// Adds the unknown data to the present state, which is encoded with field names.
    pub(super) fn add_to<W: Replicated>(&self, state: Bytes) -> Bytes {
        if self.kept.is_none() { state } else { self.clone().merge::<W>(state.into()).into() }
    }

    fn merge<W: Replicated>(&mut self, state: Vec<u8>) -> Vec<u8> {
        self.state_len = state.len();
        let Some(mut kept) = self.kept.take() else { return state };
        if state.len() > STATE_LEN_MAX && !self.has_unknown_variant {
            warn_about_large_state::<W>();
            return state;
        }
        let (state, doubt) = kept.merge(state, types::<W>());
        if let Some(why) = doubt {
            tracing::warn!(kind = W::KIND, error = %why, "data of another version has no certain place in the state, its next snapshot may lack it");
        }
        self.kept = (!kept.is_empty()).then_some(kept);
        state
    }

    /// On the primary: adds to a change with field names the unknown data of the values that it replaces.
    #[inline]
    pub(super) fn complete<W: Replicated>(&mut self, worker: &W, change: Bytes) -> Result<Bytes, String> {
        self.compact(worker);
        let Some(kept) = &mut self.kept else { return Ok(change) };
        let changed_state = || {
            let (copy, _) = with_encoding(Encoding::Named, || worker.fork());
            let mut copy = copy.map_err(<encoding::Error as serde::ser::Error>::custom)?;
            copy.apply(encoding::decode(&change)?);
            encoding::encode(&copy)
        };
        let completed = kept.complete(&change, || encoding::encode(worker), changed_state, types::<W>());
        let completed = completed.map_err(|why| {
            format!("is refused: {why}; deploy the version that wrote this data, or raise STATE_VERSION to drop it")
        })?;
        if kept.is_empty() {
            self.kept = None;
        }
        Ok(completed.into())
    }

    /// On the primary: records a change that [`Self::complete`] has returned, once it is applied.
    #[inline]
    pub(super) fn handle_committed(&mut self, change: &[u8]) {
        self.kept.iter_mut().for_each(|kept| kept.record(change));
    }

    #[inline]
    pub(super) const fn is_empty(&self) -> bool {
        self.kept.is_none()
    }
}

fn warn_about_large_state<W: Replicated>() {
    tracing::warn!(
        kind = W::KIND,
        limit = STATE_LEN_MAX,
        "state is too large to keep the fields that this version doesn't know, its next snapshot lacks them"
    );
}
