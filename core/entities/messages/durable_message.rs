//! The stored form of a message.
//!
//! ```text
//!  format (u8) · type of the message (u64) · time (u64) · to · from · name · trace · rejection · cause · message
//! ```
//!
//! Numbers are little-endian. Each text follows its length (u16).
//!
//! A message with an [id](DurableMessage::id) has format 2, and the id (u128) follows its body. 0.1.14 reads that
//! form too, but stores format 1, and the id in a [row of its own](super::MessageLocation::id_key).
//!
//! A message with [failed attempts](DurableMessage::attempts) has format 3, which needs the cluster version 0.3.0. They and their
//! length (u32) are between the body and the id.

use bytes::{Buf, Bytes};

use crate::UnixMillis;
use crate::entities::split_id;
use crate::partitions::failure::Failure;
use crate::partitions::failure::stored;
use crate::partitions::request::MessageId;
use crate::trace_context::TraceContext;

const FORMAT: u8 = 1;
const FORMAT_WITH_ID: u8 = 2;
const FORMAT_WITH_ATTEMPTS: u8 = 3;
/// Length of an id, in bytes.
const ID_LEN: usize = 16;
/// Length of format, type and time, in bytes.
const HEAD_LEN: usize = 17;
/// Length at which a text is truncated, in bytes. Ids and traces are shorter.
const TEXT_LEN_MAX: usize = u16::MAX as usize;

/// A message with its addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DurableMessage<'a> {
    /// Id of the receiving entity.
    pub to: &'a str,
    /// Id of the sending entity. Empty if no entity sent it.
    pub from: &'a str,
    /// Type of the message.
    pub message: MessageId,
    /// Name of that type, for operators.
    pub name: &'a str,
    /// Time since which it waits, or is dead.
    pub since: UnixMillis,
    /// The sender's span, as [`Self::trace_text`] writes it.
    pub trace: &'a str,
    /// Not empty if the message returns to its sender: the reason why `from` rejected it.
    pub rejection: &'a str,
    /// Not empty for a dead letter: the reason. A waiting effect has its
    /// [`Progress`](crate::entities::effects::EffectProgress) here.
    pub cause: &'a str,
    /// The message, with field names.
    pub body: &'a [u8],
    /// The message's id, which stays the same in every location, when the message is returned, and in backups. It is
    /// also the [origin](crate::entities::handlers::origin) of its handler. `None` for an effect, whose receiver has
    /// the id, or if an older version has sent or stored the message.
    pub id: Option<u128>,
    /// Its encoded [`FailedAttempts`](crate::table::attempts::FailedAttempts). Only a message with an id has them.
    pub attempts: &'a [u8],
}

impl<'a> DurableMessage<'a> {
    /// Encodes the message. Reasons that are too long are truncated.
    pub fn encode(&self) -> Bytes {
        let texts = [self.to, self.from, self.name, self.trace, self.rejection, self.cause]
            .map(|text| &text[..text.floor_char_boundary(TEXT_LEN_MAX)]);
        let len = HEAD_LEN + texts.iter().map(|text| 2 + text.len()).sum::<usize>() + self.body.len();
        let mut bytes = Vec::with_capacity(len + self.id.map_or(0, |_| ID_LEN));
        let format = match (self.id, self.attempts) {
            (None, _) => FORMAT,
            (Some(_), []) => FORMAT_WITH_ID,
            (Some(_), _) => FORMAT_WITH_ATTEMPTS,
        };
        bytes.push(format);
        bytes.extend(self.message.0.to_le_bytes());
        bytes.extend(self.since.0.to_le_bytes());
        for text in texts {
            bytes.extend((text.len() as u16).to_le_bytes());
            bytes.extend_from_slice(text.as_bytes());
        }
        bytes.extend_from_slice(self.body);
        if format == FORMAT_WITH_ATTEMPTS {
            bytes.extend_from_slice(self.attempts);
            bytes.extend((self.attempts.len() as u32).to_le_bytes());
        }
        if let Some(id) = self.id {
            bytes.extend(id.to_le_bytes());
        }
        bytes.into()
    }

    /// Reads a message. `None` if it is damaged, or has a later format.
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let (mut rest, id) = match bytes.split_first()? {
            (&FORMAT, rest) => (rest, None),
            (&FORMAT_WITH_ID | &FORMAT_WITH_ATTEMPTS, rest) => {
                rest.split_last_chunk().map(|(rest, id)| (rest, Some(u128::from_le_bytes(*id))))?
            }
            _ => return None,
        };
        let mut attempts = &[][..];
        if bytes[0] == FORMAT_WITH_ATTEMPTS {
            let (start, len) = rest.split_last_chunk()?;
            (rest, attempts) = start.split_at(start.len().checked_sub(u32::from_le_bytes(*len) as usize)?);
        }

        let message = MessageId(rest.try_get_u64_le().ok()?);
        let since = UnixMillis(rest.try_get_u64_le().ok()?);
        let mut text = || {
            let len = usize::from(rest.try_get_u16_le().ok()?);
            std::str::from_utf8(rest.split_off(..len)?).ok()
        };
        let to = text()?;
        let from = text()?;
        let name = text()?;
        let trace = text()?;
        let rejection = text()?;
        let cause = text()?;
        let has_ids = split_id(to).is_some() && (from.is_empty() || split_id(from).is_some());
        has_ids.then_some(Self {
            to,
            from,
            message,
            name,
            since,
            trace,
            rejection,
            cause,
            body: rest,
            id,
            attempts,
        })
    }

    /// Returns an encoded message without its id and its failed attempts.
    pub fn without_id(bytes: Bytes) -> Bytes {
        match DurableMessage::decode(&bytes) {
            Some(message) if message.id.is_some() => DurableMessage { id: None, ..message }.encode(),
            _ => bytes,
        }
    }

    /// The id of an encoded message, as its row has it.
    pub fn id_in(bytes: &[u8]) -> Option<&[u8; ID_LEN]> {
        let [FORMAT_WITH_ID | FORMAT_WITH_ATTEMPTS, rest @ ..] = bytes else { return None };
        rest.last_chunk()
    }

    /// Gives a message of the format 1 the id from its row.
    pub fn with_id(bytes: Bytes, id: &[u8]) -> Bytes {
        match bytes.strip_prefix(&[FORMAT]) {
            Some(rest) if id.len() == ID_LEN => [&[FORMAT_WITH_ID], rest, id].concat().into(),
            _ => bytes,
        }
    }

    /// Returns whether an encoded message is an effect, without reading all of it.
    #[inline]
    pub fn is_effect(bytes: &[u8]) -> bool {
        bytes.get(HEAD_LEN + 2..).is_some_and(|to| to.starts_with(super::EFFECT_PREFIX.as_bytes()))
    }

    /// Kind and key of the receiver.
    pub fn receiver(&self) -> (&'a str, &'a str) {
        split_id(self.to).unwrap_or_default()
    }

    /// True if the message is being returned to its sender.
    pub const fn is_returned(&self) -> bool {
        !self.rejection.is_empty()
    }

    /// True if the message brings the result of an effect to the entity that started it.
    pub fn is_result(&self) -> bool {
        // `order.charge.result` is a result, and `order.result` is a method.
        let effect = self.name.strip_suffix(super::RESULT_SUFFIX);
        self.from.is_empty() && effect.is_some_and(|effect| effect.contains('.'))
    }

    /// Reads [`Self::rejection`].
    pub fn read_rejection(&self) -> Box<Failure> {
        stored::read(self.rejection)
    }

    /// Reads the [`Self::cause`] of a dead letter or a failing message.
    pub fn read_cause(&self) -> Box<Failure> {
        stored::read(self.cause)
    }

    /// The message that returns this one to its sender. `None` if it has no sender, or was already returned once.
    pub fn returned(&self, now: UnixMillis, reason: &'a str) -> Option<Self> {
        let rejection = if reason.is_empty() { "rejected" } else { reason };
        let can_return = !self.from.is_empty() && !self.is_returned();
        can_return.then_some(Self {
            to: self.from,
            from: self.to,
            since: now,
            rejection,
            attempts: &[],
            ..*self
        })
    }

    /// Writes a span for [`Self::trace`].
    pub fn trace_text(context: Option<&TraceContext>) -> String {
        let text = |it: &TraceContext| format!("{it} {}", it.state.as_deref().unwrap_or_default());
        context.map(text).unwrap_or_default()
    }

    /// The sender's span.
    pub fn trace_context(&self) -> Option<TraceContext> {
        let (parent, state) = self.trace.split_once(' ')?;
        Some(TraceContext::parse(parent)?.with_state(state))
    }
}
