//! The methods with which a child keeps a reply.

use super::ChildContext;
use crate::error::{Error, Result};
use crate::replies::ReplyTo;

/// # Later replies
impl<C> ChildContext<C> {
    /// Defers the reply to the current call: passes the reply handle to `keep`, and returns the result that your
    /// handler must return. The caller waits until its deadline, while the child handles other messages.
    ///
    /// ```
    /// # use tumen::prelude::*;
    /// # #[derive(Serialize, Deserialize)]
    /// # struct Join(String);
    /// # impl Message for Join { type Reply = String; }
    /// struct Lobby(Option<(String, tumen::ReplyTo<String>)>);
    /// # impl Child for Lobby {
    /// #     const KIND: &'static str = "lobby";
    /// #     type Args = ();
    /// #     async fn start((): (), _: &mut ChildContext<Self>) -> Result<Self> { Ok(Self(None)) }
    /// # }
    ///
    /// impl Receive<Join> for Lobby {
    ///     async fn receive(&mut self, Join(name): Join, cx: &mut ChildContext<Self>) -> Result<String> {
    ///         if let Some((opponent, reply)) = self.0.take() && reply.send(name.clone()) {
    ///             return Ok(opponent);
    ///         }
    ///         cx.reply_later(|reply| self.0 = Some((name, reply)))
    ///     }
    /// }
    /// ```
    ///
    /// # Errors
    /// The method always returns an error: either [`Error::ReplyLater`], or an error of [`Self::keep_reply`].
    pub fn reply_later<R: 'static>(&mut self, keep: impl FnOnce(ReplyTo<R>)) -> Result<R> {
        keep(self.keep_reply()?);
        Err(Error::ReplyLater)
    }

    /// Returns the reply handle of the current call, so that you can reply later. Your handler should then return
    /// [`Error::ReplyLater`]. Any other result is sent as the reply, unless a reply was already sent.
    ///
    /// # Errors
    /// [`CallError::Overloaded`](crate::CallError::Overloaded): 8,192 callers are already waiting for replies
    /// from this actor. This error tells the caller that nothing changed, so call this method before you
    /// change anything.
    ///
    /// The method also fails if no handler is running, if the handler has already kept its reply, or if `R`
    /// is not the message's `Reply`.
    pub fn keep_reply<R: 'static>(&mut self) -> Result<ReplyTo<R>> {
        self.replies.keep()
    }
}
