//! Encoding of complete states, including those that an earlier version of the application has stored.

pub(crate) mod replay_memory;
pub(crate) mod rewriting;

use std::cell::Cell;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tumen_actors::codec::{self, STATE_LEN_MAX};
use tumen_core::encoding::{self, DecodedValue, Encoding, StateHash};

use crate::error::{Error, Result};

/// The state of a worker or an entity, as an earlier version of your application stored it.
/// [`Replicated::migrate`](crate::worker::Replicated::migrate) converts a worker's stored state to the
/// current type.
///
#[doc = include_str!("stored_state.md")]
#[derive(Clone, Copy, Debug)]
pub struct StoredState<'a> {
    pub(crate) bytes: &'a [u8],
    pub(crate) encoding: Encoding,
}

impl StoredState<'_> {
    /// Decodes the state as a value of its previous type.
    ///
    /// # Errors
    /// The state is not a value of this type.
    pub fn read<T: DeserializeOwned>(&self) -> Result<T> {
        let read = match self.encoding {
            Encoding::Positional => encoding::decode_positional(self.bytes),
            Encoding::Named => decode_former(self.bytes),
        };
        read.map_err(|err| Error::rejected(err.to_string()))
    }

    /// Returns the stored bytes, for workers with their own encoding.
    pub const fn bytes(&self) -> &[u8] {
        self.bytes
    }
}

/// What the decoder has noticed in a value with field names. See [`DecodedValue`].
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Reading {
    pub(crate) has_skipped_fields: bool,
    pub(crate) has_unknown_variant: bool,
    pub(crate) has_unchecked_fields: bool,
    /// True if a field was stored under two names.
    pub(crate) has_duplicates: bool,
}

impl Reading {
    pub(crate) const fn of<T>(read: &DecodedValue<T>) -> Self {
        let DecodedValue { has_skipped_fields, has_unknown_variant, has_unchecked_fields, .. } = *read;
        Self { has_skipped_fields, has_unknown_variant, has_unchecked_fields, has_duplicates: false }
    }

    /// True if the value is certainly missing a part of the bytes.
    pub(crate) const fn lacks_data(self) -> bool {
        self.has_skipped_fields || self.has_unknown_variant
    }

    pub(crate) const fn may_lack_data(self) -> bool {
        self.lacks_data() || self.has_unchecked_fields || self.has_duplicates
    }
}

/// Decodes a state with field names, even if it has a field under two names.
pub(crate) fn decode_state<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
) -> Result<(T, Reading), encoding::Error> {
    let (read, has_duplicates) = match encoding::decode_reporting_skipped(bytes) {
        Ok(read) => (read, false),
        Err(err) => {
            (encoding::decode_reporting_skipped(&resolve(bytes, err, encoding::rewrite::<T>)?)?, true)
        }
    };
    let reading = Reading { has_duplicates, ..Reading::of(&read) };
    Ok((read.value, reading))
}

/// As [`decode_state`], for a type that may not implement `Serialize`.
fn decode_former<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, encoding::Error> {
    let check = |bytes: &[u8]| encoding::decode::<T>(bytes).map(|_| Vec::new());
    encoding::decode(bytes).or_else(|err| encoding::decode(&resolve(bytes, err, check)?))
}

#[cold]
fn resolve(
    bytes: &[u8],
    err: encoding::Error,
    rewrite: encoding::Rewrite,
) -> Result<Vec<u8>, encoding::Error> {
    err.duplicate().and_then(|_| encoding::resolve_duplicates(bytes, rewrite)).ok_or(err)
}

thread_local! {
    /// Encoding that the default implementations of [`Replicated::snapshot`](crate::worker::Replicated::snapshot) and `restore` use
    /// on this thread. The runtime sets it for each call. Outside of the runtime it is the one without field names.
    static ENCODING: Cell<Encoding> = const { Cell::new(Encoding::Positional) };
    /// See [`expect_len`].
    static EXPECTED_LEN: Cell<usize> = const { Cell::new(0) };
    /// Set if one of them has run with field names.
    static READING: Cell<Option<Reading>> = const { Cell::new(None) };
    /// Set within [`hash`]: the length of the values that the default `snapshot` has hashed instead of encoded.
    static HASHED_LEN: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Restores the previous encoding, even after a panic.
struct EncodingGuard(Encoding);

/// Ends [`hash`], even after a panic.
struct HashingGuard;

impl Drop for HashingGuard {
    fn drop(&mut self) {
        HASHED_LEN.set(None);
    }
}

impl Drop for EncodingGuard {
    fn drop(&mut self) {
        ENCODING.set(self.0);
    }
}

/// Runs `operation` while the default implementations use this encoding. Also returns what the decoder has noticed, or `None`
/// if none of them has run with field names.
pub(crate) fn with_encoding<T>(encoding: Encoding, operation: impl FnOnce() -> T) -> (T, Option<Reading>) {
    let _guard = EncodingGuard(ENCODING.replace(encoding));
    let outer = READING.take();
    let value = operation();
    (value, READING.replace(outer))
}

/// Lets the next default `snapshot` on this thread allocate this many bytes immediately, instead of doubling its buffer.
pub(crate) fn expect_len(len: usize) {
    EXPECTED_LEN.set(len);
}

/// Returns whether one of the default implementations has run with field names in the current [`with_encoding`].
pub(crate) fn has_default_format() -> bool {
    READING.get().is_some()
}

/// Hashes a state, given its `snapshot`. A worker's own format is hashed as bytes, because serde may not see its state. The
/// default format is not written at all, because its bytes depend on the order of maps.
pub(crate) fn hash(snapshot: &dyn Fn() -> Result<Bytes>) -> Result<StateHash> {
    let _guard = HashingGuard;
    HASHED_LEN.set(Some(0));
    let hash = StateHash::of_bytes(&snapshot()?);
    Ok(StateHash { len: hash.len + HASHED_LEN.get().unwrap_or(0), ..hash })
}

/// Default implementation of `snapshot`.
pub(crate) fn snapshot<W: Serialize>(worker: &W) -> Result<Bytes> {
    if let Some(len) = HASHED_LEN.get() {
        let hash = StateHash::of(worker).map_err(|err| Error::rejected(err.to_string()))?;
        HASHED_LEN.set(Some(len + hash.len));
        return Ok(Bytes::copy_from_slice(&hash.value.to_le_bytes()));
    }

    match ENCODING.get() {
        Encoding::Positional => codec::encode_state(worker).map_err(|err| Error::rejected(err.to_string())),
        Encoding::Named => {
            let mut bytes = Vec::with_capacity(EXPECTED_LEN.take());
            encoding::encode_into(worker, &mut bytes).map_err(|err| Error::rejected(err.to_string()))?;
            // A vector that has doubled would keep as much memory again as a large state.
            bytes.shrink_to_fit();
            if bytes.len() > STATE_LEN_MAX {
                let len = bytes.len();
                return Err(Error::rejected(format!(
                    "the state has {len} bytes; the limit is {STATE_LEN_MAX}"
                )));
            }
            READING.set(Some(Reading::default()));
            Ok(bytes.into())
        }
    }
}

/// Default implementation of `restore`.
pub(crate) fn restore<W: Serialize + DeserializeOwned>(snapshot: &[u8]) -> Result<W> {
    let read = match ENCODING.get() {
        Encoding::Positional => encoding::decode_positional(snapshot),
        Encoding::Named => decode_state(snapshot).map(|(worker, reading)| {
            READING.set(Some(reading));
            worker
        }),
    };
    read.map_err(|err| Error::rejected(err.to_string()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;
    use tumen_actors::calls::WorkerFactory;
    use tumen_actors::calls::state_machine::{Completeness, StateMachine, StoredState as StoredBytes};

    use super::*;
    use crate::node::Application;
    use crate::worker::{Replicated, Worker, replicated_kind};

    /// Defines a version of one worker, with its fields and its conversion of earlier states.
    macro_rules! version {
        ($name:ident, $version:expr, { $($(#[$attribute:meta])* $field:ident: $type:ty,)* }, $migrate:expr) => {
            #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
            struct $name {
                $($(#[$attribute])* $field: $type,)*
            }

            impl Worker for $name {
                const KIND: &'static str = "carts";
            }

            impl Replicated for $name {
                const STATE_VERSION: u32 = $version;
                type Change = Self;

                fn apply(&mut self, change: Self) {
                    *self = change;
                }

                fn migrate(version: u32, state: StoredState<'_>) -> Result<Self> {
                    let migrate: fn(u32, StoredState<'_>) -> Result<Self> = $migrate;
                    migrate(version, state)
                }
            }
        };
    }

    fn none<T>(_: u32, _: StoredState<'_>) -> Result<T> {
        Err(Error::rejected("there was none before"))
    }

    version!(First, 0, { items: BTreeMap<String, u32>, }, none);
    version!(Grown, 0, { items: BTreeMap<String, u32>, #[serde(default)] color: Option<String>, }, none);
    version!(Split, 2, { items: BTreeMap<String, Vec<u32>>, }, |version, state| {
        assert_eq!(version, 0);
        let First { items } = state.read()?;
        Ok(Self { items: items.into_iter().map(|(user, item)| (user, vec![item])).collect() })
    });

    fn machine<W: Replicated>() -> Box<dyn StateMachine> {
        let WorkerFactory::Replicated(make) =
            replicated_kind::<W>(&mut Application::without_node(), |w| w).unwrap().factory
        else {
            panic!()
        };
        make()
    }

    /// Returns the stored form of a worker with this state. Data of format 1 has the positional encoding.
    fn stored<W: Replicated>(state: &W::Change, encoding: Encoding) -> StoredBytes {
        let positional = crate::message::encode(state, Encoding::Positional).unwrap();
        if encoding == Encoding::Positional {
            return StoredBytes { format: None, bytes: positional };
        }
        let mut machine = machine::<W>();
        machine.apply(&positional).unwrap();
        machine.write_state().unwrap()
    }

    fn first() -> First {
        First { items: BTreeMap::from([("ann".into(), 7)]) }
    }

    #[test]
    fn a_state_is_read_by_versions_with_more_fields_and_with_fewer() {
        for encoding in [Encoding::Positional, Encoding::Named] {
            let old = stored::<First>(&first(), encoding);
            let mut grown = machine::<Grown>();
            assert_eq!(grown.read_state(&old), Ok(Completeness::Complete));
            let expected = Grown { items: first().items, color: None };
            assert_eq!(grown.write_state(), Ok(stored::<Grown>(&expected, Encoding::Named)));
        }
        let new = stored::<Grown>(&Grown { color: Some("red".into()), ..Grown::default() }, Encoding::Named);
        assert_eq!(machine::<First>().read_state(&new), Ok(Completeness::Partial));
    }

    #[test]
    fn a_previous_version_is_migrated_and_a_later_one_rejected() {
        for encoding in [Encoding::Positional, Encoding::Named] {
            let mut split = machine::<Split>();
            assert_eq!(split.read_state(&stored::<First>(&first(), encoding)), Ok(Completeness::Complete));
            let expected = Split { items: BTreeMap::from([("ann".into(), vec![7])]) };
            // The version is always written. Without it the state would be read as the first version.
            assert_eq!(split.write_state(), Ok(stored::<Split>(&expected, Encoding::Named)));
        }
        let reason = machine::<First>()
            .read_state(&stored::<Split>(&Split::default(), Encoding::Named))
            .unwrap_err()
            .to_string();
        assert!(reason.contains("STATE_VERSION 2") && reason.contains("newer version"), "{reason}");
    }

    #[test]
    fn outside_of_the_runtime_snapshots_are_positional() {
        let mut bytes = Vec::new();
        codec::write_state(&first(), &mut bytes).unwrap();
        assert_eq!(first().snapshot().unwrap(), bytes);
        assert_eq!(First::restore(&bytes).unwrap(), first());
        assert_eq!(first().fork().unwrap(), first());
    }
}
