//! Carries the doubt of a typed error from a spawned task to the handler that awaits the task.
//!
//! A variant of the application's enum has no field for [`Error::changed`](crate::Error::changed). A handler knows what its own
//! calls have changed, but tokio doesn't tell it of a task's. So a task records each variant that it receives from a handler
//! which had changed another actor. A handler that was running then, and returns an equal variant, passes the doubt on. If the
//! task belonged to other code, the handler's error is only more cautious than necessary.

use std::collections::VecDeque;

use parking_lot::Mutex;
use serde::Serialize;
use tokio::runtime::{Handle, Id};
use tumen_actors::caller::changes;
use tumen_core::encoding;

/// Number of recorded variants. The oldest makes way.
const RECORDED_MAX: usize = 1024;

static RECORDED: Mutex<VecDeque<Doubt>> = Mutex::new(VecDeque::new());

struct Doubt {
    /// From [`changes::number_doubt`].
    number: u32,
    /// Other runtimes of the process, such as those of other tests, have other handlers.
    runtime: Id,
    fingerprint: u64,
}

/// Records a variant that code outside any handler has received with a doubt.
pub(super) fn record(name: &str, variant: &impl Serialize) {
    if let Ok(runtime) = Handle::try_current()
        && let Ok(fingerprint) = encoding::fingerprint(&(name, variant))
    {
        let mut recorded = RECORDED.lock();
        recorded.truncate(RECORDED_MAX - 1);
        recorded.push_front(Doubt { number: changes::number_doubt(), runtime: runtime.id(), fingerprint });
    }
}

/// Returns whether this variant was recorded while the running handler has run.
pub(super) fn is_recorded(name: &str, variant: &impl Serialize) -> bool {
    let Some(numbers) = changes::doubts_during_handler().filter(|numbers| !numbers.is_empty()) else {
        return false;
    };
    let Ok(runtime) = Handle::try_current() else { return false };
    let Ok(fingerprint) = encoding::fingerprint(&(name, variant)) else { return false };

    let recorded = RECORDED.lock();
    let mut recent = recorded.iter().filter(|doubt| numbers.contains(&doubt.number));
    recent.any(|doubt| doubt.runtime == runtime.id() && doubt.fingerprint == fingerprint)
}
