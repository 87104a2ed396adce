//! Reads and writes the arbiter's records that store the copy's texts, with timeouts and a cache. The record in slot 0
//! has the head, and the others have parts.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use parking_lot::Mutex;

use super::seal::Seal;
use super::text::{Link, id_of};
use crate::cluster::arbiter::{Answer, Arbiter, PART_SLOTS, Record};
use crate::maintenance_timer;

pub(super) const HEAD: usize = 0;

/// Why the copy was not read, or may not have been stored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CopyFailure {
    #[error("the arbiter has failed: {0}")]
    Store(String),
    #[error("the arbiter did not answer within {0:?}")]
    Timeout(Duration),
    #[error("the arbiter's code has panicked")]
    Panicked,
    #[error("it has {len} bytes, and the arbiter's limit is {len_max}")]
    TooLarge { len: usize, len_max: usize },
    #[error(
        "it is damaged, sealed with another cookie, or a later version of tumen wrote it; `tumen cluster found` begins without it"
    )]
    Unreadable,
    #[error("another node has written it")]
    Outrun,
    #[error("this node does not have all children of a serving cluster")]
    Incomplete,
    #[error(
        "it would overwrite the copy of a former cluster, for which the arbiter has no other place; delete one of \
         `tumen cluster former-copies`, or save and delete the head of the copy in the store"
    )]
    NoSlotForFormer,
}

/// All reasons for which a node overwrites the stored copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Overwrite {
    /// The next copy has all that the stored one has, or what the same generation has changed since.
    Update,
    /// A takeover passes the copy to its generation, together with the survivor's newer data.
    Adoption,
    /// The copy is missing, damaged, or from a generation other than the serving one. If the serving generation began
    /// without the copy, its claim has reported the loss, and the copy was saved as a previous copy.
    Replacement,
    /// An operator has turned the copy off on all members.
    TurnedOff,
    /// The copy of a previous cluster is moved to an unused place.
    SettingAside,
    /// An operator deletes the copy of a previous cluster.
    Deletion,
}

pub(super) struct Slots {
    records: Vec<Box<dyn Arbiter>>,
    window: Duration,
    pub(super) seal: Seal,
    /// The text that was last read from each place, or written to it. It is not sealed.
    cache: Mutex<[Option<Arc<str>>; PART_SLOTS + 1]>,
}

impl Slots {
    pub(super) fn new(records: Vec<Box<dyn Arbiter>>, window: Duration, seal: Seal) -> Self {
        Self { records, window, seal, cache: Mutex::default() }
    }

    /// Returns the places for parts. A user's own store may have none.
    pub(super) const fn for_parts(&self) -> std::ops::Range<usize> {
        1..self.records.len()
    }

    /// Returns a record with the start of its text. The time limit is short, so that a dead connection is soon replaced.
    pub(super) async fn peek(&self, place: usize) -> Result<Option<Record>, CopyFailure> {
        let Some(record) = self.records.get(place) else { return Ok(None) };
        let found = ask(self.window / 2, Box::pin(async { record.read_start().await })).await?;
        let id = found.as_ref().and_then(|it| id_of(&it.text));
        self.cache.lock()[place].take_if(|text| id.is_none() || id_of(text) != id);
        Ok(found)
    }

    /// Returns the version and the text of the head.
    pub(super) async fn read_head(&self) -> Result<Option<(String, Arc<str>)>, CopyFailure> {
        let is_known = self.cache.lock()[HEAD].is_some();
        if is_known
            && let Some(found) = self.peek(HEAD).await?
            && let Some(text) = id_of(&found.text).and_then(|id| self.cached(Link { place: HEAD, id }))
        {
            return Ok(Some((found.version, text)));
        }
        self.read(HEAD).await
    }

    /// Returns `None` if the part's place has another text, or none.
    pub(super) async fn read_part(&self, link: Link) -> Result<Option<Arc<str>>, CopyFailure> {
        if let Some(text) = self.cached(link) {
            return Ok(Some(text));
        }
        let text = self.read(link.place).await?.map(|(_, text)| text);
        Ok(text.filter(|text| id_of(text) == Some(link.id)))
    }

    /// Replaces the text that has this version. Nothing else writes to the copy's records.
    pub(super) async fn overwrite(
        &self,
        place: usize,
        version: Option<&str>,
        text: &str,
        reason: Overwrite,
    ) -> Result<(), CopyFailure> {
        let sealed = self.seal.close(text);
        let swap = async { self.records[place].compare_and_swap(version, &sealed).await };
        if !ask(self.window, Box::pin(swap)).await? {
            return Err(CopyFailure::Outrun);
        }

        self.cache.lock()[place] = Some(text.into());
        if reason != Overwrite::Update && version.is_some() {
            tracing::info!(?reason, place, "arbiter's copy of the children overwritten");
        }
        Ok(())
    }

    pub(super) fn clear_cache(&self) {
        self.cache.lock().fill(None);
    }

    fn cached(&self, link: Link) -> Option<Arc<str>> {
        self.cache.lock()[link.place].clone().filter(|text| id_of(text) == Some(link.id))
    }

    /// Returns the version and the text of a place.
    pub(super) async fn read(&self, place: usize) -> Result<Option<(String, Arc<str>)>, CopyFailure> {
        let Some(record) = self.records.get(place) else { return Ok(None) };
        let Some(found) = ask(self.window, Box::pin(async { record.read().await })).await? else {
            return Ok(None);
        };
        let text = Arc::from(self.seal.open(&found.text));
        self.cache.lock()[place] = Some(Arc::clone(&text));
        Ok(Some((found.version, text)))
    }
}

async fn ask<T>(within: Duration, response: Answer<'_, T>) -> Result<T, CopyFailure> {
    match maintenance_timer::timeout(within, AssertUnwindSafe(response).catch_unwind()).await {
        Some(Ok(outcome)) => outcome.map_err(|err| CopyFailure::Store(err.to_string())),
        Some(Err(_)) => Err(CopyFailure::Panicked),
        None => Err(CopyFailure::Timeout(within)),
    }
}
