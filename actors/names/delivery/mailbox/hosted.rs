//! Tracks the messages of a user's ractor actor through its mailbox, which ractor neither limits nor exposes. Each
//! message is followed by a marker:
//!
//! ```text
//!  ractor's mailbox   message 1 · marker · message 2 · marker
//!                                   └ dropped: the handler of message 1 has returned, and that of message 2 begins
//! ```
//!
//! A marker is a serialised call without a variant. ractor drops it because the actor can't decode it, and that closes
//! the marker's reply port. The message's own reply port wouldn't work as a signal, because an actor may drop that port
//! early, or keep it.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use ractor::{ActorCell, ActorStatus};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tumen_core::names::Name;
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::supervision::{ActorName, HandlerKind, Role, Supervision};

use crate::calls::delivery::Delivery;
use crate::calls::mailbox::{Mailbox, MailboxSlot};
use crate::names::delivery::messenger::dropped::DropReason;
use crate::supervision::{ActorTracker, Interrupted, SupervisedInstance};
use crate::task;
use crate::tasks::send_marker;

/// Time for which the reply port of a cast stays open after its handler, because an actor may fail if it can't reply.
const LATE_REPLY_WITHIN: Duration = Duration::from_secs(5);

/// A message that was converted to its actor's message type.
pub struct Converted {
    /// Puts the message into ractor's mailbox. Returns false if the actor has exited.
    pub send: Box<dyn FnOnce() -> bool + Send>,
    /// Its reply. `None`: the port was dropped.
    pub reply: BoxFuture<'static, Option<Reply>>,
}

/// The sending side of one hosted actor's mailbox.
pub struct HostedMailbox {
    actor: Arc<Hosted>,
    /// The lock keeps these in the order of ractor's mailbox.
    followed: Mutex<mpsc::UnboundedSender<Followed>>,
}

struct Hosted {
    cell: ActorCell,
    mailbox: Arc<Mailbox>,
    actor_tracker: ActorTracker,
    supervised: Mutex<SupervisedInstance>,
    /// The actor's name in reports until it has registered a name.
    unnamed: String,
    /// A sender's thread may have no runtime.
    runtime: Handle,
}

/// A message whose handler has not returned.
struct Followed {
    message: MessageId,
    deadline: Instant,
    place: Option<MailboxSlot>,
    /// Set while the message is held back for an injected failure.
    held: Option<Box<Held>>,
    marker: Option<oneshot::Receiver<Vec<u8>>>,
    cast: Option<Box<SentCast>>,
}

struct Held {
    delivery: Delivery,
    converted: Converted,
}

struct SentCast {
    delivery: Delivery,
    reply: BoxFuture<'static, Option<Reply>>,
}

impl HostedMailbox {
    pub(crate) fn new(
        cell: ActorCell,
        kind: String,
        number: u64,
        mailbox: Arc<Mailbox>,
        actor_tracker: ActorTracker,
        runtime: Handle,
    ) -> Self {
        let unnamed = format!("#{number}");
        let name = ActorName::new(Role::Hosted, kind, unnamed.clone());
        let supervised = Mutex::new(connect(actor_tracker.watch(name, Supervision::new()), &cell, &mailbox));
        let actor = Arc::new(Hosted { cell, mailbox, actor_tracker, supervised, unnamed, runtime });
        let (followed, messages) = mpsc::unbounded_channel();
        task::spawn_on(&actor.runtime, Arc::clone(&actor).follow(messages));
        Self { actor, followed: Mutex::new(followed) }
    }

    /// Passes a message to the actor, and responds to the sender.
    pub fn deliver(&self, mut delivery: Delivery, converted: Converted) {
        if self.actor.cell.get_status() >= ActorStatus::Draining {
            return delivery.reply(Err(CallError::Fenced { changed: false }));
        }
        let mut message = Followed {
            message: delivery.message,
            deadline: delivery.deadline,
            place: delivery.place.take(),
            held: None,
            marker: None,
            cast: None,
        };
        let held = Held { delivery, converted };
        let followed = self.followed.lock();
        if self.actor.actor_tracker.has_injector() {
            message.held = Some(Box::new(held));
        } else {
            self.actor.send(held, &mut message);
        }
        // The task exits only when the runtime shuts down. The dropped delivery then responds automatically.
        drop(followed.send(message));
    }

    /// Sets the policy for the handlers that begin from now on.
    pub fn set_policy(&self, policy: Supervision) {
        let mut supervised = self.actor.supervised.lock();
        let name = supervised.actor().clone();
        self.actor.watch_anew(&mut supervised, name, policy);
    }

    /// Called when the actor has registered a name. Reports use the actor's first name.
    pub fn handle_registered(&self, name: &Name) {
        let mut supervised = self.actor.supervised.lock();
        if supervised.actor().name == self.actor.unnamed {
            let name = ActorName::new(Role::Hosted, supervised.actor().kind.clone(), name.to_string());
            let policy = *supervised.policy();
            self.actor.watch_anew(&mut supervised, name, policy);
        }
    }

    /// Registers a readable name for a message type, for use in reports.
    pub fn name_message(&self, name: &'static str) {
        self.actor.actor_tracker.name_messages([name]);
    }
}

impl Hosted {
    async fn follow(self: Arc<Self>, mut messages: mpsc::UnboundedReceiver<Followed>) {
        while let Some(mut message) = messages.recv().await {
            let supervised = self.supervised.lock().clone();
            let handler_kind = HandlerKind::Message(message.message);
            let outcome = if self.cell.get_status() >= ActorStatus::Stopping {
                Ok(())
            } else {
                let deadline = message.deadline;
                let handled = pin!(self.wait_until_handled(&mut message));
                supervised.run(handler_kind, handled).answering_by(deadline).without_lease().await
            };
            drop(message.place.take());
            match outcome {
                Ok(()) => self.end_cast(message, supervised.actor()),
                Err(err) => Box::pin(self.interrupt(message, supervised.actor(), &err)).await,
            }
        }
    }

    async fn wait_until_handled(&self, message: &mut Followed) {
        if let Some(held) = message.held.take() {
            self.send(*held, message);
        }
        if let Some(marker) = &mut message.marker {
            drop(marker.await);
        }
    }

    fn send(&self, Held { mut delivery, converted }: Held, message: &mut Followed) {
        let Converted { send, reply } = converted;
        if !send() {
            return delivery.reply(Err(CallError::Fenced { changed: false }));
        }
        drop(delivery.take_body());
        message.marker = send_marker(&self.cell);
        if delivery.is_cast() {
            message.cast = Some(Box::new(SentCast { delivery, reply }));
            return;
        }
        task::spawn_on(&self.runtime, async move {
            let reply = match tokio::time::timeout_at(delivery.deadline, reply).await {
                Ok(Some(reply)) => reply,
                Ok(None) => Err(CallError::WorkerFailed("the actor ended or sent no reply".into())),
                Err(_) => Err(CallError::Timeout { maybe_applied: true }),
            };
            delivery.reply(reply);
        });
    }

    /// Completes a cast whose marker was dropped, either after the handler or together with the whole mailbox.
    fn end_cast(&self, message: Followed, actor: &ActorName) {
        let Some(cast) = message.cast else { return };
        let SentCast { delivery, mut reply } = *cast;
        let replied = tokio::task::coop::unconstrained(&mut reply).now_or_never();
        if !matches!(replied, Some(Some(_))) && self.has_ended() {
            // Only this node knows the actor's kind.
            DropReason::ReceiverEnded.count(&self.actor_tracker, actor);
        } else if replied.is_none() {
            task::spawn(async move { drop(tokio::time::timeout(LATE_REPLY_WITHIN, reply).await) });
        }
        delivery.reply(Ok(Bytes::new()));
    }

    /// Returns whether the actor has exited. This probes the mailbox, because a failing actor closes its mailbox before
    /// it changes its status.
    fn has_ended(&self) -> bool {
        send_marker(&self.cell).is_none() && self.cell.get_status() != ActorStatus::Draining
    }

    /// Kills the actor, because ractor can't abort only a handler. The actor's own supervisor may restart it.
    async fn interrupt(&self, message: Followed, actor: &ActorName, reason: &Interrupted) {
        // An error makes a ractor actor exit. The watchdog has already recorded the other failures.
        if let Interrupted::Failed(error) = reason {
            self.actor_tracker.record_failure(actor, error);
        }
        self.cell.kill();
        let delivery = message.held.map(|held| held.delivery).or(message.cast.map(|cast| cast.delivery));
        if let Some(delivery) = delivery {
            delivery.reply(Err(CallError::WorkerFailed(reason.to_string().into())));
        }
        // Without a timeout this can't fail.
        let _ = self.cell.wait(None).await;
    }

    fn watch_anew(&self, supervised: &mut SupervisedInstance, name: ActorName, policy: Supervision) {
        *supervised = connect(self.actor_tracker.watch(name, policy), &self.cell, &self.mailbox);
    }
}

/// Gives the watchdog access to the mailbox's length, and a way to stop the actor for an operator.
fn connect(supervised: SupervisedInstance, cell: &ActorCell, mailbox: &Arc<Mailbox>) -> SupervisedInstance {
    mailbox.report_to(&supervised);
    let cell = cell.clone();
    supervised.on_restart(move |_| cell.kill());
    supervised
}
