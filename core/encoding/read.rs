//! Reader of values with named fields. The input comes from a disk or a peer and is checked while it is read. Bad input
//! never causes a panic, and memory is reserved only for bytes that are present.
//!
//! Users compile each generic function here once for each of their types. So these functions only call the visitor, and
//! leave the rest to functions without type parameters. They use `match`, because each closure is compiled anew too.

mod byte_run;
mod census;
mod parse;

use serde::de::value::BorrowedStrDeserializer;
use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, EnumAccess, Error as _, Expected, MapAccess, SeqAccess,
    Unexpected, VariantAccess, Visitor,
};

use self::byte_run::ByteRun;
pub(super) use self::census::lost_names;
pub(super) use self::parse::{parse, parse_sample};
use super::known_names::KnownNames;
use super::{DEPTH_MAX, Error, json_number, tag};

/// A value, and flags for the data that its type doesn't know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DecodedValue<T> {
    /// The value.
    pub value: T,
    /// True if the reader skipped a field that this program does not know, because another version of the program wrote
    /// it.
    pub has_skipped_fields: bool,
    /// True if such a field had a value other than `()`.
    pub has_skipped_data: bool,
    /// True if the reader found a variant that this program does not know, and took the `other` variant.
    pub has_unknown_variant: bool,
    /// True if the type read a struct without naming its fields, as `flatten`, `tag` and `untagged` types do. The reader
    /// can't tell what they skip.
    pub has_unchecked_fields: bool,
}

/// Reads a value that [`encode`](super::encode) wrote.
///
/// # Errors
/// The bytes are not a value of this type, or further bytes follow the value. The error contains the field and the
/// reason.
#[inline]
pub fn decode<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T, Error> {
    Reader::new(bytes).read_whole()
}

/// Same as [`decode`], and also reports skipped fields.
///
/// # Errors
/// As [`decode`].
pub fn decode_reporting_skipped<'de, T: Deserialize<'de>>(
    bytes: &'de [u8],
) -> Result<DecodedValue<T>, Error> {
    let mut reader = Reader::new(bytes);
    let value = reader.read_whole()?;
    let Reader { has_skipped_fields, has_skipped_data, has_unknown_variant, has_unchecked_fields, .. } =
        reader;
    Ok(DecodedValue {
        value,
        has_skipped_fields,
        has_skipped_data,
        has_unknown_variant,
        has_unchecked_fields,
    })
}

struct Reader<'de> {
    input: &'de [u8],
    names: KnownNames<'de>,
    depth: u16,
    has_skipped_fields: bool,
    has_skipped_data: bool,
    has_unknown_variant: bool,
    has_unchecked_fields: bool,
}

/// Start of a value. For a value without nested values this is the whole value.
#[derive(Clone, Copy)]
// Aligned for fast copies, as `CallError` is.
#[repr(u64)]
enum Head<'de> {
    Unsigned(u64),
    Signed(i64),
    U128(u128),
    I128(i128),
    F32(f32),
    F64(f64),
    Bool(bool),
    Text(&'de str),
    Bytes(&'de [u8]),
    ByteSeq(&'de [u8]),
    /// The length, or `None` if the sequence is terminated by [`tag::END`].
    Seq(Option<usize>),
    Map(Option<usize>),
    Struct(usize),
    None,
    Some,
    Unit,
    UnitVariant(&'de str),
    Variant(&'de str),
}

impl<'de> Head<'de> {
    /// Kind of the value for error messages. The value itself is the user's data and must not appear in logs.
    const fn unexpected(&self) -> Unexpected<'de> {
        Unexpected::Other(match self {
            Self::Unsigned(_) | Self::Signed(_) | Self::U128(_) | Self::I128(_) => "integer",
            Self::F32(_) | Self::F64(_) => "floating point number",
            Self::Bool(_) => "boolean",
            Self::Text(_) => "string",
            Self::Bytes(_) | Self::ByteSeq(_) => "bytes",
            Self::Seq(_) => "sequence",
            Self::Map(_) => "map",
            Self::Struct(_) => "struct",
            Self::None | Self::Some => "option",
            Self::Unit => "unit",
            Self::UnitVariant(_) | Self::Variant(_) => "enum",
        })
    }
}

#[cold]
fn unexpected_end() -> Error {
    Error::new("it is truncated")
}

#[cold]
fn too_many_elements(expected: usize) -> Error {
    Error::new(format_args!("it has more than {expected} elements"))
}

impl<'de> Reader<'de> {
    #[inline]
    const fn new(input: &'de [u8]) -> Self {
        Self {
            input,
            names: KnownNames::new(),
            depth: 0,
            has_skipped_fields: false,
            has_skipped_data: false,
            has_unknown_variant: false,
            has_unchecked_fields: false,
        }
    }

    /// Reads a value that takes the whole input.
    #[inline]
    fn read_whole<T: Deserialize<'de>>(&mut self) -> Result<T, Error> {
        let value = T::deserialize(&mut *self);
        match value {
            Ok(_) if !self.input.is_empty() => Err(self.surplus_error()),
            _ => value,
        }
    }

    #[cold]
    fn surplus_error(&self) -> Error {
        Error::new(format_args!("{} bytes follow the value", self.input.len()))
    }

    #[inline]
    fn byte(&mut self) -> Result<u8, Error> {
        let (first, rest) = self.input.split_first().ok_or_else(unexpected_end)?;
        self.input = rest;
        Ok(*first)
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let (first, rest) = self.input.split_first_chunk().ok_or_else(unexpected_end)?;
        self.input = rest;
        Ok(*first)
    }

    /// Reads a length that counts bytes, or values of at least one byte each. The input must contain that many bytes,
    /// so a false length reserves no memory.
    #[inline]
    fn length(&mut self) -> Result<usize, Error> {
        let mut length = 0_usize;
        for shift in (0..63).step_by(7) {
            let byte = self.byte()?;
            length |= usize::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return self.check_length(length);
            }
        }
        Err(Error::new("it has a length that is out of bounds"))
    }

    #[inline]
    fn check_length(&self, length: usize) -> Result<usize, Error> {
        if length > self.input.len() { Err(unexpected_end()) } else { Ok(length) }
    }

    #[inline]
    fn bytes(&mut self, length: usize) -> Result<&'de [u8], Error> {
        let (bytes, rest) = self.input.split_at_checked(length).ok_or_else(unexpected_end)?;
        self.input = rest;
        Ok(bytes)
    }

    #[inline]
    fn text(&mut self, length: usize) -> Result<&'de str, Error> {
        std::str::from_utf8(self.bytes(length)?).map_err(|_| Error::new("it has text that is not UTF-8"))
    }

    #[inline]
    fn name(&mut self) -> Result<&'de str, Error> {
        // The reference is the name's position plus one. The value has bytes of its own after it, so a valid position
        // is never larger than the input that was read.
        let mut reference = usize::from(self.byte()?);
        if reference == 0 {
            let length = self.length()?;
            let name = self.text(length)?;
            self.names.push(name);
            return Ok(name);
        }
        let mut more = reference & 0x80 != 0;
        let mut shift = 7;
        reference &= 0x7f;
        while more && shift < 63 {
            let byte = self.byte()?;
            reference |= usize::from(byte & 0x7f) << shift;
            more = byte & 0x80 != 0;
            shift += 7;
        }
        self.names.get(reference.wrapping_sub(1)).ok_or_else(|| Error::new("it refers to an undefined name"))
    }

    #[inline]
    fn head(&mut self) -> Result<Head<'de>, Error> {
        let first = self.byte()?;
        match first {
            0..=tag::SMALL_MAX => Ok(Head::Unsigned(first.into())),
            tag::STRUCT..tag::SEQ => Ok(Head::Struct(self.check_length(usize::from(first - tag::STRUCT))?)),
            tag::SEQ..tag::NONE => Ok(Head::Seq(Some(self.check_length(usize::from(first - tag::SEQ))?))),
            _ => self.head_of(first),
        }
    }

    fn head_of(&mut self, first: u8) -> Result<Head<'de>, Error> {
        Ok(match first {
            tag::TEXT..tag::STRUCT => Head::Text(self.text(usize::from(first - tag::TEXT))?),
            tag::STRUCT..tag::SEQ => Head::Struct(self.check_length(usize::from(first - tag::STRUCT))?),
            tag::SEQ..tag::NONE => Head::Seq(Some(self.check_length(usize::from(first - tag::SEQ))?)),
            tag::NONE => Head::None,
            tag::SOME => Head::Some,
            tag::UNIT => Head::Unit,
            tag::FALSE => Head::Bool(false),
            tag::TRUE => Head::Bool(true),
            tag::U8 => Head::Unsigned(self.byte()?.into()),
            tag::U16 => Head::Unsigned(u16::from_le_bytes(self.array()?).into()),
            tag::U32 => Head::Unsigned(u32::from_le_bytes(self.array()?).into()),
            tag::U64 => Head::Unsigned(u64::from_le_bytes(self.array()?)),
            tag::U128 => Head::U128(u128::from_le_bytes(self.array()?)),
            tag::I8 => Head::Signed(i8::from_le_bytes(self.array()?).into()),
            tag::I16 => Head::Signed(i16::from_le_bytes(self.array()?).into()),
            tag::I32 => Head::Signed(i32::from_le_bytes(self.array()?).into()),
            tag::I64 => Head::Signed(i64::from_le_bytes(self.array()?)),
            tag::I128 => Head::I128(i128::from_le_bytes(self.array()?)),
            tag::F32 => Head::F32(f32::from_bits(u32::from_le_bytes(self.array()?))),
            tag::F64 => Head::F64(f64::from_bits(u64::from_le_bytes(self.array()?))),
            tag::LONG_TEXT => {
                let length = self.length()?;
                Head::Text(self.text(length)?)
            }
            tag::BYTES => {
                let length = self.length()?;
                Head::Bytes(self.bytes(length)?)
            }
            tag::BYTE_SEQ => {
                let length = self.length()?;
                Head::ByteSeq(self.bytes(length)?)
            }
            tag::LONG_SEQ => Head::Seq(Some(self.length()?)),
            tag::LONG_STRUCT => Head::Struct(self.length()?),
            tag::MAP => Head::Map(Some(self.length()?)),
            tag::OPEN_SEQ => Head::Seq(None),
            tag::OPEN_MAP => Head::Map(None),
            tag::UNIT_VARIANT => Head::UnitVariant(self.name()?),
            tag::VARIANT => Head::Variant(self.name()?),
            unknown => {
                return Err(Error::new(format_args!("it has a value of the unknown kind {unknown:#04x}")));
            }
        })
    }

    /// As [`Self::head`], for a type that accepts any value.
    fn any_head(&mut self) -> Result<Head<'de>, Error> {
        match self.head()? {
            Head::Struct(1) if json_number::is_read_as_plain() && self.is_at_digits() => self.digits(),
            head => Ok(head),
        }
    }

    /// As [`Self::head_of`], for a type that expects a number.
    #[inline]
    fn numeric_head(&mut self, first: u8) -> Result<Head<'de>, Error> {
        if first == tag::STRUCT + 1 && self.is_at_digits() { self.digits() } else { self.head_of(first) }
    }

    /// True if the next field is [`json_number::FIELD`]. It consumes nothing.
    fn is_at_digits(&mut self) -> bool {
        let input = self.input;
        // Reading the first occurrence of a name would record it.
        if let [0, len, text @ ..] = input {
            return text.get(..usize::from(*len)) == Some(json_number::FIELD.as_bytes());
        }

        let name = self.name();
        self.input = input;
        name.is_ok_and(|name| name == json_number::FIELD)
    }

    /// Reads that field as the nearest plain number.
    fn digits(&mut self) -> Result<Head<'de>, Error> {
        self.name()?;
        let digits = <&str>::deserialize(self)?;

        if let Ok(number) = digits.parse() {
            return Ok(Head::Unsigned(number));
        }
        if let Ok(number) = digits.parse() {
            return Ok(Head::Signed(number));
        }
        match digits.parse::<f64>() {
            Ok(number) if number.is_finite() => Ok(Head::F64(number)),
            _ => Err(Error::new("it has a number that needs serde_json's feature `arbitrary_precision`")),
        }
    }

    #[inline]
    fn enter(&mut self) -> Result<(), Error> {
        self.depth += 1;
        if self.depth > DEPTH_MAX { Err(Error::too_deep()) } else { Ok(()) }
    }

    /// Reads the value of an option.
    #[inline]
    fn some<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, Error> {
        self.enter()?;
        let value = visitor.visit_some(&mut *self);
        self.depth -= 1;
        value
    }

    /// True if the value with this head, which was just read, counts as a level of nesting. The writer counts at least as
    /// many levels. It counts a variant with fields once, and that looks like a variant around a struct or a sequence.
    #[inline]
    fn is_level(&self, head: &Head<'de>) -> bool {
        match head {
            Head::Seq(_) | Head::Map(_) | Head::Struct(_) | Head::Some => true,
            Head::Variant(_) => !matches!(
                self.input.first(),
                Some(tag::STRUCT..tag::NONE | &tag::LONG_STRUCT | &tag::LONG_SEQ)
            ),
            _ => false,
        }
    }

    /// Begins the value of the variant with this name. Returns the depth to restore after it.
    #[inline]
    fn enter_variant(&mut self, name: &'de str) -> Result<u16, Error> {
        let depth = self.depth;
        if self.is_level(&Head::Variant(name)) {
            self.enter()?;
        }
        Ok(depth)
    }

    /// True if another value belongs to the current sequence or map.
    #[inline]
    fn has_next(&mut self, left: &mut Option<usize>) -> bool {
        match left {
            Some(0) => false,
            Some(left) => {
                *left -= 1;
                true
            }
            None if self.input.first() == Some(&tag::END) => {
                self.input = &self.input[1..];
                *left = Some(0);
                false
            }
            None => true,
        }
    }

    /// Skips a value, but records its names, because later values may refer to them.
    fn skip(&mut self) -> Result<(), Error> {
        let head = self.head()?;
        self.skip_rest(head)
    }

    fn skip_rest(&mut self, head: Head<'de>) -> Result<(), Error> {
        let depth = self.depth;
        if self.is_level(&head) {
            self.enter()?;
        }

        match head {
            Head::Seq(mut left) => {
                while self.has_next(&mut left) {
                    self.skip()?;
                }
            }
            Head::Map(mut left) => {
                while self.has_next(&mut left) {
                    self.skip()?;
                    self.skip()?;
                }
            }
            Head::Struct(fields) => {
                for _ in 0..fields {
                    self.name()?;
                    self.skip()?;
                }
            }
            Head::Some | Head::Variant(_) => self.skip()?,
            _ => {}
        }

        self.depth = depth;
        Ok(())
    }

    /// Reads a sequence. Surplus elements are skipped if `allow_surplus` is true, and are an error otherwise.
    #[inline]
    fn seq<V: Visitor<'de>>(
        &mut self,
        head: Head<'de>,
        allow_surplus: bool,
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.with_byte_run(head) {
            Head::Seq(left) => {
                self.enter()?;
                let mut elements = Elements { reader: self, left, at: 0 };
                let value = visitor.visit_seq(&mut elements)?;
                elements.finish(allow_surplus)?;
                Ok(value)
            }
            Head::ByteSeq(bytes) | Head::Bytes(bytes) if byte_run::collects_bytes::<V>() => {
                let mut value = visitor.visit_seq(ByteRun::new(self, &[]))?;
                byte_run::fill(&mut value, bytes).map(|()| value)
            }
            Head::ByteSeq(bytes) | Head::Bytes(bytes) => {
                let mut elements = ByteRun::new(self, bytes);
                let value = visitor.visit_seq(&mut elements)?;
                elements.finish(allow_surplus)?;
                Ok(value)
            }
            other => Err(Error::invalid_type(other.unexpected(), &visitor)),
        }
    }

    #[inline]
    fn map<V: Visitor<'de>>(&mut self, head: Head<'de>, visitor: V) -> Result<V::Value, Error> {
        let mut entries = self.begin_entries(head, &visitor)?;
        let value = visitor.visit_map(&mut entries)?;
        entries.finish()?;
        Ok(value)
    }

    #[inline]
    fn begin_entries(&mut self, head: Head<'de>, expected: &dyn Expected) -> Result<Entries<'_, 'de>, Error> {
        let (left, field) = match head {
            Head::Struct(left) => (Some(left), Some("")),
            Head::Map(left) => (left, None),
            other => return Err(Error::invalid_type(other.unexpected(), expected)),
        };
        self.enter()?;
        Ok(Entries { reader: self, left, field })
    }

    fn any<V: Visitor<'de>>(&mut self, head: Head<'de>, visitor: V) -> Result<V::Value, Error> {
        match head {
            Head::ByteSeq(_) | Head::Seq(_) => self.seq(head, false, visitor),
            Head::Struct(_) | Head::Map(_) => {
                self.has_unchecked_fields = true;
                self.map(head, visitor)
            }
            Head::None => visitor.visit_none(),
            Head::Some => self.some(visitor),
            Head::Variant(name) => {
                let depth = self.enter_variant(name)?;
                let value = visitor.visit_map(SingleEntry { reader: self, name, is_key_read: false });
                self.depth = depth;
                value
            }
            Head::U128(number) => visitor.visit_u128(number),
            Head::I128(number) => visitor.visit_i128(number),
            _ => visit_identifier(head, visitor),
        }
    }

    #[inline]
    fn numeric<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, Error> {
        // The processor predicts these branches, and then begins with the next number before it has read this one. It could
        // not if the position of the next number were calculated from the tag.
        match self.byte()? {
            small @ 0..=tag::SMALL_MAX => visitor.visit_u64(small.into()),
            tag::U32 => visitor.visit_u64(u32::from_le_bytes(self.array()?).into()),
            tag::U64 => visitor.visit_u64(u64::from_le_bytes(self.array()?)),
            tag::U16 => visitor.visit_u64(u16::from_le_bytes(self.array()?).into()),
            first => self.other_numeric(first, visitor),
        }
    }

    #[inline(never)]
    fn other_numeric<V: Visitor<'de>>(&mut self, first: u8, visitor: V) -> Result<V::Value, Error> {
        match self.numeric_head(first)? {
            Head::Unsigned(number) => visitor.visit_u64(number),
            Head::Signed(number) => visitor.visit_i64(number),
            Head::U128(number) => visitor.visit_u128(number),
            Head::I128(number) => visitor.visit_i128(number),
            Head::F32(number) => visitor.visit_f32(number),
            Head::F64(number) => visitor.visit_f64(number),
            other => Err(Error::invalid_type(other.unexpected(), &visitor)),
        }
    }
}

/// Visits a value that can be the key of a field: its name, or with `flatten` the key of any map.
fn visit_identifier<'de, V: Visitor<'de>>(head: Head<'de>, visitor: V) -> Result<V::Value, Error> {
    match head {
        // Other self-describing formats also present a variant as its name to a type that accepts any value.
        Head::Text(text) | Head::UnitVariant(text) => visitor.visit_borrowed_str(text),
        Head::Bytes(bytes) => visitor.visit_borrowed_bytes(bytes),
        Head::Unsigned(number) => visitor.visit_u64(number),
        Head::Signed(number) => visitor.visit_i64(number),
        Head::F32(number) => visitor.visit_f32(number),
        Head::F64(number) => visitor.visit_f64(number),
        Head::Bool(value) => visitor.visit_bool(value),
        Head::Unit => visitor.visit_unit(),
        other => Err(Error::invalid_type(other.unexpected(), &visitor)),
    }
}

macro_rules! numeric {
    ($($name:ident)*) => {
        $(#[inline] fn $name<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            self.numeric(visitor)
        })*
    };
}

impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = Error;

    numeric! {
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
        deserialize_f32 deserialize_f64
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let head = self.any_head()?;
        self.any(head, visitor)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.head()? {
            Head::Bool(value) => visitor.visit_bool(value),
            other => Err(Error::invalid_type(other.unexpected(), &visitor)),
        }
    }

    fn deserialize_char<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.head()? {
            Head::Text(text) | Head::UnitVariant(text) => visitor.visit_borrowed_str(text),
            other => Err(Error::invalid_type(other.unexpected(), &visitor)),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.head()? {
            Head::Bytes(bytes) | Head::ByteSeq(bytes) => visitor.visit_borrowed_bytes(bytes),
            Head::Text(text) => visitor.visit_borrowed_str(text),
            other => self.seq(other, false, visitor),
        }
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.input.first() {
            Some(&tag::NONE) => {
                self.input = &self.input[1..];
                return visitor.visit_none();
            }
            Some(&tag::SOME) => self.input = &self.input[1..],
            _ => {}
        }
        self.some(visitor)
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.head()? {
            Head::Unit => visitor.visit_unit(),
            other => Err(Error::invalid_type(other.unexpected(), &visitor)),
        }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_unit(visitor)
    }

    #[inline]
    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    #[inline]
    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let head = self.head()?;
        self.seq(head, false, visitor)
    }

    #[inline]
    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let head = self.head()?;
        self.seq(head, true, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let head = self.head()?;
        self.has_unchecked_fields |= matches!(head, Head::Struct(_) | Head::Map(None));
        self.map(head, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let head = self.head()?;
        self.map(head, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        known: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.head()? {
            Head::UnitVariant(name) | Head::Text(name) => {
                visitor.visit_enum(Variant { reader: self, name, known, has_value: false })
            }
            Head::Variant(name) => {
                let depth = self.enter_variant(name)?;
                let value = visitor.visit_enum(Variant { reader: self, name, known, has_value: true });
                self.depth = depth;
                value
            }
            other => Err(Error::invalid_type(other.unexpected(), &visitor)),
        }
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visit_identifier(self.any_head()?, visitor)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.has_skipped_data |= self.input.first() != Some(&tag::UNIT);
        self.skip()?;
        self.has_skipped_fields = true;
        visitor.visit_unit()
    }
}

struct Elements<'a, 'de> {
    reader: &'a mut Reader<'de>,
    left: Option<usize>,
    at: usize,
}

impl Elements<'_, '_> {
    #[inline]
    fn finish(&mut self, allow_surplus: bool) -> Result<(), Error> {
        while self.reader.has_next(&mut self.left) {
            if !allow_surplus {
                return Err(too_many_elements(self.at));
            }
            self.reader.skip()?;
            self.reader.has_skipped_fields = true;
        }
        self.reader.depth -= 1;
        Ok(())
    }
}

impl<'de> SeqAccess<'de> for Elements<'_, 'de> {
    type Error = Error;

    #[inline]
    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        if !self.reader.has_next(&mut self.left) {
            return Ok(None);
        }
        match seed.deserialize(&mut *self.reader) {
            Ok(value) => {
                self.at += 1;
                Ok(Some(value))
            }
            Err(err) => Err(err.in_element(self.at)),
        }
    }

    fn size_hint(&self) -> Option<usize> {
        self.left
    }
}

/// The fields of a struct, or the entries of a map. One type serves both, so that each visitor is compiled once.
struct Entries<'a, 'de> {
    reader: &'a mut Reader<'de>,
    left: Option<usize>,
    /// In a struct, the name of the field whose value comes next. `None` in a map.
    field: Option<&'de str>,
}

/// What precedes the next value.
enum Key<'de> {
    Name(&'de str),
    /// The key of a map, which is still in the input.
    Value,
    End,
}

impl<'de> Entries<'_, 'de> {
    #[inline]
    fn key(&mut self) -> Result<Key<'de>, Error> {
        if !self.reader.has_next(&mut self.left) {
            return Ok(Key::End);
        }
        if self.field.is_none() {
            return Ok(Key::Value);
        }
        let name = self.reader.name()?;
        self.field = Some(name);
        Ok(Key::Name(name))
    }

    #[inline]
    fn finish(&mut self) -> Result<(), Error> {
        loop {
            match self.key()? {
                Key::Name(_) => {}
                Key::Value => self.reader.skip()?,
                Key::End => break,
            }
            self.reader.skip()?;
            self.reader.has_skipped_fields = true;
        }
        self.reader.depth -= 1;
        Ok(())
    }

    #[cold]
    fn with_location(&self, err: Error) -> Error {
        match self.field {
            Some(name) => err.in_field(name),
            None => err,
        }
    }
}

impl<'de> MapAccess<'de> for Entries<'_, 'de> {
    type Error = Error;

    #[inline]
    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        let key = match self.key() {
            Ok(Key::Name(name)) => seed.deserialize(BorrowedStrDeserializer::new(name)),
            Ok(Key::Value) => seed.deserialize(&mut *self.reader),
            Ok(Key::End) => return Ok(None),
            Err(err) => Err(err),
        };
        key.map(Some)
    }

    #[inline]
    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        match seed.deserialize(&mut *self.reader) {
            Ok(value) => Ok(value),
            Err(err) => Err(self.with_location(err)),
        }
    }

    fn size_hint(&self) -> Option<usize> {
        self.left
    }
}

/// A variant in the form of a map with one entry.
struct SingleEntry<'a, 'de> {
    reader: &'a mut Reader<'de>,
    name: &'de str,
    is_key_read: bool,
}

impl<'de> MapAccess<'de> for SingleEntry<'_, 'de> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        if std::mem::replace(&mut self.is_key_read, true) {
            return Ok(None);
        }
        seed.deserialize(BorrowedStrDeserializer::new(self.name)).map(Some)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        seed.deserialize(&mut *self.reader).map_err(|err| err.in_field(self.name))
    }
}

struct Variant<'a, 'de> {
    reader: &'a mut Reader<'de>,
    name: &'de str,
    /// Names of the type's variants.
    known: &'static [&'static str],
    /// True if the variant has a value, which follows in the input.
    has_value: bool,
}

impl<'de> EnumAccess<'de> for Variant<'_, 'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), Error> {
        let variant = seed.deserialize(BorrowedStrDeserializer::new(self.name))?;
        Ok((variant, self))
    }
}

impl<'de> VariantAccess<'de> for Variant<'_, 'de> {
    type Error = Error;

    /// Skips the value of the variant. It comes from a newer version of the type, or the variant matches
    /// `#[serde(other)]`.
    fn unit_variant(self) -> Result<(), Error> {
        self.reader.has_unknown_variant |= !self.known.contains(&self.name);
        if self.has_value {
            self.reader.skip()?;
            self.reader.has_skipped_fields = true;
        }
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        if !self.has_value {
            return Err(Error::invalid_type(Unexpected::UnitVariant, &"newtype variant").in_field(self.name));
        }
        seed.deserialize(self.reader).map_err(|err| err.in_field(self.name))
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        let head = if self.has_value { self.reader.head()? } else { Head::Seq(Some(0)) };
        self.reader.seq(head, true, visitor).map_err(|err| err.in_field(self.name))
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let head = if self.has_value { self.reader.head()? } else { Head::Struct(0) };
        self.reader.map(head, visitor).map_err(|err| err.in_field(self.name))
    }
}
