//! Calls and casts to a child that runs on this node. They record the same outcomes as those on the general way.

use tumen_actors::call_chain;
use tumen_actors::caller::changes;
use tumen_actors::calls::call_durations::Outcome;
use tumen_actors::names::{LocalChild, LocalChildCall};
use tumen_actors::partitions::router::CallOptions;
use tumen_actors::transport::Deadline;
use tumen_core::encoding::Encoding;
use tumen_core::names::Name;
use tumen_core::partitions::request::CallError;

use super::{NameClient, callers_of, note_result, outcome};
use crate::error::Result;
use crate::node::workers::calls::{EncodedMessage, ReplyBody};
use crate::node::workers::local::{LocalMessage, PreparedLocal};

impl NameClient {
    /// Begins a call, and adapts `options` to the running handler. `None`: nothing was sent or changed, and the general way
    /// finds the reason.
    #[inline]
    pub(crate) fn begin_local(
        &self,
        child: &LocalChild<'_>,
        message: &mut LocalMessage,
        options: &mut CallOptions,
    ) -> Option<LocalChildCall<'_>> {
        let mut inherited = *options;
        inherited.idempotent |= message.message_type.is_idempotent;
        self.partitions.inherit(&mut inherited).ok()?;
        self.partitions.check_not_restoring().ok()?;
        let callers = callers_of(child.name()).ok()?;

        let deadline = Deadline::after(inherited.within);
        let call = self.names().call_local(child, message.id, &mut message.body, callers, deadline)?;
        changes::add_call(inherited.is_repeatable());
        *options = inherited;
        Some(call)
    }

    /// Completes a call whose attempt has succeeded.
    #[inline]
    pub(crate) fn finish_local(
        &self,
        call: LocalChildCall<'_>,
        message: &LocalMessage,
        options: &CallOptions,
    ) {
        self.runtime().router().durations().record_ended(Outcome::Ok, call.deadline());
        call.succeed();
        if message.message_type.only_reads {
            changes::withdraw_call(options.is_repeatable());
        }
    }

    /// Continues a call whose attempt has failed.
    pub(crate) async fn recover_local(
        &self,
        call: LocalChildCall<'_>,
        error: CallError,
        name: &Name,
        message: &EncodedMessage,
        options: CallOptions,
    ) -> Result<ReplyBody> {
        let deadline = call.deadline();
        let result = call.recover(error, message.id, message.body.clone(), options).await;
        let result = self.explain_result(name.into(), result);
        note_result(name, &result, options.is_repeatable());
        self.runtime().router().durations().record_ended(outcome(&result), deadline);

        let reply = result?;
        if message.message_type.only_reads && reply.is_ok() {
            changes::withdraw_call(options.is_repeatable());
        }
        ReplyBody::new(reply, Encoding::Named, message.message_type.name)
    }

    /// Sends a cast. If the child can't take it now, the cast continues on the general way.
    #[inline]
    pub(crate) fn cast_local(&self, child: &LocalChild<'_>, prepared: PreparedLocal) -> Result<()> {
        let LocalMessage { id, mut body, message_type, .. } = prepared.map_err(|error| *error)?;
        let options =
            CallOptions { idempotent: message_type.is_idempotent, ..self.partitions.call_options() };
        if self.partitions.check_not_restoring().is_ok() && call_chain::cause().is_empty() {
            let Err(returned) = self.names().cast_local(child, id, body, &options) else {
                changes::add();
                return Ok(());
            };
            body = returned;
        }
        self.cast_encoded(child.name().into(), id, body.into_bytes(), message_type)
    }
}
