//! Encodes values as frames, and decodes frames into values.
//!
//! ```text
//! magic "tm" · protocol version (u16, little-endian) · codec id (u8) · body
//! ```
//!
//! There are three codecs:
//!
//! - Codec 1 writes numbers of fixed width. It is faster, and serves calls.
//! - Codec 2 writes small numbers in fewer bytes. It serves large values that consist of small numbers: snapshots, leases,
//!   Raft's messages and Raft's log.
//! - Codec 3 includes field names. It serves users' values on topics.
//!
//! Every release reads the first two.

use std::io;

use bincode::Options;
use bytes::{BufMut, Bytes, BytesMut};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tumen_core::encoding::{self, Encoding};
use tumen_core::wire::PROTOCOL;

/// The first bytes of every frame.
const MAGIC: [u8; 2] = *b"tm";
/// bincode 1.3, fixed-width integers, little-endian.
const CODEC_FIXED: u8 = 1;
/// bincode 1.3, variable-width integers: one byte below 251, three below 65,536.
const CODEC_PACKED: u8 = 2;
/// Includes the names of fields: see [`tumen_core::encoding`]. For users' values.
const CODEC_NAMED: u8 = 3;
/// Magic, protocol version and codec id.
pub const HEADER_LEN: usize = 5;
/// The largest frame that is decoded, in bytes, unless the caller passes another limit.
pub const FRAME_LEN_MAX: usize = 16 << 20;

/// Why bytes cannot be decoded. The bytes are dropped; nothing changed.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// The frame does not begin with the magic bytes and a whole header.
    #[error("not a tumen frame")]
    Magic,
    /// The frame comes from another protocol version.
    #[error("protocol {theirs} is not supported here (this node uses {})", PROTOCOL)]
    Protocol {
        /// The frame's version.
        theirs: u16,
    },
    /// The frame is written in a codec that this build does not know.
    #[error("unknown codec {0}")]
    Codec(u8),
    /// The frame is larger than allowed here.
    #[error("the frame has {len} bytes, at most {max} are accepted")]
    TooLong {
        /// The frame's length, in bytes.
        len: usize,
        /// The limit, in bytes.
        max: usize,
    },
    /// The body is no value of the expected type.
    #[error("malformed: {0}")]
    Malformed(#[from] bincode::Error),
    /// The body of a frame with field names is no value of the expected type.
    #[error("malformed: {0}")]
    Value(#[from] encoding::Error),
}

/// Why a value cannot be written without field names.
pub type WriteError = bincode::Error;

/// Options for writing. The [`Writer`] bounds the length, because bincode's own limit walks through each value twice.
fn fixed_options() -> impl Options {
    bincode::DefaultOptions::new().with_fixint_encoding().reject_trailing_bytes()
}

fn packed_options() -> impl Options {
    bincode::DefaultOptions::new().with_varint_encoding().reject_trailing_bytes()
}

/// Options for reading at most `limit` bytes.
fn bounded_fixed_options(limit: usize) -> impl Options {
    fixed_options().with_limit(limit as u64)
}

fn bounded_packed_options(limit: usize) -> impl Options {
    packed_options().with_limit(limit as u64)
}

/// Encodes `value` as a frame.
///
/// # Panics
/// If the value's `Serialize` fails, which no internal type does, or if the value is larger than [`FRAME_LEN_MAX`] because
/// the caller did not bound it.
pub fn encode<T: Serialize>(value: &T) -> Bytes {
    let mut frame = BytesMut::with_capacity(128);
    encode_into(value, &mut frame).expect("values of ours are encodable and bounded");
    frame.freeze()
}

/// Appends `value` as a frame to `frame`. After an error `frame` is unchanged.
pub fn encode_into<T: Serialize>(value: &T, frame: &mut BytesMut) -> Result<(), bincode::Error> {
    let start = frame.len();
    put_header(frame, CODEC_FIXED);
    encode_body_into(value, frame).inspect_err(|_| frame.truncate(start))
}

/// Encodes `value` as a frame with packed numbers.
///
/// # Panics
/// As [`encode`].
pub fn pack<T: Serialize>(value: &T) -> Bytes {
    try_pack(value, FRAME_LEN_MAX).expect("values of ours are encodable and bounded")
}

/// Encodes `value` as a frame with packed numbers, if its body has at most `limit` bytes.
pub fn try_pack<T: Serialize>(value: &T, limit: usize) -> Result<Bytes, bincode::Error> {
    let mut frame = BytesMut::with_capacity(128);
    put_header(&mut frame, CODEC_PACKED);
    Writer::write(&mut frame, limit, |writer| packed_options().serialize_into(writer, value))?;
    Ok(frame.freeze())
}

/// Encodes a user's value as a frame in the given encoding, if its body has at most `limit` bytes.
pub fn try_pack_in<T: Serialize>(
    encoding: Encoding,
    value: &T,
    limit: usize,
) -> Result<Bytes, bincode::Error> {
    if encoding == Encoding::Positional {
        return try_pack(value, limit);
    }
    let body = encoding::encode(value).map_err(|err| bincode::ErrorKind::Custom(err.to_string()))?;
    named_frame(&body, limit)
}

/// Puts the header before a value that is encoded with field names.
///
/// # Errors
/// The value has more than `limit` bytes.
pub fn named_frame(body: &[u8], limit: usize) -> Result<Bytes, bincode::Error> {
    if body.len() > limit {
        return Err(Box::new(bincode::ErrorKind::SizeLimit));
    }
    let mut frame = BytesMut::with_capacity(HEADER_LEN + body.len());
    put_header(&mut frame, CODEC_NAMED);
    frame.extend_from_slice(body);
    Ok(frame.freeze())
}

#[inline]
fn put_header(frame: &mut BytesMut, codec: u8) {
    frame.put_slice(&MAGIC);
    frame.put_u16_le(PROTOCOL);
    frame.put_u8(codec);
}

/// Returns the number of bytes that `value` takes as a frame with packed numbers.
pub fn packed_len<T: Serialize>(value: &T) -> usize {
    let body = bounded_packed_options(usize::MAX).serialized_size(value).unwrap_or(u64::MAX);
    usize::try_from(body).unwrap_or(usize::MAX).saturating_add(HEADER_LEN)
}

/// Decodes a whole frame of the runtime, which may not be larger than `limit` bytes.
pub fn decode<T: DeserializeOwned>(frame: &[u8], limit: usize) -> Result<T, DecodeError> {
    let (codec, body) = split_header(frame, limit)?;
    decode_as(codec, body)
}

/// Decodes a whole frame with a user's value ([`try_pack_in`]), which may not be larger than `limit` bytes.
pub fn decode_value<T: DeserializeOwned>(frame: &[u8], limit: usize) -> Result<T, DecodeError> {
    let (codec, body) = split_header(frame, limit)?;
    // The runtime's own types never have field names, and each type would be compiled for a third codec.
    if codec == CODEC_NAMED { Ok(encoding::decode(body)?) } else { decode_as(codec, body) }
}

/// Checks the header, and returns the codec id and the body.
#[inline]
fn split_header(frame: &[u8], limit: usize) -> Result<(u8, &[u8]), DecodeError> {
    if frame.len() > limit {
        return Err(DecodeError::TooLong { len: frame.len(), max: limit });
    }
    let Some((header, body)) = frame.split_at_checked(HEADER_LEN) else { return Err(DecodeError::Magic) };
    if header[..2] != MAGIC {
        return Err(DecodeError::Magic);
    }
    let theirs = u16::from_le_bytes([header[2], header[3]]);
    if theirs != PROTOCOL {
        return Err(DecodeError::Protocol { theirs });
    }
    Ok((header[4], body))
}

fn decode_as<T: DeserializeOwned>(codec: u8, body: &[u8]) -> Result<T, DecodeError> {
    match codec {
        CODEC_FIXED => decode_body(body),
        CODEC_PACKED => Ok(bounded_packed_options(body.len()).deserialize(body)?),
        unknown => Err(DecodeError::Codec(unknown)),
    }
}

/// Encodes `value` without a header, for a body inside a frame that already has one.
pub fn encode_body_into<T: Serialize>(value: &T, frame: &mut BytesMut) -> Result<(), bincode::Error> {
    Writer::write(frame, FRAME_LEN_MAX, |writer| fixed_options().serialize_into(writer, value))
}

/// Decodes a body without a header. The body's own length bounds the allocation.
pub fn decode_body<T: DeserializeOwned>(body: &[u8]) -> Result<T, DecodeError> {
    Ok(bounded_fixed_options(body.len()).deserialize(body)?)
}

/// As [`decode_body`], for a value that borrows from the body.
pub fn decode_borrowed<'a, T: serde::Deserialize<'a>>(body: &'a [u8]) -> Result<T, DecodeError> {
    Ok(bounded_fixed_options(body.len()).deserialize(body)?)
}

/// The largest state snapshot of a worker, in bytes: 1 GiB.
pub const STATE_LEN_MAX: usize = 1 << 30;

/// Writes a worker's state snapshot, which may be larger than any frame.
pub fn write_state<T: Serialize>(state: &T, to: impl io::Write) -> Result<(), bincode::Error> {
    bounded_fixed_options(STATE_LEN_MAX).serialize_into(to, state)
}

/// Returns the bytes of [`write_state`] in one allocation of their length.
pub fn encode_state<T: Serialize>(state: &T) -> Result<Bytes, bincode::Error> {
    bounded_fixed_options(STATE_LEN_MAX).serialize(state).map(Bytes::from)
}

/// Reads a state snapshot that [`write_state`] wrote. The length of `bytes` bounds the allocation.
pub fn read_state<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    Ok(bounded_fixed_options(bytes.len()).deserialize(bytes)?)
}

/// Appends to a frame, up to a bound.
struct Writer<'a> {
    frame: &'a mut BytesMut,
    remaining: usize,
}

impl<'a> Writer<'a> {
    /// Calls `write`, which may append at most `limit` bytes. After an error the frame is unchanged.
    fn write(
        frame: &'a mut BytesMut,
        limit: usize,
        write: impl FnOnce(&mut Self) -> Result<(), bincode::Error>,
    ) -> Result<(), bincode::Error> {
        let start = frame.len();
        let mut writer = Self { frame, remaining: limit };
        write(&mut writer).map_err(|err| {
            writer.frame.truncate(start);
            match *err {
                bincode::ErrorKind::Io(_) => Box::new(bincode::ErrorKind::SizeLimit),
                _ => err,
            }
        })
    }
}

impl io::Write for Writer<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.remaining = self.remaining.checked_sub(bytes.len()).ok_or(io::ErrorKind::FileTooLarge)?;
        self.frame.extend_from_slice(bytes);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_frame_reads_back_and_trailing_bytes_are_rejected() {
        let frame = encode(&("hello".to_owned(), 7_u64));
        assert_eq!(decode::<(String, u64)>(&frame, 1024).unwrap(), ("hello".to_owned(), 7));
        let mut longer = frame.to_vec();
        longer.push(0);
        assert!(decode::<(String, u64)>(&longer, 1024).is_err());
    }

    #[test]
    fn packed_numbers_read_back_and_are_as_short_as_they_are() {
        let value = (vec![1_u64, 250, 251, 65_535, 65_536, u64::MAX], "hello".to_owned(), Some(-1_i64));
        let frame = pack(&value);
        assert_eq!(frame.len(), packed_len(&value));
        assert_eq!(frame.len(), HEADER_LEN + 1 + (1 + 1 + 3 + 3 + 5 + 9) + (1 + 5) + (1 + 1));
        assert_eq!(decode::<(Vec<u64>, String, Option<i64>)>(&frame, 1024).unwrap(), value);
        let longer = [&frame[..], &[0]].concat();
        assert!(decode::<(Vec<u64>, String, Option<i64>)>(&longer, 1024).is_err(), "trailing bytes");
        assert!(matches!(decode::<u8>(&frame, 10), Err(DecodeError::TooLong { .. })));
        assert!(try_pack(&value, 10).is_err());
        let mut unknown = frame.to_vec();
        unknown[4] = 4;
        assert!(matches!(decode::<u8>(&unknown, 1024), Err(DecodeError::Codec(4))));
    }

    #[test]
    fn only_users_values_may_have_field_names() {
        let value = ("hello".to_owned(), 7_u64);
        for encoding in [Encoding::Positional, Encoding::Named] {
            let frame = try_pack_in(encoding, &value, 1024).unwrap();
            assert_eq!(decode_value::<(String, u64)>(&frame, 1024).unwrap(), value);
        }
        let named = try_pack_in(Encoding::Named, &value, 1024).unwrap();
        assert!(matches!(decode::<(String, u64)>(&named, 1024), Err(DecodeError::Codec(CODEC_NAMED))));
    }

    #[test]
    fn what_is_too_long_is_rejected_and_leaves_nothing_behind() {
        let value = vec![7_u8; 100];
        let len = packed_len(&value) - HEADER_LEN;
        assert!(try_pack(&value, len).is_ok());
        let rejected = try_pack(&value, len - 1).unwrap_err();
        assert!(matches!(*rejected, bincode::ErrorKind::SizeLimit), "{rejected}");
        let mut frame = BytesMut::from(&b"before"[..]);
        encode_body_into(&serde_bytes::ByteBuf::from(vec![0; FRAME_LEN_MAX]), &mut frame).unwrap_err();
        assert_eq!(&frame[..], b"before");
    }

    #[test]
    fn a_length_that_lies_allocates_nothing() {
        let mut frame = encode(&0_u8).to_vec();
        frame.truncate(HEADER_LEN);
        frame.extend_from_slice(&u64::MAX.to_le_bytes());
        assert!(decode::<Vec<u64>>(&frame, 1024).is_err());
        assert!(decode::<String>(&frame, 1024).is_err());
        let mut frame = pack(&0_u8).to_vec();
        frame.truncate(HEADER_LEN);
        frame.push(253);
        frame.extend_from_slice(&u64::MAX.to_le_bytes());
        assert!(decode::<Vec<u64>>(&frame, 1024).is_err());
        assert!(decode::<String>(&frame, 1024).is_err());
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..256)) {
            for codec in [CODEC_FIXED, CODEC_PACKED] {
                let mut frame = BytesMut::new();
                put_header(&mut frame, codec);
                frame.extend_from_slice(&bytes);
                let _ = decode::<tumen_core::cluster::placement::snapshot::Snapshot>(&frame, 1 << 20);
            }
            let _ = decode::<tumen_core::cluster::placement::snapshot::Snapshot>(&bytes, 1 << 20);
            let _ = decode_body::<tumen_core::cluster::membership::greeting::Greeting>(&bytes);
        }
    }
}
