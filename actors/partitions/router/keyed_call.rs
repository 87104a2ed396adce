//! Calls whose idempotency key has a note, by which the primary knows the key's owner and the content of the message.

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;
use tumen_core::entities::messages::requests::{Posted, SEND};
use tumen_core::entities::requests::{CALL, Envelope};
use tumen_core::entities::split_id;
use tumen_core::ids::GroupId;
use tumen_core::partitions::content::Digest;
use tumen_core::partitions::identity::{Fingerprint, LogPosition};
use tumen_core::partitions::request::{MessageId, Reply};
use tumen_core::partitions::session::keys::{KeyNote, owner_of, sent_kind};
use tumen_core::table::attempts::DerivedCall;

use super::{Call, CallOptions, Router, Target};
use crate::call_chain::nested::{self, DerivedKey};
use crate::calls::worker::DuplicateHandling;
use crate::codec;

/// A message for a call with an idempotency key.
#[derive(Clone, Debug)]
pub struct KeyedMessage {
    /// Type of the message.
    pub id: MessageId,
    /// The message.
    pub body: Bytes,
    /// Hashes of its content.
    pub digest: Digest,
    /// Hash of its bytes, by which a key without a note recognises it.
    pub fingerprint: Fingerprint,
}

/// What a call sends besides its idempotency key.
pub(super) struct KeyDetails {
    pub(super) note: KeyNote,
    pub(super) fingerprint: Fingerprint,
    /// Set if the key is needed for another time than a client's.
    pub(super) lifetime: Option<Duration>,
}

impl Router {
    /// Like [`Self::call_with_position`], for a call with an idempotency key. The key belongs to the called entity, or to
    /// the kind of worker and the key of the call.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub async fn call_keyed(
        &self,
        target: Target<'_>,
        KeyedMessage { id, body, digest, fingerprint }: KeyedMessage,
        mut options: CallOptions,
        position: Option<&Mutex<LogPosition>>,
    ) -> Reply {
        let kind = match self.owning_kind(id, &body) {
            Some(kind) => kind,
            None => {
                let begun = Instant::now();
                let described = self.describe(target, id, options).await?;
                options.within = options.within.saturating_sub(begun.elapsed());
                described.map(|description| description.kind.to_string()).unwrap_or_default().into()
            }
        };
        let lifetime =
            nested::key_lifetime().filter(|_| self.shared.routes.table().deriving_cluster().is_some());
        let details = KeyDetails { note: KeyNote::new(&kind, key_of(target), digest), fingerprint, lifetime };
        drop(kind);

        self.execute(Call {
            target,
            message: id,
            body,
            options,
            position,
            key_details: Some(&details),
            digest: None,
            number: None,
        })
        .await
    }

    /// Returns true if a call of this type may get a derived key now, so that it needs [`Self::call_nested`].
    #[inline]
    pub fn may_derive_key(&self, message: MessageId) -> bool {
        nested::is_in_scope()
            && (self.shared.kinds.of(GroupId::Users).known_handling(message))
                .is_none_or(|handling| handling == DuplicateHandling::AppliedOnce)
    }

    /// Like [`Self::call_target`], for a call that may get a derived key. A retry is then recognised by `digest`, and not only
    /// by its bytes.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub async fn call_nested(
        &self,
        target: Target<'_>,
        message: MessageId,
        body: Bytes,
        digest: Digest,
        options: CallOptions,
        position: Option<&Mutex<LogPosition>>,
    ) -> Reply {
        self.execute(Call {
            digest: Some(&digest),
            ..self.new_call(target, message, body, options, position)
        })
        .await
    }

    /// Returns the kind that owns the key of a call, unless this node doesn't know the message.
    fn owning_kind<'a>(&'a self, id: MessageId, body: &'a [u8]) -> Option<Cow<'a, str>> {
        Some(match id {
            SEND => {
                let posted = codec::decode_borrowed::<Posted<'_>>(body).ok();
                posted
                    .and_then(|posted| split_id(posted.to))
                    .map(|(kind, _)| sent_kind(kind))
                    .unwrap_or_default()
                    .into()
            }
            CALL => Envelope::decode(body).map(|envelope| envelope.kind).unwrap_or_default().into(),
            _ => self.shared.kinds.kind_of(id)?.name.as_str().into(),
        })
    }

    /// Returns true if a call that is applied once gets its key from the request of the running handler.
    #[inline]
    pub(super) fn is_nested(&self, call: &Call<'_>) -> bool {
        nested::is_in_scope()
            && call.options.idempotency_key.is_none()
            && call.is_from_application()
            && !matches!(call.target, Target::Cast(_))
            && self.shared.routes.table().deriving_cluster().is_some()
    }

    /// Returns the key of a nested call, and what is sent with it.
    pub(super) fn derive_key(&self, call: &Call<'_>) -> Option<(DerivedKey, KeyDetails)> {
        let cluster = self.shared.routes.table().deriving_cluster().filter(|_| self.is_nested(call))?;
        // Not every node knows the kind of a worker, but the method implies it.
        let is_for_entity = matches!(call.message, CALL | SEND);
        let kind = self.owning_kind(call.message, &call.body).filter(|_| is_for_entity).unwrap_or_default();
        let key = key_of(call.target);

        // Calls of different methods are numbered apart, so their order doesn't matter.
        let method = match call.message {
            CALL => Envelope::decode(&call.body)?.message,
            other => other,
        };
        let owner = match call.target {
            Target::Partition(partition) => partition.index.into(),
            _ => owner_of(&kind, key),
        };
        let partition = self.shared.routes.partition_of(&call.target)?;
        let receiver = u128::from(owner) << 64 | u128::from(method.0);
        let may_store = self.shared.routes.table().stores_attempts();
        let describe = |derived| DerivedCall::new(derived, partition.index, method, key);
        let derived = nested::begin_call(cluster, receiver, may_store, describe)?;

        let digest = call.digest.cloned().unwrap_or_else(|| Digest::of_bytes(&call.body));
        let note = KeyNote::new(&kind, key, digest);
        let fingerprint = Fingerprint::of(call.message, &call.body);
        let lifetime = derived.lifetime;
        Some((derived, KeyDetails { note, fingerprint, lifetime }))
    }
}

const fn key_of(target: Target<'_>) -> &[u8] {
    match target {
        Target::Key(key) | Target::SentKey(key) => key,
        Target::Partition(_) | Target::Cast(_) => &[],
    }
}
