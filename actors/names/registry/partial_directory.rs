//! Assembles a directory from its parts on a node without a replica of it. Readers don't see it before it is complete.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tumen_core::names::registry::directory::DirectoryEvent;
use tumen_core::names::{Claim, Directory, FencingToken, Meta, Name};
use tumen_core::partitions::identity::LogPosition;

use super::table::{DirectoryProgress, Mark, Part, Step};

/// One step of a directory, for a node without a replica.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct EncodedStep {
    pub(crate) position: LogPosition,
    pub(crate) last: FencingToken,
    pub(crate) claims: Vec<(Name, Option<Claim>)>,
    pub(crate) meta: Vec<(Name, Option<Meta>)>,
    pub(crate) events: Vec<DirectoryEvent>,
}

impl EncodedStep {
    pub(crate) fn of(last: FencingToken, step: &Step) -> Self {
        let Step { position, claims, meta, events, .. } = step;
        Self { position: *position, last, claims: claims.clone(), meta: meta.clone(), events: events.clone() }
    }
}

/// The encoded form of a [`Part`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct EncodedPart {
    after: Option<Mark>,
    steps: Vec<EncodedStep>,
    position: LogPosition,
    last: FencingToken,
    claims: Vec<(Name, Claim)>,
    meta: Vec<(Name, Meta)>,
    upto: Option<Mark>,
}

impl EncodedPart {
    pub(crate) fn of(part: Part) -> Self {
        let Part { after, steps, position, last, claims, meta, upto } = part;
        let steps = steps.iter().map(|(last, step)| EncodedStep::of(*last, step)).collect();
        Self { after, steps, position, last, claims, meta, upto }
    }
}

/// The received parts: the directory at one position, up to a mark.
#[derive(Debug)]
pub(crate) struct PartialDirectory {
    claims: BTreeMap<Name, Claim>,
    meta: BTreeMap<Name, Meta>,
    position: LogPosition,
    upto: Mark,
}

/// Result of adding a part.
#[derive(Debug)]
pub(crate) enum AssemblyResult {
    /// Further parts are missing.
    Incomplete(PartialDirectory),
    /// The directory is complete, at this position.
    Complete(Directory, LogPosition),
}

impl PartialDirectory {
    /// Position and mark for the next request.
    pub(crate) const fn progress(&self) -> DirectoryProgress<'_> {
        DirectoryProgress { have: self.position, mark: &self.upto }
    }

    /// Adds the next part. `None`: it doesn't continue the earlier ones, and the directory must be requested from the
    /// start.
    pub(crate) fn add_part(previous: Option<Self>, part: EncodedPart) -> Option<AssemblyResult> {
        let EncodedPart { after, steps, position, last, claims, meta, upto } = part;
        let (mut all, mut all_meta) = match (previous, after) {
            (_, None) => Default::default(),
            (Some(previous), Some(after)) if previous.upto == after => (previous.claims, previous.meta),
            (Some(_) | None, Some(_)) => return None,
        };
        for EncodedStep { claims: changed_claims, meta, .. } in steps {
            for (name, claim) in changed_claims {
                put(&mut all, name, claim);
            }
            for (key, value) in meta {
                put(&mut all_meta, key, value);
            }
        }
        all.extend(claims);
        all_meta.extend(meta);
        Some(match upto {
            Some(upto) => AssemblyResult::Incomplete(Self { claims: all, meta: all_meta, position, upto }),
            None => AssemblyResult::Complete(Directory::from_parts(all, all_meta, last), position),
        })
    }
}

/// Stores the present value, also of names after the mark. A later part or step has the same value or a newer one.
fn put<T>(all: &mut BTreeMap<Name, T>, name: Name, value: Option<T>) {
    match value {
        Some(value) => drop(all.insert(name, value)),
        None => drop(all.remove(&name)),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tumen_core::ids::{Boot, Epoch, NodeBoot, NodeName, PartitionId};
    use tumen_core::names::{ActorAddress, Owner, directory_of};

    use super::super::table::NameTable;
    use super::*;

    fn directory() -> PartitionId {
        directory_of(&Name::new("a").unwrap())
    }

    fn claim(number: u64, len: usize) -> Claim {
        let holder =
            ActorAddress { node: NodeBoot::new(NodeName::new("n").unwrap(), Boot(1)), actor: number };
        let value = Bytes::from(vec![b'v'; len]);
        Claim {
            number: FencingToken(number),
            value,
            owner: Owner::Actor(holder),
            since: tumen_core::UnixMillis(0),
        }
    }

    fn meta(number: u64, len: usize) -> Meta {
        Meta { number: FencingToken(number), value: Bytes::from(vec![b'm'; len]) }
    }

    fn name(at: usize) -> Name {
        Name::new(format!("name/{at:05}")).unwrap()
    }

    /// Creates a table with this many names of one directory, with long values, and this many metadata entries.
    fn table(names: usize, keys: usize) -> NameTable {
        let table = NameTable::default();
        table.keep_steps();
        let claims = (0..names).map(|at| (name(at), claim(at as u64, 16 << 10)));
        let entries = (0..keys).map(|at| (name(at), meta(at as u64, 16 << 10)));
        let contents = Directory::from_parts(claims, entries, FencingToken(names as u64));
        table.replace_directory(directory(), LogPosition::new(Epoch(1), 1), &contents);
        table
    }

    fn write(table: &NameTable, claims: Vec<(Name, Option<Claim>)>, meta: Vec<(Name, Option<Meta>)>) {
        let previous = table.position(directory());
        let position = LogPosition::new(previous.epoch, previous.sequence + 1);
        let last = FencingToken(1_000_000 + position.sequence);
        let step = Step { position, changes: Vec::new(), claims, meta, events: Vec::new() };
        assert!(table.apply_step(directory(), previous, last, step));
    }

    fn next(table: &NameTable, previous: Option<PartialDirectory>) -> Option<AssemblyResult> {
        let part = table.part(directory(), previous.as_ref().map(PartialDirectory::progress));
        PartialDirectory::add_part(previous, EncodedPart::of(part))
    }

    fn contents(table: &NameTable) -> (Directory, LogPosition) {
        table.follow(directory(), Box::new(|_| std::ops::ControlFlow::Break(()))).unwrap()
    }

    #[test]
    fn a_long_directory_is_sent_in_many_parts_and_assembled_completely() {
        let table = table(300, 60);
        let mut previous = None;
        let mut parts = 0;
        let (got, at) = loop {
            parts += 1;
            match next(&table, previous.take()).unwrap() {
                AssemblyResult::Incomplete(more) => previous = Some(more),
                AssemblyResult::Complete(got, at) => break (got, at),
            }
        };
        assert_eq!((got, at), contents(&table));
        assert!(parts > 14, "{parts}");
    }

    #[test]
    fn writes_and_removals_during_a_download_are_applied() {
        let table = table(300, 40);
        let mut previous = None;
        let mut round = 0_usize;
        let (got, at) = loop {
            match next(&table, previous.take()).unwrap() {
                AssemblyResult::Incomplete(more) => previous = Some(more),
                AssemblyResult::Complete(got, at) => break (got, at),
            }
            round += 1;
            let far = (round * 37) % 300;
            let fresh = Name::new(format!("name/{far:05}/{round}")).unwrap();
            write(&table, vec![(name(far), None), (fresh, Some(claim(7_000 + round as u64, 3)))], vec![]);
            write(
                &table,
                vec![(name(round), Some(claim(9_000, 3)))],
                vec![(name(round), None), (name(200 + round), Some(meta(9, 9)))],
            );
        };
        assert_eq!((got, at), contents(&table));
        assert!(round > 10, "{round}");
    }

    #[test]
    fn steps_that_do_not_fit_precede_the_next_part_and_missing_steps_restart_the_download() {
        let table = table(100, 0);
        let Some(AssemblyResult::Incomplete(first)) = next(&table, None) else { panic!("it is long") };
        for round in 0..100 {
            write(&table, vec![(name(round), Some(claim(9_000, 16 << 10)))], vec![]);
        }
        let mark = first.progress().mark.clone();
        let Some(AssemblyResult::Incomplete(second)) = next(&table, Some(first)) else {
            panic!("it is long")
        };
        assert_eq!(second.progress().mark, &mark, "steps alone");
        for round in 0..600 {
            write(&table, vec![(name(round % 100), Some(claim(9_000, 1)))], vec![]);
        }
        let part = table.part(directory(), Some(second.progress()));
        assert!(part.after.is_none() && part.steps.is_empty(), "it begins anew");
        let Some(AssemblyResult::Complete(got, at)) =
            PartialDirectory::add_part(Some(second), EncodedPart::of(part))
        else {
            panic!("it is short by now")
        };
        assert_eq!((got, at), contents(&table));
    }

    #[test]
    fn a_part_that_does_not_continue_the_previous_ones_is_rejected() {
        let table = table(100, 0);
        let Some(AssemblyResult::Incomplete(first)) = next(&table, None) else { panic!("it is long") };
        let part = table.part(directory(), Some(first.progress()));
        assert!(PartialDirectory::add_part(None, EncodedPart::of(part)).is_none());
    }
}
