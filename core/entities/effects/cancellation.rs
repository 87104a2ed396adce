//! A cancellation is a small message among the effects, so one log entry can cancel any number of them. It applies to
//! the earlier effects of its sender, and stays until they have finished.

use bytes::Bytes;

use super::{id_of, receiver};
use crate::UnixMillis;
use crate::entities::messages::DurableMessage;
use crate::entities::projections::is_projection;
use crate::entities::split_id;
use crate::partitions::request::MessageId;

pub(super) const CANCEL: &str = "tumen.cancel";
pub(super) const DISCARD: &str = "tumen.discard";

/// An entity's command to begin no further attempts.
#[derive(Clone, Copy, Debug)]
pub struct Cancellation<'a> {
    /// Id of the entity.
    pub entity: &'a str,
    /// The name of a kind, or the id of one effect in hexadecimal digits. Empty: all effects.
    pub target: &'a str,
    /// True if the same handler has deleted the entity.
    pub drops_results: bool,
}

impl<'a> Cancellation<'a> {
    /// Reads the message of an effect. `None` if it is not a cancellation.
    pub fn of(message: &DurableMessage<'a>) -> Option<Self> {
        if message.name != CANCEL && message.name != DISCARD {
            return None;
        }
        let target = std::str::from_utf8(message.body).ok()?;
        Some(Self { entity: message.from, target, drops_results: message.name == DISCARD })
    }

    /// Encodes its message.
    pub fn encode(&self, since: UnixMillis) -> Bytes {
        let name = if self.drops_results { DISCARD } else { CANCEL };
        let to = &receiver(name, 0, split_id(self.entity).unwrap_or_default().1);
        let message = MessageId::of(name);
        let body = self.target.as_bytes();
        DurableMessage {
            to,
            from: self.entity,
            message,
            name,
            since,
            id: None,
            attempts: &[],
            trace: "",
            rejection: "",
            cause: "",
            body,
        }
        .encode()
    }

    /// Returns whether it applies to this effect of its entity. No entity can cancel a projection.
    pub fn covers(&self, effect: &DurableMessage<'_>) -> bool {
        if is_projection(effect.name) {
            return false;
        }
        self.target.is_empty()
            || self.target == effect.name
            || u128::from_str_radix(self.target, 16).is_ok_and(|id| id_of(effect.to) == Some(id))
    }
}
