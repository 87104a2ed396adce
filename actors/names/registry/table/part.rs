//! Sends a directory in parts to a node without a replica of it: first the names in order, then the metadata.
//!
//! ```text
//!  have p, up to m ─▶ steps p..q ─┬─ all of them fit ─▶ and the entries after m at q, up to n ─▶ have q, up to n
//!                                 ├─ not all ────────▶ have q, up to m
//!                                 └─ no longer kept ─▶ starts again
//! ```
//!
//! So the received parts always match one position of the directory, up to the mark. Writes don't have to wait.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tumen_core::ids::PartitionId;
use tumen_core::names::registry::directory::DirectoryEvent;
use tumen_core::names::{Child, Claim, FencingToken, Meta, Name, Reason};
use tumen_core::partitions::identity::LogPosition;

use super::{NameEntry, NameTable, ShardState, Step, Steps};

/// Approximate limit in bytes for the steps in one response, and for its entries.
const PART_LEN: usize = 384 << 10;
/// A longer step is not sent. The receiver gets the directory from the start, in parts.
const STEP_LEN_MAX: usize = 4 << 20;
/// Approximate size of a claim or an event without its variable parts.
const OVERHEAD: usize = 160;

/// The end of a part: everything up to this name, or all names and the metadata up to this key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Mark {
    /// Everything up to this name.
    Name(Name),
    /// All names, and the metadata up to this key. `None`: no metadata.
    Meta(Option<Name>),
}

/// How much of a directory a node has received.
#[derive(Clone, Copy, Debug)]
pub struct DirectoryProgress<'a> {
    /// Position of the directory that its parts match.
    pub have: LogPosition,
    /// End of the last part.
    pub mark: &'a Mark,
}

/// Names, metadata, and the end of the part.
type NextEntries = (Vec<(Name, Claim)>, Vec<(Name, Meta)>, Option<Mark>);

/// One part of a directory.
#[derive(Debug)]
pub struct Part {
    /// End of the part before. `None`: this is the first part, and earlier ones must be discarded.
    pub after: Option<Mark>,
    /// Steps of the whole directory since the position of the part before.
    pub steps: Steps,
    /// Position of the directory to which this part belongs.
    pub position: LogPosition,
    /// Highest claim number at that position.
    pub last: FencingToken,
    /// Names after `after`, in order.
    pub claims: Vec<(Name, Claim)>,
    /// Metadata after `after`, in order.
    pub meta: Vec<(Name, Meta)>,
    /// End of this part. `None`: it is the last one.
    pub upto: Option<Mark>,
}

impl NameTable {
    /// Returns the steps after a known position. `None`: they are no longer kept, or too long.
    pub fn steps_after(&self, directory: PartitionId, have: LogPosition) -> Option<Steps> {
        self.read(directory, |shard| shard.steps_after(have).map(|(steps, _)| steps))?
    }

    /// Returns the next part of a directory after a known position and mark, or the first part.
    pub fn part(&self, directory: PartitionId, known: Option<DirectoryProgress<'_>>) -> Part {
        let empty = ShardState::default();
        let Some(shard) = self.shard(directory) else { return empty.part(None) };
        shard.inner.read().part(known)
    }
}

impl ShardState {
    /// Returns as many steps after a position as fit, and whether these are all. Returns `None` if the steps are no
    /// longer kept, or one is too long.
    fn steps_after(&self, have: LogPosition) -> Option<(Steps, bool)> {
        if have == self.position {
            return Some((Steps::new(), true));
        }
        let from = self.recent_steps.iter().position(|(previous, ..)| *previous == have)?;
        let mut steps = Steps::new();
        let mut len = 0;
        for (_, last, step) in self.recent_steps.iter().skip(from) {
            len += len_of_step(step);
            if len > PART_LEN {
                if len > STEP_LEN_MAX && steps.is_empty() {
                    return None;
                }
                if !steps.is_empty() {
                    return Some((steps, false));
                }
            }
            steps.push((*last, Arc::clone(step)));
        }
        Some((steps, true))
    }

    fn part(&self, known: Option<DirectoryProgress<'_>>) -> Part {
        let since =
            known.and_then(|DirectoryProgress { have, mark }| Some((self.steps_after(have)?, mark.clone())));
        let (steps, mark) = match since {
            Some(((steps, true), mark)) => (steps, Some(mark)),
            Some(((steps, false), mark)) => {
                let (last, newest) =
                    steps.last().map_or((self.last, self.position), |(last, step)| (*last, step.position));
                let after = Some(mark.clone());
                let upto = Some(mark);
                return Part {
                    after,
                    steps,
                    position: newest,
                    last,
                    claims: Vec::new(),
                    meta: Vec::new(),
                    upto,
                };
            }
            None => (Steps::new(), None),
        };
        let (claims, meta, upto) = self.entries_after(mark.as_ref());
        Part { after: mark, steps, position: self.position, last: self.last, claims, meta, upto }
    }

    /// Returns the entries after a mark, as many as fit, and the new mark.
    fn entries_after(&self, mark: Option<&Mark>) -> NextEntries {
        let from = match mark {
            None => None,
            Some(Mark::Name(name)) => Some(name),
            Some(Mark::Meta(key)) => {
                let (meta, upto) = self.meta_after(key.as_ref(), PART_LEN);
                return (Vec::new(), meta, upto);
            }
        };
        let (claims, len, all) = self.claims_after(from);
        if !all {
            let upto = claims.last().map(|(name, _)| Mark::Name(name.clone()));
            return (claims, Vec::new(), upto);
        }
        let (meta, upto) = self.meta_after(None, PART_LEN.saturating_sub(len));
        (claims, meta, upto)
    }

    /// Returns the first names after `from`, their length, and whether these are all. The table's map isn't sorted, so
    /// this visits all names.
    fn claims_after(&self, from: Option<&Name>) -> (Vec<(Name, Claim)>, usize, bool) {
        let mut first: BTreeMap<&Name, (usize, &NameEntry)> = BTreeMap::new();
        let mut len = 0;
        let mut all = true;
        for (name, entry) in self.entries.iter().filter(|(name, _)| from.is_none_or(|from| *name > from)) {
            if !all && first.last_key_value().is_some_and(|(last, _)| *last < name) {
                continue;
            }
            let own = len_of(name, entry.value(), entry.child());
            first.insert(name, (own, entry));
            len += own;
            while len > PART_LEN && first.len() > 1 {
                let Some((_, (left, _))) = first.pop_last() else { break };
                len -= left;
                all = false;
            }
        }
        let claims = first.into_iter().map(|(name, (_, entry))| (name.clone(), entry.claim()));
        (claims.collect(), len, all)
    }

    fn meta_after(&self, key: Option<&Name>, len_max: usize) -> (Vec<(Name, Meta)>, Option<Mark>) {
        use std::ops::Bound::{Excluded, Unbounded};
        let mut entries = Vec::new();
        let mut len = 0;
        let from = key.map_or(Unbounded, Excluded);
        for (next, meta) in self.meta.range::<Name, _>((from, Unbounded)) {
            len += OVERHEAD + next.as_bytes().len() + meta.value.len();
            if len > len_max {
                let upto: Option<&Name> = entries.last().map(|(last, _): &(Name, Meta)| last).or(key);
                let upto = Mark::Meta(upto.cloned());
                return (entries, Some(upto));
            }
            entries.push((next.clone(), meta.clone()));
        }
        (entries, None)
    }
}

fn len_of(name: &Name, value: &[u8], child: Option<&Child>) -> usize {
    let child = child.map_or(0, |child| OVERHEAD + child.spec.args.len() + child.handover_state.len());
    OVERHEAD + name.as_bytes().len() + value.len() + child
}

fn len_of_step(step: &Step) -> usize {
    let claims = step.claims.iter().map(|(name, claim)| {
        let value: &[u8] = claim.as_ref().map_or(&[], |claim| &claim.value);
        len_of(name, value, claim.as_ref().and_then(Claim::child))
    });
    let meta = step.meta.iter().map(|(key, meta)| {
        OVERHEAD + key.as_bytes().len() + meta.as_ref().map_or(0, |meta| meta.value.len())
    });
    let events = step.events.iter().map(|event| match event {
        DirectoryEvent::Registered { name, .. } | DirectoryEvent::Updated { name, .. } => {
            OVERHEAD + name.as_bytes().len()
        }
        DirectoryEvent::Unregistered { name, reason, .. } => {
            let cause = match reason {
                Reason::Crashed(cause) | Reason::StartFailed(cause) | Reason::GivenUp(cause) => cause.len(),
                Reason::Conflict(_) => OVERHEAD,
                Reason::Normal | Reason::Ignored | Reason::NodeDown | Reason::Moved | Reason::Dropped => 0,
            };
            OVERHEAD + name.as_bytes().len() + cause
        }
    });
    OVERHEAD + claims.chain(meta).chain(events).sum::<usize>()
}
