//! Shows the runtime's own actors in the tree.
//!
//! ractor doesn't expose the length of a mailbox. So a message counts itself from the moment at which ractor boxes it.

use std::fmt::{self, Write};
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, LazyLock, OnceLock};

use dashmap::DashMap;
use foldhash::fast::FixedState;
use futures_util::FutureExt;
use parking_lot::Mutex;
use ractor::{Actor, ActorId, ActorProcessingErr, ActorRef, SupervisionEvent};
use tokio::time::Instant;
use tumen_core::supervision::shortened;

use super::actor_tracker::ActorTracker;
use super::run::panic_text;
use super::tree::{TreeEntry, TreeRole};

type Handled<T = ()> = Result<T, ActorProcessingErr>;

/// Each waiting message holds a clone of its actor's value. The ids of actors are unique in the process.
static MAILBOXES: LazyLock<DashMap<ActorId, Arc<()>, FixedState>> = LazyLock::new(DashMap::default);

/// A message while it is in a mailbox.
pub(crate) struct Counted<M> {
    pub(crate) message: M,
    _place: Option<Arc<()>>,
}

impl<M> Counted<M> {
    pub(crate) fn new(message: M, receiver: ActorId) -> Self {
        Self { message, _place: MAILBOXES.get(&receiver).map(|it| Arc::clone(it.value())) }
    }
}

impl<M: Send + 'static> ractor::Message for Counted<M> {}

/// Implements `ractor::Message` for the messages of an [`Observed`] actor.
macro_rules! counted_message {
    ($message:ty) => {
        impl ractor::Message for $message {
            fn box_message(
                self,
                receiver: &ractor::ActorId,
            ) -> Result<ractor::message::BoxedMessage, ractor::message::BoxedDowncastErr> {
                ractor::Message::box_message($crate::supervision::Counted::new(self, *receiver), receiver)
            }

            fn from_boxed(
                boxed: ractor::message::BoxedMessage,
            ) -> Result<Self, ractor::message::BoxedDowncastErr> {
                ractor::Message::from_boxed(boxed).map(|it: $crate::supervision::Counted<Self>| it.message)
            }
        }
    };
}
pub(crate) use counted_message;

/// The record of one of the runtime's actors, over all its instances. Cheap to clone.
#[derive(Clone)]
pub(crate) struct RuntimeActor(Arc<Mutex<Record>>);

#[derive(Default)]
struct Record {
    name: &'static str,
    instance: Option<ActorId>,
    starts: u64,
    message: String,
    busy_since: Option<Instant>,
    last_error: Option<String>,
    #[cfg(feature = "testing")]
    node: Option<Arc<str>>,
}

impl RuntimeActor {
    /// Adds an actor to the node's tree, after those that are there.
    pub(crate) fn new(name: &'static str, actor_tracker: &ActorTracker) -> Self {
        let actor = Self(Arc::new(Mutex::new(Record { name, ..Record::default() })));
        #[cfg(feature = "testing")]
        actor.0.lock().node.clone_from(&crate::task::node());
        actor_tracker.0.runtime_actors.lock().push(actor.clone());
        actor
    }

    /// Wraps the next instance.
    pub(crate) const fn observe<A>(self, actor: A) -> Observed<A> {
        Observed { actor, record: self, id: OnceLock::new() }
    }

    pub(super) fn entry(&self) -> TreeEntry {
        let record = self.0.lock();
        let mailbox =
            record.instance.and_then(|id| MAILBOXES.get(&id).map(|it| Arc::strong_count(it.value()) - 1));
        let busy_since = if mailbox.is_some() { record.busy_since } else { None };
        TreeEntry {
            mailbox: mailbox.map(|len| len as u64),
            handling: busy_since.map(|_| format!("message {}", record.message)),
            handling_ms: busy_since.map(|since| since.elapsed().as_millis() as u64),
            restarts: record.starts.saturating_sub(1),
            last_error: record.last_error.clone(),
            ..TreeEntry::new(TreeRole::Runtime, "", record.name)
        }
    }

    fn handle_start(&self, id: ActorId) {
        let mut record = self.0.lock();
        record.instance = Some(id);
        record.starts += 1;
    }

    fn handle_message(&self, message: &dyn fmt::Debug) {
        let mut record = self.0.lock();
        #[cfg(feature = "testing")]
        crate::task::set_node(record.node.clone());
        record.message.clear();
        write!(FirstWord(&mut record.message), "{message:?}").unwrap_or_default();
        record.busy_since = Some(Instant::now());
    }

    /// Runs a handler. A panic becomes an error, as it does in ractor.
    async fn run<T>(&self, handler: impl Future<Output = Handled<T>>) -> Handled<T> {
        let handled = AssertUnwindSafe(handler).catch_unwind().await;
        let handled = handled.unwrap_or_else(|panic| Err(panic_text(&*panic).into()));
        let mut record = self.0.lock();
        record.busy_since = None;
        handled.inspect_err(|err| record.last_error = Some(shortened(&err.to_string())))
    }
}

/// Captures the name of an enum variant, and then returns an error so that the variant's fields are not formatted.
struct FirstWord<'a>(&'a mut String);

impl Write for FirstWord<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0.extend(text.chars().take_while(char::is_ascii_alphanumeric));
        Err(fmt::Error)
    }
}

/// An actor that records what it does.
pub(crate) struct Observed<A> {
    actor: A,
    record: RuntimeActor,
    id: OnceLock<ActorId>,
}

#[cfg_attr(feature = "async-trait", ractor::async_trait)]
impl<A: Actor<Msg: fmt::Debug>> Actor for Observed<A> {
    type Msg = A::Msg;
    type State = A::State;
    type Arguments = A::Arguments;

    async fn pre_start(&self, myself: ActorRef<A::Msg>, arguments: A::Arguments) -> Handled<A::State> {
        let id = *self.id.get_or_init(|| myself.get_id());
        MAILBOXES.insert(id, Arc::new(()));
        self.record.handle_start(id);
        self.record.run(self.actor.pre_start(myself, arguments)).await
    }

    async fn post_start(&self, myself: ActorRef<A::Msg>, state: &mut A::State) -> Handled {
        self.record.run(self.actor.post_start(myself, state)).await
    }

    async fn handle(&self, myself: ActorRef<A::Msg>, message: A::Msg, state: &mut A::State) -> Handled {
        self.record.handle_message(&message);
        self.record.run(self.actor.handle(myself, message, state)).await
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<A::Msg>,
        event: SupervisionEvent,
        state: &mut A::State,
    ) -> Handled {
        self.record.handle_message(&format_args!("SupervisionEvent"));
        self.record.run(self.actor.handle_supervisor_evt(myself, event, state)).await
    }

    async fn post_stop(&self, myself: ActorRef<A::Msg>, state: &mut A::State) -> Handled {
        self.actor.post_stop(myself, state).await
    }
}

impl<A> Drop for Observed<A> {
    fn drop(&mut self) {
        if let Some(id) = self.id.get() {
            MAILBOXES.remove(id);
        }
    }
}
