//! The steps of the [local way](crate::node::LocalWay) to a child that need the general way's records and errors.

use tumen_actors::call_chain;
use tumen_actors::caller::changes;
use tumen_actors::names::{ChildRetry, LocalChild, Recipient};
use tumen_actors::partitions::router::{CallOptions, LocalCall};
use tumen_core::encoding::Encoding;
use tumen_core::partitions::request::CallError;

use super::{NameClient, note_result, outcome};
use crate::error::Result;
use crate::node::workers::calls::{EncodedMessage, ReplyBody};
use crate::node::workers::local::{LocalMessage, PreparedLocal};

impl NameClient {
    /// Continues a call whose attempt has failed.
    pub(crate) async fn recover_local(
        &self,
        child: &LocalChild<'_>,
        to: Recipient<'_>,
        attempt: LocalCall<'_, ChildRetry>,
        error: CallError,
        EncodedMessage { id, body, message_type, .. }: EncodedMessage,
        options: CallOptions,
    ) -> Result<ReplyBody> {
        let deadline = attempt.deadline();
        let result =
            self.explain_result(to, self.names().recover_local(attempt, error, to, id, body, options).await);
        note_result(child.name(), &result, options.is_repeatable());
        self.runtime().router().durations().record_ended(outcome(&result), deadline);
        ReplyBody::new(result?, Encoding::Named, message_type.name)
    }

    /// Sends a cast. If the child can't take it now, the cast continues on the general way.
    #[inline]
    pub(crate) fn cast_local(
        &self,
        child: &LocalChild<'_>,
        to: Recipient<'_>,
        prepared: PreparedLocal,
    ) -> Result<()> {
        let LocalMessage { id, mut body, message_type, .. } = prepared.map_err(|error| *error)?;
        let options =
            CallOptions { idempotent: message_type.is_idempotent, ..self.partitions.call_options() };
        if self.partitions.check_not_restoring().is_ok() && call_chain::cause().is_empty() {
            let Err(returned) = self.names().cast_local(child, to, id, body, &options) else {
                changes::add();
                return Ok(());
            };
            body = returned;
        }
        self.cast_encoded(to, id, body.into_bytes(), message_type)
    }
}
