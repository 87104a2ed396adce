//! Reads and replaces the copy atomically, although it consists of [several texts](super::text). Swapping the head is
//! the commit point.
//!
//! ```text
//!  read the head ─ read a free place's version ─ give the head a new id ─ swap the part in ─ swap the head
//! ```
//!
//! Giving the head a new id makes the commit fail for every writer that has used the free place before. A later writer
//! changes the place's version. So no swap, however late, overwrites a part that the head refers to.

mod former;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tumen_core::names::arbiter::cluster_copy::ClusterCopy;
use tumen_core::time::UnixMillis;

use super::seal::Seal;
use super::slots::{CopyFailure, HEAD, Overwrite, Slots};
use super::text::{self, Draft, Header, Link, PLAIN_LEN_MAX, Writes, id_of};
use crate::cluster::arbiter::CopyStore;
use crate::transport::{Cookie, Cookies};
use crate::{clock, codec, task};

/// A copy up to this many bytes is always written whole.
const SMALL_LEN_MAX: usize = 2 << 10;
/// Number of windows for which the copy is written whole after the store has rejected a part.
const REJECTED_FOR_WINDOWS: u32 = 3;

/// How a copy is written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    /// As one text, which earlier releases read too.
    Whole,
    /// In parts, unless it is small.
    Parts,
    /// As one text, with the mark of a [pruned](Header::is_pruned) copy.
    Pruned,
}

/// A copy as it was read or written.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stored {
    id: Option<u64>,
    /// Its length is zero if there is no copy.
    pub(crate) header: Header,
}

impl Stored {
    fn of(head: &str) -> Self {
        match Header::parse(head) {
            Some(header) => Self { id: id_of(head), header },
            None => Self { id: None, header: Header { len: head.len(), ..Header::default() } },
        }
    }

    pub(crate) fn has_form(&self, form: Form) -> bool {
        self.header.parts.is_empty() == (form != Form::Parts || self.header.len <= SMALL_LEN_MAX)
    }
}

/// The copy as a read has returned it, with the version that a swap must expect.
#[derive(Default)]
pub(crate) struct FetchedCopy {
    version: Option<String>,
    head: Arc<str>,
    /// The copy's bytes after applying each part in turn.
    stages: Vec<Vec<u8>>,
    pub(crate) stored: Stored,
    /// `None` although one [exists](Self::exists): it is unreadable.
    pub(crate) copy: Option<ClusterCopy>,
}

impl FetchedCopy {
    pub(crate) fn exists(&self) -> bool {
        !self.head.is_empty()
    }

    pub(crate) const fn time(&self) -> Option<UnixMillis> {
        self.stored.header.time
    }
}

/// The user's store of the copy.
pub(crate) struct Store {
    places: Slots,
    pub(crate) len_max: usize,
    /// Shortest time between two writes for changes that wait.
    pub(crate) pause: Duration,
    window: Duration,
    /// The last error for a part, with its time.
    rejection: Mutex<Option<(Instant, String)>>,
    /// The cookies for which this node has sealed all texts.
    sealed_for: Mutex<Vec<Cookie>>,
    /// The place of the former copy that this node has saved last, with the time of that write.
    pub(crate) last_former: Mutex<Option<(usize, Instant)>>,
}

impl Store {
    pub(crate) fn new(user: CopyStore, window: Duration, cookies: Cookies) -> Self {
        Self {
            places: Slots::new(user.records, window, Seal::new(cookies)),
            len_max: user.len_max,
            pause: user.pause,
            window,
            rejection: Mutex::new(None),
            sealed_for: Mutex::default(),
            last_former: Mutex::default(),
        }
    }

    pub(crate) async fn read(&self) -> Result<FetchedCopy, CopyFailure> {
        let Some((version, head)) = self.places.read_head().await? else { return Ok(FetchedCopy::default()) };
        let fetched =
            FetchedCopy { version: Some(version), stored: Stored::of(&head), head, ..FetchedCopy::default() };
        if fetched.stored.id.is_none() {
            return Ok(fetched);
        }

        let mut texts = Vec::new();
        for link in &fetched.stored.header.parts {
            texts.extend(self.places.read_part(*link).await?);
        }
        if texts.len() < fetched.stored.header.parts.len() {
            // The part is really lost only if the head still refers to it.
            let is_current = self.id_at(HEAD).await? == fetched.stored.id;
            return if is_current { Ok(fetched) } else { Err(CopyFailure::Outrun) };
        }

        texts.push(Arc::clone(&fetched.head));
        match task::spawn_blocking(move || text::decode(&texts)).await.map_err(|_| CopyFailure::Panicked)? {
            Some((copy, stages)) => Ok(FetchedCopy { copy: Some(copy), stages, ..fetched }),
            None => {
                // An operator may repair the text, which keeps its id.
                self.places.clear_cache();
                Ok(fetched)
            }
        }
    }

    /// Returns whether the store still has all texts of a copy.
    pub(crate) async fn holds(&self, stored: &Stored) -> Result<bool, CopyFailure> {
        let mut has_all = self.id_at(HEAD).await? == stored.id;
        for Link { place, id } in &stored.header.parts {
            has_all &= self.id_at(*place).await.inspect_err(|err| self.note_rejection(err))? == Some(*id);
        }
        Ok(has_all)
    }

    /// Seals the stored texts again whenever this node's cookies have changed, so that they
    /// outlive the previous cookie. Their ids and contents stay, so at worst another writer has to retry.
    pub(crate) async fn seal(&self) -> Result<(), CopyFailure> {
        let recipients = self.places.seal.recipients();
        if *self.sealed_for.lock() == recipients {
            return Ok(());
        }

        for place in std::iter::once(HEAD).chain(self.places.for_parts()) {
            let Some((version, text)) = self.places.read(place).await? else { continue };
            // A store may rely on never getting the same text twice.
            if self.places.seal.close(&text) != *text {
                self.places.overwrite(place, Some(&version), &text, Overwrite::Update).await?;
            }
        }
        *self.sealed_for.lock() = recipients;
        Ok(())
    }

    /// Makes the next [`Self::seal`] write all texts again, because another node may have written them.
    pub(crate) fn forget_seal(&self) {
        self.sealed_for.lock().clear();
    }

    /// Replaces the copy that was `fetched`. Only an update builds on that copy's parts.
    pub(crate) async fn replace(
        &self,
        fetched: FetchedCopy,
        copy: ClusterCopy,
        time: UnixMillis,
        form: Form,
        reason: Overwrite,
    ) -> Result<Stored, CopyFailure> {
        let form = if reason == Overwrite::Update { form } else { Form::Whole };
        let mut version = fetched.version.clone();
        let fetched = Arc::new(fetched);
        let copy = Arc::new(copy);

        let mut taken = Vec::new();
        let head = loop {
            let writes = self.encode(&fetched, &copy, time, form, taken.clone()).await?;
            let Some((place, part)) = writes.part else { break writes.head };
            let free = self.places.peek(place).await.inspect_err(|err| self.note_rejection(err))?;
            if free.as_ref().is_some_and(|it| text::is_former_copy(&it.text)) {
                taken.push(place);
                continue;
            }

            version = Some(self.renew_id(version.as_deref(), &fetched.head).await?);
            let swap = self.places.overwrite(place, free.as_ref().map(|it| &*it.version), &part, reason);
            swap.await.inspect_err(|err| self.note_rejection(err))?;
            break writes.head;
        };
        self.places.overwrite(HEAD, version.as_deref(), &head, reason).await?;
        Ok(Stored::of(&head))
    }

    async fn encode(
        &self,
        fetched: &Arc<FetchedCopy>,
        copy: &Arc<ClusterCopy>,
        time: UnixMillis,
        form: Form,
        taken: Vec<usize>,
    ) -> Result<Writes, CopyFailure> {
        let fetched = Arc::clone(fetched);
        let copy = Arc::clone(copy);
        let id = clock::random_u64();
        let len_max = self.len_max.saturating_sub(self.places.seal.overhead());
        let encoding = task::spawn_blocking(move || {
            let too_large =
                || CopyFailure::TooLarge { len: codec::packed_len(&*copy), len_max: PLAIN_LEN_MAX };
            plan_writes(&fetched, &Draft::new(&copy, id, time).ok_or_else(too_large)?, form, len_max, &taken)
        });
        encoding.await.map_err(|_| CopyFailure::Panicked)?
    }

    /// Empties all texts except previous copies, provided that `is_unwanted` still returns true after they were read.
    /// After an error, some texts may remain.
    pub(crate) async fn erase(&self, is_unwanted: impl Fn() -> bool) -> Result<(), CopyFailure> {
        let mut fetched = vec![(HEAD, self.places.peek(HEAD).await?)];
        let mut outcome = Ok(());
        for place in self.places.for_parts() {
            match self.places.peek(place).await {
                Ok(record) => fetched.push((place, record.filter(|it| !text::is_former_copy(&it.text)))),
                // A role without the rights for parts still erases the head.
                Err(err) => outcome = Err(err),
            }
        }
        if !is_unwanted() {
            return Err(CopyFailure::Outrun);
        }

        for (place, record) in fetched {
            if let Some(record) = record.filter(|it| !it.text.is_empty()) {
                self.places.overwrite(place, Some(&record.version), "", Overwrite::TurnedOff).await?;
            }
        }
        outcome
    }

    /// Returns whether the store has places for parts, and has not rejected a part recently.
    pub(crate) fn takes_parts(&self) -> bool {
        !self.places.for_parts().is_empty() && self.recent_rejection().is_none()
    }

    /// Returns the error for accessing a part, if the store responds normally for the head.
    pub(crate) async fn find_rejection(&self) -> Option<String> {
        self.places.peek(HEAD).await.ok()?;
        for place in self.places.for_parts() {
            if let Err(CopyFailure::Store(reason)) = self.places.peek(place).await {
                return Some(reason);
            }
        }
        self.recent_rejection()
    }

    fn recent_rejection(&self) -> Option<String> {
        let (at, reason) = self.rejection.lock().clone()?;
        (at.elapsed() < self.window * REJECTED_FOR_WINDOWS).then_some(reason)
    }

    fn note_rejection(&self, failure: &CopyFailure) {
        let CopyFailure::Store(reason) = failure else { return };
        if self.rejection.lock().replace((Instant::now(), reason.clone())).is_none() {
            tracing::warn!(why = %reason, "arbiter rejected a part of the copy, each change writes the whole copy for now");
        }
    }

    /// Gives the head a new id, and returns its new version.
    async fn renew_id(&self, version: Option<&str>, head: &str) -> Result<String, CopyFailure> {
        let id = clock::random_u64();
        self.places.overwrite(HEAD, version, &text::with_id(head, id), Overwrite::Update).await?;
        let renewed = self.places.peek(HEAD).await?.filter(|it| id_of(&it.text) == Some(id));
        Ok(renewed.ok_or(CopyFailure::Outrun)?.version)
    }

    async fn id_at(&self, place: usize) -> Result<Option<u64>, CopyFailure> {
        Ok(self.places.peek(place).await?.and_then(|it| id_of(&it.text)))
    }
}

/// The limit applies to the whole text in both forms, because a stop and a takeover write that.
fn plan_writes(
    fetched: &FetchedCopy,
    draft: &Draft,
    form: Form,
    len_max: usize,
    taken: &[usize],
) -> Result<Writes, CopyFailure> {
    let whole = if form == Form::Pruned { draft.pruned() } else { draft.whole() };
    let len = whole.len();
    // A pruned copy is about as long as the stored one at most, and nothing else can make room.
    if len > len_max && form != Form::Pruned {
        return Err(CopyFailure::TooLarge { len, len_max });
    }

    if form == Form::Parts
        && len > SMALL_LEN_MAX
        && let Some(writes) = draft.in_parts(len, &fetched.stored.header.parts, &fetched.stages, taken)
    {
        return Ok(writes);
    }
    Ok(Writes { part: None, head: whole })
}
