//! Tracks what the running handler has done outside its own actor. A failure can't roll that back, so the handler's
//! error must not claim that nothing changed.
//!
//! A call counts as a change from the moment it begins, because the handler may drop the call. It stops counting if it
//! fails without changing anything.

use std::cell::Cell;
use std::ops::Range;
use std::pin::pin;
use std::sync::atomic::{AtomicU32, Ordering};

use tumen_core::partitions::failure::Source;
use tumen_core::partitions::request::CallError;

thread_local! {
    /// `None` outside a handler.
    static TALLY: Cell<Option<Tally>> = const { Cell::new(None) };
    static FAILED_CALL: Cell<Option<Box<Source>>> = const { Cell::new(None) };
}

/// Number of the next doubt that code outside any handler receives.
static NEXT_DOUBT: AtomicU32 = AtomicU32::new(0);

/// What a handler may have done outside its actor. Each variant includes the ones before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outside {
    /// It has only computed and read.
    #[default]
    Nothing,
    /// The handler may have done things that tumen can't see, such as writing to a database. By returning a rejection,
    /// the handler declares that it did not.
    Unseen,
    /// Another handler, which this handler called, may have done things that tumen can't see. This handler's rejection
    /// doesn't rule that out.
    UnseenByOthers,
    /// Changes that are not duplicated if the handler runs again, such as a call with an idempotency key.
    Repeatable,
    /// Any other change.
    Unrepeatable,
}

#[derive(Clone, Copy, Default)]
struct Tally {
    repeatable: u32,
    unrepeatable: u32,
    /// `Nothing`, `Unseen` or `UnseenByOthers`.
    unseen: Outside,
    /// [`NEXT_DOUBT`] at the start of an `async` handler.
    first_doubt: Option<u32>,
}

/// Stores one handler's tally between the handler's polls.
#[derive(Default)]
pub struct HandlerChanges {
    tally: Tally,
    /// The handler's last failed call. The API's errors have no field for the actor that failed, so the actor's name is
    /// kept here.
    failed_call: Option<Box<Source>>,
}

/// When dropped, moves the tally from the thread-local back to the handler, even after a panic.
pub(super) struct Entered<'a> {
    changes: &'a mut HandlerChanges,
    previous: Option<Tally>,
}

/// Returns what the running handler may have done. `None`: no handler runs.
#[inline]
pub fn outside() -> Option<Outside> {
    TALLY.get().map(Tally::outside)
}

/// Returns whether tumen has seen a possible change by the running handler. `None`: no handler runs.
#[inline]
pub fn has_any() -> Option<bool> {
    TALLY.get().map(|tally| tally.count() > 0)
}

/// Returns the number of the running handler's possible changes.
pub(crate) fn count() -> u32 {
    TALLY.get().map_or(0, Tally::count)
}

/// Records that the running handler, if any, begins an operation that may change something.
#[inline]
pub fn add() {
    add_call(false);
}

/// Like `add`, for a call. `is_repeatable` means that making the call again changes nothing further.
#[inline]
pub fn add_call(is_repeatable: bool) {
    update(|tally| {
        let count = tally.count_of(is_repeatable);
        *count = count.saturating_add(1);
    });
}

/// A call that was [added](add_call) has changed nothing that tumen can see.
pub fn withdraw_call(is_repeatable: bool) {
    update(|tally| {
        let count = tally.count_of(is_repeatable);
        *count = count.saturating_sub(1);
    });
}

/// A call that was [added](add_call) as unrepeatable has got a derived idempotency key.
pub(crate) fn make_repeatable() {
    update(|tally| {
        if let Some(others) = tally.unrepeatable.checked_sub(1) {
            tally.unrepeatable = others;
            tally.repeatable = tally.repeatable.saturating_add(1);
        }
    });
}

/// Reverses [`make_repeatable`], so that the call can be [withdrawn](withdraw_call).
pub(crate) fn make_unrepeatable() {
    withdraw_call(true);
    add_call(false);
}

/// Records that the running handler, if any, is `async`, and so may use other systems and other tasks.
#[inline]
pub fn note_async() {
    update(|tally| {
        tally.unseen = tally.unseen.max(Outside::Unseen);
        tally.first_doubt.get_or_insert_with(|| NEXT_DOUBT.load(Ordering::Relaxed));
    });
}

/// Numbers an error that may have changed something, and that code outside any handler has received. A handler may be awaiting
/// that code.
pub fn number_doubt() -> u32 {
    NEXT_DOUBT.fetch_add(1, Ordering::Relaxed)
}

/// Returns the [numbers](number_doubt) that were given since the running handler began, if it is `async`.
pub fn doubts_during_handler() -> Option<Range<u32>> {
    Some(TALLY.get()?.first_doubt?..NEXT_DOUBT.load(Ordering::Relaxed))
}

/// Records that a call from the running handler, if any, has failed. `is_unseen` means that the called handler may have
/// done things that tumen can't see.
pub fn note_failed_call(code: &str, is_unseen: bool, actor: impl FnOnce() -> Option<String>) {
    if has_any().is_none() {
        return;
    }

    // This is at least `Unseen`, as for any `async` handler. The macros report which methods are `async`, but a
    // hand-written handler reveals it only by making a call.
    let unseen = if is_unseen { Outside::UnseenByOthers } else { Outside::Unseen };
    update(|tally| tally.unseen = tally.unseen.max(unseen));
    FAILED_CALL.set(Some(Box::new(Source { code: code.to_owned(), actor: actor() })));
}

/// Returns the last call of the running handler that has failed.
pub fn take_failed_call() -> Option<Box<Source>> {
    has_any().and_then(|_| FAILED_CALL.take())
}

/// Runs a query. It has no context, but can still call or cast through a node that the application keeps elsewhere.
#[inline]
pub fn of_query<T>(query: impl FnOnce() -> Result<T, CallError>) -> Result<T, CallError> {
    let mut changes = HandlerChanges::default();
    let entered = changes.enter();
    let response = query();
    drop(entered);

    response.map_err(|error| changes.outside().add_to(error))
}

/// Runs code of the application that counts as a handler: one of its HTTP routes, or an attempt of an effect.
pub async fn of_future<F: Future>(future: F) -> F::Output {
    super::scope(None, &mut HandlerChanges::default(), pin!(future)).await
}

#[inline]
fn update(change: impl FnOnce(&mut Tally)) {
    if let Some(mut tally) = TALLY.get() {
        change(&mut tally);
        TALLY.set(Some(tally));
    }
}

impl Outside {
    /// Marks a handler's error with the changes that the handler may have made.
    #[cold]
    pub(crate) fn add_to(self, error: CallError) -> CallError {
        let is_rejection = matches!(&error, CallError::Rejected(failure) if failure.rejection().is_none());
        match self {
            Self::Nothing => error,
            Self::UnseenByOthers if is_rejection => error.after_change(),
            Self::Unseen | Self::UnseenByOthers => error.after_unseen(),
            Self::Repeatable | Self::Unrepeatable => error.after_change(),
        }
    }
}

impl Tally {
    const fn count(self) -> u32 {
        self.repeatable.saturating_add(self.unrepeatable)
    }

    const fn count_of(&mut self, is_repeatable: bool) -> &mut u32 {
        if is_repeatable { &mut self.repeatable } else { &mut self.unrepeatable }
    }

    #[inline]
    const fn outside(self) -> Outside {
        if self.unrepeatable > 0 {
            Outside::Unrepeatable
        } else if self.repeatable > 0 {
            Outside::Repeatable
        } else {
            self.unseen
        }
    }
}

impl HandlerChanges {
    #[inline]
    pub(super) fn enter(&mut self) -> Entered<'_> {
        if self.failed_call.is_some() {
            FAILED_CALL.set(self.failed_call.take());
        }
        Entered { previous: TALLY.replace(Some(self.tally)), changes: self }
    }

    /// The number of the handler's possible changes outside its actor.
    pub const fn count(&self) -> u32 {
        self.tally.count()
    }

    /// What the handler may have done outside its actor so far.
    #[inline]
    pub const fn outside(&self) -> Outside {
        self.tally.outside()
    }
}

impl Drop for Entered<'_> {
    #[inline]
    fn drop(&mut self) {
        self.changes.tally = TALLY.replace(self.previous).unwrap_or_default();
        self.changes.failed_call = FAILED_CALL.take();
    }
}
