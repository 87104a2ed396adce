//! Writes and reads the [stored arguments](tumen_core::names::arguments) of a child, one parameter of `start` at a time.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use serde::de::{DeserializeOwned, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tumen_core::encoding::{self, Encoding};
use tumen_core::names::Arguments;
use tumen_core::names::{Name, Specification};

use super::Child;
use crate::json::ArgsError;
use crate::message::encode;
use crate::node::Node;

/// Name of the only parameter of a hand-written child.
pub(super) const WHOLE: &str = "";

/// Collects arguments under their names.
#[derive(Debug, Default)]
pub struct ArgsWriter {
    values: NamedValues,
    fingerprints: BTreeMap<&'static str, u64>,
}

/// Returns stored arguments, one parameter at a time.
#[derive(Debug)]
pub struct ArgsReader<'a>(Source<'a>);

#[derive(Debug)]
enum Source<'a> {
    Named(&'a [(String, Vec<u8>)]),
    /// The bytes of the remaining parameters, which an earlier release has stored without names.
    Positional(&'a [u8]),
}

/// The encoded arguments in the order of their parameters. They are stored as a map.
#[derive(Debug, Default)]
struct NamedValues(Vec<(String, Vec<u8>)>);

impl ArgsWriter {
    /// Adds an argument.
    ///
    /// # Errors
    /// It cannot be encoded, or it wouldn't read back.
    pub fn put<T: Serialize + DeserializeOwned>(
        &mut self,
        name: &'static str,
        value: &T,
    ) -> Result<(), String> {
        let encoded = encoding::store(value).map_err(|err| format!("`{}` {err}", shown(name)))?;
        self.values.0.push((name.to_owned(), encoded));
        self.fingerprints.insert(name, encoding::fingerprint(value).map_err(|err| err.to_string())?);
        Ok(())
    }

    fn finish(&self) -> Result<Bytes, ArgsError> {
        let named = encode(&self.values, Encoding::Named)?;
        let fingerprint = encoding::fingerprint(&self.fingerprints).map_err(parameter_error)?;
        Ok(Arguments { positional: &[], named: &named, fingerprint: Some(fingerprint) }.write())
    }
}

impl ArgsReader<'_> {
    /// Reads the argument for the next parameter.
    ///
    /// # Errors
    /// It has another type, or it is missing and has no default.
    pub fn take<T: DeserializeOwned>(&mut self, name: &str, default: Option<fn() -> T>) -> Result<T, String> {
        let stored = match &mut self.0 {
            Source::Named(values) => {
                values.iter().find(|(stored, _)| stored == name).map(|(_, value)| encoding::decode(value))
            }
            // A value such as `()` takes no bytes.
            Source::Positional([]) if default.is_none() => encoding::decode_prefix(&[]).ok().map(Ok),
            Source::Positional([]) => None,
            Source::Positional(rest) => Some(encoding::decode_next(rest)),
        };

        let name = shown(name);
        if let Some(stored) = stored {
            return stored.map_err(|err| format!("`{name}`: {err}"));
        }
        if let Some(default) = default {
            return Ok(default());
        }

        // A missing `Option` is `None`, as in a message.
        encoding::decode(encoding::NONE).map_err(|_| {
            format!("they lack `{name}`; give that parameter a #[default], or #[was] if you have renamed it")
        })
    }
}

fn shown(name: &str) -> &str {
    if name == WHOLE { "Args" } else { name }
}

fn parameter_error(err: impl fmt::Display) -> ArgsError {
    ArgsError::Parameter(err.to_string())
}

pub(super) fn write<C: Child>(args: &C::Args) -> Result<Bytes, ArgsError> {
    let mut writer = ArgsWriter::default();
    C::write_child_args(args, &mut writer).map_err(ArgsError::Parameter)?;

    // Arguments such as `()` are stored as no bytes, because nodes of all versions compare their declarations by these bytes.
    if encode(args, Encoding::Positional).is_ok_and(|bytes| bytes.is_empty()) && read::<C>(&[]).is_ok() {
        return Ok(Bytes::new());
    }
    writer.finish()
}

pub(super) fn read<C: Child>(stored: &[u8]) -> Result<C::Args, ArgsError> {
    let Arguments { positional, named, .. } = Arguments::read(stored);
    if named.is_empty() {
        return read_from::<C>(Source::Positional(positional))
            .or_else(|err| encoding::decode_positional(positional).map_err(|_| err));
    }

    let NamedValues(values) = encoding::decode(named).map_err(parameter_error)?;
    let is_whole = matches!(&values[..], [(name, _)] if name == WHOLE);
    match (is_whole, C::HAS_PARAMETERS) {
        (true, true) => read_converted::<C>(&values[0].1),
        (false, false) => read_rolled_back::<C::Args>(&values, positional),
        _ => read_from::<C>(Source::Named(&values)),
    }
}

fn read_from<C: Child>(source: Source<'_>) -> Result<C::Args, ArgsError> {
    C::read_child_args(&mut ArgsReader(source)).map_err(ArgsError::Parameter)
}

/// Reads the `Args` of a hand-written child as the parameters of the macro's `start`.
fn read_converted<C: Child>(whole: &[u8]) -> Result<C::Args, ArgsError> {
    read_exactly(whole).or_else(|err| match encoding::fields_of(whole) {
        Some(fields) => read_from::<C>(Source::Named(&fields)),
        None => Err(err),
    })
}

/// The opposite of [`read_converted`].
fn read_rolled_back<T: DeserializeOwned>(
    values: &[(String, Vec<u8>)],
    positional: &[u8],
) -> Result<T, ArgsError> {
    read_exactly(&encoding::struct_of(values).map_err(parameter_error)?).or_else(|_| match values {
        [(_, only)] => read_exactly(only),
        // An earlier release has sorted the names, so only this part has the order of a tuple.
        _ if !positional.is_empty() => encoding::decode_positional(positional).map_err(parameter_error),
        _ => read_exactly(&encoding::tuple_of(values).map_err(parameter_error)?),
    })
}

/// Decodes a value only if the type knows all its fields. A type whose fields have defaults would accept any struct.
fn read_exactly<T: DeserializeOwned>(encoded: &[u8]) -> Result<T, ArgsError> {
    let read = encoding::decode_reporting_skipped(encoded).map_err(parameter_error)?;
    if read.has_skipped_fields {
        return Err(parameter_error("they were stored for other parameters"));
    }
    Ok(read.value)
}

impl Serialize for NamedValues {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_map(self.0.iter().map(|(name, value)| (name, Bytes::copy_from_slice(value))))
    }
}

impl<'de> Deserialize<'de> for NamedValues {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_map(Self::default())
    }
}

impl<'de> Visitor<'de> for NamedValues {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("arguments by name")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut entries: A) -> Result<Self, A::Error> {
        while let Some((name, value)) = entries.next_entry::<String, Bytes>()? {
            self.0.push((name, value.into()));
        }
        Ok(self)
    }
}

/// Converts the arguments of an HTTP request.
pub(super) fn from_json<C: Child>(json: &str) -> Result<Bytes, ArgsError> {
    write::<C>(&crate::json::read_args(json)?)
}

/// Writes stored arguments as this version of the program does.
pub(crate) fn rewrite<C: Child>(stored: &[u8]) -> Result<Bytes, ArgsError> {
    write::<C>(&read::<C>(stored)?)
}

/// [`rewrite`] for one kind.
pub(crate) type RewriteArgs = fn(&[u8]) -> Result<Bytes, ArgsError>;

/// Takes the stored arguments of an existing child if they read as the wanted ones. Another version of the program may have
/// written them, and a repeated start has to find the same child.
pub(crate) fn keep_stored_args(node: &Node, name: &Name, wanted: &mut Specification, rewrite: RewriteArgs) {
    if let Some(child) = node.name_client().child_info(name)
        && child.spec.kind == wanted.kind
        && child.spec.args != wanted.args
        && let Ok(rewritten) = rewrite(&child.spec.args)
        && Arguments::read(&rewritten).matches(&Arguments::read(&wanted.args))
    {
        wanted.args = child.spec.args.clone();
    }
}
