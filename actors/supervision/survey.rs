//! Builds a node's supervision tree. It sends no message, so an actor that hangs does not delay it.
//!
//! ```text
//!  instances and problems ─ by kind ─▶ ranked, without copying any text ─ the first few ─▶ entries
//! ```

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ractor::ActorCell;
use tokio::time::Instant;
use tumen_core::SortedMap;
use tumen_core::sorting::SharedSort;
use tumen_core::supervision::{ActorName, Finding, Role, Trouble, shortened};

use super::actor_tracker::ActorTracker;
use super::history::History;
use super::observed::RuntimeActor;
use super::part::Part;
use super::supervised_instance::{Handling, Instance};
use super::tree::{TreeEntry, TreeQuery, TreeRole};

/// Number of entries below one entry, unless the query sets another.
pub const DEFAULT_LIMIT: usize = 5;
/// Number of entries in the groups of one tree, so that it fits into a reply between nodes.
pub const ENTRIES_MAX: usize = 5000;
/// Levels of linked actors. JSON parsers commonly accept 128 levels.
const LINKED_DEPTH_MAX: usize = 16;

struct Survey<'a> {
    actor_tracker: &'a ActorTracker,
    history: History,
    /// By the address of their parent.
    parts: SortedMap<*const Instance, Vec<&'a Instance>>,
    limit: usize,
    entries_left: Cell<usize>,
    now: Instant,
}

/// An actor that may be listed.
struct Candidate<'a> {
    actor: &'a ActorName,
    instance: Option<&'a Instance>,
    finding: Option<&'a Finding<'a>>,
    handling: Option<Handling>,
    rank: Rank,
}

/// The highest rank is listed first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_unhealthy: bool,
    /// Whole seconds, so that short handlers don't shuffle the list.
    busy_seconds: u64,
    has_failed: bool,
    mailbox: Option<u64>,
}

impl ActorTracker {
    /// Returns the node's tree. It also lists the actors of `troubles` that do not run. This visits every actor, so call it on
    /// a thread that may block. `owned` has the children whose owner the query names.
    pub fn tree(&self, query: &TreeQuery, owned: &BTreeSet<String>, problems: &[Finding<'_>]) -> TreeEntry {
        let instances = self.instances(|_| true);
        let history = self.0.history.lock().clone();
        let mut survey = Survey {
            actor_tracker: self,
            history,
            parts: SortedMap::new(),
            limit: query.limit.unwrap_or(DEFAULT_LIMIT),
            entries_left: Cell::new(ENTRIES_MAX),
            now: Instant::now(),
        };

        // If an actor has several problems, the first one is shown.
        let mut problems: SortedMap<_, _> = problems.iter().rev().map(|it| (it.actor, it)).collect();
        let mut kinds: SortedMap<(Role, &str), Vec<Candidate<'_>>> = SortedMap::new();
        for instance in instances.iter().map(Arc::as_ref) {
            let actor = &instance.actor;
            if let Some(link) = &instance.link {
                survey.parts.entry(Arc::as_ptr(&link.parent)).or_default().push(instance);
            } else if is_wanted(query, actor, owned) {
                let candidate = survey.candidate(actor, Some(instance), problems.remove(actor));
                kinds.entry((actor.role, actor.kind.as_str())).or_default().push(candidate);
            }
        }

        for (actor, finding) in problems.into_iter().filter(|(actor, _)| is_wanted(query, actor, owned)) {
            kinds.entry((actor.role, actor.kind.as_str())).or_default().push(survey.candidate(
                actor,
                None,
                Some(finding),
            ));
        }

        let mut kinds: Vec<_> = kinds.into_values().collect();
        kinds.shared_sort_by_cached_key(|kind| {
            (!kind.iter().any(|it| it.rank.is_unhealthy), kind[0].actor.is_built_in())
        });

        let mut root = TreeEntry::new(TreeRole::Runtime, "", "NodeSupervisor");
        root.below = self.0.runtime_actors.lock().iter().map(RuntimeActor::entry).collect();
        for kind in kinds {
            let supervisor = supervisor_of(kind[0].actor.role);
            let group = survey.group(kind);
            root.troubled += group.troubled;
            match root.below.iter_mut().find(|it| Some(it.name.as_str()) == supervisor) {
                Some(supervisor) => {
                    supervisor.troubled += group.troubled;
                    supervisor.below.push(group);
                }
                None => root.below.push(group),
            }
        }
        root
    }
}

impl Survey<'_> {
    fn candidate<'a>(
        &self,
        actor: &'a ActorName,
        instance: Option<&'a Instance>,
        finding: Option<&'a Finding<'a>>,
    ) -> Candidate<'a> {
        let handling = instance.and_then(|it| it.handling(self.now));
        let rank = Rank {
            is_unhealthy: finding.is_some() || handling.as_ref().is_some_and(|it| it.is_stuck),
            busy_seconds: handling.as_ref().map_or(0, |it| it.age.as_secs()),
            has_failed: self.history.get(actor).is_some(),
            mailbox: instance.and_then(Instance::mailbox_len).map(|len| len as u64),
        };
        Candidate { actor, instance, finding, handling, rank }
    }

    fn group(&self, mut actors: Vec<Candidate<'_>>) -> TreeEntry {
        let first = actors[0].actor;
        let mut group = TreeEntry::new(TreeRole::Actor(first.role), &first.kind, "");
        group.actors = Some(actors.len() as u64);
        group.mailbox = actors.iter().filter_map(|it| it.rank.mailbox).reduce(u64::saturating_add);
        group.troubled = actors.iter().filter(|it| it.rank.is_unhealthy).count() as u64;
        if self.limit < actors.len() {
            actors.select_nth_unstable_by_key(self.limit, Candidate::order);
        }
        let listed = self.limit.min(actors.len());
        actors[..listed].shared_sort_by_key(Candidate::order);
        self.list_below(&mut group, &actors, |it| self.actor(it));
        group
    }

    fn actor(&self, candidate: &Candidate<'_>) -> TreeEntry {
        let Candidate { actor, instance, finding, handling, rank } = candidate;
        let past = self.history.get(actor).cloned().unwrap_or_default();
        let mut entry = TreeEntry {
            mailbox: rank.mailbox,
            handling: handling.as_ref().map(|it| it.describe(self.actor_tracker)),
            handling_ms: handling.as_ref().map(|it| millis(it.age)),
            restarts: past.restarts,
            last_error: past.last_error,
            trouble: finding.map(|it| it.trouble).or(rank.is_unhealthy.then_some(Trouble::Stuck)),
            troubled: rank.is_unhealthy.into(),
            ..TreeEntry::new(TreeRole::Actor(actor.role), &actor.kind, &actor.name)
        };

        match finding {
            // Only the watchdog knows for how long a poll has run.
            Some(Finding { trouble: Trouble::Blocking | Trouble::Stuck, detail, age, .. }) => {
                entry.handling = Some((*detail).to_owned());
                entry.handling_ms = entry.handling_ms.max(Some(millis(*age)));
            }
            Some(finding) => entry.last_error = Some(finding.detail.to_owned()),
            None => {}
        }

        if let Some(parts) = instance.and_then(|it| self.parts.get(&std::ptr::from_ref(it))) {
            self.list_below(&mut entry, parts, |it| self.part(it));
        }
        entry
    }

    fn part(&self, instance: &Instance) -> TreeEntry {
        let handling = instance.handling(self.now);
        let handling_ms = handling.as_ref().map(|it| millis(it.age));
        match &instance.link.as_ref().expect("a part has a link").part {
            Part::Linked(actor) => TreeEntry {
                name: shortened(&actor.name),
                handling: handling.as_ref().map(|it| it.describe(self.actor_tracker)),
                handling_ms,
                trouble: handling.filter(|it| it.is_stuck).map(|_| Trouble::Stuck),
                ..self.linked(&actor.cell, 1)
            },
            Part::Task { name, entity } => TreeEntry {
                owner: entity.as_deref().map(shortened),
                handling_ms,
                ..TreeEntry::new(TreeRole::Task, "", &shortened(name))
            },
        }
    }

    fn linked(&self, cell: &ActorCell, depth: usize) -> TreeEntry {
        let name = cell.get_name().unwrap_or_else(|| format!("#{}", cell.get_id().pid()));
        let mut entry = TreeEntry::new(TreeRole::Linked, "", &shortened(&name));
        let mut below = cell.get_children();
        entry.omitted = below.len() as u64;
        if depth < LINKED_DEPTH_MAX {
            below.shared_sort_by_key(|it| it.get_id().pid());
            self.list_below(&mut entry, &below, |it| self.linked(it, depth + 1));
        }
        entry
    }

    /// Lists as many as the limits allow.
    fn list_below<T>(&self, parent: &mut TreeEntry, all: &[T], entry_of: impl Fn(&T) -> TreeEntry) {
        let listed = all.len().min(self.limit).min(self.entries_left.get());
        self.entries_left.set(self.entries_left.get() - listed);
        parent.omitted = (all.len() - listed) as u64;
        parent.below = all[..listed].iter().map(entry_of).collect();
    }
}

impl<'a> Candidate<'a> {
    /// Shorter names come first, so that `partition-9` precedes `partition-10`.
    fn order(&self) -> (Reverse<Rank>, usize, &'a str) {
        (Reverse(self.rank), self.actor.name.len(), self.actor.name.as_str())
    }
}

fn is_wanted(query: &TreeQuery, actor: &ActorName, owned: &BTreeSet<String>) -> bool {
    let has_name = |text: &str| actor.name.contains(text) || owned.contains(&actor.name);
    query.kind.as_ref().is_none_or(|kind| *kind == actor.kind) && query.name.as_deref().is_none_or(has_name)
}

const fn supervisor_of(role: Role) -> Option<&'static str> {
    match role {
        Role::Worker | Role::Entity => Some("PartitionManager"),
        Role::Child | Role::Singleton => Some("DistributedSupervisor"),
        Role::Hosted => Some("Registry"),
        _ => None,
    }
}

const fn millis(duration: Duration) -> u64 {
    duration.as_millis() as u64
}
