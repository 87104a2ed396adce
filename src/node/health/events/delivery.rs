//! Delivery of events to callbacks and subscriptions. Each callback of a builder runs on its own thread and receives the
//! events of the node one after the other.
//!
//! ```text
//!  events, numbered and kept ─▶ ┬ thread ─▶ callback      too slow: it receives the number of missed events
//!  names, children ───────────▶ ┘            panics: the node logs it and calls the function with the next event
//! ```

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use tokio::runtime::Handle;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;
use tokio_util::sync::CancellationToken;
use tumen_actors::names::Names;
use tumen_core::names::registry::directory::DirectoryEvent;

use super::{EventLog, Listener};
use crate::node::health::cluster_event::{ClusterEvent, EventKind};
use crate::reports::events::Event;

/// A function that is called with each event.
pub(crate) type Callback = Box<dyn FnMut(&ClusterEvent) + Send>;

/// The functions that are registered with a builder.
#[derive(Default)]
pub(crate) struct Callbacks(pub(crate) Vec<Callback>);

impl fmt::Debug for Callbacks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} callbacks", self.0.len())
    }
}

/// Calls each function with all events, beginning with the first, until the node stops.
pub(crate) fn start(log: &EventLog, names: &Names, callbacks: Callbacks, stopping: &CancellationToken) {
    for (number, callback) in callbacks.0.into_iter().enumerate() {
        // The callbacks also receive the events from before this call.
        let events = EventSource { listener: log.listen_after(0), names: Some(names.events()) };
        let handle = Handle::current();
        let stopping = stopping.clone();
        let thread = std::thread::Builder::new().name(format!("tumen-events-{number}"));
        let spawned = thread.spawn(move || call(&handle, events, callback, &stopping));
        if let Err(error) = spawned {
            tracing::error!(%error, "thread of an event callback not started, the callback receives no events");
        }
    }
}

struct EventSource {
    listener: Listener,
    names: Option<broadcast::Receiver<std::sync::Arc<DirectoryEvent>>>,
}

impl EventSource {
    async fn next(&mut self) -> Option<ClusterEvent> {
        loop {
            let names = self.names.as_mut();
            let next_name = async {
                match names {
                    Some(names) => names.recv().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                // Name events may arrive without a pause, so the other events have precedence.
                biased;
                numbered = self.listener.next() => return numbered.map(|(number, kind)| numbered_event(number, kind)),
                change = next_name => match change {
                    Ok(change) => return Some(ClusterEvent { number: None, kind: EventKind::of_name(&change) }),
                    Err(RecvError::Lagged(count)) => {
                        return Some(ClusterEvent { number: None, kind: EventKind::NamesMissed { count } });
                    }
                    Err(RecvError::Closed) => self.names = None,
                },
            }
        }
    }
}

pub(crate) fn numbered_event(number: u64, kind: EventKind) -> ClusterEvent {
    // The count of missed events has no number of its own.
    let number = if matches!(kind, EventKind::Missed { .. }) { None } else { Some(number) };
    ClusterEvent { number, kind }
}

/// Calls one function with each event. The function may block, because the thread runs nothing else.
fn call(handle: &Handle, mut events: EventSource, mut callback: Callback, stopping: &CancellationToken) {
    loop {
        let next = stopping.run_until_cancelled(events.next());
        let Some(Some(event)) = handle.block_on(next) else { return };
        // A panic can leave only the function's own state inconsistent.
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| callback(&event))) {
            let reason = panic.downcast_ref::<&str>().map(|reason| (*reason).to_owned());
            let reason = reason.or_else(|| panic.downcast_ref::<String>().cloned());
            let reason = reason.unwrap_or_else(|| "unknown reason".to_owned());
            tracing::error!(
                event = Event::from(&event.kind).name(),
                why = reason,
                "event callback panicked, it still receives later events"
            );
        }
    }
}
