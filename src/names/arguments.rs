//! Writes and reads the [stored arguments](tumen_core::names::arguments) of a child, one parameter of `start` at a time.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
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
    values: BTreeMap<&'static str, Bytes>,
    fingerprints: BTreeMap<&'static str, u64>,
}

/// Returns stored arguments by name, or else by position.
#[derive(Debug)]
pub struct ArgsReader<'a> {
    named: Option<BTreeMap<String, Bytes>>,
    /// The bytes of the remaining parameters.
    positional: &'a [u8],
}

impl ArgsWriter {
    /// Adds an argument.
    ///
    /// # Errors
    /// It cannot be encoded.
    pub fn put<T: Serialize>(&mut self, name: &'static str, value: &T) -> Result<(), String> {
        self.values.insert(name, encode(value, Encoding::Named).map_err(|err| err.to_string())?);
        self.fingerprints.insert(name, encoding::fingerprint(value).map_err(|err| err.to_string())?);
        Ok(())
    }

    fn finish(&self, positional: &[u8]) -> Result<Bytes, ArgsError> {
        let named = encode(&self.values, Encoding::Named)?;
        let fingerprint = encoding::fingerprint(&self.fingerprints).ok();
        Ok(Arguments { positional, named: &named, fingerprint }.write())
    }
}

impl ArgsReader<'_> {
    /// Reads the argument for the next parameter.
    ///
    /// # Errors
    /// It has another type, or it is missing and has no default.
    pub fn take<T: DeserializeOwned>(&mut self, name: &str, default: Option<fn() -> T>) -> Result<T, String> {
        let stored = match &self.named {
            Some(named) if named.contains_key(WHOLE) != (name == WHOLE) => {
                return Err("they were stored for other parameters".to_owned());
            }
            Some(named) => named.get(name).map(|value| encoding::decode(value)),
            // A value such as `()` takes no bytes.
            None if self.positional.is_empty() && default.is_none() => {
                encoding::decode_prefix(&[]).ok().map(Ok)
            }
            None if self.positional.is_empty() => None,
            None => Some(encoding::decode_next(&mut self.positional)),
        };

        let name = if name == WHOLE { "Args" } else { name };
        if let Some(stored) = stored {
            return stored.map_err(|err| format!("`{name}`: {err}"));
        }
        if let Some(default) = default {
            return Ok(default());
        }
        // A missing `Option` is `None`, as in a message.
        let none = encode(&None::<()>, Encoding::Named).map_err(|err| err.to_string())?;
        encoding::decode(&none).map_err(|_| format!("they lack `{name}`; give that parameter a #[default]"))
    }
}

pub(super) fn write<C: Child>(args: &C::Args) -> Result<Bytes, ArgsError> {
    let mut writer = ArgsWriter::default();
    C::write_child_args(args, &mut writer).map_err(ArgsError::Parameter)?;
    writer.finish(&encode(args, Encoding::Positional)?)
}

pub(super) fn read<C: Child>(stored: &[u8]) -> Result<C::Args, ArgsError> {
    let Arguments { positional, named, .. } = Arguments::read(stored);
    let mut reader = ArgsReader { named: encoding::decode(named).ok(), positional };
    // A program that was written for positions may have renamed a parameter or a field.
    C::read_child_args(&mut reader)
        .or_else(|err| encoding::decode_positional(positional).map_err(|_| ArgsError::Parameter(err)))
}

/// Converts the arguments of an HTTP request.
pub(super) fn from_json<C: Child>(json: &str) -> Result<Bytes, ArgsError> {
    rewrite::<C>(&crate::json::read_args::<C::Args>(json)?)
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
