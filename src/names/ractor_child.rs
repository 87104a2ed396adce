//! Runs an unchanged ractor actor as a child. The child has the actor linked below it, and passes messages on.

use std::any::Any;
use std::fmt;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, OptionFuture};
use ractor::{Actor, ActorRef, RpcReplyPort};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tumen_actors::supervision::Interrupted;
use tumen_actors::tasks::LinkedActor;
use tumen_core::supervision::Supervision;

use super::{Child, ChildContext, Receive};
use crate::error::{Error, Result};
use crate::message::Message;
use crate::replies::ReplyTo;
use crate::tasks::{failure_of_actor, not_spawned};

/// Time for which a reply port stays open after its caller has gone, because an actor may crash if it can't reply.
const LATE_REPLY_WITHIN: Duration = Duration::from_secs(5);

/// Describes how the cluster starts a ractor actor. [`Ractor<Self>`] is then a [`Child`].
///
/// Implement this trait for the actor's type. If the actor comes from another crate, implement it for a type
/// that you define.
pub trait RactorChild: Sized + 'static {
    /// See [`Child::KIND`].
    const KIND: &'static str;
    /// See [`Child::SUPERVISION`].
    const SUPERVISION: Supervision = Supervision::new();
    /// The actor, usually `Self`.
    type Actor: Actor;
    /// See [`Child::Args`].
    type Args: Serialize + DeserializeOwned + Send + 'static;

    /// Returns the actor and the arguments for its `pre_start`. tumen calls this function for each instance.
    /// The context provides the fencing token and the node's resources.
    ///
    /// # Errors
    /// As [`Child::start`].
    fn create(
        args: Self::Args,
        cx: &mut ChildContext<Ractor<Self>>,
    ) -> Result<(Self::Actor, <Self::Actor as Actor>::Arguments)>;

    /// Returns the actor's name in ractor's registry, so that `ActorRef::where_is` finds it in the process that runs
    /// it. By default the actor has no such name. If another actor has the name, the start waits up to 5 s for it to be
    /// released, and then fails.
    fn registry_name(_cx: &ChildContext<Ractor<Self>>) -> Option<String> {
        None
    }

    /// Lets the actor finish its work before a graceful move or stop, while the actors that it supervises are still
    /// running. For a ractor `Factory`, send `DrainRequests` and wait until the factory has exited.
    ///
    /// This hook and the actor's stop must together finish within [`Supervision::stop_within`], or the actor is killed.
    /// The hook is not called if the actor has exited or was replaced, or if its node has no lease.
    fn before_stop(actor: ActorRef<<Self::Actor as Actor>::Msg>) -> impl Future<Output = ()> + Send {
        drop(actor);
        async {}
    }
}

/// Converts a message from any node into a message of a ractor actor.
pub trait Forward<M: Message>: RactorChild {
    /// Converts the message. The caller receives the reply as soon as the actor sends it, even if the handler
    /// is still running. The actor may also keep the port and reply later. If the reply type is `()`, this
    /// function may drop the port. The call then returns once the actor has handled the message.
    fn forward(message: M, reply: RpcReplyPort<M::Reply>) -> <Self::Actor as Actor>::Msg;
}

/// The child that runs the ractor actor of `K`. If either of the two crashes or stops, so does the other. See
/// [`ChildContext::spawn_actor`] for what happens while the node has no lease.
pub struct Ractor<K: RactorChild> {
    linked: LinkedActor<<K::Actor as Actor>::Msg>,
    /// Set if the actor has replied to a call and may still be handling it. The channel closes once it has finished.
    unfinished: Option<oneshot::Receiver<Vec<u8>>>,
}

impl<K: RactorChild> Ractor<K> {
    /// Stops the child if the actor has exited, and returns how the actor exited.
    fn follow_exit(&self, cx: &mut ChildContext<Self>) -> Option<Result<(), Interrupted>> {
        let exit = self.linked.exit();
        match &exit {
            Some(Ok(())) => cx.stop(),
            Some(Err(reason)) => cx.fail_with(reason.clone().into()),
            None => {}
        }
        exit
    }
}

impl<K: RactorChild> Child for Ractor<K> {
    const KIND: &'static str = K::KIND;
    const SUPERVISION: Supervision = K::SUPERVISION;
    type Args = K::Args;

    async fn start(args: K::Args, cx: &mut ChildContext<Self>) -> Result<Self> {
        let (actor, arguments) = K::create(args, cx)?;
        let registry_name = K::registry_name(cx);
        cx.spawner
            .spawn_actor(K::KIND, registry_name, actor, arguments, true, failure_of_actor)
            .await
            .map(|linked| Self { linked, unfinished: None })
            .map_err(|err| not_spawned(&err, err.to_string()))
    }

    fn remaining_child_work<'a>(&'a mut self, cx: &'a mut ChildContext<Self>) -> Option<BoxFuture<'a, ()>> {
        let handled = self.unfinished.take()?;
        Some(Box::pin(async move {
            drop(handled.await);
            self.follow_exit(cx);
        }))
    }

    async fn on_stop(&mut self, _: &mut ChildContext<Self>) {
        if self.linked.is_active() {
            let actor = self.linked.actor.clone();
            K::before_stop(actor).await;
        }
    }
}

impl<K: Forward<M>, M: Message> Receive<M> for Ractor<K> {
    async fn receive(&mut self, message: M, cx: &mut ChildContext<Self>) -> Result<M::Reply> {
        let caller = cx.keep_reply::<M::Reply>()?;
        let (port, mut reply) = oneshot::channel();
        let message = K::forward(message, port.into());

        // A port that is dropped later may have been dropped by a crashing actor, which is not a success.
        let mut replied = reply.try_recv();
        if matches!(replied, Err(TryRecvError::Closed)) {
            replied = unit().ok_or(TryRecvError::Closed);
        }
        let has_port = matches!(replied, Err(TryRecvError::Empty));

        let is_sent = self.linked.actor.cast(message).is_ok();
        // ractor's mailbox has no limit, so further messages wait in the child's until the actor has handled this one.
        let mut handled = self.linked.send_marker();
        if has_port && !cx.replies.is_for_cast {
            let early = tokio::select! {
                biased;
                _ = OptionFuture::from(handled.as_mut()) => None,
                replied = &mut reply => Some(replied),
            };
            match early {
                Some(Ok(value)) => {
                    // The reply leaves when this handler returns, so the child waits for the actor afterwards.
                    self.unfinished = handled;
                    caller.send(value);
                    return Err(Error::ReplyLater);
                }
                Some(Err(_)) => replied = Err(TryRecvError::Closed),
                None => handled = None,
            }
        }
        drop(OptionFuture::from(handled).await);

        if matches!(replied, Err(TryRecvError::Empty)) {
            replied = reply.try_recv();
        }
        match (replied, self.follow_exit(cx)) {
            (Ok(value), _) if has_port => caller.send(value),
            _ if !is_sent => {
                caller.fail(Error::runtime_rejection("the actor has ended; nothing changed; retry"))
            }
            (_, Some(Err(reason))) => caller.fail(Error::failed(reason)),
            (Ok(value), _) => caller.send(value),
            (Err(TryRecvError::Closed), _) => caller.fail(Error::failed("the actor dropped the reply port")),
            (Err(TryRecvError::Empty), _) => {
                tokio::spawn(pass_on_later(reply, caller).boxed());
                true
            }
        };
        Err(Error::ReplyLater)
    }
}

impl<K: RactorChild> fmt::Debug for Ractor<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Ractor({})", K::KIND)
    }
}

/// Returns a value if `R` is `()`.
fn unit<R: 'static>() -> Option<R> {
    (&mut Some(()) as &mut dyn Any).downcast_mut::<Option<R>>()?.take()
}

async fn pass_on_later<R: Serialize>(mut reply: oneshot::Receiver<R>, caller: ReplyTo<R>) {
    tokio::select! {
        biased;
        replied = &mut reply => if let Ok(value) = replied {
            caller.send(value);
        },
        () = caller.abandoned() => drop(tokio::time::timeout(LATE_REPLY_WITHIN, reply).await),
    }
}
