//! Rules for claims. The primary applies them before it logs a change.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Change, Directory, NAMES_MAX};
use crate::ids::NodeBoot;
use crate::names::children::specification::{Specification, is_same_child};
use crate::names::name::Name;
use crate::names::registry::claim::{ActorAddress, ChildStatus, Claim, FencingToken, Owner, Reason};
use crate::names::registry::meta::META_MAX;

/// Maximum length in bytes of the value that is registered with a name, of a child's arguments, and of the
/// state for a child's next instance.
pub const VALUE_LEN_MAX: usize = 16 << 10;

/// Why the registry rejected a request. Nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Refused {
    /// Another actor or child holds the name.
    #[error(
        "{name} is held by {} already; nothing changed",
        .holder.as_ref().map_or_else(|| "a child that is not running at present".to_owned(), ToString::to_string)
    )]
    AlreadyRegistered {
        /// The name.
        name: Name,
        /// The holder, if an actor is currently running under the name.
        holder: Option<ActorAddress>,
        /// The fencing token of the existing registration.
        number: FencingToken,
    },
    /// The name is free, or the key has no value.
    #[error("nothing is registered under {0}")]
    NotFound(Name),
    /// The requesting actor does not hold the name.
    #[error("{name} is not held by {asker}; nothing changed")]
    NotTheHolder {
        /// The name.
        name: Name,
        /// The requesting actor.
        asker: ActorAddress,
    },
    /// The requesting node is not a member. Its names are already free, or will be freed.
    #[error("{0} is not a member of the cluster at present and cannot hold names; nothing changed; retry")]
    NoMember(NodeBoot),
    /// The value or the child's arguments are too long.
    #[error("a value, or a child's arguments, have at most {VALUE_LEN_MAX} bytes; these have {0}")]
    TooLong(usize),
    /// The name directory (the shard of the registry) for this name is full.
    #[error("the directory of this name is full ({NAMES_MAX} names); nothing changed; release unused names")]
    Full,
    /// The name directory has reached its limit of metadata keys.
    #[error(
        "the directory of this key is full ({META_MAX} metadata keys); nothing changed; remove unused keys"
    )]
    MetaFull,
}

impl Directory {
    /// Checks an actor's claim to a name. Without changes in the result the actor holds the name already, with the same
    /// value.
    ///
    /// # Errors
    /// [`Refused`] contains the present holder, or the reason why the name cannot be claimed.
    pub fn validate_claim(
        &self,
        name: &Name,
        holder: &ActorAddress,
        value: &Bytes,
        is_member: impl Fn(&NodeBoot) -> bool,
    ) -> Result<Vec<Change>, Refused> {
        if !is_member(&holder.node) {
            return Err(Refused::NoMember(holder.node.clone()));
        }

        let claimed = || Change::Claimed { name: name.clone(), holder: holder.clone(), value: value.clone() };
        match self.get(name) {
            Some(Claim { owner: Owner::Actor(present), number: claim_number, value: published, .. })
                if present == holder =>
            {
                let updated =
                    Change::Updated { name: name.clone(), claim_number: *claim_number, value: value.clone() };
                check_len(value)?;
                Ok(if published == value { Vec::new() } else { vec![updated] })
            }
            // The holder's node is no longer a member, but the directory has not applied its removal yet.
            Some(Claim { owner: Owner::Actor(present), number: claim_number, .. })
                if !is_member(&present.node) =>
            {
                check_len(value)?;
                let name = name.clone();
                let claim_number = *claim_number;
                let reason = Reason::NodeDown;
                Ok(vec![Change::Released { name, claim_number, reason }, claimed()])
            }
            Some(claim) => Err(already_registered(name, claim)),
            None => {
                self.check_capacity()?;
                check_len(value)?;
                Ok(vec![claimed()])
            }
        }
    }

    /// Releases a name because its holder requested that or has exited. `None` if the actor does not hold the name.
    pub fn validate_release(&self, name: &Name, holder: &ActorAddress, reason: &Reason) -> Option<Change> {
        let claim =
            self.get(name).filter(|claim| matches!(&claim.owner, Owner::Actor(there) if there == holder))?;
        Some(Change::Released { name: name.clone(), claim_number: claim.number, reason: reason.clone() })
    }

    /// Replaces the published value of a holder: a registered actor, or a running child.
    ///
    /// # Errors
    /// The actor does not hold the name, or the value is too long.
    pub fn validate_update(
        &self,
        name: &Name,
        holder: &ActorAddress,
        value: &Bytes,
    ) -> Result<Change, Refused> {
        let claim = self.get(name).ok_or_else(|| Refused::NotFound(name.clone()))?;
        if claim.holder() != Some(holder) {
            return Err(Refused::NotTheHolder { name: name.clone(), asker: holder.clone() });
        }
        check_len(value)?;
        Ok(Change::Updated { name: name.clone(), claim_number: claim.number, value: value.clone() })
    }

    /// Checks a request to run a child under a name. `None`: the same child has the name already.
    ///
    /// # Errors
    /// Another claim has the name, or the value or the arguments are too long, or the directory is full.
    pub fn validate_start(
        &self,
        name: &Name,
        spec: &Arc<Specification>,
        value: &Bytes,
    ) -> Result<Option<Change>, Refused> {
        match self.get(name) {
            Some(claim) => match claim.child() {
                Some(child)
                    if is_same_child(&child.spec, spec)
                        && !matches!(child.status, ChildStatus::Stopping { moves: false, .. }) =>
                {
                    Ok(None)
                }
                _ => Err(already_registered(name, claim)),
            },
            None => {
                self.check_capacity()?;
                check_len(&spec.args)?;
                check_len(value)?;
                Ok(Some(Change::ChildAdded {
                    name: name.clone(),
                    spec: Arc::clone(spec),
                    value: value.clone(),
                }))
            }
        }
    }

    /// As [`Self::validate_start`], but the child begins as one that has exited on the node `from`. Its next start is
    /// then a restart, for primaries of every version.
    ///
    /// # Errors
    /// As [`Self::validate_start`].
    pub fn validate_keep_running(
        &self,
        name: &Name,
        spec: &Arc<Specification>,
        value: &Bytes,
        from: &NodeBoot,
    ) -> Result<Vec<Change>, Refused> {
        let Some(added) = self.validate_start(name, spec, value)? else { return Ok(Vec::new()) };
        let [assigned, ended] = self.as_restart(name, from, None);
        Ok(vec![added, assigned, ended])
    }

    /// Returns the changes that give a waiting child another specification. Replicas of every version can apply them.
    pub fn replacement(
        &self,
        name: &Name,
        spec: &Arc<Specification>,
        from: &NodeBoot,
    ) -> Option<[Change; 4]> {
        let claim = self.get(name)?;
        let child = claim.child().filter(|child| child.status == ChildStatus::Waiting)?;

        let released =
            Change::Released { name: name.clone(), claim_number: claim.number, reason: Reason::Moved };
        let added =
            Change::ChildAdded { name: name.clone(), spec: Arc::clone(spec), value: claim.value.clone() };
        let [assigned, ended] = self.as_restart(name, from, Some(child.handover_state.clone()));
        Some([released, added, assigned, ended])
    }

    /// Returns the changes that follow a `ChildAdded` with the next number, so that the child's first start is a restart.
    fn as_restart(&self, name: &Name, from: &NodeBoot, handover_state: Option<Bytes>) -> [Change; 2] {
        let number = |nth| FencingToken(self.last_number.0 + nth);
        [
            Change::Assigned { name: name.clone(), claim_number: number(1), node: from.clone() },
            Change::Unassigned {
                name: name.clone(),
                claim_number: number(2),
                reason: Reason::Moved,
                handover_state,
            },
        ]
    }

    /// Corrects a change that was decided on the committed state. A child that was terminated since then does not restart.
    pub fn respect_termination(&self, change: Change) -> Change {
        let is_terminated = |name: &Name, claim_number| {
            let child = self.child(name, claim_number);
            child.is_some_and(|child| matches!(child.status, ChildStatus::Stopping { moves: false, .. }))
        };
        match change {
            Change::Unassigned { name, claim_number, .. } if is_terminated(&name, claim_number) => {
                Change::Released { name, claim_number, reason: Reason::Normal }
            }
            other => other,
        }
    }

    /// Checks a request to terminate a child. `None` if the child is already being terminated.
    ///
    /// # Errors
    /// The name has no child.
    pub fn validate_terminate(&self, name: &Name) -> Result<Option<Change>, Refused> {
        let claim = self.get(name).ok_or_else(|| Refused::NotFound(name.clone()))?;
        let child = claim.child().ok_or_else(|| Refused::NotFound(name.clone()))?;
        let name = name.clone();
        let claim_number = claim.number;
        Ok(match child.status {
            ChildStatus::Waiting => Some(Change::Released { name, claim_number, reason: Reason::Normal }),
            ChildStatus::Stopping { moves: false, .. } => None,
            ChildStatus::Starting { .. }
            | ChildStatus::Running { .. }
            | ChildStatus::Stopping { moves: true, .. } => {
                Some(Change::Stopping { name, claim_number, moves: false })
            }
        })
    }

    /// Moves a child to another node, if it runs or is about to.
    pub fn validate_move(&self, name: &Name) -> Option<Change> {
        let claim = self.get(name)?;
        let runs =
            matches!(claim.child()?.status, ChildStatus::Starting { .. } | ChildStatus::Running { .. });
        runs.then(|| Change::Stopping { name: name.clone(), claim_number: claim.number, moves: true })
    }

    /// Checks a request to set cluster-wide metadata. `None`: the key has this value already.
    ///
    /// # Errors
    /// The value is too long, or the directory holds [`META_MAX`] keys.
    pub fn validate_put_meta(&self, key: &Name, value: &Bytes) -> Result<Option<Change>, Refused> {
        check_len(value)?;
        match self.meta(key) {
            Some(current) if current.value == *value => return Ok(None),
            None if self.meta.len() >= META_MAX => return Err(Refused::MetaFull),
            Some(_) | None => {}
        }
        Ok(Some(Change::MetaPut { key: key.clone(), value: value.clone() }))
    }

    /// Removes the cluster-wide metadata under a key.
    ///
    /// # Errors
    /// The key has no value.
    pub fn validate_remove_meta(&self, key: &Name) -> Result<Change, Refused> {
        let current = self.meta(key).ok_or_else(|| Refused::NotFound(key.clone()))?;
        Ok(Change::MetaRemoved { key: key.clone(), number: current.number })
    }

    pub(super) fn check_capacity(&self) -> Result<(), Refused> {
        if self.len() < NAMES_MAX { Ok(()) } else { Err(Refused::Full) }
    }
}

pub(super) fn check_len(bytes: &Bytes) -> Result<(), Refused> {
    if bytes.len() > VALUE_LEN_MAX { Err(Refused::TooLong(bytes.len())) } else { Ok(()) }
}

pub(super) fn already_registered(name: &Name, claim: &Claim) -> Refused {
    Refused::AlreadyRegistered { name: name.clone(), holder: claim.holder().cloned(), number: claim.number }
}
