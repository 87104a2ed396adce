//! The time that a call has: its reference's, or else its method's, or else what its handler's caller or the node allows.
//!
//! [`CallOptions`] can't say that nobody has chosen a time. The node's own `call_deadline` stands for that.

use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::Instant;
use tumen_actors::caller::{self, Caller};
use tumen_actors::partitions::router::CallOptions;
use tumen_core::partitions::reject_reason::runtime_rejection;
use tumen_core::partitions::request::CallError;

use super::partition_client::PartitionClient;

impl PartitionClient {
    /// Returns these options with a time that nothing extends.
    #[inline]
    pub(crate) fn within(&self, time: Duration, options: CallOptions) -> CallOptions {
        let distinction = Duration::from_nanos(self.is_default(time).into());
        CallOptions { within: time.saturating_sub(distinction), ..options }
    }

    /// Applies the deadline that a method declares, unless the options have their own.
    #[inline]
    pub(crate) fn declared(&self, deadline: Option<Duration>, options: CallOptions) -> CallOptions {
        match deadline {
            Some(time) if self.is_default(options.within) => self.within(time, options),
            _ => options,
        }
    }

    /// Adapts the time of a call to the caller of the handler that makes it. After an error the call must not be sent.
    #[inline]
    pub(crate) fn inherit(&self, options: &mut CallOptions) -> Result<(), CallError> {
        match caller::current() {
            Some(caller) => options.within = self.time_below(caller, options.within)?,
            None => check_runtime()?,
        }
        Ok(())
    }

    fn time_below(&self, caller: Caller, own: Duration) -> Result<Duration, CallError> {
        let left = caller.deadline.saturating_duration_since(Instant::now());
        let time = if self.is_default(own) { own.max(left) } else { own };
        if !caller.ends_handler {
            return Ok(time);
        }

        if self.runtime().lease_guard().actor_tracker().callers().is_gone(caller) {
            return Err(CallError::Timeout { maybe_applied: false });
        }
        Ok(time.min(left))
    }

    #[inline]
    fn is_default(&self, time: Duration) -> bool {
        time == self.call_options().within
    }
}

/// Fails outside of a tokio runtime. A timer would panic there, but only once a wait happens to need one.
#[inline]
pub(super) fn check_runtime() -> Result<(), CallError> {
    // The id of a task is cheaper to read than the handle, whose counter all threads share.
    if tokio::task::try_id().is_some() || Handle::try_current().is_ok() {
        return Ok(());
    }
    Err(runtime_rejection(
        "this thread has no tokio runtime, so nothing was sent; wrap the call in `Handle::block_on`",
    ))
}
