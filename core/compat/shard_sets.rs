//! Keeps nodes without `Feature::ShardMappings` away from a set with another mapping than [`Mapping::Ranges`].
//!
//! Such nodes can't decode the set's record, so they send it no message and start none of its shards. But they would
//! create a set of their own over its saved state. No version does that while a child has the set's name, so a *guard*
//! occupies the name: a child that never starts, and that this version doesn't show.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::encoding;
use crate::ids::{Kind, NodeBoot};
use crate::names::children::placement::PlacementStrategy;
use crate::names::children::shards::{Mapping, Record};
use crate::names::registry::directory::Change;
use crate::names::{Directory, Name, Reason, Specification};

/// Older nodes show this kind to their operators.
const KIND: &str = "tumen.set-needs-0.1.9";
/// A kind that no node can start.
const PARKED: &str = "tumen.parked-shard";

/// The stored form of a set with another mapping than [`Mapping::Ranges`]. Older nodes must fail to decode it.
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

/// Returns the changes that add the guard of a set, if it needs one and has none.
pub fn add_guard(directory: &Directory, record: &Record, from: &NodeBoot) -> Vec<Change> {
    if record.mapping == Mapping::Ranges || directory.get(&record.name).is_some() {
        return Vec::new();
    }

    let kind = Kind::new(KIND).expect("a short name");
    let spec = Specification {
        kind,
        args: Bytes::new(),
        strategy: PlacementStrategy::Uniform,
        needs: None,
        ..Specification::clone(&record.spec)
    };
    // A full directory has no capacity for the shards either.
    directory.validate_keep_running(&record.name, &Arc::new(spec), &Bytes::new(), from).unwrap_or_default()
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
