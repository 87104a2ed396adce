//! A value with several copies, called *stripes*, of which each thread uses one. A single copy that every call writes
//! would bounce between the cores' caches.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::clock;

/// Number of copies. Further threads share them.
pub(crate) const STRIPES: usize = 8;

static NEXT_STRIPE: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static OWN_STRIPE: Cell<Option<usize>> = const { Cell::new(None) };
}

/// One `T` for each stripe.
#[derive(Debug, Default)]
pub(crate) struct Striped<T>([OwnCacheLine<T>; STRIPES]);

#[derive(Debug, Default)]
#[repr(align(128))]
struct OwnCacheLine<T>(T);

impl<T> Striped<T> {
    #[inline]
    pub(crate) const fn get(&self, stripe: usize) -> &T {
        &self.0[stripe].0
    }
}

/// Returns the stripe of this thread.
#[inline]
pub(crate) fn own_stripe() -> usize {
    // A simulated run must depend only on its seed, whichever thread runs it.
    if clock::is_seeded() {
        return 0;
    }

    OWN_STRIPE.get().unwrap_or_else(|| {
        let stripe = NEXT_STRIPE.fetch_add(1, Ordering::Relaxed) % STRIPES;
        OWN_STRIPE.set(Some(stripe));
        stripe
    })
}
