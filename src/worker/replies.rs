//! The methods with which a plain worker keeps a reply.

use super::Context;
use crate::error::{Error, Result};
use crate::replies::ReplyTo;

/// # Later replies
impl<W> Context<W> {
    /// Works like [`ChildContext::reply_later`](crate::ChildContext::reply_later).
    ///
    /// # Errors
    /// The method always returns an error: either [`Error::ReplyLater`], or an error of [`Self::keep_reply`].
    pub fn reply_later<R: 'static>(&mut self, keep: impl FnOnce(ReplyTo<R>)) -> Result<R> {
        keep(self.keep_reply()?);
        Err(Error::ReplyLater)
    }

    /// Works like [`ChildContext::keep_reply`](crate::ChildContext::keep_reply).
    ///
    /// # Errors
    /// The method fails in the same cases as for a child, and also if the worker is replicated.
    pub fn keep_reply<R: 'static>(&mut self) -> Result<ReplyTo<R>> {
        if self.is_replicated() {
            return Err(Error::runtime_rejection(
                "a replicated worker cannot keep a reply, because it is logged with the handler's changes; let a child or \
                 a plain worker wait",
            ));
        }
        self.replies.keep()
    }
}
