//! The requests by which a backup copies all partitions and directories at one moment, and by which a restore writes what
//! belongs to no kind. A partition's primary answers them beside its workers. Their ids are arbitrary, but must never change.
//!
//! ```text
//!  partition A   ──Hold━━━━━━━━━━━━━━━━━━━━━━━━━━Release── Collect ─ Complete ─ Read .. End
//!  partition B   ───────Hold━━━━━━━━━━━━━━━━━━━━━━━Release─ ..
//!  configuration                  read
//! ```
//!
//! A *cut* has each log up to its end at `Hold`. No later entry commits before `Release`, so nobody can act on it while any
//! partition still adds to the cut. A write that the cut lacks has therefore caused no write that it has (B7).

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

/// Type of the id of a cut with a [`Step`].
pub const CUT: MessageId = MessageId(0x7475_6d65_6e2e_6275);
/// Type of a [`KeyOrder`]. The reply is a `bool`: true if the order has to be repeated, because keys are left.
pub const KEYS: MessageId = MessageId(0x7475_6d65_6e2e_6b79);
/// Type of an epoch. A primary of that epoch or an earlier one releases the partition, and a later one answers.
pub const RENEW: MessageId = MessageId(0x7475_6d65_6e2e_726e);

/// The kind of worker that answers a [`DirectoryQuery`].
pub const DIRECTORY_KIND: &str = "directory";
/// Approximate length of a page, in bytes.
pub const PAGE_LEN: usize = 256 << 10;

/// One step of a cut, in the order in which they are taken. Each can be repeated.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Step {
    /// Ends the cut at the present end of the log, and commits nothing behind it.
    Hold {
        /// Time after which the partition continues by itself. The cut is then lost.
        within: Duration,
    },
    /// Confirms that the hold has lasted, ends it, and begins to copy the state.
    Release,
    /// Waits for that copy. The reply has its marks of accepted letters, by the index of their sender.
    Collect,
    /// Adds what only the others know.
    Complete {
        /// The marks that the receivers have of this partition's letters, by their indexes.
        accepted: BTreeMap<u32, Number>,
        /// The keys and values of the configuration. The directories keep them, so that any node can serve the cut.
        configuration: Vec<(String, String)>,
    },
    /// Reads a page of the copy.
    Read(Section),
    /// Keeps the copy for a few more minutes.
    Keep,
    /// Frees the copy, and ends the hold.
    End,
}

/// A page of a partition's copy.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Section {
    /// The parts of entities and letters from this one on, as a [`CutPage`](crate::entities::messages::requests::CutPage).
    Entities(u64),
    /// The answer of a replicated worker or a directory to a query.
    State(MessageId, Bytes),
    /// The idempotency keys from this one on. An empty list is the end.
    Keys(u64),
    /// All of the configuration.
    Configuration,
}

/// The query for a page of a directory. It begins behind this name, and an empty page is the end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum DirectoryQuery {
    /// The metadata that has a meaning in other clusters.
    Meta(Bytes),
    /// The children.
    Children(Bytes),
}

/// The answer to a [`DirectoryQuery`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct DirectoryPage {
    /// Keys with their values.
    pub meta: Vec<(Name, Bytes)>,
    /// Children with their places in trees.
    pub children: Vec<(Name, Claim, Option<Record>)>,
}

impl DirectoryQuery {
    /// Answers the query.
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

/// A change of a partition's idempotency keys by a restore.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum KeyOrder {
    /// Deletes the next part of them. Only the restore with this id may do that (B5).
    Clear(ConfigVersion),
    /// Deletes those of these [owners](crate::partitions::session::keys::owner_of).
    Forget(Vec<u64>),
    /// Adds these.
    Write(Vec<CopiedKey>),
}
