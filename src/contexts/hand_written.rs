//! The methods of contexts that take hand-written messages. rustdoc lists them last.

use std::time::Duration;

#[cfg(feature = "entities")]
use tumen_core::entities::handlers::condition::Condition;

#[cfg(feature = "entities")]
use crate::entity::context::check_not_reserved;
#[cfg(feature = "entities")]
use crate::entity::{self, Entity, EntityContext, EntityHandler, MessageFor};
use crate::error::Result;
use crate::message::Message;
use crate::names::{self, ChildContext, Receive};
use crate::timers::Schedule;
use crate::worker::{self, Context, Handle};

/// Defines the timer methods of a context with the field `timers`, for actors `$actor` with handlers of the trait `$handles`.
macro_rules! timer_methods {
    ($actor:ident: $handles:ident, $module:ident $(, $check:ident)?) => {
        /// Sets a [timer](Self::timer) that delivers a message once, after a delay. You don't need to
        /// register the message's type.
        ///
        /// # Errors
        /// The message can't be encoded, or the actor already has 1,024 timers. The timer was not set.
        pub fn after<M: Message>(&mut self, name: &str, delay: Duration, message: M) -> Result<()>
        where
            $actor: $handles<M>,
        {
            $(self.$check("a timer")?;)?
            self.timers.set(name, Schedule::After(delay), message, $module::context::handler_of::<$actor, M>())?;
            self.timers.set_gauge(|| self.gauge_owner());
            Ok(())
        }

        /// Like [`Self::after`], but delivers the message to this actor repeatedly, at an interval. Several missed
        /// ticks result in one message.
        ///
        /// # Errors
        /// The period is zero. Otherwise, the errors are the same as for [`Self::after`].
        pub fn every<M: Message>(&mut self, name: &str, period: Duration, message: M) -> Result<()>
        where
            $actor: $handles<M>,
        {
            $(self.$check("a timer")?;)?
            self.timers.set(name, Schedule::Every(period), message, $module::context::handler_of::<$actor, M>())?;
            self.timers.set_gauge(|| self.gauge_owner());
            Ok(())
        }
    };
}

/// # Hand-written messages
///
/// These methods are for messages and hooks that you write without the macro. If you use the macro, call
/// [`Self::timer`] instead.
impl<W> Context<W> {
    timer_methods!(W: Handle, worker);
}

/// # Hand-written messages
///
/// These methods are for messages and hooks that you write without the macro. If you use the macro, call
/// [`Self::timer`] and [`Self::schedule`] instead.
impl<C> ChildContext<C> {
    timer_methods!(C: Receive, names);

    /// Like [`Self::schedule`], but with a hand-written message.
    ///
    /// # Errors
    /// As [`Self::schedule`].
    pub fn schedule_message<M: Message>(
        &mut self,
        name: &str,
        times: impl Into<names::Schedule>,
        message: M,
    ) -> Result<()>
    where
        C: Receive<M>,
    {
        self.set_schedule(name, times, message)
    }

    /// Like [`Self::every`], but delivers a message to this child at the times of a cron expression in UTC. For
    /// example, `"30 4 * * MON"` is every Monday at 04:30. An optional sixth field at the front gives the second.
    /// `"CRON_TZ=Europe/Berlin 30 4 * * MON"` uses a [time zone](crate::Schedule::cron_in). Requires the feature
    /// `cron`.
    ///
    /// If no instance of the child is running at a due time, that tick is skipped. Use [`Self::schedule_message`] to
    /// catch up on missed runs.
    ///
    /// # Errors
    /// As [`Self::after`], or the expression is invalid, ambiguous or matches no date. Dates in the past are not an
    /// error.
    #[cfg(feature = "cron")]
    pub fn cron<M: Message>(&mut self, name: &str, expression: &str, message: M) -> Result<()>
    where
        C: Receive<M>,
    {
        let clock = self.node_handle().runtime().lease_guard().clock();
        let schedule = crate::timers::cron::CronSchedule::new(expression, clock)?;
        self.timers.set(
            name,
            Schedule::Cron(Box::new(schedule.clone())),
            message,
            names::context::handler_of::<C, M>(),
        )?;
        self.timers.set_gauge(|| self.gauge_owner());
        schedule.log(self.node_handle().schedule_log(), &self.name().to_string(), name, expression);
        Ok(())
    }
}

/// # Hand-written messages
///
/// These methods are for messages and hooks that you write without the macro. If you use the macro, call
/// [`Self::send_to`], [`Self::schedule`] and [`Self::timer`] instead.
#[cfg(feature = "entities")]
impl<E: Entity> EntityContext<E> {
    /// Like [`Self::send_to`], but with a hand-written message. If the receiver rejects the message, tumen
    /// returns it to the sender's [`Entity::on_returned`].
    ///
    /// # Errors
    /// As [`Self::send_to`].
    pub fn send<O: Entity>(&mut self, key: impl AsRef<str>, message: impl MessageFor<O>) -> Result<()> {
        self.send_after::<O>(key, Duration::ZERO, message)
    }

    /// Like [`Self::send_to_after`], but with a hand-written message.
    ///
    /// # Errors
    /// As [`Self::send_to`].
    pub fn send_after<O: Entity>(
        &mut self,
        key: impl AsRef<str>,
        delay: Duration,
        message: impl MessageFor<O>,
    ) -> Result<()> {
        self.send_on::<O>(Condition::Always, key.as_ref(), delay, message)
    }

    /// Like [`Self::send_to_existing_after`], but with a hand-written message.
    ///
    /// # Errors
    /// As [`Self::send_to`].
    pub fn send_if_exists<O: Entity>(
        &mut self,
        key: impl AsRef<str>,
        delay: Duration,
        message: impl MessageFor<O>,
    ) -> Result<()> {
        self.send_on::<O>(Condition::IfExists, key.as_ref(), delay, message)
    }

    /// Sets a reminder, which is a durable timer. After the delay, tumen calls [`Entity::on_reminder`] on
    /// whichever node serves the key at that time.
    ///
    /// The reminder is persisted with the state, and replaces any reminder with the same name. It follows the
    /// nodes' wall clocks. If you use the macro, prefer [`Self::schedule_once`], which calls a method.
    ///
    /// # Errors
    /// The name is empty or longer than 255 bytes, the entity already has
    /// [`REMINDERS_MAX`](entity::REMINDERS_MAX) reminders, or this handler has [deleted](Self::delete) the
    /// entity. Names that begin with `tumen.schedule/` are reserved.
    pub fn remind(&mut self, name: &str, delay: Duration) -> Result<()> {
        check_not_reserved(name)?;
        self.set_reminder(name, delay, &|| tumen_core::encoding::fingerprint(name).ok())
    }

    /// Sets a reminder that fires at an interval until it is cancelled. If several ticks were missed, the reminder
    /// fires only once for them.
    ///
    /// # Errors
    /// The period is zero. Otherwise, the errors are the same as for [`Self::remind`].
    pub fn remind_every(&mut self, name: &str, period: Duration) -> Result<()> {
        check_not_reserved(name)?;
        let rule = tumen_core::entities::ReminderRule::every(period);
        self.set_repeating_reminder(name, rule, &|| tumen_core::encoding::fingerprint(name).ok())
    }

    /// Cancels a reminder. Returns whether it was set.
    pub fn cancel_reminder(&mut self, name: &str) -> bool {
        self.remove_reminder(name)
    }

    timer_methods!(E: EntityHandler, entity, check_not_deleted);
}
