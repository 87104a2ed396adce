//! The types that encoding and decoding return unchanged. A message of such values can skip both steps within one process.
//!
//! Limits and queues count a message by its encoded length. So each type computes that length without encoding, and a
//! message counts the same whichever way it travels.

use bytes::Bytes;

use super::tag;

/// A string or vector may keep this much unused capacity, plus its own length, while it is queued.
const SPARE_CAPACITY_MAX: usize = 64;

/// A type for which decoding the encoded value gives an equal value.
pub trait Plain: Clone {
    /// Returns the length of the value in [`Encoding::Named`](super::Encoding::Named), in bytes.
    fn encoded_len(&self) -> usize;

    /// Frees memory that the encoded length doesn't account for. It copies the value, because an allocator may keep a whole
    /// block that is shrunk in place.
    #[inline]
    fn free_spare(&mut self) {}
}

/// A plain type whose encoding needs no marker inside an `Option`. That excludes `()` and `Option` itself.
pub trait PlainLeaf: Plain {}

/// Returns the encoded length of a struct with these field names, without the lengths of its values.
pub const fn struct_overhead(names: &[&str]) -> usize {
    let mut len = if names.len() <= tag::SMALL_LEN_MAX { 1 } else { 1 + length_len(names.len()) };
    let mut at = 0;
    while at < names.len() {
        len += bytes_len(names[at].len());
        at += 1;
    }
    len
}

/// Number of bytes that [`tag::write_length`] writes.
#[inline]
const fn length_len(length: usize) -> usize {
    (length | 1).ilog2() as usize / 7 + 1
}

/// Length of a tag, a length, and that many bytes.
#[inline]
const fn bytes_len(len: usize) -> usize {
    1 + length_len(len) + len
}

#[inline]
const fn unsigned_len(number: u128) -> usize {
    match number {
        0..=0x7f => 1,
        0x80..=0xff => 2,
        0x100..=0xffff => 3,
        0x1_0000..=0xffff_ffff => 5,
        0x1_0000_0000..=0xffff_ffff_ffff_ffff => 9,
        _ => 17,
    }
}

#[inline]
const fn signed_len(number: i128) -> usize {
    match number {
        0.. => unsigned_len(number.cast_unsigned()),
        -0x80..0 => 2,
        -0x8000..-0x80 => 3,
        -0x8000_0000..-0x8000 => 5,
        -0x8000_0000_0000_0000..-0x8000_0000 => 9,
        _ => 17,
    }
}

macro_rules! plain_scalars {
    ($($($scalar:ty),+: |$value:pat_param| $len:expr;)*) => {$($(
        impl Plain for $scalar {
            #[inline]
            fn encoded_len(&self) -> usize {
                let $value = *self;
                $len
            }
        }

        impl PlainLeaf for $scalar {}
    )+)*};
}

plain_scalars! {
    u8, u16, u32, u64, usize: |number| unsigned_len(number as u128);
    i8, i16, i32, i64, isize: |number| signed_len(number as i128);
    u128: |number| unsigned_len(number);
    i128: |number| signed_len(number);
    bool: |_| 1;
    f32: |_| 5;
    f64: |_| 9;
    char: |character| 1 + character.len_utf8();
}

impl Plain for () {
    #[inline]
    fn encoded_len(&self) -> usize {
        1
    }
}

impl Plain for String {
    #[inline]
    fn encoded_len(&self) -> usize {
        if self.len() <= tag::TEXT_SMALL_MAX { 1 + self.len() } else { bytes_len(self.len()) }
    }

    #[inline]
    fn free_spare(&mut self) {
        if self.capacity() > 2 * self.len() + SPARE_CAPACITY_MAX {
            *self = self.as_str().to_owned();
        }
    }
}

impl Plain for Vec<u8> {
    #[inline]
    fn encoded_len(&self) -> usize {
        if self.len() > tag::SMALL_LEN_MAX {
            return bytes_len(self.len());
        }
        1 + self.iter().map(u8::encoded_len).sum::<usize>()
    }

    #[inline]
    fn free_spare(&mut self) {
        if self.capacity() > 2 * self.len() + SPARE_CAPACITY_MAX {
            *self = self.as_slice().to_owned();
        }
    }
}

impl Plain for Bytes {
    #[inline]
    fn encoded_len(&self) -> usize {
        bytes_len(self.len())
    }

    #[inline]
    fn free_spare(&mut self) {
        // It may be a slice that keeps a far larger buffer alive. Only its last owner can find that out.
        *self = match std::mem::take(self).try_into_mut() {
            Ok(mut own) => {
                let has_spare = own.try_reclaim(own.len() + SPARE_CAPACITY_MAX + 1);
                if has_spare { Self::copy_from_slice(&own) } else { own.freeze() }
            }
            Err(shared) => Self::copy_from_slice(&shared),
        };
    }
}

impl PlainLeaf for String {}
impl PlainLeaf for Vec<u8> {}
impl PlainLeaf for Bytes {}

impl<T: PlainLeaf> Plain for Option<T> {
    #[inline]
    fn encoded_len(&self) -> usize {
        self.as_ref().map_or(1, T::encoded_len)
    }

    #[inline]
    fn free_spare(&mut self) {
        if let Some(value) = self {
            value.free_spare();
        }
    }
}

#[cfg(test)]
mod tests;
