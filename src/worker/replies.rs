//! The methods with which a plain worker keeps a reply.

use super::Context;
use crate::error::{Error, Result};
use crate::replies::ReplyTo;

/// # Later replies
impl<W> Context<W> {
    /// As [`ChildContext::reply_later`](crate::ChildContext::reply_later).
    ///
    /// # Errors
    /// Always: [`Error::ReplyLater`], or as [`Self::keep_reply`].
    pub fn reply_later<R: 'static>(&mut self, keep: impl FnOnce(ReplyTo<R>)) -> Result<R> {
        keep(self.keep_reply()?);
        Err(Error::ReplyLater)
    }

    /// As [`ChildContext::keep_reply`](crate::ChildContext::keep_reply).
    ///
    /// # Errors
    /// As there, or the worker is replicated.
    pub fn keep_reply<R: 'static>(&mut self) -> Result<ReplyTo<R>> {
        if self.is_replicated() {
            return Err(Error::refused(
                "a replicated worker cannot keep a reply, because it is logged with the handler's changes; let a child or \
                 a plain worker wait",
            ));
        }
        self.replies.keep()
    }
}
