//! Calls with a message type that this node's program doesn't register.
//!
//! The sender has to know whether duplicates are recognised, and which kind owns an idempotency key. So it requests a
//! description from a primary once for each type, and again after the nodes have changed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tumen_core::SortedMap;
use tumen_core::cluster::backup::restore;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{GroupId, Kind};
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::partitions::session::erasure::ERASE;
use tumen_core::wire::StableHasher;

use super::call::{Call, no_deduplication_error};
use super::{CallOptions, LIST_WORKERS, Router, Target};
use crate::calls::built_in::BuiltInRequests;
use crate::calls::worker::DuplicateHandling;
use crate::codec;
use crate::transport::Deadline;

/// Requests the [`Description`] of the message type in the body from a primary.
pub(super) const DESCRIBE: MessageId = MessageId(0x7475_6d65_6e2e_646d);

/// How a primary handles a message type.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Description {
    pub(super) kind: Kind,
    is_replicated: bool,
    is_query: bool,
}

impl Description {
    const fn handling(&self) -> DuplicateHandling {
        match self {
            Self { is_query: true, .. } => DuplicateHandling::ReadOnly,
            Self { is_replicated: true, .. } => DuplicateHandling::AppliedOnce,
            Self { .. } => DuplicateHandling::AppliedTwice,
        }
    }
}

/// The message types that this node knows without a registration.
pub(super) struct Unregistered {
    /// The requests to entities and about sessions, which are the same in all programs.
    built_in: BuiltInRequests,
    learned: ArcSwap<SortedMap<MessageId, Description>>,
    /// Hash of the boots that gave the descriptions.
    boots: AtomicU64,
}

impl Unregistered {
    pub(super) fn new() -> Self {
        Self { built_in: BuiltInRequests::new(), learned: ArcSwap::default(), boots: AtomicU64::new(0) }
    }

    /// Forgets the descriptions if a node has started or stopped, because a deploy can change a kind.
    pub(super) fn handle_snapshot(&self, snapshot: &Snapshot) {
        let mut boots = StableHasher::new();
        snapshot.servers().for_each(|member| boots.write_u64(member.info.boot().0));
        let boots = boots.finish();
        if self.boots.swap(boots, Ordering::Relaxed) != boots {
            self.learned.store(Arc::default());
        }
    }

    /// The descriptions that primaries have given.
    pub(super) fn learned(&self) -> arc_swap::Guard<Arc<SortedMap<MessageId, Description>>> {
        self.learned.load()
    }

    /// Effect of handling a message twice. `None`: a primary has to describe its type.
    pub(super) fn handling(&self, message: MessageId) -> Option<DuplicateHandling> {
        match message {
            DESCRIBE => Some(DuplicateHandling::ReadOnly),
            LIST_WORKERS | ERASE | restore::CONFIRM | restore::UNREGISTERED => {
                Some(DuplicateHandling::AppliedTwice)
            }
            _ => (self.learned.load().get(&message).map(Description::handling))
                .or_else(|| self.built_in.known_handling(message)),
        }
    }
}

impl Router {
    /// Returns whether this message is known to be for a replicated worker, and no query.
    pub(super) fn changes_replicated_worker(&self, message: MessageId) -> bool {
        let unregistered = &self.shared.unregistered;
        let handling =
            self.shared.kinds.users.known_handling(message).or_else(|| unregistered.handling(message));
        handling == Some(DuplicateHandling::AppliedOnce)
            && unregistered.built_in.known_handling(message).is_none()
    }

    /// Runs a call whose message type this program doesn't register.
    pub(super) fn execute_unregistered<'a>(
        &'a self,
        call: &'a Call<'a>,
        deadline: Deadline,
    ) -> BoxFuture<'a, Reply> {
        Box::pin(async move {
            let mut duplicates = self.shared.unregistered.handling(call.message);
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
            let learned = &self.shared.unregistered.learned;
            let known = learned.load().get(&message).cloned();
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
                number: None,
            };
            let description: Description = match self.execute(call).await {
                Ok(reply) => codec::decode(&reply, codec::FRAME_LEN_MAX)
                    .map_err(|err| CallError::Rejected(err.to_string().into()))?,
                Err(CallError::Rejected(_)) => return Ok(None),
                Err(failure) => return Err(failure),
            };

            learned.rcu(|before| {
                let mut all = SortedMap::clone(before);
                all.insert(message, description.clone());
                all
            });
            Ok(Some(description))
        })
    }

    /// Handles [`DESCRIBE`].
    pub(super) fn respond_to_describe(&self, body: &Bytes) -> Reply {
        let kinds = &self.shared.kinds.users;
        let message = codec::decode(body, codec::FRAME_LEN_MAX).ok().map(MessageId);
        let kind = message.and_then(|message| kinds.iter().nth(kinds.index_for(message)?));
        let kind = kind.ok_or_else(|| CallError::Rejected("no worker handles this message type".into()))?;
        Ok(codec::encode(&Description {
            kind: kind.name.clone(),
            is_replicated: kind.is_replicated(),
            is_query: message.and_then(|message| kinds.known_handling(message))
                == Some(DuplicateHandling::ReadOnly),
        }))
    }
}
