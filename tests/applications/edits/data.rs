//! A type whose fields and variants come from a table, so that the test can generate its edits. It treats its input as
//! serde's derive does.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;

use serde::de::{self, DeserializeSeed, EnumAccess, IgnoredAny, MapAccess, VariantAccess, Visitor};
use serde::ser::SerializeStruct;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The number of the variant that an edit concerns.
pub(super) const EDITED_VARIANT: u64 = 1;
/// The number of the variant with `#[serde(other)]`.
pub(super) const OTHER_VARIANT: u64 = 2;

thread_local! {
    /// The type in each version of the program. A simulated cluster runs on one thread.
    pub(super) static TYPES: RefCell<[Type; 3]> = const { RefCell::new([Type::Number; 3]) };
}

/// The numbers in a value, by their meaning. A meaning stays when its field is renamed or moved.
pub(super) type Numbers = BTreeMap<String, u64>;

#[derive(Clone, Copy)]
pub(super) enum Type {
    Number,
    Struct(&'static [Field], &'static [&'static str]),
    /// The names of `Open`, `Other`, and possibly the edited variant.
    Enum(&'static [&'static str]),
}

#[derive(Clone, Copy)]
pub(super) struct Field {
    pub(super) name: &'static str,
    pub(super) alias: Option<&'static str>,
    pub(super) meaning: &'static str,
    pub(super) is_required: bool,
    pub(super) ty: Type,
}

/// A value of the type that version `V` has.
#[derive(Clone, Default)]
pub(super) struct Data<const V: usize>(pub(super) Numbers);

impl Field {
    pub(super) const fn new(name: &'static str, ty: Type) -> Self {
        Self { name, alias: None, meaning: name, is_required: false, ty }
    }
}

impl Type {
    pub(super) fn with_fields(fields: Vec<Field>) -> Self {
        let names: Vec<&str> = fields.iter().flat_map(|it| [it.name].into_iter().chain(it.alias)).collect();
        Self::Struct(fields.leak(), names.leak())
    }

    /// Gives each field a value that isn't its default.
    pub(super) fn fill(self, meaning: &str, number: u64, numbers: &mut Numbers) {
        let number = match self {
            Self::Struct(fields, _) => {
                return fields.iter().for_each(|field| field.ty.fill(field.meaning, number, numbers));
            }
            Self::Number => number,
            Self::Enum(variants) if variants.len() > 2 => EDITED_VARIANT,
            Self::Enum(_) => 0,
        };
        numbers.insert(meaning.to_owned(), number);
    }
}

impl<const V: usize> Data<V> {
    fn ty() -> Type {
        TYPES.with_borrow(|types| types[V])
    }

    pub(super) fn filled(number: u64) -> Self {
        let mut numbers = Numbers::new();
        Self::ty().fill("", number, &mut numbers);
        Self(numbers)
    }

    /// Changes a field that no edit concerns.
    pub(super) fn touch(&mut self) {
        *self.0.entry("touches".into()).or_default() += 1;
    }
}

struct Writer<'a>(Field, &'a Numbers);

impl<const V: usize> Serialize for Data<V> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        Writer(Field::new("", Self::ty()), &self.0).serialize(to)
    }
}

impl Serialize for Writer<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let Self(field, numbers) = *self;
        let number = numbers.get(field.meaning).copied().unwrap_or(0);
        match field.ty {
            Type::Number => to.serialize_u64(number),
            Type::Enum(variants) => {
                let index = [0, 2, 1][number as usize];
                to.serialize_unit_variant("Status", index, variants[index as usize])
            }
            Type::Struct(fields, _) => {
                let mut to = to.serialize_struct("Data", fields.len())?;
                for field in fields {
                    to.serialize_field(field.name, &Writer(*field, numbers))?;
                }
                to.end()
            }
        }
    }
}

struct Reader<'a>(Field, &'a mut Numbers);

impl<'de, const V: usize> Deserialize<'de> for Data<V> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let mut numbers = Self::filled(0).0;
        numbers.values_mut().for_each(|number| *number = 0);
        Reader(Field::new("", Self::ty()), &mut numbers).deserialize(from)?;
        Ok(Self(numbers))
    }
}

impl<'de> DeserializeSeed<'de> for Reader<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        match self.0.ty {
            Type::Number => {
                u64::deserialize(from).map(|number| _ = self.1.insert(self.0.meaning.into(), number))
            }
            Type::Enum(variants) => from.deserialize_enum("Status", variants, self),
            Type::Struct(_, names) => from.deserialize_struct("Data", names, self),
        }
    }
}

impl<'de> Visitor<'de> for Reader<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("data")
    }

    fn visit_enum<A: EnumAccess<'de>>(self, access: A) -> Result<(), A::Error> {
        let Type::Enum(variants) = self.0.ty else { return Err(de::Error::custom("it is no enum")) };
        let (name, variant) = access.variant::<String>()?;
        let number = match variants.iter().position(|known| *known == name) {
            Some(0) => 0,
            Some(2) => EDITED_VARIANT,
            _ => OTHER_VARIANT,
        };
        self.1.insert(self.0.meaning.into(), number);
        variant.unit_variant()
    }

    fn visit_seq<A: de::SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        let Type::Struct(fields, _) = self.0.ty else { return Err(de::Error::custom("it is no struct")) };
        fields.iter().try_for_each(|field| elements.next_element_seed(Reader(*field, self.1)).map(drop))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        let Type::Struct(fields, _) = self.0.ty else { return Err(de::Error::custom("it is no struct")) };
        let mut seen = Vec::new();
        while let Some(name) = entries.next_key::<String>()? {
            let Some(field) = fields.iter().find(|it| it.name == name || it.alias == Some(&name)) else {
                entries.next_value::<IgnoredAny>()?;
                continue;
            };
            if seen.contains(&field.name) {
                return Err(de::Error::duplicate_field(field.name));
            }
            seen.push(field.name);
            entries.next_value_seed(Reader(*field, self.1))?;
        }
        match fields.iter().find(|field| field.is_required && !seen.contains(&field.name)) {
            Some(missing) => Err(de::Error::missing_field(missing.name)),
            None => Ok(()),
        }
    }
}
