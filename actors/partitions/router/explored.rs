//! Lets a test's [`Explorer`](crate::supervision::Explorer) shed a call, or lose its request or its reply.

use bytes::Bytes;
use tumen_core::entities::requests::{CALL, Envelope, QUERY};
use tumen_core::partitions::request::{CallError, MessageId, Reply};

use super::call::Call;
use super::routes::Target;
use super::{CallOptions, Router};
use crate::calls::worker::DuplicateHandling;
use crate::supervision::Loss;

impl Router {
    /// As [`Self::explore_call`], for a call on the local way.
    pub fn explore_local(&self, target: Target<'_>, message: MessageId, loss: Loss) -> Option<CallError> {
        self.shared.lease_guard.actor_tracker().explorer()?;
        self.explore_call(&self.new_call(target, message, Bytes::new(), CallOptions::default(), None), loss)
    }

    /// Returns the error of a call of the application that suffers this loss. Its caller can't tell a lost request
    /// from a lost reply.
    pub(super) fn explore_call(&self, call: &Call<'_>, loss: Loss) -> Option<CallError> {
        self.shared.lease_guard.actor_tracker().explorer()?;
        let handling = self.shared.kinds.of(call.group()).known_handling(call.message);
        if self.is_nested(call) && handling == Some(DuplicateHandling::AppliedOnce) {
            return None;
        }
        self.error_of_loss(call, loss)
    }

    /// Sends a nested call, which suffers its losses only once it has its key. Its handler's retry relies on that key.
    pub(super) async fn explore_nested(&self, call: &Call<'_>, send: impl Future<Output = Reply>) -> Reply {
        if let Some(error) = self.error_of_loss(call, Loss::Request) {
            return Err(error);
        }
        let body = send.await?;
        self.error_of_loss(call, Loss::Reply).map_or(Ok(body), Err)
    }

    fn error_of_loss(&self, call: &Call<'_>, loss: Loss) -> Option<CallError> {
        let actor_tracker = self.shared.lease_guard.actor_tracker();
        let explorer = actor_tracker.explorer()?;
        let is_exposed = match call.target {
            Target::Key(_) | Target::SentKey(_) => call.is_from_application(),
            Target::Partition(_) => actor_tracker.is_application_method(call.message),
            Target::Cast(_) => false,
        };
        if !is_exposed {
            return None;
        }

        let envelope =
            if [CALL, QUERY].contains(&call.message) { Envelope::decode(&call.body) } else { None };
        let work =
            format!("call {}", actor_tracker.message_name(envelope.map_or(call.message, |it| it.message)));
        let actor = self.actor_of(call)?;
        if loss == Loss::Request && explorer.loses(Loss::Overload, &actor, &work) {
            return Some(CallError::Overloaded);
        }
        explorer
            .loses(loss, &actor, &work)
            .then(|| CallError::Timeout { maybe_applied: self.may_change(call) })
    }
}
