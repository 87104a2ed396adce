//! A handler without the type of its actor. The tables and timers that store one are then compiled once, not for each kind.

use std::any::Any;
use std::panic::RefUnwindSafe;

/// A function pointer of any type.
#[derive(Clone, Copy)]
pub(crate) struct AnyHandler(&'static (dyn Any + Send + Sync + RefUnwindSafe));

impl AnyHandler {
    /// Call it in a `const` block, which gives the pointer a static address.
    pub(crate) const fn new<F: Any + Send + Sync + RefUnwindSafe>(function: &'static F) -> Self {
        Self(function)
    }

    /// Returns the function. Only the kind that stored it may call this, because no other knows its type.
    #[inline]
    pub(crate) fn get<F: Any + Copy>(self) -> F {
        let function: &dyn Any = self.0;
        *function.downcast_ref().expect("a kind reads only its own handlers")
    }
}
