//! What the protocols check about themselves in tumen's own tests: their invariants, and which rare branches ran.
//!
//! ```text
//!  a step of a state machine ─▶ check!(machine) ─▶ machine.validate() ─ Err ─▶ panic, or the reporter of a running node
//!  a rare branch             ─▶ mark!("…")      ─▶ a line in the file that TUMEN_MARKS names
//! ```
//!
//! All of it needs the feature `self-checks`, which only this workspace turns on. Without it the macros expand to nothing.

#[cfg(feature = "self-checks")]
mod findings;

#[cfg(feature = "self-checks")]
pub use self::findings::{Broken, Validity, note_mark, report, report_to};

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
        static FIRST_TIME: ::std::sync::Once = ::std::sync::Once::new();
        FIRST_TIME.call_once(|| $crate::self_checks::note_mark($text));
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
            return Err($crate::self_checks::Broken::new(module_path!(), format!($($text)+)));
        }
    };
}

#[cfg(feature = "self-checks")]
pub(crate) use require;
