//! The schedules of an entity. Each is a reminder whose stored name contains its message, so records keep their format:
//!
//! ```text
//!  tumen.schedule/abandoned/<parameters in base64>/cart.expire
//! ```

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use data_encoding::BASE64URL_NOPAD;
use tumen_core::Kind;
use tumen_core::encoding::{self, Encoding};
use tumen_core::partitions::request::MessageId;

use super::context::EntityContext;
use super::traits::{Entity, EntityHandler};
use crate::error::{Error, Result};
use crate::message::{Message, store};
use crate::methods::ActorMethods;
use crate::methods::delivery::{Deliver, Deliveries, deliveries};
use crate::timers::times::Schedule;

/// The beginning of each stored name. Plain reminders can't have it.
pub(super) const PREFIX: &str = "tumen.schedule/";

/// Maximum length of a reminder's name, in bytes.
const STORED_LEN_MAX: usize = 255;

/// # Schedules
impl<E: Entity + ActorMethods> EntityContext<E> {
    /// Calls a method at a fixed interval or at the times of a cron expression, on whichever node runs the entity at the time.
    /// Several missed runs result in one call.
    ///
    /// The schedule is stored with this handler's changes, and replaces any schedule or reminder with the same name. Setting a
    /// period again restarts the wait. Setting a cron expression again neither skips a run nor repeats one.
    ///
    /// If the method fails, its changes are rolled back. It is retried with delays from 0.25 s to 5 minutes, until it has had 5
    /// attempts and the next run is due. A run that has changed another entity or a replicated worker is retried until it succeeds.
    /// The schedule pauses if such a retry [makes other calls](Error::undone).
    ///
    /// ```no_run
    /// # use {std::time::Duration, tumen::prelude::*};
    /// # #[derive(Default, Serialize, Deserialize)] struct Cart { items: Vec<String> }
    /// # #[tumen::entity("cart")] impl Cart {
    /// fn subscribe(&mut self, cx: &mut EntityContext<Self>, item: String) -> Result<()> {
    ///     cx.schedule("daily", Duration::from_secs(86_400)).add(item)
    /// }
    ///
    /// fn remind_in(&mut self, cx: &mut EntityContext<Self>, zone: String) -> Result<()> {
    ///     cx.schedule("morning", tumen::Schedule::cron_in(&zone, "0 9 * * *")).add("coffee".to_owned())
    /// }
    ///
    /// fn add(&mut self, item: String) { self.items.push(item) }
    /// # }
    /// ```
    ///
    /// # Errors
    /// The method fails in the same cases as [`Self::remind_every`]. It also fails if the name contains
    /// characters other than letters, digits and `._-@:`, or if the times are invalid. Until the
    /// cluster's version is 0.2.0, they must be a plain period.
    /// The schedule's name, the method's name and its parameters must fit into about 180 bytes together, so
    /// keep larger values in the state.
    #[doc(alias("reminder", "durable timer"))]
    pub fn schedule<'a>(
        &'a mut self,
        name: &'a str,
        times: impl Into<Schedule>,
    ) -> Deliveries<E, Scheduled<'a, E>> {
        deliveries::<E, _>(Scheduled { cx: self, name, when: When::Repeatedly(times.into()) })
    }

    /// Like [`Self::schedule`], but calls the method only once, after a delay.
    ///
    /// ```no_run
    /// # use {std::time::Duration, tumen::prelude::*};
    /// # #[derive(Default, Serialize, Deserialize)] struct Cart { items: Vec<String> }
    /// # #[tumen::entity("cart")] impl Cart {
    /// fn touch(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
    ///     cx.schedule_once("abandoned", Duration::from_secs(900)).expire() // each call restarts the wait
    /// }
    ///
    /// fn expire(&mut self, cx: &mut EntityContext<Self>) { cx.delete() }
    /// # }
    /// ```
    pub fn schedule_once<'a>(
        &'a mut self,
        name: &'a str,
        delay: Duration,
    ) -> Deliveries<E, Scheduled<'a, E>> {
        deliveries::<E, _>(Scheduled { cx: self, name, when: When::Once(delay) })
    }

    /// Cancels a schedule. Returns whether it was set.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Default, Serialize, Deserialize)] struct Cart { items: Vec<String> }
    /// # #[tumen::entity("cart")] impl Cart {
    /// fn unsubscribe(&mut self, cx: &mut EntityContext<Self>) -> bool {
    ///     cx.cancel_schedule("daily")
    /// }
    /// # }
    /// ```
    pub fn cancel_schedule(&mut self, name: &str) -> bool {
        self.remove_reminder(name)
    }
}

impl<E: Entity> EntityContext<E> {
    /// Returns the time at which a reminder or a schedule fires next, or `None` if it isn't set.
    pub fn reminder(&self, name: &str) -> Option<SystemTime> {
        Some(SystemTime::UNIX_EPOCH + Duration::from_millis(self.find_reminder(name)?.due.0))
    }
}

/// A schedule that still needs its message.
pub struct Scheduled<'a, E> {
    cx: &'a mut EntityContext<E>,
    name: &'a str,
    when: When,
}

enum When {
    Once(Duration),
    Repeatedly(Schedule),
}

impl<M: Message, E: EntityHandler<M>> Deliver<M> for Scheduled<'_, E> {
    type Output = Result<()>;

    fn deliver(self, message: M) -> Result<()> {
        let Self { cx, name, when } = self;
        let not_set = |reason: String| format!("the schedule {name:?} was not set: {reason}");

        Kind::new(name)
            .map_err(|reason| Error::invalid(not_set(format!("its name is invalid: {reason}"))))?;
        let body =
            store(&message).map_err(|reason| Error::invalid(not_set(format!("its message {reason}"))))?;
        let stored = format!("{PREFIX}{name}/{}/{}", BASE64URL_NOPAD.encode(&body), M::name());
        if stored.len() > STORED_LEN_MAX {
            return Err(Error::invalid(not_set(
                "its name and parameters are too long; keep large values in the state".into(),
            )));
        }

        let subject = || encoding::fingerprint(&(name, M::name(), &message)).ok();
        let mut period = Duration::ZERO;
        match when {
            When::Once(delay) => cx.set_reminder(&stored, delay, &subject)?,
            When::Repeatedly(times) => {
                let rule = times.into_rule().map_err(|reason| Error::invalid(not_set(reason)))?;
                period = rule.period;
                cx.set_repeating_reminder(&stored, rule, &subject)?;
            }
        }

        let node = cx.node_handle();
        let delay = cx.reminder(name).and_then(|due| due.duration_since(node.now()).ok());
        node.schedule_log().entity_has_set(E::KIND, cx.key(), name, delay.unwrap_or_default(), period);
        Ok(())
    }
}

/// Returns the name that the application gave a stored reminder or schedule.
pub(crate) fn name_of(stored: &str) -> &str {
    split(stored).map_or(stored, |(name, _)| name)
}

/// Returns the type and the body of a schedule's message, or `None` for a plain reminder.
pub(super) fn message_of(stored: &str) -> Option<(MessageId, Bytes)> {
    let (_, message) = split(stored)?;
    let (body, method) = message.split_once('/')?;
    let body = BASE64URL_NOPAD.decode(body.as_bytes()).ok()?;
    Some((MessageId::of(method).in_encoding(Encoding::Named), body.into()))
}

fn split(stored: &str) -> Option<(&str, &str)> {
    stored.strip_prefix(PREFIX)?.split_once('/')
}
