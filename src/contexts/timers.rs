//! Methods as the messages of timers and schedules.

use std::time::Duration;

use crate::entity::{Entity, EntityContext, EntityHandler};
use crate::error::Result;
use crate::message::Message;
use crate::methods::ActorMethods;
use crate::methods::delivery::{Deliver, Deliveries, deliveries};
use crate::names::{Child, ChildContext, Receive, Schedule};
use crate::worker::{Context, Handle, Worker};

/// A timer of the context `X` that isn't set yet. See [`Context::timer`].
#[must_use = "a timer needs a time and a method, as in `.every(period).tick()?`"]
pub struct Timer<'a, X> {
    cx: &'a mut X,
    name: &'a str,
}

/// A timer that lacks only its message.
pub struct Timed<'a, X> {
    timer: Timer<'a, X>,
    delay: Duration,
    repeats: bool,
}

macro_rules! typed_timers {
    ($($context:ident: $actor:ident, $handles:ident;)*) => {$(
        impl<A: $actor + ActorMethods> $context<A> {
            /// Sets a timer that calls a method: `cx.timer("tick").every(period).tick()?`. See [`Self::after`] for its
            /// rules and errors.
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
            pub const fn timer<'a>(&'a mut self, name: &'a str) -> Timer<'a, Self> {
                Timer { cx: self, name }
            }
        }

        impl<'a, A: ActorMethods> Timer<'a, $context<A>> {
            /// Calls the method once, after a delay.
            pub fn after(self, delay: Duration) -> Deliveries<A, Timed<'a, $context<A>>> {
                deliveries::<A, _>(Timed { timer: self, delay, repeats: false })
            }

            /// Calls the method at an interval. Missed times count as one.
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
    EntityContext: Entity, EntityHandler;
}

impl<C: Child + ActorMethods> ChildContext<C> {
    /// Calls a method at a period, or at the times of a cron expression, also across moves, deploys and failovers:
    /// `cx.schedule("report", "0 3 * * *").report()?`. See [`Self::schedule_message`] for its rules and errors.
    ///
    /// ```no_run
    /// # use {std::time::Duration, tumen::prelude::*};
    /// # #[derive(Default)] struct Importer;
    /// # #[tumen::child("importer")] impl Importer {
    /// fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
    ///     cx.schedule("hourly", Duration::from_secs(3600)).import()?;
    ///     Ok(Self)
    /// }
    ///
    /// fn import(&mut self) { println!("importing") }
    /// # }
    /// ```
    pub fn schedule<'a>(
        &'a mut self,
        name: &'a str,
        times: impl Into<Schedule>,
    ) -> Deliveries<C, Scheduled<'a, C>> {
        deliveries::<C, _>(Scheduled { cx: self, name, times: times.into() })
    }
}

/// A schedule that lacks only its message.
pub struct Scheduled<'a, C> {
    cx: &'a mut ChildContext<C>,
    name: &'a str,
    times: Schedule,
}

impl<M: Message, C: Receive<M>> Deliver<M> for Scheduled<'_, C> {
    type Output = Result<()>;

    fn deliver(self, message: M) -> Result<()> {
        self.cx.schedule_message(self.name, self.times, message)
    }
}
