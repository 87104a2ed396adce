//! Runs a handler that never waits. Such a function needs no timer, no waker and no check of the lease between polls, so this
//! is the part of a [`Run`] that applies to a first poll that completes.

use std::future::ready;

use tokio::time::Instant;
use tumen_core::partitions::request::MessageId;
use tumen_core::supervision::HandlerKind;

use super::{Interrupted, Run, catch_panic};
use crate::supervision::SupervisedInstance;
use crate::supervision::failure::Panic;
use crate::usage::Receiver;

impl SupervisedInstance {
    /// Returns whether [`Self::run_function`] may run this method now. Otherwise the handler needs a [`Run`], because it may
    /// have to wait for a permit or a thread, the node is looking for the cause of a crash, or a test injects a fault.
    #[inline]
    pub(crate) fn allows_function(&self, method: MessageId) -> bool {
        let actor_tracker = self.actor_tracker();
        let is_allowed = !actor_tracker.threads().are_full()
            && !actor_tracker.crashes().is_alert()
            && !actor_tracker.has_injector()
            && actor_tracker.limits().of_method(method).is_none();

        #[cfg(feature = "testing")]
        if is_allowed && actor_tracker.explorer().is_some() {
            return self.explore_function(method);
        }
        is_allowed
    }

    /// Runs the handler of a message. The caller has checked the lease and [`Self::allows_function`].
    #[inline(always)]
    pub(crate) fn run_function<T>(
        &self,
        method: MessageId,
        arrived_at: Option<Instant>,
        function: impl FnOnce() -> T,
    ) -> Result<T, Interrupted> {
        // A replacement precedes the next lease, so it is read after the lease.
        if self.is_replaced() {
            return Err(Interrupted::Replaced);
        }

        let handler_kind = HandlerKind::Message(method);
        let usage = self.actor_tracker().usage();
        let sample = usage.sample(handler_kind);
        let result = self.instance().polls.record(handler_kind, None, || catch_panic(function));
        if let Some(sample) = sample {
            usage.record(
                Receiver { actor: Some(self.actor()), entity: None, method: handler_kind },
                sample,
                arrived_at,
            );
        }

        #[cfg(feature = "testing")]
        if result.is_ok() && self.actor_tracker().explorer().is_some() {
            self.explore_function_end()?;
        }
        result.map_err(|panic| self.record_panic(handler_kind, panic))
    }

    #[cold]
    fn record_panic(&self, handler_kind: HandlerKind, Panic(text): Panic) -> Interrupted {
        let interrupted = Interrupted::Panicked(text);
        Run::new(self, handler_kind, ready(())).guard.record(&interrupted);
        interrupted
    }
}
