//! Calls whose idempotency key has a note, by which the primary knows the key's owner and the content of the message.

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;
use tumen_core::entities::messages::requests::{Posted, SEND};
use tumen_core::entities::requests::{CALL, Envelope};
use tumen_core::entities::split_id;
use tumen_core::partitions::content::Digest;
use tumen_core::partitions::identity::{Fingerprint, LogPosition};
use tumen_core::partitions::request::{MessageId, Reply};
use tumen_core::partitions::session::keys::{KeyNote, sent_kind};

use super::{Call, CallOptions, Router, Target};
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
        let kinds = &self.shared.kinds.users;
        let sent_to;
        let described;
        let kind = match id {
            SEND => {
                let posted = codec::decode_borrowed::<Posted<'_>>(&body).ok();
                sent_to = posted.and_then(|posted| split_id(posted.to)).map(|(kind, _)| sent_kind(kind));
                sent_to.as_deref()
            }
            CALL => Envelope::decode(&body).map(|envelope| envelope.kind),
            _ => match kinds.index_for(id) {
                Some(at) => kinds.iter().nth(at).map(|kind| kind.name.as_str()),
                None => {
                    let begun = Instant::now();
                    described = self.describe(target, id, options).await?;
                    options.within = options.within.saturating_sub(begun.elapsed());
                    described.as_ref().map(|description| description.kind.as_str())
                }
            },
        };

        let key = match target {
            Target::Key(key) | Target::SentKey(key) => key,
            Target::Partition(_) | Target::Cast(_) => &[],
        };
        let details = KeyDetails { note: KeyNote::new(kind.unwrap_or_default(), key, digest), fingerprint };

        self.execute(Call {
            target,
            message: id,
            body,
            options,
            position,
            key_details: Some(&details),
            number: None,
        })
        .await
    }
}
