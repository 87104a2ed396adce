//! Calls with a message type that this node's program doesn't register.
//!
//! The sender has to know whether duplicates are recognised, and which kind owns an idempotency key. So it requests a
//! description from a primary once for each type, and again after the nodes have changed.

use futures_util::future::BoxFuture;
use tumen_core::ids::GroupId;
use tumen_core::partitions::request::{CallError, MessageId, Reply};

use super::call::{Call, no_deduplication_error};
use super::known_kinds::{DESCRIBE, Description};
use super::{CallOptions, Router, Target};
use crate::calls::worker::DuplicateHandling;
use crate::codec;
use crate::transport::Deadline;

impl Router {
    /// Runs a call whose message type this program doesn't register.
    pub(super) fn execute_unregistered<'a>(
        &'a self,
        call: &'a Call<'a>,
        deadline: Deadline,
    ) -> BoxFuture<'a, Reply> {
        Box::pin(async move {
            let mut duplicates = self.shared.kinds.unregistered_handling(call.message);
            if duplicates.is_none() && call.group() == GroupId::Users {
                duplicates =
                    self.describe(call.target, call.message, call.options).await?.map(|it| it.handling());
            }

            let deadline = Deadline::at(deadline.instant());
            match duplicates.unwrap_or(DuplicateHandling::AppliedTwice) {
                DuplicateHandling::AppliedOnce => self.execute_exactly_once(call, deadline, None).await,
                _ if call.options.idempotency_key.is_some() => Err(no_deduplication_error()),
                duplicates => {
                    let (version, pending) = self.send_attempt(call, None, deadline);
                    let reply = match pending {
                        Ok(pending) => call.finish(pending.wait(deadline).await),
                        Err(failure) => Err(failure),
                    };
                    match reply {
                        Ok(reply) => Ok(reply),
                        Err(failure) => {
                            self.retry(call, duplicates, deadline.instant(), version, failure).await
                        }
                    }
                }
            }
        })
    }

    /// Returns the description of a message type. Returns `None` if the primary doesn't know the type, or is too old to
    /// describe it.
    pub(super) fn describe<'a>(
        &'a self,
        target: Target<'a>,
        message: MessageId,
        options: CallOptions,
    ) -> BoxFuture<'a, Result<Option<Description>, CallError>> {
        Box::pin(async move {
            let known = self.shared.kinds.learned().get(&message).cloned();
            if known.is_some() {
                return Ok(known);
            }

            let call = Call {
                target,
                message: DESCRIBE,
                body: codec::encode(&message.0),
                options: CallOptions { idempotency_key: None, ..options },
                position: None,
                key_details: None,
                digest: None,
                number: None,
            };
            let description: Description = match self.execute(call).await {
                Ok(reply) => codec::decode(&reply, codec::FRAME_LEN_MAX)
                    .map_err(|err| CallError::Rejected(err.to_string().into()))?,
                Err(CallError::Rejected(_)) => return Ok(None),
                Err(failure) => return Err(failure),
            };

            self.shared.kinds.learn(message, &description);
            Ok(Some(description))
        })
    }
}
