//! Audits ask a node which of its names and children it still has, a limited number at a time.
//!
//! A node handles commands in order, so its response to an audit also shows that all earlier commands are handled or
//! lost. Resent commands are therefore followed by an audit, an empty one if none is due, and further retries wait for
//! its response. So a slow or unreachable node gets one small message per second, however many of its children wait.

use std::collections::BTreeSet;
use std::ops::Bound;

use super::{StartCommands, Task};
use crate::SortedMap;
use crate::ids::NodeBoot;
use crate::names::children::running_children::ChildCommand;
use crate::names::name::Name;
use crate::names::registry::claim::Owner;
use crate::names::registry::directory::Directory;
use crate::time::MonotonicTime;

/// Progress of the audit of a node.
#[derive(Clone, Debug)]
pub(super) struct Audit {
    /// Time from which the next names are to be audited.
    due: MonotonicTime,
    /// Last name for which the node has responded.
    audited_through: Option<Name>,
    unanswered: Option<Request>,
    /// True if this tick resends a command.
    needs_request: bool,
    /// The children whose retries wait for the response.
    held: BTreeSet<Name>,
}

/// An audit that was sent.
#[derive(Clone, Debug)]
struct Request {
    /// False for an empty audit, which proves nothing about the names.
    has_names: bool,
    last_name: Option<Name>,
    sent_count: u32,
    repeat_at: MonotonicTime,
}

impl Audit {
    const fn new(due: MonotonicTime) -> Self {
        Self { due, audited_through: None, unanswered: None, needs_request: false, held: BTreeSet::new() }
    }

    /// Time of the next request.
    pub(super) fn next_at(&self) -> MonotonicTime {
        self.unanswered.as_ref().map_or(self.due, |request| request.repeat_at)
    }

    pub(super) fn holds_commands(&self) -> bool {
        !self.held.is_empty()
    }

    /// Returns the audit of the next names, and the last of them.
    fn next_names(
        &self,
        directory: &Directory,
        node: &NodeBoot,
        limit: usize,
    ) -> (ChildCommand, Option<Name>) {
        let from = self.audited_through.clone().map_or(Bound::Unbounded, Bound::Excluded);
        let mut running = Vec::new();
        let mut registered = Vec::new();
        let mut last = None;
        for name in directory.on_node_from(node, from).take(limit) {
            last = Some(name);
            let Some(claim) = directory.get(name) else { continue };
            match (&claim.owner, claim.holder()) {
                (Owner::Child(_), Some(_)) => running.push((name.clone(), claim.number)),
                (Owner::Actor(holder), _) => registered.push((name.clone(), holder.actor)),
                (Owner::Child(_), None) => {}
            }
        }
        (ChildCommand::Audit { running, registered }, last.cloned())
    }
}

impl StartCommands {
    /// Returns whether a child's command may be sent again now. Otherwise its task is due when the node has responded.
    pub(super) fn admit_repetition(&mut self, now: MonotonicTime, node: &NodeBoot, name: &Name) -> bool {
        let audit = self.schedule_audit(now, node);
        if audit.unanswered.is_some() {
            audit.held.insert(name.clone());
            return false;
        }
        audit.needs_request = true;
        true
    }

    /// Appends an audit to the commands for each node, if one is due or any command is a retry.
    pub(super) fn audit(
        &mut self,
        now: MonotonicTime,
        directory: &Directory,
        batches: &mut SortedMap<NodeBoot, Vec<ChildCommand>>,
    ) {
        self.audits.retain(|node, _| directory.count_on(node) > 0);
        let due = self.audits.iter().filter(|(_, audit)| audit.needs_request || audit.next_at() <= now);
        let due: Vec<NodeBoot> = due.map(|(node, _)| node.clone()).filter(|node| self.serves(node)).collect();

        for node in due {
            let Some(audit) = self.audits.get_mut(&node) else { continue };
            // A resent audit stays empty or non-empty, because the response doesn't identify its request.
            let previous = audit.unanswered.take();
            let has_names = previous.as_ref().map_or(audit.due <= now, |request| request.has_names);
            let limit = if has_names { self.config.batch_commands_max.max(1) } else { 0 };
            let (command, last_name) = audit.next_names(directory, &node, limit);

            let sent_count = previous.map_or(1, |request| request.sent_count.saturating_add(1));
            let repeat_at = now + self.config.audit_pauses.after(sent_count);
            audit.unanswered = Some(Request { has_names, last_name, sent_count, repeat_at });
            audit.needs_request = false;
            batches.entry(node).or_default().push(command);
        }
    }

    /// A node has responded. The audit continues with the next names, or pauses after the last one.
    pub(super) fn handle_audited(&mut self, now: MonotonicTime, directory: &Directory, node: &NodeBoot) {
        let Some(audit) = self.audits.get_mut(node) else { return };
        let Some(request) = audit.unanswered.take() else { return };
        if request.has_names {
            let has_more =
                |last: &Name| directory.on_node_from(node, Bound::Excluded(last.clone())).next().is_some();
            audit.audited_through = request.last_name.filter(has_more);
            audit.due = if audit.audited_through.is_some() { now } else { now + self.config.audit_every };
        }

        for name in std::mem::take(&mut audit.held) {
            if let Some(task) = self.tasks.get(&name).copied()
                && task.sent_count > 0
            {
                self.put_task(&name, Task { due: now, ..task });
            }
        }
    }

    /// Begins the audits of all nodes anew.
    pub(super) fn audit_all(&mut self, now: MonotonicTime, directory: &Directory) {
        for node in directory.nodes() {
            let audit = self.schedule_audit(now, node);
            *audit = Audit { held: std::mem::take(&mut audit.held), ..Audit::new(now) };
        }
    }

    pub(super) fn schedule_audit(&mut self, now: MonotonicTime, node: &NodeBoot) -> &mut Audit {
        let due = now + self.config.audit_every;
        self.audits.entry(node.clone()).or_insert_with(|| Audit::new(due))
    }
}
