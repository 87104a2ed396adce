//! The stored form of a set of shards.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::encoding;
use crate::ids::Kind;
use crate::names::Specification;
use crate::names::children::shards::{Mapping, Record};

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

/// Returns the specification with which a shard keeps its name, but runs on no version. `None`: it has that already.
pub(crate) fn parked(spec: &Specification) -> Option<Specification> {
    let kind = Kind::new(PARKED).expect("a short name");
    (spec.kind != kind).then(|| Specification { kind, ..spec.clone() })
}
