//! Keeps large types out of the debug information of code that only holds a pointer to them.
//!
//! The compiler describes every type that a function's variables can reach, again in each of a crate's up to 256 object
//! files. A handle to a node reaches nearly all types of tumen. A trait object breaks that chain.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

/// A `T` behind a pointer, as in `Arc<Opaque<T>>`. An `Arc<T>` coerces to that, and both dereference to the `T`.
#[cfg(debug_assertions)]
pub type Opaque<T> = dyn Holds<T>;

/// The plain `T`, so that release builds pay for no virtual call.
#[cfg(not(debug_assertions))]
pub type Opaque<T> = T;

/// As [`Opaque`], in release builds too. To prove that a future is `Send`, the compiler follows every field, and gives up at a
/// depth of 128. That would fail in an application's crate, so this cuts the longest chains where a virtual call is cheap.
pub type Erased<T> = dyn Holds<T>;

/// The trait behind [`Opaque`].
pub trait Holds<T>: Send + Sync {
    /// Returns the value with its own type.
    fn held_value(&self) -> &T;

    /// Turns an [`Erased`] pointer back into an [`Opaque`] one.
    fn into_opaque(self: Arc<Self>) -> Arc<Opaque<T>>
    where
        T: 'static;
}

impl<T: Send + Sync> Holds<T> for T {
    fn held_value(&self) -> &T {
        self
    }

    fn into_opaque(self: Arc<Self>) -> Arc<Opaque<T>>
    where
        T: 'static,
    {
        self
    }
}

impl<T> Deref for dyn Holds<T> + '_ {
    type Target = T;

    fn deref(&self) -> &T {
        self.held_value()
    }
}

impl<T: fmt::Debug> fmt::Debug for dyn Holds<T> + '_ {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.held_value().fmt(f)
    }
}
