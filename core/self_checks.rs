//! What the protocols check about themselves in tumen's own tests: their invariants, and which rare branches ran.
//!
//! ```text
//!  a step of a state machine ─▶ check!(machine) ─▶ machine.validate() ─ Err ─┬─▶ the listener
//!  a rare branch             ─▶ mark!("…") ───────────────────────────────────┘
//! ```
//!
//! All of it needs the feature `self-checks`, which only this workspace turns on. Without it the macros expand to nothing.

use std::sync::OnceLock;

/// Whether this build has the checks.
pub const ARE_ON: bool = cfg!(feature = "self-checks");

/// The result of a `validate`.
pub type Validity = Result<(), Broken>;

/// An invariant that doesn't hold.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("broken invariant in {module}: {text}")]
pub struct Broken {
    /// The module that states it.
    pub module: &'static str,
    /// What should hold.
    pub text: String,
}

/// What a check has found.
#[derive(Clone, Copy, Debug)]
pub enum Finding<'a> {
    /// A `validate` has failed.
    Broken(&'a Broken),
    /// This thread has reached a `mark!` for the first time.
    Mark(&'static str),
}

/// No decision depends on the listener, so the state machines stay deterministic although they share it.
static LISTENER: OnceLock<fn(Finding<'_>)> = OnceLock::new();

/// Passes all findings of this process to `listener`, unless it has one already.
pub fn listen(listener: fn(Finding<'_>)) {
    LISTENER.get_or_init(|| listener);
}

/// Passes a broken invariant to the listener.
///
/// # Panics
/// There is no listener. Each node sets one, so this happens only to a test that drives a state machine itself.
#[track_caller]
pub fn report(broken: &Broken) {
    match LISTENER.get() {
        Some(listener) => listener(Finding::Broken(broken)),
        None => panic!("{broken}"),
    }
}

/// Passes a mark to the listener, if there is one.
pub fn note_mark(text: &'static str) {
    if let Some(listener) = LISTENER.get() {
        listener(Finding::Mark(text));
    }
}

/// Calls `validate` of a state machine with these arguments, and reports the invariant that doesn't hold.
#[cfg(feature = "self-checks")]
#[macro_export]
macro_rules! check {
    ($machine:expr $(, $argument:expr)*) => {
        // Benchmarks are built in this workspace too.
        if cfg!(any(test, debug_assertions))
            && let Err(broken) = $machine.validate($($argument),*)
        {
            $crate::self_checks::report(&broken);
        }
    };
}

/// Does nothing without the feature `self-checks`.
#[cfg(not(feature = "self-checks"))]
#[macro_export]
macro_rules! check {
    ($machine:expr $(, $argument:expr)*) => {
        if false {
            let _ = (&$machine, $(&$argument),*);
        }
    };
}

/// Notes that a rare branch ran. `.ci/marks` finds the text in the source, so it is one plain literal.
#[cfg(feature = "self-checks")]
#[macro_export]
macro_rules! mark {
    ($text:literal) => {{
        // Each test has a thread of its own, so the report can tell which tests reached this branch.
        ::std::thread_local!(static IS_NOTED: ::std::cell::Cell<bool> = const { ::std::cell::Cell::new(false) });
        if !IS_NOTED.replace(true) {
            $crate::self_checks::note_mark($text);
        }
    }};
}

/// Does nothing without the feature `self-checks`.
#[cfg(not(feature = "self-checks"))]
#[macro_export]
macro_rules! mark {
    ($text:literal) => {{
        let _: &str = $text;
    }};
}

/// States one invariant in a `validate`: it returns [`Broken`] with this text unless the condition holds.
#[cfg(feature = "self-checks")]
macro_rules! require {
    ($condition:expr, $($text:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err($crate::self_checks::Broken { module: module_path!(), text: format!($($text)+) });
        }
    };
}

#[cfg(feature = "self-checks")]
pub(crate) use require;
