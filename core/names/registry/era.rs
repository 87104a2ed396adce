//! An *era* is the time between two data losses of a directory. After a loss the directory may not know all instances
//! that run, so it starts no child until the nodes have stopped their old instances.
//!
//! ```text
//!  recovery or accepted loss ─▶ each node ends its instances ─▶ the primary has asked all ─▶ Reopen ─▶ children start
//! ```

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::cluster::placement::snapshot::Snapshot;
use crate::cluster::recovery::accepted_losses::AcceptedLosses;
use crate::ids::{Epoch, Generation, NodeBoot, PartitionId};
use crate::names::children::{records, tree};
use crate::names::registry::directory::{Change, restarts_without_node};
use crate::names::{Directory, Meta, Name, Reason};
use crate::reserved::MetaKey;

pub(crate) const KEY_PREFIX: &str = MetaKey::Era.name();
/// Maximum number of children in one log entry.
const CHANGES_MAX: usize = 512;

/// Rises each time that a directory may have lost entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Era {
    generation: Generation,
    last_loss: Epoch,
}

impl Era {
    /// The era of a directory that has lost nothing.
    pub const FIRST: Self = Self { generation: Generation::ZERO, last_loss: Epoch::ZERO };

    /// Returns the era of a directory by a snapshot.
    pub fn of(snapshot: &Snapshot, directory: PartitionId) -> Self {
        let last_loss = AcceptedLosses::recorded_in(snapshot).last_of(directory);
        Self { generation: snapshot.generation, last_loss }
    }

    /// Reads the era in which a directory has reopened.
    pub fn read(meta: Option<&Meta>) -> Self {
        records::decode(meta).unwrap_or(Self::FIRST)
    }
}

/// Returns the key of a directory's record.
pub fn key_of(id: PartitionId) -> Name {
    tree::key_in(id, KEY_PREFIX.to_owned())
}

/// Treats some children on the `vacated` nodes as if those were removed. Records the era once none is left.
pub fn validate_reopen(directory: &Directory, key: &Name, era: Era, vacated: &[NodeBoot]) -> Vec<Change> {
    let mut changes = Vec::new();
    if Era::read(directory.meta(key)) >= era {
        return changes;
    }

    for (name, claim) in directory.iter() {
        let Some(child) = claim.child() else { continue };
        if claim.node().is_none_or(|node| !vacated.contains(node)) {
            continue;
        }
        if changes.len() == CHANGES_MAX {
            return changes;
        }

        let name = name.clone();
        let number = claim.number;
        let reason = Reason::NodeDown;
        changes.push(match restarts_without_node(child) {
            true => {
                Change::Unassigned { name, claim_number: number, reason, handover_state: Some(Bytes::new()) }
            }
            false => Change::Released { name, claim_number: number, reason },
        });
    }

    changes.push(records::put(key.clone(), &era));
    changes
}
