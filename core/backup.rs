//! The requests by which a backup takes a consistent snapshot of all partitions and directories, and by which a restore
//! writes the data that belongs to no kind. A partition's primary handles them itself, alongside its workers. The
//! message ids are arbitrary, but must never change.
//!
//! ```text
//!  partition A   ──Hold━━━━━━━━━━━━━━━━━━━━━━━━━━Release── Collect ─ Complete ─ Read .. End
//!  partition B   ───────Hold━━━━━━━━━━━━━━━━━━━━━━━Release─ ..
//!  configuration                  read
//! ```
//!
//! The consistent snapshot contains each log up to where it stood at `Hold`. No later
//! entry commits before `Release`, so nothing can act on such an entry while any partition still adds to the snapshot.
//! A write that is missing from the snapshot has therefore caused no write that is in it (B7).

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::entities::messages::Number;
use crate::ids::{ConfigVersion, MessageId};
use crate::names::children::records;
use crate::names::children::tree::Record;
use crate::names::{Claim, Directory, Name};
use crate::partitions::session::key_rows::CopiedKey;

/// Type of the message that contains the id of a consistent snapshot and a [`Step`].
pub const CONSISTENT_SNAPSHOT: MessageId = MessageId(0x7475_6d65_6e2e_6275);
/// Type of a [`KeyOrder`]. The reply is a `bool`: true if the command has to be sent again, because keys are left.
pub const KEYS: MessageId = MessageId(0x7475_6d65_6e2e_6b79);
/// Type of the message that contains an epoch. A primary of that epoch or an earlier one releases the partition, and a
/// primary of a later epoch replies.
pub const RENEW: MessageId = MessageId(0x7475_6d65_6e2e_726e);

/// The kind of worker that responds to a [`DirectoryQuery`].
pub const DIRECTORY_KIND: &str = "directory";
/// Approximate length of a page, in bytes.
pub const PAGE_LEN: usize = 256 << 10;

/// The steps of a consistent snapshot, in the order in which they are taken. Each can be retried.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Step {
    /// Fixes the snapshot at the current end of the log, and pauses the commits of later entries.
    Hold {
        /// Time after which the partition resumes automatically. The snapshot is then lost.
        within: Duration,
    },
    /// Confirms that the pause has lasted until now, resumes commits, and begins to copy the state.
    Release,
    /// Waits for that copy. The reply states up to which number the partition has accepted messages, by the index of
    /// the sending partition.
    Collect,
    /// Adds what only the others know.
    Complete {
        /// Up to which number each receiving partition has accepted this partition's messages, by the receiver's index.
        accepted: BTreeMap<u32, Number>,
        /// The keys and values of the configuration. The directories keep them, so that any node can serve the
        /// snapshot.
        configuration: Vec<(String, String)>,
    },
    /// Reads a page of the copy.
    Read(Section),
    /// Keeps the copy for a few more minutes.
    Keep,
    /// Frees the copy, and resumes commits if they are still paused.
    End,
}

/// A page of a partition's copy.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Section {
    /// The parts of entities and messages from this index on, as a
    /// [`MessageSnapshotPage`](crate::entities::messages::requests::MessageSnapshotPage).
    Entities(u64),
    /// The response of a replicated worker or a directory to a query.
    State(MessageId, Bytes),
    /// The idempotency keys from this one on. An empty list is the end.
    Keys(u64),
    /// All of the configuration.
    Configuration,
}

/// The query for a page of a directory. The page begins after this name, and an empty page is the end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum DirectoryQuery {
    /// The metadata that has a meaning in other clusters.
    Meta(Bytes),
    /// The children.
    Children(Bytes),
}

/// The response to a [`DirectoryQuery`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct DirectoryPage {
    /// Keys with their values.
    pub meta: Vec<(Name, Bytes)>,
    /// Children with their places in trees.
    pub children: Vec<(Name, Claim, Option<Record>)>,
}

impl DirectoryQuery {
    /// Returns the response to the query.
    pub fn answer(&self, directory: &Directory) -> DirectoryPage {
        // Upper bound of a record's length besides its names and values.
        const OVERHEAD: usize = 128;

        let mut page = DirectoryPage::default();
        let mut len = 0;
        match self {
            Self::Meta(after) => {
                for (key, meta) in directory.meta_after(after) {
                    if !records::is_internal(key.as_bytes()) {
                        len += OVERHEAD + key.as_bytes().len() + meta.value.len();
                        page.meta.push((key.clone(), meta.value.clone()));
                    }
                    if len >= PAGE_LEN {
                        break;
                    }
                }
            }
            Self::Children(after) => {
                for (name, claim) in directory.claims_after(after) {
                    if let Some(child) = claim.child() {
                        len += OVERHEAD + name.as_bytes().len() + claim.value.len() + child.spec.args.len();
                        page.children.push((name.clone(), claim.clone(), directory.tree_record(name)));
                    }
                    if len >= PAGE_LEN {
                        break;
                    }
                }
            }
        }
        page
    }
}

/// A change of a partition's idempotency keys.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum KeyOrder {
    /// Deletes the next batch of idempotency keys. Only the restore with this id may do that (B5).
    Clear(ConfigVersion),
    /// [Rolls back](crate::partitions::session::key_rows::roll_back) the idempotency keys of these [owners](crate::partitions::session::keys::owner_of).
    Forget(Vec<u64>),
    /// Adds these.
    Write(Vec<CopiedKey>),
    /// Deletes [lasting keys](crate::partitions::session::nested) that are no longer needed.
    Release {
        /// Their digests.
        keys: Vec<u128>,
        /// True if only the keys of calls that have changed nothing may go.
        only_unchanged: bool,
    },
    /// Finds those of these lasting keys whose calls have had an effect. The reply lists them, each with its encoded
    /// [`FailedAttempts`](crate::table::attempts::FailedAttempts). It needs the cluster version 0.3.0.
    Keep {
        /// Their digests.
        keys: Vec<u128>,
        /// True if the keys that are found stay until they are released.
        until_released: bool,
    },
}
