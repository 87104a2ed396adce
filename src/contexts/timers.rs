//! Methods as the messages of timers.

use std::time::Duration;

#[cfg(feature = "entities")]
use crate::entity::{Entity, EntityContext, EntityHandler};
use crate::error::Result;
use crate::message::Message;
use crate::methods::ActorMethods;
use crate::methods::delivery::{Deliver, Deliveries, deliveries};
use crate::names::{Child, ChildContext, Receive};
use crate::worker::{Context, Handle, Worker};

/// A timer of the context `X` that isn't set yet. See [`Context::timer`].
#[must_use = "a timer needs a time and a method, as in `.every(period).tick()?`"]
pub struct Timer<'a, X> {
    cx: &'a mut X,
    name: &'a str,
}

/// A timer that still needs its message.
pub struct Timed<'a, X> {
    timer: Timer<'a, X>,
    delay: Duration,
    repeats: bool,
}

macro_rules! typed_timers {
    ($($context:ident: $actor:ident, $handles:ident;)*) => {$(
        /// # Timers
        impl<A: $actor + ActorMethods> $context<A> {
            /// Sets a timer that calls a method: `cx.timer("tick").every(period).tick()?`. It replaces any
            /// timer with the same name.
            ///
            /// Timers are not persisted: they stop with this instance of the actor, and they pause while its node has
            /// no lease. The method's reply is discarded, and an error is logged.
            ///
            /// If a handler fails, tumen undoes its changes to timers: any timers that it set, replaced or cancelled.
            /// Workers and children have two exceptions. A handler that has committed a change also keeps its timer
            /// changes, and a timer's own handler keeps what it did to that timer.
            ///
            /// ```no_run
            /// # use {std::time::Duration, tumen::prelude::*};
            /// # #[derive(Default)] struct Importer;
            /// # #[tumen::child("importer")] impl Importer {
            /// fn follow(&mut self, cx: &mut ChildContext<Self>) -> Result<()> {
            ///     cx.timer("poll").every(Duration::from_secs(5)).poll()
            /// }
            ///
            /// fn poll(&mut self) { println!("polling") }
            /// # }
            /// ```
            ///
            /// # Errors
            /// The parameters cannot be encoded, the period is zero, or the actor has 1,024 timers. The timer was not set.
            #[doc(alias("Process.send_after", "send_after", "TimerScheduler", "grain timer"))]
            pub const fn timer<'a>(&'a mut self, name: &'a str) -> Timer<'a, Self> {
                Timer { cx: self, name }
            }
        }

        impl<A> $context<A> {
            /// Cancels a timer, so that it delivers no further message. Returns whether it existed.
            pub fn cancel_timer(&mut self, name: &str) -> bool {
                self.timers.cancel(name)
            }
        }

        impl<'a, A: ActorMethods> Timer<'a, $context<A>> {
            /// Calls the method once, after a delay.
            pub fn after(self, delay: Duration) -> Deliveries<A, Timed<'a, $context<A>>> {
                deliveries::<A, _>(Timed { timer: self, delay, repeats: false })
            }

            /// Calls the method at an interval. Several missed ticks result in one call.
            ///
            /// ```no_run
            /// # use {std::time::Duration, tumen::prelude::*};
            /// # #[derive(Default)] struct Importer;
            /// # #[tumen::child("importer")] impl Importer { fn poll(&mut self) {} }
            /// # async fn f(cx: &mut ChildContext<Importer>) -> Result<()> {
            /// cx.timer("poll").every(Duration::from_secs(5)).poll()?;
            /// # Ok(()) }
            /// ```
            pub fn every(self, period: Duration) -> Deliveries<A, Timed<'a, $context<A>>> {
                deliveries::<A, _>(Timed { timer: self, delay: period, repeats: true })
            }
        }

        impl<M: Message, A: $handles<M>> Deliver<M> for Timed<'_, $context<A>> {
            type Output = Result<()>;

            fn deliver(self, message: M) -> Result<()> {
                let Self { timer: Timer { cx, name }, delay, repeats } = self;
                if repeats { cx.every(name, delay, message) } else { cx.after(name, delay, message) }
            }
        }
    )*};
}

typed_timers! {
    Context: Worker, Handle;
    ChildContext: Child, Receive;
}

#[cfg(feature = "entities")]
typed_timers! {
    EntityContext: Entity, EntityHandler;
}
