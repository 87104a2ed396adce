//! Encoding of publish and subscribe packets. They are read within bounds, and without copying the message.
//!
//! ```text
//! 0  Begin     instance                                              first on every session
//! 1  Message   instance · series · number · retain · topic · body
//! 2  Released  instance · topic
//! ```

use bytes::{BufMut, Bytes};

use super::{MESSAGE_LEN_MAX, Message, RETAINED_BYTES_MAX, RETAINED_TOPICS_MAX, TOPIC_LEN_MAX, Topic};
use crate::ids::NodeBoot;

/// Why a packet was dropped. Nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PacketError {
    /// Its bytes are invalid.
    #[error("malformed topic packet: {0}")]
    Malformed(&'static str),
    /// Its publisher retains more than this node allows.
    #[error(
        "{publisher} retains values on more than {RETAINED_TOPICS_MAX} topics, or more than {RETAINED_BYTES_MAX} bytes"
    )]
    RetainsTooMuch {
        /// The publisher.
        publisher: NodeBoot,
    },
}

pub(super) enum Packet<'a> {
    Begin { instance: u64 },
    Message { instance: u64, message: IncomingMessage<'a> },
    Released { instance: u64, topic: &'a str },
}

pub(super) struct IncomingMessage<'a> {
    pub(super) series: u64,
    pub(super) number: u64,
    pub(super) retain: bool,
    pub(super) topic: &'a str,
    pub(super) body: Bytes,
}

impl<'a> Packet<'a> {
    pub(super) fn read(packet: &'a Bytes) -> Result<Self, PacketError> {
        let mut rest: &[u8] = packet;
        let [kind] = array(&mut rest)?;
        let instance = u64::from_le_bytes(array(&mut rest)?);

        match kind {
            0 if rest.is_empty() => Ok(Self::Begin { instance }),
            1 => {
                let series = u64::from_le_bytes(array(&mut rest)?);
                let number = u64::from_le_bytes(array(&mut rest)?);
                if number == 0 {
                    return Err(PacketError::Malformed("a number"));
                }
                let retain = match array(&mut rest)? {
                    [0] => false,
                    [1] => true,
                    _ => return Err(PacketError::Malformed("a retention")),
                };
                let topic = topic(&mut rest)?;
                if rest.len() > MESSAGE_LEN_MAX {
                    return Err(PacketError::Malformed("a message too long"));
                }
                let body = packet.slice(packet.len() - rest.len()..);
                Ok(Self::Message {
                    instance,
                    message: IncomingMessage { series, number, retain, topic, body },
                })
            }
            2 => {
                let topic = topic(&mut rest)?;
                if rest.is_empty() { Ok(Self::Released { instance, topic }) } else { Err(LEFT_OVER) }
            }
            0 => Err(LEFT_OVER),
            _ => Err(PacketError::Malformed("unknown kind")),
        }
    }
}

const LEFT_OVER: PacketError = PacketError::Malformed("bytes left over");

pub(super) fn begin(instance: u64) -> Bytes {
    let mut packet = Vec::with_capacity(9);
    packet.put_u8(0);
    packet.put_u64_le(instance);
    packet.into()
}

pub(super) fn message(instance: u64, series: u64, topic: &Topic, retain: bool, message: &Message) -> Bytes {
    let mut packet = Vec::with_capacity(27 + topic.as_str().len() + message.body.len());
    packet.put_u8(1);
    packet.put_u64_le(instance);
    packet.put_u64_le(series);
    packet.put_u64_le(message.number);
    packet.put_u8(u8::from(retain));
    put_topic(&mut packet, topic);
    packet.put_slice(&message.body);
    packet.into()
}

pub(super) fn released(instance: u64, topic: &Topic) -> Bytes {
    let mut packet = Vec::with_capacity(10 + topic.as_str().len());
    packet.put_u8(2);
    packet.put_u64_le(instance);
    put_topic(&mut packet, topic);
    packet.into()
}

fn put_topic(packet: &mut Vec<u8>, topic: &Topic) {
    // A topic has at most `TOPIC_LEN_MAX` bytes.
    packet.put_u8(u8::try_from(topic.as_str().len()).unwrap_or(u8::MAX));
    packet.put_slice(topic.as_str().as_bytes());
}

fn array<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N], PacketError> {
    let (taken, after) = rest.split_first_chunk().ok_or(PacketError::Malformed("cut short"))?;
    *rest = after;
    Ok(*taken)
}

fn topic<'a>(rest: &mut &'a [u8]) -> Result<&'a str, PacketError> {
    let [len] = array(rest)?;
    let (name, after) = rest.split_at_checked(usize::from(len)).ok_or(PacketError::Malformed("cut short"))?;
    *rest = after;
    let name = std::str::from_utf8(name).map_err(|_| PacketError::Malformed("a topic"))?;
    debug_assert!(name.len() <= TOPIC_LEN_MAX);
    if name.is_empty() { Err(PacketError::Malformed("a topic")) } else { Ok(name) }
}
