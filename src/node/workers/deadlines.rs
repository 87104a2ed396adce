//! The time that a call has: its reference's, or else its method's, or else what its handler's caller or the node allows.
//!
//! [`CallOptions`] can't say that nobody has chosen a time. The node's own `call_deadline` stands for that.

use std::time::Duration;

use tokio::time::Instant;
use tumen_actors::caller::{self, Caller};
use tumen_actors::partitions::router::CallOptions;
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
        if let Some(caller) = caller::current() {
            options.within = self.time_below(caller, options.within)?;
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
