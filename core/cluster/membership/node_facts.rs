//! The facts that a node announces as [tagged fields](crate::fields). A new fact about a node belongs here.

use bytes::BytesMut;

use crate::cluster::deploys::release::Release;
use crate::cluster::placement::coordinator::UpgradePolicy;
use crate::cluster::placement::snapshot::Mode;
use crate::fields::{self, Field, Unknown};

const RELEASE: Field = Field::optional(1);
const UPGRADES_MANUALLY: Field = Field::optional(2);
const CHOSEN_MODE: Field = Field::optional(3);
const NAMES: Field = Field::optional(4);

/// The modes, at the index with which they are sent.
const MODES: [Mode; 3] = [Mode::Async, Mode::Sync, Mode::Strong];

/// What a node of 0.2.0 or later announces about its build and its settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeFacts {
    /// The node's version of tumen.
    pub release: Release,
    /// When the node lets the cluster raise its version.
    pub upgrade: UpgradePolicy,
    /// The mode that the node's settings choose. `None`: the node takes the default.
    pub chosen_mode: Option<Mode>,
    /// The hash of the [names](crate::cluster::deploys::stored_names) in its program. `None` for a caller, and for 0.2.0.
    pub names: Option<u64>,
}

impl NodeFacts {
    pub(crate) fn encode(&self) -> BytesMut {
        let mut list = BytesMut::new();
        RELEASE.put_number(self.release.number(), &mut list);
        if self.upgrade == UpgradePolicy::Manual {
            UPGRADES_MANUALLY.put(&[], &mut list);
        }
        if let Some(index) = MODES.iter().position(|mode| Some(*mode) == self.chosen_mode) {
            CHOSEN_MODE.put_number(index as u64, &mut list);
        }
        if let Some(hash) = self.names {
            NAMES.put_number(hash, &mut list);
        }
        Unknown::NONE.end_list(&mut list);
        list
    }

    pub(crate) fn decode(mut list: &[u8]) -> Option<Self> {
        let ([release, manual, mode, names], _) =
            fields::read(&mut list, [RELEASE, UPGRADES_MANUALLY, CHOSEN_MODE, NAMES]).ok()?;
        let mode = mode.and_then(|value| fields::number(value).ok());
        Some(Self {
            release: Release::from_number(fields::number(release?).ok()?),
            upgrade: if manual.is_some() { UpgradePolicy::Manual } else { UpgradePolicy::Auto },
            chosen_mode: mode.and_then(|index| MODES.get(usize::try_from(index).ok()?).copied()),
            names: names.and_then(|value| fields::number(value).ok()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_are_fixed() {
        let facts = NodeFacts {
            release: Release::V0_2_0,
            upgrade: UpgradePolicy::Manual,
            chosen_mode: Some(Mode::Async),
            names: None,
        };
        let bytes = [1, 2, 0xd0, 0x07, 2, 0, 3, 0, 0];
        assert_eq!(facts.encode(), bytes[..]);
        assert_eq!(NodeFacts::decode(&bytes), Some(facts.clone()));

        let facts = NodeFacts { names: Some(7), ..facts };
        let bytes = [1, 2, 0xd0, 0x07, 2, 0, 3, 0, 4, 1, 7, 0];
        assert_eq!(facts.encode(), bytes[..]);
        assert_eq!(NodeFacts::decode(&bytes), Some(facts));
    }

    #[test]
    fn a_later_release_with_further_facts_counts_as_this_one() {
        let mut list = BytesMut::new();
        RELEASE.put_number(1_002_003, &mut list);
        Field::optional(99).put(b"later", &mut list);
        Unknown::NONE.end_list(&mut list);

        let expected = NodeFacts {
            release: Release::CURRENT,
            upgrade: UpgradePolicy::Auto,
            chosen_mode: None,
            names: None,
        };
        assert_eq!(NodeFacts::decode(&list), Some(expected));
    }
}
