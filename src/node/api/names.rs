//! Lookups of names, moves of children, and the saved states that have outlived their children.

use std::time::Duration;

use tumen_actors::names::NameEntry;
use tumen_core::names::Name;
use tumen_core::names::children::ending::Register;
use tumen_core::names::children::saved::{self, Saved};
use tumen_core::{Kind, SortedMap};

use super::admin::Admin;
use crate::audit;
use crate::error::{Error, Result};
use crate::node::children::child_states::{self, ChildState};
use crate::node::children::name_client::{Registration, registration};
use crate::node::handle::Node;
use crate::node::membership::unavailability;
use crate::node::membership::unavailability::Explained;

/// Number of children in the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChildCounts {
    /// Total number.
    pub children: usize,
    /// Number of running children.
    pub running: usize,
}

/// # Names
impl Node {
    /// Returns the actor that currently holds a name, or `None` if there is none or the name is invalid. This is a
    /// local read. It shows changes by this node immediately, and changes by other nodes a moment later. It does not
    /// return actors on nodes that are no longer members.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(node: Node) -> Result<()> {
    /// let has_holder = node.lookup("carts/7")?.is_some();
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// This node knows no holder, and can't tell whether there is one: it has not joined, has no lease or is still
    /// receiving the names, or the name's directory (a shard of the registry) is lost. It is safe to retry.
    #[doc(alias("Horde.Registry", "Registry", "Receptionist", "grain directory"))]
    pub fn lookup(&self, name: impl AsRef<[u8]>) -> Result<Option<Registration>> {
        let found = self.known_holder(name.as_ref());
        if found.is_none()
            && let Ok(name) = Name::new(name)
        {
            unavailability::check_name(self.runtime(), &name)?;
        }
        Ok(found)
    }

    /// As [`Self::lookup`], whatever this node may have missed.
    pub(crate) fn known_holder(&self, name: &[u8]) -> Option<Registration> {
        self.names().table().lookup_with(name, |name, found| registration(name.clone(), found))
    }

    /// Returns at most `limit` registered names with this prefix, ordered by name. Only names that an actor
    /// currently holds are included. This is a local read.
    ///
    /// # Errors
    /// This node may be missing names, for the reasons that [`Node::lookup`] lists.
    pub fn registered(&self, prefix: impl AsRef<[u8]>, limit: usize) -> Result<Vec<Registration>> {
        unavailability::check_all_names(self.runtime())?;
        Ok(self.known_holders(prefix.as_ref(), limit))
    }

    /// As [`Self::registered`], whatever this node may have missed.
    pub(crate) fn known_holders(&self, prefix: &[u8], limit: usize) -> Vec<Registration> {
        let has_holder = |_: &Name, standing: &NameEntry| standing.holder_node().is_some();
        let found = self.names().table().select(prefix, limit, has_holder);
        found.into_iter().filter_map(|(name, _)| self.known_holder(name.as_bytes())).collect()
    }

    /// Waits until every member of the cluster sees the state that this name currently has on this node. The method
    /// does not wait for members that leave.
    ///
    /// # Errors
    /// [`Error::BadName`]: the name is invalid. [`Error::Name`] with
    /// [`NameFailure::NotVisible`](tumen_actors::names::NameFailure::NotVisible): a member did not confirm within
    /// [`Config::call_deadline`](crate::config::Config).
    #[doc(alias = "gossip")]
    pub async fn await_visible(&self, name: impl AsRef<[u8]>) -> Result<()> {
        let name = Name::new(name)?;
        Ok(self.names().await_visible(&name, self.config().call_deadline).await?)
    }
}

/// # Children and their saved states
impl Admin<'_> {
    /// Moves a child to another node, if another one can run it. The child can hand data over
    /// ([`Child::on_handover`](crate::Child::on_handover)), and calls to it wait during the move. The method returns
    /// when the move is decided, before it is complete.
    ///
    /// # Errors
    /// There is no child with this name, or the name's directory does not respond. If moving a shard would make the
    /// sets uneven, the shard swaps places with another shard. The move is rejected if no swap is possible.
    pub async fn move_child(self, name: impl AsRef<[u8]>) -> Result<()> {
        let name = Name::new(name)?;
        if tumen_core::names::children::shards::parse(&name).is_some()
            && self.node.name_client().child_info(&name).is_some()
        {
            return match self.node.names().mover().swap_shard(&name).await {
                Ok(true) => Ok(()),
                Ok(false) => Err(Error::failed(format!(
                    "the move of the shard {name} was ordered, but its name directory did not answer; see `tumen doctor`"
                ))),
                Err(err) => Err(Error::runtime_rejection(format!("the shard {name} has not moved: {err}"))),
            };
        }

        self.node
            .names()
            .relocate(&name, self.node.config().call_deadline)
            .await
            .explained(self.node.runtime())?;
        // This node knows at least the version of the directory that answered.
        match self.node.name_client().child_info(&name) {
            Some(_) => Ok(()),
            None => Err(Error::NotFound(format!("there is no child {name}"))),
        }
    }

    /// Returns the sorted names that currently have no child, but whose saved state or schedules the cluster retains.
    /// The next child with such a name resumes from them. [`Node::terminate_child`] deletes them, if you call it for
    /// that name or for one of its ancestors. This is a local read.
    ///
    /// The reason `suspended` means that the child was terminated because of its parent, and `idle` that a child on demand
    /// stopped itself. Kept states are included in backups, and count against the limit on metadata. When they fill a name
    /// directory, no further child of any kind can save state there. The health check reports `directory_low` at 80 %.
    ///
    /// ```no_run
    /// # fn f(node: tumen::Node) {
    /// for state in node.admin().kept_states() {
    ///     println!("{}: {}", state.name, state.reason);
    /// }
    /// # }
    /// ```
    pub fn kept_states(&self) -> Vec<ChildState> {
        let table = self.node.names().table();
        let has_child = |name: &Name| table.claim(name).is_some_and(|claim| claim.child().is_some());

        let mut states = SortedMap::new();
        for (key, meta) in table.select_meta(saved::KEY_PREFIX.as_bytes(), usize::MAX) {
            if let Some(Saved { name, state, .. }) = Saved::decode(&key, &meta.value)
                && !state.is_empty()
                && !has_child(&name)
            {
                states.insert(name.clone(), ChildState::without_note(&name));
            }
        }
        for note in table.notes(Register::Suspended) {
            if table.has_state(&note.child) && !has_child(&note.child) {
                states.insert(note.child.clone(), ChildState::of(&note));
            }
        }
        states.into_values().collect()
    }

    /// Deletes the [kept states](Self::kept_states) of the children of one kind that exited at least `older_than`
    /// ago, and the states of their descendants. Returns how many children of this kind were affected. A state of
    /// unknown age is deleted only if `older_than` is zero. The states of shards are kept: see [`Self::purge_shards`].
    ///
    /// ```no_run
    /// # async fn f(node: tumen::Node) -> tumen::Result<()> {
    /// node.admin().delete_kept_states("import", std::time::Duration::from_secs(7 * 86_400)).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// If the kind is invalid or unknown, or a restore is unfinished, nothing
    /// changed. If a name directory (a shard of the registry) doesn't respond, some states may already have
    /// been deleted, so retry the call.
    pub async fn delete_kept_states(self, kind: &str, older_than: Duration) -> Result<usize> {
        let kind =
            Kind::new(kind).map_err(|err| Error::invalid(format!("the kind {kind:?} is invalid: {err}")))?;
        // A program may have dropped the kind whose states are left.
        let has_states = self.kept_states().iter().any(|state| state.kind.as_deref() == Some(kind.as_str()));
        if !has_states && !self.node.names().child_kinds().contains(&kind) {
            return Err(Error::NotFound(format!(
                "no member has a kind of child {kind}, and no kept state either; nothing was changed"
            )));
        }

        let deleted = child_states::delete_kept(self.node, &kind, older_than).await;
        let what = format!("delete the kept states of {kind} that are older than {older_than:?}");
        audit::record_program_call(self.node.name(), &what, &deleted);
        deleted
    }

    /// Returns a sorted list of the children whose saved state or schedules were deleted, either by
    /// [`escalate`](crate::ChildSpec::escalate) or because a child of another kind took their name. The
    /// health check reports these children until you [dismiss](Self::dismiss_dropped_states) them. This is a
    /// local read.
    pub fn dropped_states(&self) -> Vec<ChildState> {
        self.node.names().table().notes(Register::Dropped).iter().map(ChildState::of).collect()
    }

    /// Clears the list of [dropped states](Self::dropped_states), so that the health check no longer reports them. This
    /// does not delete any state.
    ///
    /// # Errors
    /// A name directory (a shard of the registry) doesn't respond. Retry the call.
    pub async fn dismiss_dropped_states(&self) -> Result<()> {
        let dismissed = dismiss(self.node).await;
        audit::record_program_call(self.node.name(), "dismiss the dropped states", &dismissed);
        dismissed
    }
}

async fn dismiss(node: &Node) -> Result<()> {
    for note in node.names().table().notes(Register::Dropped) {
        node.names().remove_meta(&Register::Dropped.key_of(&note.child), node.config().call_deadline).await?;
    }
    Ok(())
}
