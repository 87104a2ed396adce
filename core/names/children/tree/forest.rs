//! All trees as one node knows them, and the commands that they need.
//!
//! The commands follow from the records alone, so any node can continue the work of a node that has crashed.

mod notes;

use std::collections::{BTreeMap, BTreeSet};

pub use self::notes::NoteEntry;
use self::notes::Notes;
use super::{Action, Phase, Record, TreeCommand};
use crate::ids::{Kind, PartitionId};
use crate::names::children::ending::{Cause, Note, Register};
use crate::names::children::shards;
use crate::names::{Child, ChildStatus, FencingToken, Name, directory_of};
use crate::{SortedMap, UnixMillis};

/// Maximum number of commands in one plan. The next plan has the following ones.
const ORDERS_MAX: usize = 1024;

/// Stage of a child's claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimStage {
    /// It has no instance.
    Waiting,
    /// An instance starts.
    Starting,
    /// An instance runs.
    Running,
    /// An instance stops, and another may follow.
    Stopping,
    /// The last instance stops.
    Ending,
    /// There is no claim.
    Gone,
}

impl ClaimStage {
    /// The stage of the child under a name, if there is one.
    pub fn of(child: Option<&Child>) -> Self {
        child.map_or(Self::Gone, |child| match child.status {
            ChildStatus::Waiting => Self::Waiting,
            ChildStatus::Starting { .. } => Self::Starting,
            ChildStatus::Running { .. } => Self::Running,
            ChildStatus::Stopping { moves: true, .. } => Self::Stopping,
            ChildStatus::Stopping { moves: false, .. } => Self::Ending,
        })
    }
}

/// One child of a tree.
#[derive(Clone, Debug)]
pub struct ForestEntry {
    /// Its record.
    pub record: Record,
    /// Version of that record.
    pub version: FencingToken,
    /// Stage of its claim.
    pub stage: ClaimStage,
}

impl ForestEntry {
    /// Returns a command that applies only while the record is unchanged.
    pub fn order(&self, action: Action) -> TreeCommand {
        TreeCommand { name: self.record.name.clone(), version: self.version, action }
    }

    fn exists(&self) -> bool {
        self.stage != ClaimStage::Gone && !self.record.phase.has_ended()
    }

    fn family(&self) -> Option<FamilyId> {
        self.record.link.as_ref().map(|link| FamilyId { owner: link.owner.clone(), id: link.owner_id })
    }
}

/// Commands for the children of one parent.
#[derive(Debug, Default)]
pub struct Plan {
    /// The parent, if the commands depend on its absence or bind children to it.
    pub missing_owner: Option<Name>,
    /// True if the children come from a backup, and any child with the parent's name is to adopt them.
    pub is_restored: bool,
    /// The commands are right only if this node is not behind in these directories.
    pub reads: BTreeSet<PartitionId>,
    /// The orders.
    pub orders: Vec<TreeCommand>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct FamilyId {
    owner: Name,
    id: Option<u64>,
}

/// The children of one parent.
#[derive(Debug, Default)]
struct Family {
    members: SortedMap<PartitionId, BTreeSet<Name>>,
    /// Members in the phase `Failed`, `Held` or `Escalated`, whose restart or escalation is still in progress.
    unsettled: BTreeSet<Name>,
}

/// The records of all directories, indexed by owner.
#[derive(Debug, Default)]
pub struct Forest {
    entries: SortedMap<Name, ForestEntry>,
    families: BTreeMap<FamilyId, Family>,
    /// Families without their owner, or with unsettled members.
    unsettled: BTreeSet<FamilyId>,
    /// Records whose claims were released without them, as a primary of an older version does.
    strays: BTreeSet<Name>,
    notes: Notes,
    /// Suspended children without a state, and without children below them.
    needless: BTreeSet<Name>,
}

impl Forest {
    /// Adds or replaces a child.
    pub fn insert(&mut self, entry: ForestEntry) {
        let name = entry.record.name.clone();
        self.remove(&name);
        let phase = &entry.record.phase;
        if entry.stage == ClaimStage::Gone && !phase.has_ended() {
            self.strays.insert(name.clone());
        }
        let id = entry.family();
        if let Some(id) = &id {
            let family = self.families.entry(id.clone()).or_default();
            family.members.entry(directory_of(&name)).or_default().insert(name.clone());
            if phase.delays_start() || matches!(phase, Phase::Escalated(_)) {
                family.unsettled.insert(name.clone());
            }
        }
        self.entries.insert(name.clone(), entry);
        self.review(&name, id);
    }

    /// Removes a child.
    pub fn remove(&mut self, name: &Name) -> Option<ForestEntry> {
        let entry = self.entries.remove(name)?;
        self.strays.remove(name);
        let id = entry.family();
        if let Some(id) = &id
            && let Some(family) = self.families.get_mut(id)
        {
            family.unsettled.remove(name);
            family.members.entry(directory_of(name)).or_default().remove(name);
            family.members.retain(|_, names| !names.is_empty());
            if family.members.is_empty() {
                self.families.remove(id);
            }
        }
        self.review(name, id);
        Some(entry)
    }

    /// Adds or replaces a note.
    pub fn insert_note(&mut self, register: Register, entry: NoteEntry) {
        let name = entry.note.child.clone();
        let owner = entry.note.owner.clone();
        self.remove_note(register, &name);
        self.notes.insert(register, entry);
        owner.iter().chain([&name]).for_each(|name| self.review_note(name));
    }

    /// Removes a note.
    pub fn remove_note(&mut self, register: Register, name: &Name) {
        let owner = self.notes.remove(register, name);
        owner.iter().chain([name]).for_each(|name| self.review_note(name));
    }

    /// Follows a change of the claim under a name.
    pub fn set_stage(&mut self, name: &Name, stage: ClaimStage) {
        self.notes.set_stage(name, stage);
        self.review_note(name);
        match self.entries.get_mut(name) {
            Some(entry) if entry.stage != ClaimStage::Gone && stage != ClaimStage::Gone => {
                entry.stage = stage;
            }
            Some(entry) => {
                let entry = ForestEntry { stage, ..entry.clone() };
                self.insert(entry);
            }
            None => {}
        }
    }

    /// Updates [`Self::unsettled`] for the families below a child, and for its own.
    fn review(&mut self, name: &Name, own: Option<FamilyId>) {
        own.iter().map(|id| &id.owner).chain([name]).for_each(|name| self.review_note(name));

        let ids: Vec<FamilyId> = self.families_of(name).map(|(id, _)| id.clone()).chain(own).collect();
        for id in ids {
            let family = self.families.get(&id);
            if family.is_some_and(|family| !family.unsettled.is_empty() || self.owner(&id).is_none()) {
                self.unsettled.insert(id);
            } else {
                self.unsettled.remove(&id);
            }
        }
    }

    fn review_note(&mut self, name: &Name) {
        let is_needless =
            self.notes.suspended(name).is_some_and(|it| it.stage == ClaimStage::Gone && !it.note.has_state)
                && !self.entries.contains_key(name)
                && self.families_of(name).next().is_none()
                && self.notes.suspended_below(name).next().is_none();
        if is_needless {
            self.needless.insert(name.clone());
        } else {
            self.needless.remove(name);
        }
    }

    /// Returns whether the exit of a parent with this name has not reached all its children yet.
    pub fn is_clearing(&self, owner: &Name) -> bool {
        self.notes.ended().contains_key(owner)
    }

    /// Returns the parents whose exits have not reached all their children yet.
    pub fn clearing(&self) -> Vec<Name> {
        self.notes.ended().keys().cloned().collect()
    }

    /// Returns whether a child is suspended, or is about to be.
    pub fn is_suspended(&self, name: &Name) -> bool {
        self.notes.suspended(name).is_some()
    }

    /// Returns the commands that delete the kept states of one kind, with those below them. With `ended_by`, a child
    /// must be known to have exited by then. A state that waits for its set of shards or for a rename stays.
    pub fn plan_deletion(
        &self,
        kind: &Kind,
        ended_by: Option<UnixMillis>,
        is_paused: impl Fn(&Name) -> bool,
    ) -> Vec<TreeCommand> {
        let is_old = |note: &Note| ended_by.is_none_or(|by| note.ended_at.is_some_and(|at| at <= by));
        let is_awaited = |entry: &NoteEntry| {
            let above =
                std::iter::successors(Some(entry), |it| self.notes.suspended(it.note.owner.as_ref()?));
            above.take(super::DEPTH_MAX as usize + 1).any(|it| {
                it.note.cause == Cause::Renamed
                    || shards::parse(&it.note.child).is_some()
                    || is_paused(&it.note.child)
            })
        };

        let ended = self.notes.all_suspended().filter(|it| it.stage == ClaimStage::Gone);
        let due =
            ended.filter(|it| it.note.kind.as_ref() == Some(kind) && is_old(&it.note) && !is_awaited(it));
        due.map(|entry| entry.order(Action::Stop(Cause::Terminated))).collect()
    }

    /// Returns all names below a parent, also the suspended ones. Those that have a child come with its id.
    pub fn all_below(&self, owner: &Name) -> SortedMap<Name, Option<u64>> {
        let mut found = SortedMap::new();
        let mut next = vec![owner];
        while let Some(owner) = next.pop() {
            let members = self.families_of(owner).flat_map(|(_, family)| family.members.values().flatten());
            for name in members.chain(self.notes.suspended_below(owner).map(|it| &it.note.child)) {
                if found.insert(name.clone(), self.get(name).map(|it| it.record.id)).is_none() {
                    next.push(name);
                }
            }
        }
        found
    }

    /// Returns the child with this name, if it is in a tree.
    pub fn get(&self, name: &Name) -> Option<&ForestEntry> {
        self.entries.get(name).filter(|entry| entry.exists())
    }

    /// Returns the children of an owner, sorted.
    pub fn children_of(&self, owner: &Name) -> Vec<&ForestEntry> {
        let families = self.families_of(owner).filter(|(id, _)| !self.has_lost_owner(id));
        let names = families.flat_map(|(_, family)| family.members.values().flatten());
        let mut children: Vec<&ForestEntry> = names.filter_map(|name| self.get(name)).collect();
        children.sort_by(|one, other| one.record.name.cmp(&other.record.name));
        children
    }

    /// Returns the children that are parents of others, in order.
    pub fn owners(&self) -> Vec<Name> {
        let mut owners: Vec<Name> = self.families.keys().map(|id| id.owner.clone()).collect();
        owners.dedup();
        owners
    }

    /// Returns whether a child is about to stop, because one of its ancestors has exited.
    pub fn is_orphan(&self, name: &Name) -> bool {
        let family_of = |name: &Name| self.get(name)?.family();
        let above = std::iter::successors(family_of(name), |id| family_of(&id.owner));
        above.take(super::DEPTH_MAX as usize).any(|id| self.has_lost_owner(&id))
    }

    /// True if no tree needs a command.
    pub fn is_settled(&self) -> bool {
        self.unsettled.is_empty()
            && self.strays.is_empty()
            && self.needless.is_empty()
            && self.notes.ended().is_empty()
    }

    /// Returns the commands that the primary of the directories `led` is to send.
    pub fn plan(&self, led: &BTreeSet<PartitionId>) -> Vec<Plan> {
        let is_led = |name: &&Name| led.contains(&directory_of(name));
        let strays = self.strays.iter().filter(is_led).take(ORDERS_MAX);
        let orders = strays.map(|name| self.entries[name].order(Action::Stop(Cause::Suspended))).collect();
        let mut plans = vec![Plan { orders, ..Plan::default() }];

        for id in &self.unsettled {
            plans.push(match self.owner(id) {
                Some(owner) => self.plan_restarts(owner, &self.families[id], led),
                None if id.id.is_some() && self.is_clearing(&id.owner) => continue,
                None => self.plan_without_owner(id, led),
            });
        }
        plans.extend(self.notes.ended().values().map(|owner| self.plan_after_end(owner, led)));
        for name in self.needless.iter().filter(is_led).take(ORDERS_MAX) {
            let orders = self.notes.suspended(name).map(|it| it.order(Action::Forget)).into_iter().collect();
            plans.push(Plan { missing_owner: Some(name.clone()), orders, ..Plan::default() });
        }

        plans.retain(|plan| !plan.orders.is_empty());
        plans
    }

    /// Passes the cause of a parent's exit to its children, and then forgets it.
    fn plan_after_end(&self, owner: &NoteEntry, led: &BTreeSet<PartitionId>) -> Plan {
        let name = &owner.note.child;
        let cause = owner.note.cause;
        let families = self.families_of(name).filter(|(id, _)| self.has_lost_owner(id));
        let orphans = (families.flat_map(|(_, family)| family.members.values().flatten()))
            .map(|name| &self.entries[name])
            .filter(|entry| entry.stage != ClaimStage::Ending)
            .map(|entry| entry.order(Action::Stop(cause)));
        let suspended = (self.notes.suspended_below(name))
            .filter(|entry| !entry.note.outlasts(cause))
            .map(|entry| entry.order(Action::Stop(cause)));

        let mut stops = orphans.chain(suspended).peekable();
        let forget = stops.peek().is_none().then(|| owner.order(Action::Forget));
        let own = stops.chain(forget).filter(|order| led.contains(&directory_of(&order.name)));
        Plan { reads: [directory_of(name)].into(), orders: own.take(ORDERS_MAX).collect(), ..Plan::default() }
    }

    fn plan_without_owner(&self, id: &FamilyId, led: &BTreeSet<PartitionId>) -> Plan {
        let is_restored = id.id.is_none();
        let action = match self.get(&id.owner) {
            Some(adopter) if is_restored => Action::Bind(Some(adopter.record.id)),
            _ => Action::Stop(Cause::Suspended),
        };
        let members =
            self.members_in(&self.families[id], led).filter(|entry| entry.stage != ClaimStage::Ending);
        Plan {
            missing_owner: Some(id.owner.clone()),
            is_restored,
            reads: [directory_of(&id.owner)].into(),
            orders: members.take(ORDERS_MAX).map(|entry| entry.order(action.clone())).collect(),
        }
    }

    fn plan_restarts(&self, owner: &ForestEntry, family: &Family, led: &BTreeSet<PartitionId>) -> Plan {
        let reads: BTreeSet<PartitionId> = family.members.keys().copied().collect();
        let unsettled = || family.unsettled.iter().map(|name| &self.entries[name]);
        let own = || unsettled().filter(|entry| led.contains(&directory_of(&entry.record.name)));
        let escalated = own().find_map(|entry| match &entry.record.phase {
            Phase::Escalated(reason) if owner.stage == ClaimStage::Running => {
                let keeps =
                    self.notes.suspended(&entry.record.name).is_some_and(|it| it.note.outlasts_escalation);
                Some(if keeps {
                    Action::FailKeepingState(reason.clone())
                } else {
                    Action::Fail(reason.clone())
                })
            }
            _ => None,
        });

        let orders = if let Some(failure) = escalated {
            vec![owner.order(failure)]
        } else if unsettled().any(|entry| entry.record.phase == Phase::Failed) {
            let takes_part = |entry: &&ForestEntry| entry.exists() && entry.record.rules().all_for_one;
            let has_ended =
                |entry: &ForestEntry| entry.stage == ClaimStage::Waiting && entry.record.phase.delays_start();
            let all_have_ended = self.members_in(family, &reads).filter(takes_part).all(has_ended);
            let needs_hold = |entry: &&ForestEntry| match (&entry.record.phase, entry.stage) {
                (_, ClaimStage::Starting | ClaimStage::Running)
                | (Phase::Active, ClaimStage::Waiting | ClaimStage::Stopping) => true,
                (Phase::Failed, _) => all_have_ended,
                _ => false,
            };
            let siblings = self.members_in(family, led).filter(takes_part).filter(needs_hold);
            siblings.take(ORDERS_MAX).map(|entry| entry.order(Action::Hold)).collect()
        } else {
            let held = own()
                .filter(|entry| entry.record.phase.delays_start() && entry.stage != ClaimStage::Stopping);
            held.take(ORDERS_MAX).map(|entry| entry.order(Action::Resume)).collect()
        };

        Plan { missing_owner: None, is_restored: false, reads, orders }
    }

    fn members_in<'a>(
        &'a self,
        family: &'a Family,
        directories: &'a BTreeSet<PartitionId>,
    ) -> impl Iterator<Item = &'a ForestEntry> {
        let names = directories.iter().filter_map(|directory| family.members.get(directory)).flatten();
        names.map(|name| &self.entries[name])
    }

    fn families_of(&self, owner: &Name) -> impl Iterator<Item = (&FamilyId, &Family)> + use<'_> {
        let with = |id| FamilyId { owner: owner.clone(), id };
        self.families.range(with(None)..=with(Some(u64::MAX)))
    }

    fn owner(&self, family: &FamilyId) -> Option<&ForestEntry> {
        self.get(&family.owner).filter(|owner| Some(owner.record.id) == family.id)
    }

    fn has_lost_owner(&self, family: &FamilyId) -> bool {
        family.id.is_some() && self.owner(family).is_none()
    }
}
