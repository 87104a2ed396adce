//! Writer of values with named fields.

mod byte;

use serde::ser::{self, Serialize, Serializer};

use self::byte::Byte;
use super::known_names::KnownNames;
use super::{DEPTH_MAX, Error, is_byte, tag};

/// Initial capacity in bytes, enough for most messages.
const INITIAL_CAPACITY: usize = 128;

/// Serialises a value with the names of its fields: [`Encoding::Named`](super::Encoding::Named).
///
/// # Errors
/// The value's own `Serialize` returned an error, or the value is nested more than [`DEPTH_MAX`] levels deep.
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, Error> {
    let mut out = Vec::with_capacity(INITIAL_CAPACITY);
    encode_into(value, &mut out)?;
    Ok(out)
}

/// Same as [`encode`], but appends to `out`, which may be used again for the next value. After an error it contains a part
/// of the value.
///
/// # Errors
/// As [`encode`].
#[inline]
pub fn encode_into<T: Serialize + ?Sized>(value: &T, out: &mut Vec<u8>) -> Result<(), Error> {
    let mut writer = Writer::new(std::mem::take(out));
    let written = value.serialize(&mut writer);
    *out = writer.out;
    written
}

/// Same as [`encode`], and also notes the type of each struct, which the bytes don't contain.
///
/// # Errors
/// As [`encode`].
pub fn encode_with_types<T: Serialize + ?Sized>(value: &T) -> Result<TypedEncoding, Error> {
    let mut writer = Writer::new(Vec::new());
    writer.types = Some(Box::default());
    value.serialize(&mut writer)?;
    Ok(TypedEncoding { bytes: writer.out, ..*writer.types.unwrap_or_default() })
}

/// An encoded value, with the types of its structs.
#[derive(Debug, Default)]
pub struct TypedEncoding {
    /// The result of [`encode`].
    pub bytes: Vec<u8>,
    /// The name of each struct's type, and of its variant if it is one, in the order of the bytes.
    pub(super) structs: Vec<StructName>,
    /// True if it may contain a struct with `flatten`, whose name serde doesn't pass.
    pub(super) has_flattened: bool,
}

pub(super) type StructName = [&'static str; 2];

impl TypedEncoding {
    #[cold]
    fn add_struct(&mut self, name: StructName) {
        self.structs.push(name);
    }
}

struct Writer {
    out: Vec<u8>,
    names: KnownNames<'static>,
    /// Position after the name that was written last.
    next_name: usize,
    depth: u16,
    /// Set by [`encode_with_types`].
    types: Option<Box<TypedEncoding>>,
}

impl Writer {
    #[inline]
    fn new(out: Vec<u8>) -> Self {
        Self { out, names: KnownNames::new(), next_name: 0, depth: 0, types: None }
    }

    #[inline]
    fn enter(&mut self) -> Result<(), Error> {
        self.depth += 1;
        if self.depth > DEPTH_MAX { Err(Error::too_deep()) } else { Ok(()) }
    }

    #[inline]
    fn write_tagged(&mut self, tag: u8, bytes: &[u8]) {
        self.out.push(tag);
        self.out.extend_from_slice(bytes);
    }

    #[inline]
    fn write_length(&mut self, length: usize) {
        tag::write_length(&mut self.out, length);
    }

    fn write_bytes(&mut self, tag: u8, bytes: &[u8]) {
        if bytes.len() < 0x80 {
            self.out.extend_from_slice(&[tag, bytes.len() as u8]);
        } else {
            self.out.reserve(bytes.len() + 6);
            self.out.push(tag);
            self.write_length(bytes.len());
        }
        self.out.extend_from_slice(bytes);
    }

    #[inline]
    fn write_name(&mut self, name: &'static str) {
        match self.names.find(name, self.next_name) {
            Some(at) => {
                self.next_name = at + 1;
                self.write_length(at + 1);
            }
            None => self.write_new_name(name),
        }
    }

    fn write_new_name(&mut self, name: &'static str) {
        self.write_bytes(0, name.as_bytes());
        self.names.push(name);
        self.next_name = usize::MAX;
    }

    #[inline]
    fn write_unsigned(&mut self, number: u64) {
        let (tag, len) = match number {
            0..=0x7f => return self.out.push(number as u8),
            0x80..=0xff => (tag::U8, 2),
            0x100..=0xffff => (tag::U16, 3),
            0x1_0000..=0xffff_ffff => (tag::U32, 5),
            _ => (tag::U64, 9),
        };
        // A copy of constant length is faster than one of just the bytes that are needed.
        let mut bytes = [tag; 9];
        bytes[1..].copy_from_slice(&number.to_le_bytes());
        let end = self.out.len() + len;
        self.out.extend_from_slice(&bytes);
        self.out.truncate(end);
    }

    #[inline]
    fn write_signed(&mut self, number: i64) {
        if let Ok(number) = u64::try_from(number) {
            self.write_unsigned(number);
        } else if let Ok(number) = i8::try_from(number) {
            self.write_tagged(tag::I8, &number.to_le_bytes());
        } else if let Ok(number) = i16::try_from(number) {
            self.write_tagged(tag::I16, &number.to_le_bytes());
        } else if let Ok(number) = i32::try_from(number) {
            self.write_tagged(tag::I32, &number.to_le_bytes());
        } else {
            self.write_tagged(tag::I64, &number.to_le_bytes());
        }
    }

    #[inline]
    fn start_elements(&mut self, len: Option<usize>) -> Result<Elements<'_>, Error> {
        self.enter()?;
        let at = self.out.len();
        match len {
            Some(len @ 0..=tag::SMALL_LEN_MAX) => self.out.push(tag::SEQ + len as u8),
            Some(len) => {
                self.out.push(tag::LONG_SEQ);
                self.write_length(len);
            }
            None => self.out.push(tag::OPEN_SEQ),
        }
        let first = self.out.len();
        Ok(Elements { writer: self, at, first, declared_len: len, count: 0 })
    }

    #[inline]
    fn start_fields(&mut self, name: StructName, len: usize) -> Result<Fields<'_>, Error> {
        self.enter()?;
        if let Some(types) = &mut self.types {
            types.add_struct(name);
        }
        if len <= tag::SMALL_LEN_MAX {
            self.out.push(tag::STRUCT + len as u8);
        } else {
            self.out.push(tag::LONG_STRUCT);
            self.write_length(len);
        }
        Ok(Fields { writer: self, declared_len: len, count: 0 })
    }
}

/// A sequence during serialisation.
struct Elements<'a> {
    writer: &'a mut Writer,
    /// Offsets of its tag and of its first element.
    at: usize,
    first: usize,
    declared_len: Option<usize>,
    count: usize,
}

impl Elements<'_> {
    #[inline]
    fn push<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        if let Err(err) = value.serialize(&mut *self.writer) {
            return Err(err.in_element(self.count));
        }
        self.count += 1;
        Ok(())
    }

    #[inline]
    fn finish(mut self) -> Result<(), Error> {
        match self.declared_len {
            None => self.writer.out.push(tag::END),
            Some(declared) if declared != self.count => {
                return Err(count_mismatch("elements", declared, self.count));
            }
            Some(declared) if declared > tag::SMALL_LEN_MAX => self.pack(),
            Some(_) => {}
        }
        self.writer.depth -= 1;
        Ok(())
    }

    /// Writes all elements of a long sequence of bytes as [`Self::push`] and [`Self::finish`] would, in one copy.
    #[inline]
    fn finish_with_bytes(self, bytes: impl Iterator<Item: Serialize>) -> Result<(), Error> {
        let Self { writer, at, first, declared_len, .. } = self;
        let mut are_bytes = true;
        writer
            .out
            .extend(bytes.map(|byte| byte.serialize(Byte).inspect_err(|_| are_bytes = false).unwrap_or(0)));
        if !are_bytes {
            return Err(Error::new("an element of its bytes is no byte"));
        }

        let written = &writer.out[first..];
        if let Some(declared) = declared_len.filter(|declared| *declared != written.len()) {
            return Err(count_mismatch("elements", declared, written.len()));
        }
        // A number below 128 is its own tag.
        if !written.is_ascii() {
            writer.out[at] = tag::BYTE_SEQ;
        }
        writer.depth -= 1;
        Ok(())
    }

    /// Rewrites the sequence with one byte per element, if all elements are numbers below 256 and some of them took two
    /// bytes.
    fn pack(&mut self) {
        let first = self.first;
        let out = &mut self.writer.out;
        let len = out.len() - first;
        if len == self.count || len > 2 * self.count {
            return;
        }

        let mut at = first;
        while at < out.len() {
            at += match out[at] {
                0..=tag::SMALL_MAX => 1,
                tag::U8 => 2,
                _ => return,
            };
        }

        let mut from = first;
        let mut to = first;
        while from < out.len() {
            from += usize::from(out[from] == tag::U8);
            out[to] = out[from];
            from += 1;
            to += 1;
        }
        out.truncate(to);
        out[self.at] = tag::BYTE_SEQ;
    }
}

/// A struct during serialisation.
struct Fields<'a> {
    writer: &'a mut Writer,
    declared_len: usize,
    count: usize,
}

impl Fields<'_> {
    #[inline]
    fn push<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Result<(), Error> {
        self.writer.write_name(name);
        self.count += 1;
        match value.serialize(&mut *self.writer) {
            Ok(()) => Ok(()),
            Err(err) => Err(err.in_field(name)),
        }
    }

    #[inline]
    fn finish(self) -> Result<(), Error> {
        self.writer.depth -= 1;
        if self.declared_len == self.count {
            Ok(())
        } else {
            Err(count_mismatch("fields", self.declared_len, self.count))
        }
    }
}

/// A map during serialisation.
struct Entries<'a> {
    writer: &'a mut Writer,
    declared_len: Option<usize>,
    count: usize,
}

#[cold]
fn count_mismatch(what: &str, declared: usize, count: usize) -> Error {
    Error::new(format_args!("its Serialize implementation announced {declared} {what} but wrote {count}"))
}

impl<'a> Serializer for &'a mut Writer {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Elements<'a>;
    type SerializeTuple = Elements<'a>;
    type SerializeTupleStruct = Elements<'a>;
    type SerializeTupleVariant = Elements<'a>;
    type SerializeMap = Entries<'a>;
    type SerializeStruct = Fields<'a>;
    type SerializeStructVariant = Fields<'a>;

    #[inline]
    fn serialize_bool(self, value: bool) -> Result<(), Error> {
        self.out.push(if value { tag::TRUE } else { tag::FALSE });
        Ok(())
    }

    fn serialize_i8(self, value: i8) -> Result<(), Error> {
        self.serialize_i64(value.into())
    }

    fn serialize_i16(self, value: i16) -> Result<(), Error> {
        self.serialize_i64(value.into())
    }

    fn serialize_i32(self, value: i32) -> Result<(), Error> {
        self.serialize_i64(value.into())
    }

    fn serialize_i64(self, value: i64) -> Result<(), Error> {
        self.write_signed(value);
        Ok(())
    }

    fn serialize_i128(self, value: i128) -> Result<(), Error> {
        match (u64::try_from(value), i64::try_from(value)) {
            (Ok(value), _) => self.write_unsigned(value),
            (_, Ok(value)) => self.write_signed(value),
            _ => self.write_tagged(tag::I128, &value.to_le_bytes()),
        }
        Ok(())
    }

    #[inline]
    fn serialize_u8(self, value: u8) -> Result<(), Error> {
        self.write_unsigned(value.into());
        Ok(())
    }

    #[inline]
    fn serialize_u16(self, value: u16) -> Result<(), Error> {
        self.serialize_u64(value.into())
    }

    #[inline]
    fn serialize_u32(self, value: u32) -> Result<(), Error> {
        self.serialize_u64(value.into())
    }

    #[inline]
    fn serialize_u64(self, value: u64) -> Result<(), Error> {
        self.write_unsigned(value);
        Ok(())
    }

    fn serialize_u128(self, value: u128) -> Result<(), Error> {
        match u64::try_from(value) {
            Ok(value) => self.write_unsigned(value),
            Err(_) => self.write_tagged(tag::U128, &value.to_le_bytes()),
        }
        Ok(())
    }

    fn serialize_f32(self, value: f32) -> Result<(), Error> {
        self.write_tagged(tag::F32, &value.to_bits().to_le_bytes());
        Ok(())
    }

    fn serialize_f64(self, value: f64) -> Result<(), Error> {
        self.write_tagged(tag::F64, &value.to_bits().to_le_bytes());
        Ok(())
    }

    fn serialize_char(self, value: char) -> Result<(), Error> {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    #[inline]
    fn serialize_str(self, value: &str) -> Result<(), Error> {
        match value.len() {
            len @ 0..=tag::TEXT_SMALL_MAX => self.write_tagged(tag::TEXT + len as u8, value.as_bytes()),
            _ => self.write_bytes(tag::LONG_TEXT, value.as_bytes()),
        }
        Ok(())
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<(), Error> {
        self.write_bytes(tag::BYTES, value);
        Ok(())
    }

    fn serialize_none(self) -> Result<(), Error> {
        self.out.push(tag::NONE);
        Ok(())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        let at = self.out.len();
        self.enter()?;
        value.serialize(&mut *self)?;
        self.depth -= 1;
        if matches!(self.out.get(at), Some(&(tag::NONE | tag::SOME | tag::UNIT))) {
            self.out.insert(at, tag::SOME);
        }
        Ok(())
    }

    fn serialize_unit(self) -> Result<(), Error> {
        self.out.push(tag::UNIT);
        Ok(())
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<(), Error> {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, variant: &'static str) -> Result<(), Error> {
        self.out.push(tag::UNIT_VARIANT);
        self.write_name(variant);
        Ok(())
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        self.enter()?;
        self.out.push(tag::VARIANT);
        self.write_name(variant);
        value.serialize(&mut *self).map_err(|err| err.in_field(variant))?;
        self.depth -= 1;
        Ok(())
    }

    #[inline]
    fn serialize_seq(self, len: Option<usize>) -> Result<Elements<'a>, Error> {
        self.start_elements(len)
    }

    #[inline]
    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, values: I) -> Result<(), Error> {
        let values = values.into_iter();
        let (least, most) = values.size_hint();
        let len = most.filter(|most| *most == least);
        let mut elements = self.start_elements(len)?;
        if is_byte::<I::Item>() && len.is_some_and(|len| len > tag::SMALL_LEN_MAX) {
            return elements.finish_with_bytes(values);
        }

        for value in values {
            elements.push(&value)?;
        }
        elements.finish()
    }

    #[inline]
    fn serialize_tuple(self, len: usize) -> Result<Elements<'a>, Error> {
        self.start_elements(Some(len))
    }

    #[inline]
    fn serialize_tuple_struct(self, _: &'static str, len: usize) -> Result<Elements<'a>, Error> {
        self.start_elements(Some(len))
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        len: usize,
    ) -> Result<Elements<'a>, Error> {
        self.out.push(tag::VARIANT);
        self.write_name(variant);
        self.start_elements(Some(len))
    }

    fn serialize_map(self, len: Option<usize>) -> Result<Entries<'a>, Error> {
        self.enter()?;
        match len {
            Some(len) => {
                self.out.push(tag::MAP);
                self.write_length(len);
            }
            None => {
                self.out.push(tag::OPEN_MAP);
                self.types.iter_mut().for_each(|types| types.has_flattened = true);
            }
        }
        Ok(Entries { writer: self, declared_len: len, count: 0 })
    }

    #[inline]
    fn serialize_struct(self, name: &'static str, len: usize) -> Result<Fields<'a>, Error> {
        self.start_fields([name, ""], len)
    }

    fn serialize_struct_variant(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        len: usize,
    ) -> Result<Fields<'a>, Error> {
        self.out.push(tag::VARIANT);
        self.write_name(variant);
        self.start_fields([name, variant], len)
    }
}

impl ser::SerializeSeq for Elements<'_> {
    type Ok = ();
    type Error = Error;

    #[inline]
    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.push(value)
    }

    #[inline]
    fn end(self) -> Result<(), Error> {
        self.finish()
    }
}

impl ser::SerializeTuple for Elements<'_> {
    type Ok = ();
    type Error = Error;

    #[inline]
    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.push(value)
    }

    #[inline]
    fn end(self) -> Result<(), Error> {
        self.finish()
    }
}

impl ser::SerializeTupleStruct for Elements<'_> {
    type Ok = ();
    type Error = Error;

    #[inline]
    fn serialize_field<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.push(value)
    }

    #[inline]
    fn end(self) -> Result<(), Error> {
        self.finish()
    }
}

impl ser::SerializeTupleVariant for Elements<'_> {
    type Ok = ();
    type Error = Error;

    #[inline]
    fn serialize_field<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.push(value)
    }

    #[inline]
    fn end(self) -> Result<(), Error> {
        self.finish()
    }
}

impl ser::SerializeMap for Entries<'_> {
    type Ok = ();
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.count += 1;
        key.serialize(&mut *self.writer)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        value.serialize(&mut *self.writer)
    }

    #[inline]
    fn end(self) -> Result<(), Error> {
        match self.declared_len {
            None => self.writer.out.push(tag::END),
            Some(declared) if declared != self.count => {
                return Err(count_mismatch("entries", declared, self.count));
            }
            Some(_) => {}
        }
        self.writer.depth -= 1;
        Ok(())
    }
}

impl ser::SerializeStruct for Fields<'_> {
    type Ok = ();
    type Error = Error;

    #[inline]
    fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Result<(), Error> {
        self.push(name, value)
    }

    #[inline]
    fn end(self) -> Result<(), Error> {
        self.finish()
    }
}

impl ser::SerializeStructVariant for Fields<'_> {
    type Ok = ();
    type Error = Error;

    #[inline]
    fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Result<(), Error> {
        self.push(name, value)
    }

    #[inline]
    fn end(self) -> Result<(), Error> {
        self.finish()
    }
}
