//! Load shedding: decides which calls wait, and which are shed so that the others complete in time.
//!
//! A call passes through up to three queues. Each queue sheds it only for a wait that this queue can see:
//!
//! ```text
//!  mailbox of its actor ─▶ concurrency limit, if one is declared ─▶ threads, if they are full ─▶ handler
//!  `Admission`             `Limit`                                  `Slices`, `Begun`
//! ```
//!
//! Any other wait inside a handler is invisible. For that there is only the [`LastResort`].

mod begun;
mod cast_pace;
mod durations;
mod last_resort;
mod limit;
mod mailbox;
mod slices;

use std::time::Duration;

pub use self::begun::{Begun, HandlerProgress};
pub use self::cast_pace::CastPace;
pub use self::durations::Durations;
pub use self::last_resort::LastResort;
pub use self::limit::{Limit, Request, Size, Sort, Tenant, TenantLoad, Ticket, Totals};
pub use self::mailbox::{Admission, Call};
pub use self::slices::Slices;

/// Quicker handlers count as free: a full mailbox of them is served within the default deadline.
pub const SLOW_FROM: Duration = Duration::from_micros(250);

/// Time within which an actor with slow casts reports again on those that wait.
const CASTS_REPORTED_WITHIN: Duration = Duration::from_millis(50);

/// What shedding a call would cost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Work {
    /// Nothing has been changed for the call yet.
    #[default]
    New,
    /// A handler that waits for the call may have changed something, as a transfer has after its debit.
    Begun,
}

/// Counts calls by their *depth*: the number of handlers that hold a permit and wait for them.
#[derive(Debug, Default)]
struct Depths {
    /// The counts from depth 1 on. The last one is not zero.
    counts: Vec<u32>,
}

/// Returns the wait after which a call with this timeout is *overdue*: less than a fifth of its timeout is left.
pub fn overdue_after(within: Duration) -> Duration {
    within - spare(within)
}

fn spare(within: Duration) -> Duration {
    within / 5
}

impl Depths {
    fn add(&mut self, depth: u8) {
        let Some(at) = usize::from(depth).checked_sub(1) else { return };
        self.counts.resize(self.counts.len().max(at + 1), 0);
        self.counts[at] += 1;
    }

    fn remove(&mut self, depth: u8) {
        let Some(at) = usize::from(depth).checked_sub(1) else { return };
        self.counts[at] -= 1;
        while self.counts.pop_if(|count| *count == 0).is_some() {}
    }

    const fn deepest(&self) -> u8 {
        self.counts.len() as u8
    }
}
