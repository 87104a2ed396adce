//! What all encodings share: the protocol's version, and a hash that is the same on every platform and in every version.

use std::hash::Hasher;

use twox_hash::XxHash3_64;

/// Protocol version of this build. A node rejects a peer with another version, and the error contains both versions.
pub const PROTOCOL: u16 = 1;

/// XXH3-64 over a sequence of fields. Each text is framed by its length, so that different sequences have different
/// inputs.
pub struct StableHasher(XxHash3_64);

impl StableHasher {
    /// Creates an empty hash.
    #[expect(clippy::new_without_default, reason = "an empty hash is never wanted by default")]
    pub fn new() -> Self {
        Self(XxHash3_64::new())
    }

    /// Adds a number in little-endian order.
    pub fn write_u64(&mut self, number: u64) {
        self.0.write(&number.to_le_bytes());
    }

    /// Adds a text and its length.
    pub fn write_str(&mut self, text: &str) {
        self.write_bytes(text.as_bytes());
    }

    /// Adds bytes and their length.
    pub fn write_bytes(&mut self, bytes: &[u8]) {
        self.write_u64(bytes.len() as u64);
        self.0.write(bytes);
    }

    /// Adds an optional text. `None` and an empty text give different hashes.
    pub fn write_option_str(&mut self, text: Option<&str>) {
        self.write_u64(u64::from(text.is_some()));
        self.write_str(text.unwrap_or_default());
    }

    /// Hash of all fields.
    pub fn finish(&self) -> u64 {
        self.0.finish()
    }
}

/// XXH3-64 of some bytes.
#[inline(always)]
pub fn stable_hash(bytes: &[u8]) -> u64 {
    XxHash3_64::oneshot(bytes)
}

macro_rules! put_number {
    ($($name:ident $number:ty,)*) => {
        /// Inlined versions of the methods of [`bytes::BufMut`], which call `memcpy` for each number.
        pub trait PutNumber {
            $(
                /// Appends the number in little-endian order.
                fn $name(&mut self, number: $number);
            )*
        }

        impl PutNumber for bytes::BytesMut {
            $(
                #[inline]
                fn $name(&mut self, number: $number) {
                    self.extend_from_slice(&number.to_le_bytes());
                }
            )*
        }
    };
}

put_number!(put_u8 u8, put_u32_le u32, put_u64_le u64, put_u128_le u128,);
