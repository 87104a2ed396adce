//! Facts that are encoded in [`Greeting::modes`], disguised as kinds that no program has. A node ignores those that it
//! doesn't know.

use crate::cluster::deploys::kinds::{Adopted, KindIdTable};
use crate::cluster::membership::greeting::Greeting;
use crate::cluster::recovery::store_rollback::KnownStores;
use crate::ids::{Boot, ClusterId, Kind, StoreId};
use crate::storage::StoreMark;

/// An entry that 0.2.0 sends, and only its older peers read.
const FORMAT_ENTRY: &str = "tumen.format:3";
/// Prefix of the entries that carry the table of kind ids.
const KIND_IDS_PREFIX: &str = "tumen.kinds:";
/// Number of bytes of that table in one entry, which has the length limit of a kind.
const KIND_IDS_PART_LEN: usize = 96;
/// Prefix of a store's mark.
const MARK_PREFIX: &str = "tumen:store";
/// Maximum number of stores that a greeting lists.
const MARKS_MAX: usize = 400;

impl Greeting {
    /// Adds the numbering of the sender's cluster.
    #[must_use]
    pub fn with_kind_ids(mut self, cluster: ClusterId, kind_ids: &KindIdTable) -> Self {
        let text = format!("{:x}:{}", cluster.0, kind_ids.encode());
        let parts = text.as_bytes().chunks(KIND_IDS_PART_LEN).map(String::from_utf8_lossy);
        let entries = parts.filter_map(|part| Kind::new(&format!("{KIND_IDS_PREFIX}{part}")).ok());
        self.modes.extend(entries.map(|entry| (entry, None)));
        self
    }

    /// The sender's cluster and its table of kind ids, if the sender knows them.
    pub fn kind_ids(&self) -> Option<Adopted> {
        let text: String =
            self.modes.iter().filter_map(|(kind, _)| kind.as_str().strip_prefix(KIND_IDS_PREFIX)).collect();
        let (cluster, kinds) = text.split_once(':')?;
        let cluster = ClusterId(u64::from_str_radix(cluster, 16).ok()?);
        Some(Adopted { cluster, kind_ids: KindIdTable::decode(kinds)? })
    }

    /// The replicated kinds of the sender's program.
    pub fn replicated_kinds(&self) -> KindIdTable {
        let is_kind = |kind: &Kind| {
            ![KIND_IDS_PREFIX, MARK_PREFIX, FORMAT_ENTRY].iter().any(|p| kind.as_str().starts_with(p))
        };
        KindIdTable::new(self.modes.iter().map(|(kind, _)| kind.clone()).filter(is_kind))
    }

    /// Adds the marks that the sender remembers of other nodes' stores to the greeting, the most important first.
    #[must_use]
    pub fn with_store_marks(mut self, memory: &KnownStores) -> Self {
        let entries = memory.marks().into_iter().take(MARKS_MAX).filter_map(|mark| {
            let StoreMark { store_id, boot, writes } = mark;
            Kind::new(&format!("{MARK_PREFIX}:{:x}:{:x}:{writes:x}", store_id.0, boot.0)).ok()
        });
        self.modes.extend(entries.map(|entry| (entry, None)));
        self
    }

    /// The marks that the sender remembers of other nodes' stores.
    pub fn store_marks(&self) -> impl Iterator<Item = StoreMark> {
        self.modes.iter().filter_map(|(kind, _)| {
            let mut numbers = kind.as_str().strip_prefix(MARK_PREFIX)?.strip_prefix(':')?.split(':');
            let mut next = || u64::from_str_radix(numbers.next()?, 16).ok();
            Some(StoreMark { store_id: StoreId(next()?), boot: Boot(next()?), writes: next()? })
        })
    }
}
