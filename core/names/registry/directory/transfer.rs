//! Claims that a node transfers from another side of its cluster: an actor that holds a name there, or a running child.
//!
//! ```text
//! validate_transfer ─┬─ free, or a child that waits for a node ─▶ Transferred
//!                    ├─ the same claim ─────────────────────────▶ no change
//!                    └─ another holder ─▶ Contested ─ conflict resolution ─▶ resolve_transfer
//!                                                                              ├─ Transferred, replaces the other claim
//!                                                                              └─ Refused, with the present holder
//! ```

use std::sync::Arc;

use super::validation::{already_registered, check_len};
use super::{Change, Directory, DirectoryEvent, Refused};
use crate::ids::NodeBoot;
use crate::mark;
use crate::names::registry::claim::{ActorAddress, Child, ChildStatus, Claim, FencingToken, Owner, Reason};
use crate::names::registry::conflict::{Claimant, Conflict, Resolution};
use crate::names::registry::request::TransferredClaim;
use crate::time::UnixMillis;

/// Result of the check of a transferred claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransferCheck {
    /// The changes that record the claim here. Empty: the directory has it already.
    Accepted(Vec<Change>),
    /// Another actor or child holds the name.
    Contested(Conflict),
}

impl Directory {
    /// Checks a transferred claim. `is_member` reads the newest known snapshot.
    ///
    /// # Errors
    /// The claim's node is not a member, the value or the arguments are too long, or the directory is full.
    pub fn validate_transfer(
        &self,
        transferred: &TransferredClaim,
        is_member: impl Fn(&NodeBoot) -> bool,
    ) -> Result<TransferCheck, Refused> {
        let TransferredClaim { name, holder, value, spec, .. } = transferred;
        if !is_member(&holder.node) {
            return Err(Refused::NoMember(holder.node.clone()));
        }
        check_len(value)?;
        spec.as_ref().map_or(Ok(()), |spec| check_len(&spec.args))?;

        let Some(claim) = self.get(name) else {
            self.check_capacity()?;
            return Ok(TransferCheck::Accepted(vec![transferred_change(transferred, None)]));
        };
        if claim.holder() == Some(holder) {
            return Ok(TransferCheck::Accepted(Vec::new()));
        }

        match &claim.owner {
            // The holder's node is no longer a member, but the directory has not applied its removal yet.
            Owner::Actor(present) if !is_member(&present.node) => {
                Ok(TransferCheck::Accepted(vec![transferred_change(transferred, Some(claim.number))]))
            }
            // The child here waits for a node, and the transferred instance runs already.
            Owner::Child(child)
                if child.status == ChildStatus::Waiting && Some(&child.spec) == spec.as_ref() =>
            {
                Ok(TransferCheck::Accepted(vec![transferred_change(transferred, Some(claim.number))]))
            }
            // The child here is being terminated, which is final.
            Owner::Child(child) if matches!(child.status, ChildStatus::Stopping { moves: false, .. }) => {
                Err(already_registered(name, claim))
            }
            Owner::Actor(_) | Owner::Child(_) => Ok(TransferCheck::Contested(Conflict {
                name: name.clone(),
                here: self.claimant(claim),
                comes: Claimant {
                    node: Some(holder.node.clone()),
                    kind: spec.as_ref().map(|spec| spec.kind.clone()),
                    value: value.clone(),
                    since: transferred.since,
                },
            })),
        }
    }

    /// Applies the result of a conflict. `None`: the conflict could not be resolved. Two plain holders then both lose
    /// the name. If one of the two is a child, the claim on this side stays, because a child cannot exist without its
    /// name.
    ///
    /// # Errors
    /// The claim on this side stays, or the name becomes free.
    pub fn resolve_transfer(
        &self,
        transferred: &TransferredClaim,
        winner: Option<Resolution>,
    ) -> Result<Vec<Change>, (Vec<Change>, Refused)> {
        let Some(claim) = self.get(&transferred.name) else {
            return Ok(vec![transferred_change(transferred, None)]);
        };
        let involves_child = claim.child().is_some() || transferred.spec.is_some();
        match winner {
            Some(Resolution::Comes) => Ok(vec![transferred_change(transferred, Some(claim.number))]),
            None if !involves_child => {
                let name = transferred.name.clone();
                let claim_number = claim.number;
                let rejected =
                    Refused::AlreadyRegistered { name: name.clone(), holder: None, number: claim_number };
                Err((vec![Change::Released { name, claim_number, reason: Reason::Conflict(None) }], rejected))
            }
            Some(Resolution::Here) | None => Err((Vec::new(), already_registered(&transferred.name, claim))),
        }
    }

    fn claimant(&self, claim: &Claim) -> Claimant {
        // An instance that has not started yet counts as the youngest.
        let since = if claim.holder().is_some() { claim.since } else { UnixMillis(u64::MAX) };
        let node = claim.node().cloned();
        let kind = claim.kind().cloned();
        Claimant { node, kind, value: claim.value.clone(), since }
    }

    pub(super) fn apply_transferred(
        &mut self,
        transferred: &TransferredClaim,
        replaces: Option<FencingToken>,
    ) -> Vec<DirectoryEvent> {
        let TransferredClaim { name, holder, value, spec, since } = transferred;
        if self.get(name).map(|claim| claim.number) != replaces {
            return Vec::new();
        }

        let mut events = Vec::new();
        let previous = self.remove_claim(name);
        if let Some(previous) = &previous
            && let Some(loser) = previous.holder()
        {
            mark!("directory: a claim from another side replaces a holder");
            events.push(DirectoryEvent::Unregistered {
                name: name.clone(),
                claim_number: previous.number,
                holder: Some(loser.clone()),
                kind: previous.kind().cloned(),
                reason: Reason::Conflict(Some(holder.clone())),
                will_restart: false,
            });
        }

        let claim_number = self.next_number();
        let owner = match spec {
            None => Owner::Actor(holder.clone()),
            Some(spec) => Owner::Child(Box::new(running_child(spec, holder, previous.as_ref()))),
        };
        let kind = spec.as_ref().map(|spec| spec.kind.clone());
        self.insert_claim(
            name.clone(),
            Claim { number: claim_number, value: value.clone(), owner, since: *since },
        );
        events.push(DirectoryEvent::Registered {
            name: name.clone(),
            claim_number,
            holder: holder.clone(),
            kind,
        });
        events
    }
}

fn running_child(
    spec: &Arc<crate::names::children::specification::Specification>,
    holder: &ActorAddress,
    previous: Option<&Claim>,
) -> Child {
    let previous = previous.and_then(Claim::child).filter(|previous| previous.spec == *spec);
    Child {
        spec: Arc::clone(spec),
        status: ChildStatus::Running { holder: holder.clone() },
        restarts: previous.map_or(0, |previous| previous.restarts),
        handover_state: previous.map_or_else(Default::default, |previous| previous.handover_state.clone()),
    }
}

fn transferred_change(transferred: &TransferredClaim, replaces: Option<FencingToken>) -> Change {
    Change::Transferred { transferred: Box::new(transferred.clone()), replaces }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::ids::{Boot, Kind, NodeName};
    use crate::names::children::specification::Specification;
    use crate::names::name::Name;
    use crate::supervision::Restart;

    fn node(number: u64) -> NodeBoot {
        NodeBoot::new(NodeName::new(&format!("n{number}")).unwrap(), Boot(number))
    }

    fn holder(on: u64, actor: u64) -> ActorAddress {
        ActorAddress { node: node(on), actor }
    }

    fn spec(kind: &str) -> Arc<Specification> {
        Arc::new(Specification::new(Kind::new(kind).unwrap(), Bytes::new(), Restart::Permanent))
    }

    fn transferred_claim(
        holder: ActorAddress,
        spec: Option<Arc<Specification>>,
        since: u64,
    ) -> TransferredClaim {
        let name = Name::new("a").unwrap();
        let value = Bytes::from_static(b"said");
        TransferredClaim { name, holder, value, spec, since: UnixMillis(since) }
    }

    fn apply_all(directory: &mut Directory, changes: &[Change]) -> Vec<DirectoryEvent> {
        changes.iter().flat_map(|change| directory.apply(change)).collect()
    }

    /// Creates a directory that received this claim.
    fn directory_with(one: &TransferredClaim) -> Directory {
        let mut directory = Directory::default().indexed();
        let Ok(TransferCheck::Accepted(changes)) = directory.validate_transfer(one, |_| true) else {
            panic!("it is free")
        };
        assert_eq!(apply_all(&mut directory, &changes).len(), 1);
        assert_eq!(
            directory.validate_transfer(one, |_| true),
            Ok(TransferCheck::Accepted(Vec::new())),
            "twice is once"
        );
        assert_eq!(directory.get(&one.name).unwrap().since, one.since);
        directory
    }

    #[test]
    fn a_transferred_claim_gets_a_free_name_and_contests_a_held_one() {
        for spec in [None, Some(spec("cart"))] {
            let here = transferred_claim(holder(1, 1), spec.clone(), 5);
            let comes = transferred_claim(holder(2, 1), spec, 3);
            let mut directory = directory_with(&here);
            let Ok(TransferCheck::Contested(conflict)) = directory.validate_transfer(&comes, |_| true) else {
                panic!("it is held")
            };
            assert_eq!((conflict.here.node, conflict.comes.node), (Some(node(1)), Some(node(2))));
            assert_eq!((conflict.here.since, conflict.comes.since), (UnixMillis(5), UnixMillis(3)));
            let (none, rejected) = directory.resolve_transfer(&comes, Some(Resolution::Here)).unwrap_err();
            assert!(none.is_empty());
            assert!(
                matches!(rejected, Refused::AlreadyRegistered { holder: Some(by), .. } if by == here.holder)
            );
            let changes = directory.resolve_transfer(&comes, Some(Resolution::Comes)).unwrap();
            let events = apply_all(&mut directory, &changes);
            let reason = Reason::Conflict(Some(comes.holder.clone()));
            assert!(
                matches!(&events[0], DirectoryEvent::Unregistered { holder: Some(by), reason: cause, will_restart: false, .. }
                if *by == here.holder && *cause == reason)
            );
            assert!(
                matches!(&events[1], DirectoryEvent::Registered { holder: by, .. } if *by == comes.holder)
            );
            assert!(directory.apply(&changes[0]).is_empty(), "it was in place of that, and no more");
            let nodes: Vec<_> = directory.nodes().cloned().collect();
            assert_eq!(nodes, [node(2)]);
        }
    }

    #[test]
    fn without_a_resolution_a_name_becomes_free_and_a_child_stays() {
        let here = transferred_claim(holder(1, 1), None, 5);
        let comes = transferred_claim(holder(2, 1), None, 3);
        let mut directory = directory_with(&here);
        let (changes, rejected) = directory.resolve_transfer(&comes, None).unwrap_err();
        assert!(matches!(rejected, Refused::AlreadyRegistered { holder: None, .. }));
        let events = apply_all(&mut directory, &changes);
        assert!(matches!(&events[..], [DirectoryEvent::Unregistered { reason: Reason::Conflict(None), .. }]));
        assert!(directory.is_empty());

        let here = transferred_claim(holder(1, 1), Some(spec("cart")), 5);
        let comes = transferred_claim(holder(2, 1), None, 3);
        let (changes, _) = directory_with(&here).resolve_transfer(&comes, None).unwrap_err();
        assert!(changes.is_empty());
    }

    #[test]
    fn a_transferred_instance_replaces_a_waiting_child_but_not_one_that_is_to_end() {
        let one = transferred_claim(holder(2, 1), Some(spec("cart")), 3);
        let mut directory = Directory::default();
        let added =
            directory.validate_start(&one.name, one.spec.as_ref().unwrap(), &Bytes::new()).unwrap().unwrap();
        directory.apply(&added);
        let Ok(TransferCheck::Accepted(changes)) = directory.validate_transfer(&one, |_| true) else {
            panic!("it waits")
        };
        assert_eq!(apply_all(&mut directory, &changes).len(), 1);
        let stopping = directory.validate_terminate(&one.name).unwrap().unwrap();
        directory.apply(&stopping);
        let other = transferred_claim(holder(3, 1), one.spec, 1);
        assert!(matches!(
            directory.validate_transfer(&other, |_| true),
            Err(Refused::AlreadyRegistered { .. })
        ));
        let stranger = directory.validate_transfer(&other, |_| false);
        assert_eq!(stranger, Err(Refused::NoMember(node(3))));
    }

    #[test]
    fn an_instance_that_has_not_started_counts_as_the_youngest() {
        let mut directory = Directory::default();
        let comes = transferred_claim(holder(2, 1), Some(spec("cart")), 3);
        let name = comes.name.clone();
        let added =
            directory.validate_start(&name, comes.spec.as_ref().unwrap(), &Bytes::new()).unwrap().unwrap();
        directory.apply(&Change::Clock { at: UnixMillis(1) });
        directory.apply(&added);
        directory.apply(&Change::Assigned {
            name: name.clone(),
            claim_number: FencingToken(1),
            node: node(1),
        });
        let Ok(TransferCheck::Contested(conflict)) = directory.validate_transfer(&comes, |_| true) else {
            panic!("held")
        };
        assert_eq!(
            crate::names::registry::conflict::ConflictPolicy::Oldest.decide(&conflict),
            Resolution::Comes
        );
        directory.apply(&Change::Clock { at: UnixMillis(2) });
        directory.apply(&Change::Started { name: name.clone(), claim_number: FencingToken(2), actor: 4 });
        assert_eq!(directory.get(&name).unwrap().since, UnixMillis(2));
        assert_eq!(directory.clock(), UnixMillis(2));
    }
}
