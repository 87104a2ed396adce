//! The kinds whose state is a part of the replica's table.

use tumen_core::cluster::deploys::kinds::KindIdTable;
use tumen_core::ids::Kind;
use tumen_core::partitions::entry::{KindId, LogEntry};
use tumen_core::table::{Part, Payload};

/// Those kinds of this program, under the ids that log entries have for them.
#[derive(Clone, Debug, Default)]
pub(crate) struct TableKinds(Vec<(KindId, Part)>);

impl TableKinds {
    pub(super) fn new<'a>(kind_ids: &KindIdTable, kinds: impl Iterator<Item = (&'a Kind, Part)>) -> Self {
        let ids =
            |(kind, part): (&Kind, Part)| [(kind_ids.id_of(kind), part), (KindId::Name(kind.clone()), part)];
        Self(kinds.flat_map(ids).collect())
    }

    /// The changes of an entry that belong to the table.
    #[inline]
    pub(crate) fn changes_in<'a>(&'a self, entry: &'a LogEntry) -> impl Iterator<Item = (Part, &'a Payload)> {
        let changes =
            entry.changes().iter().filter_map(|change| Some((self.part_of(&change.kind)?, &change.payload)));
        changes.chain(entry.rows().iter().map(|row| (Part::Runtime, row)))
    }

    #[inline]
    pub(super) fn part_of(&self, kind: &KindId) -> Option<Part> {
        self.0.iter().find(|(id, _)| id == kind).map(|(_, part)| *part)
    }
}
