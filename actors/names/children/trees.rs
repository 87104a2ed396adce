//! Starts children that have another child as their parent, which the code calls their *owner*. The [`reconciler`]
//! stops and restarts the children of a tree together.

mod reconciler;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};
use tumen_core::SortedMap;
use tumen_core::backoff::Backoff;
use tumen_core::call_chain::child_label;
use tumen_core::names::children::ending::Cause;
use tumen_core::names::children::records::Records;
use tumen_core::names::children::specification::is_same_child;
use tumen_core::names::children::tree::{
    Action, ClaimStage, DEPTH_MAX, Forest, Link, Phase, Record, Rules, TreeCommand,
};
use tumen_core::names::registry::directory::Refused;
use tumen_core::names::registry::request::Request;
use tumen_core::names::{ChildStatus, Claim, Name, Specification, directories, directory_of};

use super::child::ChildStartInfo;
use super::requests::Children;
use super::supervision_link::SupervisionLink;
use crate::call_chain::delays_stop_of;
use crate::clock::random_u64;
use crate::names::failure::NameFailure;
use crate::names::registry::directory_client::DirectoryClient;
use crate::names::registry::table::NameTable;
use crate::restore_pause::RestorePause;
use crate::task;

/// Delays between the orders that stop a name's previous holder, while nothing changes.
const ORDER_PAUSES: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(2));

/// The trees of the cluster, as one node controls them.
pub struct Trees {
    pub(crate) table: NameTable,
    pub(crate) directories: DirectoryClient,
    pub(crate) children: Children,
    pub(crate) link: Arc<SupervisionLink>,
    pub(crate) restore_pause: RestorePause,
}

/// A child that is to run.
#[derive(Debug)]
pub struct WantedChild {
    /// Its name.
    pub name: Name,
    /// Its specification.
    pub spec: Specification,
    /// Its public value.
    pub value: Bytes,
}

/// Reason why an owned child was not started.
#[derive(Debug, thiserror::Error)]
pub enum TreeFailure {
    /// The tree has reached its maximum depth.
    #[error("a child has at most {DEPTH_MAX} owners above it; nothing changed; start it higher in the tree")]
    TooDeep,
    /// The instance that wants the child is no longer the owner.
    #[error("this instance of the owner is ending, and cannot start children; nothing changed")]
    OwnerEnds,
    /// The termination of a previous owner has not reached the directories of all its children yet.
    #[error(
        "the former children of this owner have not ended yet; nothing changed; retry, and see `tumen doctor`"
    )]
    Clearing,
    /// The failure of any start.
    #[error(transparent)]
    Name(#[from] NameFailure),
}

impl Trees {
    /// Makes a child run for an owner on this node. A child of this owner with another specification is replaced.
    ///
    /// # Errors
    /// See [`TreeFailure`].
    pub async fn start(
        &self,
        owner: &ChildStartInfo,
        wanted: &WantedChild,
        rules: Rules,
        within: Duration,
    ) -> Result<(), TreeFailure> {
        let deadline = Instant::now() + within;
        let name = &wanted.name;
        let link = self.link_to(owner, rules, deadline).await?;

        if self.table.claim(name).is_none() {
            match self.start_linked(wanted, link.clone(), deadline).await {
                Err(TreeFailure::Name(NameFailure::Refused(Refused::AlreadyRegistered { .. }))) => {}
                started => return started,
            }
        }

        self.directories.catch_up(directory_of(name), deadline).await?;
        let mut watch = self.table.watch(name);
        let mut pause = ORDER_PAUSES.first;
        while let Some(entry) = self.table.tree_entry(name)
            && Instant::now() < deadline
        {
            let Some(present) = &entry.record.link else { break };
            let claim = self.table.claim(name);
            let same =
                claim.as_ref().and_then(Claim::child).filter(|it| is_same_child(&it.spec, &wanted.spec));

            if entry.stage == ClaimStage::Ending {
                // The name will be free in a moment.
            } else if let Some(child) = same
                && present.matches(&link)
            {
                // The owner doesn't wait for a restart, because the backoff may be longer than the owner's own start
                // timeout.
                if child.restarts > 0 || entry.stage == ClaimStage::Running {
                    return Ok(());
                }
                break;
            } else if present.owner == owner.name {
                // An instance that was replaced must not stop its successor's children.
                self.directories.catch_up(directory_of(&owner.name), deadline).await?;
                self.claim_of(owner).ok_or(TreeFailure::OwnerEnds)?;
                if present.matches(&link) && self.keeps_records(wanted) {
                    self.children.respecify(name, &wanted.spec, deadline).await?;
                    break;
                }
                self.send(entry.order(self.replacement_for(wanted)), deadline).await?;
            } else if !self.table.forest(|forest| forest.is_orphan(name)) {
                break;
            }

            drop(timeout_at(deadline.min(Instant::now() + pause), watch.changed()).await);
            pause = ORDER_PAUSES.next(pause);
        }

        self.start_linked(wanted, link, deadline).await
    }

    /// Returns how to stop an existing child whose name the owner needs for a new child. A different kind couldn't read
    /// the existing child's state.
    fn replacement_for(&self, WantedChild { name, spec, .. }: &WantedChild) -> Action {
        let has_other_kind = self.table.claim(name).is_some_and(|claim| claim.kind() != Some(&spec.kind));
        Action::Stop(if has_other_kind { Cause::Replaced } else { Cause::Suspended })
    }

    /// Returns whether a child is merely restarted for a new specification, keeping its records. An owner without any
    /// saved state is instead replaced together with its tree, because its previous arguments may have determined which
    /// children it has.
    fn keeps_records(&self, WantedChild { name, spec, .. }: &WantedChild) -> bool {
        let has_same_kind = self.table.claim(name).is_some_and(|claim| claim.kind() == Some(&spec.kind));
        let has_state =
            self.table.saved_state(name).is_some() || Records::owns_saved_state(&self.table, name);
        has_same_kind && (has_state || self.descendants(name).is_empty())
    }

    /// Starts a child from a backup, unless it exists. Its owner is whichever child has the owner's name when the
    /// restore finishes.
    ///
    /// # Errors
    /// See [`TreeFailure`].
    pub async fn restore(
        &self,
        wanted: &WantedChild,
        link: Link,
        within: Duration,
    ) -> Result<(), TreeFailure> {
        let deadline = Instant::now() + within;
        match self.table.tree_entry(&wanted.name) {
            Some(entry) => Ok(self.send(entry.order(Action::Bind(None)), deadline).await?),
            None => self.start_linked(wanted, link, deadline).await,
        }
    }

    /// Returns the owner of an instance on this node.
    ///
    /// # Errors
    /// The directory was unreachable.
    pub async fn owner_of(
        &self,
        instance: &ChildStartInfo,
        within: Duration,
    ) -> Result<Option<Name>, NameFailure> {
        self.wait_for_claim(instance, Instant::now() + within).await?;
        Ok(self.table.owner_of(&instance.name))
    }

    /// Terminates a child permanently, and then waits up to `within` for its descendants.
    pub(crate) async fn terminate(&self, name: &Name, within: Duration) -> Result<(), NameFailure> {
        let below = self.descendants(name);
        self.children.terminate(name, within).await?;

        let is_inside = below.keys().chain([name]).any(|child| delays_stop_of(&child_label(child)));
        if !is_inside {
            self.wait_for_end(below, Instant::now() + within).await;
        }
        Ok(())
    }

    /// Waits until the descendants of a terminated owner have stopped and their state is deleted, or until the
    /// deadline.
    pub async fn wait_for_end(&self, below: SortedMap<Name, Option<u64>>, deadline: Instant) {
        // Don't wait inside a handler, which may belong to one of these children, or during a restore, which keeps
        // them.
        if !crate::call_chain::current().actors().is_empty() || self.restore_pause.blocks_timers() {
            return;
        }

        for (name, id) in below {
            let mut watch = self.table.watch(&name);
            while (self.table.tree_entry(&name).is_some_and(|it| Some(it.record.id) == id)
                || self.table.forest(|forest| forest.is_suspended(&name)))
                && Instant::now() < deadline
            {
                drop(timeout_at(deadline, watch.changed()).await);
            }
        }
    }

    fn descendants(&self, owner: &Name) -> SortedMap<Name, Option<u64>> {
        self.table.forest(|forest| forest.all_below(owner))
    }

    async fn start_linked(
        &self,
        wanted: &WantedChild,
        link: Link,
        deadline: Instant,
    ) -> Result<(), TreeFailure> {
        let WantedChild { name, spec, value } = wanted;
        let record = Some(Box::new(Record::new(name.clone(), random_u64(), Some(link))));
        let within = deadline.saturating_duration_since(Instant::now());
        self.children.start(name, spec.clone(), value.clone(), record, within, within).await?;
        Ok(())
    }

    /// Returns the link from a new child to the instance that owns it. The owner gets its tree record before any link
    /// refers to it.
    async fn link_to(
        &self,
        owner: &ChildStartInfo,
        rules: Rules,
        deadline: Instant,
    ) -> Result<Link, TreeFailure> {
        self.wait_for_claim(owner, deadline).await?;
        // Otherwise a new child could inherit state that is meant to be deleted with the owner's predecessor.
        self.wait_until_cleared(&owner.name, deadline).await?;

        let claim = self.claim_of(owner).ok_or(TreeFailure::OwnerEnds)?;
        if self.table.tree_entry(&owner.name).is_none() {
            self.send(enrolment(&owner.name, &claim), deadline).await?;
        }
        // The claim is checked after the record is read, so that the id is not that of a successor.
        let record = self.table.tree_entry(&owner.name).ok_or(TreeFailure::OwnerEnds)?.record;
        if self.claim_of(owner).is_none() {
            return Err(TreeFailure::OwnerEnds);
        }
        let depth = record.link.map_or(0, |link| link.depth).saturating_add(1);
        if depth > DEPTH_MAX {
            return Err(TreeFailure::TooDeep);
        }
        Ok(Link { owner: record.name, owner_id: Some(record.id), depth, rules })
    }

    /// Waits until every child that is being terminated has stopped, and each termination has reached the descendants.
    /// Until then, they would delete the states that a restore writes. Returns a child that didn't finish in time.
    ///
    /// # Errors
    /// A directory was unreachable.
    pub async fn wait_for_all_ends(&self, within: Duration) -> Result<Option<Name>, NameFailure> {
        let deadline = Instant::now() + within;
        let caught_up = directories().map(|directory| self.directories.catch_up(directory, deadline));
        task::join_all(caught_up).await.into_iter().collect::<Result<(), _>>()?;

        // Each termination causes further terminations below it, so search again.
        loop {
            let mut ending = self.table.forest(Forest::clearing);
            ending.extend(self.table.all_claims().into_iter().map(|(name, _)| name));
            ending.retain(|name| self.is_ending(name));
            if ending.is_empty() {
                return Ok(None);
            }

            for name in ending {
                let mut watch = self.table.watch(&name);
                while self.is_ending(&name) {
                    if timeout_at(deadline, watch.changed()).await.is_err() {
                        return Ok(Some(name));
                    }
                }
            }
        }
    }

    fn is_ending(&self, name: &Name) -> bool {
        let status = self.table.child_status(name);
        matches!(status, Some((_, ChildStatus::Stopping { moves: false, .. }))) || self.is_clearing(name)
    }

    /// Returns whether an owner's termination is still spreading to its children.
    fn is_clearing(&self, owner: &Name) -> bool {
        self.table.forest(|forest| forest.is_clearing(owner))
    }

    /// Waits until the termination of a previous owner with this name has reached all its children.
    async fn wait_until_cleared(&self, owner: &Name, deadline: Instant) -> Result<(), TreeFailure> {
        let mut watch = self.table.watch(owner);
        while self.is_clearing(owner) {
            timeout_at(deadline, watch.changed()).await.map_err(|_| TreeFailure::Clearing)?;
        }
        Ok(())
    }

    /// The command to start an instance may arrive before its log entry.
    async fn wait_for_claim(&self, instance: &ChildStartInfo, deadline: Instant) -> Result<(), NameFailure> {
        if self.claim_of(instance).is_some() {
            return Ok(());
        }
        self.directories.catch_up(directory_of(&instance.name), deadline).await
    }

    /// Returns the claim of an instance that may start children.
    fn claim_of(&self, instance: &ChildStartInfo) -> Option<Claim> {
        let entry = self.table.tree_entry(&instance.name);
        let claim = self.table.claim(&instance.name).filter(|claim| claim.node() == Some(&instance.node))?;
        // An instance that has changed sides has another number.
        let is_own =
            claim.number == instance.number || claim.holder().is_some_and(|it| it.actor == instance.actor);
        let ends = match ClaimStage::of(claim.child()) {
            ClaimStage::Stopping => entry.is_some_and(|it| matches!(it.record.phase, Phase::Failing(_))),
            stage => stage == ClaimStage::Ending,
        };
        (is_own && !ends).then_some(claim)
    }

    async fn send(&self, order: TreeCommand, deadline: Instant) -> Result<(), NameFailure> {
        self.directories.send(&Request::Tree(order), deadline).await.map(drop)
    }
}

fn enrolment(name: &Name, claim: &Claim) -> TreeCommand {
    TreeCommand { name: name.clone(), version: claim.number, action: Action::Enrol(random_u64()) }
}
