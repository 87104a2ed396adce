//! Monitors of workers, children and entities. Each is a linked task that turns events into messages.

use std::pin::pin;

use futures_util::{Stream, StreamExt};
use tumen_actors::call_chain;
use tumen_core::names::Name;
use tumen_core::wire::stable_hash;

#[cfg(feature = "entities")]
use crate::entity::{Entity, EntityContext};
use crate::error::Result;
use crate::message::Message;
use crate::names::ChildContext;
use crate::node::Down;
use crate::node::topics::topic_traces;
use crate::tasks::{Handles, Myself};
use crate::worker::Context;

/// Length up to which a name is part of its monitor's name, in bytes.
const SHOWN_LEN_MAX: usize = 200;

macro_rules! monitor_methods {
    ($actor:ident) => {
        /// Sends this instance the message `into(down)` each time that the actor with this name exits, as reported by
        /// [`Node::monitor`](crate::Node::monitor). It replaces any existing monitor for the same name.
        ///
        /// A monitor is a [linked task](Self::spawn), so the next instance has to set its own.
        ///
        /// ```no_run
        /// # use tumen::prelude::*;
        /// # #[derive(Default)] struct Importer;
        /// # #[tumen::child("importer")] impl Importer {
        /// fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        ///     cx.monitor("billing", |down| Self::MESSAGES.ended(down))?;
        ///     Ok(Self)
        /// }
        ///
        /// fn ended(&mut self, down: tumen::Down) { println!("{}: {}", down.name, down.reason) }
        /// # }
        /// ```
        ///
        /// # Errors
        /// The name is invalid. Otherwise, the errors are the same as for [`Self::spawn`].
        pub fn monitor<M: Message, R: 'static>(
            &mut self,
            name: impl AsRef<[u8]>,
            into: impl Fn(Down) -> M + Send + 'static,
        ) -> Result<()>
        where
            $actor: Handles<M, R>,
        {
            let downs = self.node_handle().monitor(&name)?;
            self.forward::<Down, M, R>(&task_name(&Name::new(name)?), downs, into)
        }

        /// Stops monitoring a name. Returns whether there was a monitor. A message that the monitor has already sent
        /// still arrives.
        pub fn demonitor(&mut self, name: impl AsRef<[u8]>) -> bool {
            Name::new(name).is_ok_and(|name| self.cancel_task(&task_name(&name)))
        }

        /// Forwards a stream to this actor, such as the result of
        /// [`Topic::subscribe`](crate::Topic::subscribe) or
        /// [`Node::group_events`](crate::Node::group_events). The method starts a [linked task](Self::spawn),
        /// which sends this instance the message `into(event)` for each item. If the handler returns an
        /// error, tumen logs it.
        ///
        /// ```no_run
        /// # use tumen::prelude::*;
        /// # #[derive(Default)] struct Importer;
        /// # #[tumen::child("importer")] impl Importer {
        /// fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        ///     let prices = cx.node_handle().topic::<u64>("prices")?.subscribe();
        ///     cx.forward("prices", prices, |event| Self::MESSAGES.price(event))?;
        ///     Ok(Self)
        /// }
        ///
        /// fn price(&mut self, event: tumen::TopicEvent<u64>) { println!("{event:?}") }
        /// # }
        /// ```
        ///
        /// # Errors
        /// As [`Self::spawn`].
        pub fn forward<T: Send + 'static, M: Message, R: 'static>(
            &mut self,
            task: &str,
            events: impl Stream<Item = T> + Send + 'static,
            into: impl Fn(T) -> M + Send + 'static,
        ) -> Result<()>
        where
            $actor: Handles<M, R>,
        {
            self.spawn(task, forward::<$actor, T, M, R>(events, self.myself(), into))
        }
    };
}

/// # Monitors and subscriptions
impl<C: 'static> ChildContext<C> {
    monitor_methods!(C);
}

/// # Monitors and subscriptions
impl<W: 'static> Context<W> {
    monitor_methods!(W);
}

/// # Monitors and subscriptions
#[cfg(feature = "entities")]
impl<E: Entity> EntityContext<E> {
    monitor_methods!(E);
}

fn task_name(name: &Name) -> String {
    match std::str::from_utf8(name.as_bytes()) {
        Ok(text) if text.len() <= SHOWN_LEN_MAX => format!("tumen.monitor:{text}"),
        _ => format!("tumen.monitor#{:016x}", stable_hash(name.as_bytes())),
    }
}

async fn forward<A: Handles<M, R>, T, M: Message, R>(
    events: impl Stream<Item = T>,
    myself: Myself<A>,
    into: impl Fn(T) -> M,
) -> Result<()> {
    let mut events = pin!(events);
    loop {
        let (event, cause) = tokio::select! {
            biased;
            () = myself.stopping() => return Ok(()),
            read = topic_traces::read_with_cause(events.next()) => read,
        };
        let Some(event) = event else { return Ok(()) };
        // A call, so that events wait in their subscription, which has a limit.
        let call = call_chain::within(cause, myself.call::<M, R>(into(event)));
        if let Err(error) = call.await
            && !myself.is_stopping()
        {
            tracing::warn!(message_type = M::name(), %error, "handler of a forwarded event failed");
        }
    }
}
