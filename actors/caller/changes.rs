//! What the running handler has done outside its actor. No failure undoes that, so its error must not say "nothing changed".
//!
//! A call counts from its beginning, because the handler may drop it. It stops counting if it fails without a change.

use std::cell::Cell;

use tumen_core::partitions::failure::Source;
use tumen_core::partitions::request::CallError;

thread_local! {
    /// `None` outside a handler.
    static COUNT: Cell<Option<u32>> = const { Cell::new(None) };
    static FAILED_CALL: Cell<Option<Box<Source>>> = const { Cell::new(None) };
}

/// The record of one handler, between its polls.
#[derive(Default)]
pub(crate) struct HandlerChanges {
    count: u32,
    /// The API's errors have no room for an actor, so its name waits here.
    failed_call: Option<Box<Source>>,
}

/// Takes the record back from the thread, also after a panic.
pub(super) struct Entered<'a> {
    changes: &'a mut HandlerChanges,
    former_count: Option<u32>,
}

/// Returns whether the running handler may have changed something outside its actor. `None`: no handler runs.
#[inline]
pub fn has_any() -> Option<bool> {
    COUNT.get().map(|count| count > 0)
}

/// Returns the number of the running handler's possible changes.
pub(crate) fn count() -> u32 {
    COUNT.get().unwrap_or(0)
}

/// The running handler, if any, begins something that may make a change.
#[inline]
pub fn add() {
    if let Some(count) = COUNT.get() {
        COUNT.set(Some(count.saturating_add(1)));
    }
}

/// Something that was [added](add) has changed nothing.
pub fn withdraw() {
    COUNT.set(COUNT.get().map(|count| count.saturating_sub(1)));
}

/// A call of the running handler, if any, has failed.
pub fn note_failed_call(code: &str, actor: impl FnOnce() -> Option<String>) {
    if has_any().is_some() {
        FAILED_CALL.set(Some(Box::new(Source { code: code.to_owned(), actor: actor() })));
    }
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
    let answer = query();
    drop(entered);

    if changes.has_any() { answer.map_err(CallError::after_change) } else { answer }
}

impl HandlerChanges {
    #[inline]
    pub(super) fn enter(&mut self) -> Entered<'_> {
        if self.failed_call.is_some() {
            FAILED_CALL.set(self.failed_call.take());
        }
        Entered { former_count: COUNT.replace(Some(self.count)), changes: self }
    }

    #[inline]
    pub(crate) const fn has_any(&self) -> bool {
        self.count > 0
    }
}

impl Drop for Entered<'_> {
    #[inline]
    fn drop(&mut self) {
        self.changes.count = COUNT.replace(self.former_count).unwrap_or_default();
        self.changes.failed_call = FAILED_CALL.take();
    }
}
