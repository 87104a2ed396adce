//! The stored form of a handler's failed attempts. It is part of a sent message, a reminder or the row of an idempotency key.
//! [`Attempt`](crate::partitions::session::attempts::Attempt) compares a retry with it.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use smallvec::SmallVec;

use crate::fields::{self, Field, Unknown};
use crate::ids::MessageId;

/// Length at which the key of a receiver is truncated, in bytes.
const RECEIVER_LEN_MAX: usize = 64;

const ID: Field = Field::optional(1);
const CALLS: Field = Field::optional(2);
const HAS_DIVERGED: Field = Field::optional(3);

/// A call with a derived key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DerivedCall {
    /// The digest of its key.
    pub key: u128,
    /// Index of the receiver's partition.
    pub partition: u32,
    pub(crate) method: MessageId,
    /// The beginning of the receiver's key, for errors.
    pub(crate) receiver: SmallVec<u8, 24>,
    /// True if a receiver has made the call before it failed. That receiver's retry has to repeat it.
    pub(crate) is_indirect: bool,
}

/// What the failed attempts of one sent message, run of a schedule or idempotency key have left.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FailedAttempts {
    /// The id from which the next attempt derives its keys. `None`: that of its request.
    pub id: Option<u128>,
    /// The calls that may have taken effect.
    pub calls: Vec<DerivedCall>,
    /// True if the last attempt has diverged.
    pub has_diverged: bool,
}

impl DerivedCall {
    /// Describes a call to the receiver with this key.
    pub fn new(key: u128, partition: u32, method: MessageId, receiver: &[u8]) -> Self {
        let receiver = receiver[..receiver.len().min(RECEIVER_LEN_MAX)].into();
        Self { key, partition, method, receiver, is_indirect: false }
    }

    fn encode(&self, into: &mut BytesMut) {
        into.put_u128_le(self.key);
        into.put_u32_le(self.partition);
        into.put_u64_le(self.method.0);
        into.put_u8(self.is_indirect.into());
        fields::put_item(&self.receiver, into);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        Some(Self {
            key: bytes.try_get_u128_le().ok()?,
            partition: bytes.try_get_u32_le().ok()?,
            method: MessageId(bytes.try_get_u64_le().ok()?),
            is_indirect: bytes.try_get_u8().ok()? != 0,
            receiver: fields::take_item(bytes).ok()?.into(),
        })
    }
}

impl FailedAttempts {
    /// Lets the next attempt derive its keys from this new id, so that all its calls run.
    pub const fn afresh(id: u128) -> Self {
        Self { id: Some(id), calls: Vec::new(), has_diverged: false }
    }

    /// True if the next attempt is like a first one.
    pub const fn is_empty(&self) -> bool {
        self.id.is_none()
    }

    /// Returns the stored form, which has no bytes if there is nothing to store.
    pub fn encode(&self) -> Bytes {
        let Some(id) = self.id else { return Bytes::new() };
        let mut bytes = BytesMut::new();
        ID.put(&id.to_le_bytes(), &mut bytes);
        CALLS.put_with(&mut bytes, |into| self.calls.iter().for_each(|call| call.encode(into)));
        if self.has_diverged {
            HAS_DIVERGED.put(&[], &mut bytes);
        }
        Unknown::NONE.end_list(&mut bytes);
        bytes.freeze()
    }

    /// Reads what [`Self::encode`] wrote.
    pub fn decode(mut bytes: &[u8]) -> Self {
        let Ok(([id, calls, has_diverged], _)) = fields::read(&mut bytes, [ID, CALLS, HAS_DIVERGED]) else {
            return Self::default();
        };
        let mut calls = calls.unwrap_or_default();
        Self {
            id: id.and_then(|id| id.try_into().ok()).map(u128::from_le_bytes),
            calls: std::iter::from_fn(|| DerivedCall::decode(&mut calls)).collect(),
            has_diverged: has_diverged.is_some(),
        }
    }
}
