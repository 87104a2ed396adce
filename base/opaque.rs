//! Keeps large types out of the debug information of code that only holds a pointer to them.
//!
//! The compiler describes every type that a function's variables can reach, again in each of a crate's up to 256 object
//! files. A handle to a node reaches nearly all types of tumen. A trait object breaks that chain.

use std::ops::Deref;

/// A `T` behind a pointer, as in `Arc<Opaque<T>>`. An `Arc<T>` coerces to that, and both dereference to the `T`.
#[cfg(debug_assertions)]
pub type Opaque<T> = dyn Holds<T>;

/// The plain `T`, so that release builds pay for no virtual call.
#[cfg(not(debug_assertions))]
pub type Opaque<T> = T;

/// The trait behind [`Opaque`].
pub trait Holds<T>: Send + Sync {
    /// Returns the value with its own type.
    fn held_value(&self) -> &T;
}

impl<T: Send + Sync> Holds<T> for T {
    fn held_value(&self) -> &T {
        self
    }
}

impl<T> Deref for dyn Holds<T> + '_ {
    type Target = T;

    fn deref(&self) -> &T {
        self.held_value()
    }
}
