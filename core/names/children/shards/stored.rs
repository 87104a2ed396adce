//! The stored form of a set of shards.
//!
//! A set with another mapping than [`Mapping::Ranges`] may have a *guard*: a child with the set's name that never starts.
//! 0.1.14 creates it. This version only hides the guard, and removes it with its set.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::encoding;
use crate::ids::Kind;
use crate::names::children::shards::{Mapping, Record};
use crate::names::registry::directory::Change;
use crate::names::{Directory, Name, Reason, Specification};

/// The kind of a guard.
const KIND: &str = "tumen.set-needs-0.1.9";
/// A kind that no node can start.
const PARKED: &str = "tumen.parked-shard";

/// The stored form of a set with another mapping than [`Mapping::Ranges`].
#[derive(Serialize, Deserialize)]
struct Mapped {
    mapping: Mapping,
    set: Record,
}

impl Record {
    pub(crate) fn decode_value(value: &[u8]) -> Option<Self> {
        let mapped = |_| encoding::decode(value).map(|Mapped { mapping, set }| Self { mapping, ..set });
        encoding::decode(value).or_else(mapped).ok()
    }

    pub(crate) fn encode(&self) -> Bytes {
        let encoded = if self.mapping == Mapping::Ranges {
            encoding::encode(self)
        } else {
            encoding::encode(&Mapped { mapping: self.mapping, set: self.clone() })
        };
        encoded.expect("plain data").into()
    }
}

/// Returns whether a child is a guard.
pub fn is_guard(spec: &Specification) -> bool {
    spec.kind.as_str() == KIND
}

/// Returns the change that removes the guard of a set, if it has one.
pub(crate) fn guard_removal(directory: &Directory, set: &Name) -> Option<Change> {
    let claim = directory.get(set)?;
    let released = Change::Released { name: set.clone(), claim_number: claim.number, reason: Reason::Normal };
    is_guard(&claim.child()?.spec).then_some(released)
}

/// Returns the specification with which a shard keeps its name, but runs on no version. `None`: it has that already.
pub(crate) fn parked(spec: &Specification) -> Option<Specification> {
    let kind = Kind::new(PARKED).expect("a short name");
    (spec.kind != kind).then(|| Specification { kind, ..spec.clone() })
}
