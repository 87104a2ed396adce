//! The invariants between the components of a [`Coordinator`], which must be true after each event.

use super::Coordinator;
use crate::cluster::membership::member::Status;
use crate::cluster::placement::snapshot::Snapshot;
use crate::self_checks::{Validity, require};

/// Number of releases that one check compares with the snapshot.
const RELEASES_MAX: usize = 16;

impl Coordinator {
    /// Checks the invariants, also those of the grantor. [`Self::handle_last_contact`] and the call that follows it are one
    /// event.
    pub fn validate(&self) -> Validity {
        self.grantor.validate()?;
        self.validate_leadership()?;
        self.validate_next_snapshot()?;
        self.control.snapshot.as_deref().map_or(Ok(()), |snapshot| self.validate_records(snapshot))
    }

    fn validate_leadership(&self) -> Validity {
        let is_leader = self.leadership.is_leader();
        let ready_term = self.leadership.ready_term();
        require!(is_leader == self.grantor.term().is_some(), "the grantor leads exactly while the node does");
        require!(
            ready_term == self.grantor.ready_term(),
            "the grantor grants in the term in which the node decides"
        );

        if ready_term.is_none() {
            let is_proposing = self.proposals.awaits_snapshot() || self.proposals.awaits_in_sync_updates();
            require!(self.pending_draft.is_none(), "only a leader that is ready has a draft");
            require!(!is_proposing, "only a leader that is ready has a proposal");
        }
        if !is_leader {
            let has_request = self.creation_requested
                || self.is_updating_in_sync()
                || self.is_changing_setting()
                || self.losses.deadlines().next().is_some();
            require!(!has_request, "a former leader keeps no request that it has accepted");
        }
        Ok(())
    }

    fn validate_next_snapshot(&self) -> Validity {
        let has_snapshot = self.control.snapshot.is_some();
        if let Some((version, is_approved)) = self.proposals.proposed() {
            require!(
                version == self.control.version().next(),
                "the proposed snapshot follows the applied one"
            );
            require!(is_approved == has_snapshot, "the grantor has approved each proposal but the first");
        }
        if let Some(draft) = &self.pending_draft {
            require!(has_snapshot && draft.lacks_releases(), "a draft waits only while a release is missing");
        }
        Ok(())
    }

    fn validate_records(&self, snapshot: &Snapshot) -> Validity {
        for member in &snapshot.members {
            let is_up = member.status == Status::Up;
            require!(
                self.known_nodes.get(member.name()).is_some_and(|seen| seen.gone_since.is_none() == is_up),
                "member {} is known, and counts as gone exactly while it is not up",
                member.id()
            );
        }
        for boot in self.grantor.crashed() {
            require!(
                self.known_nodes.is_dead(boot),
                "the lease of {boot} ends early only while it counts as dead"
            );
        }
        for (boot, release) in self.grantor.unanswered_releases().take(RELEASES_MAX) {
            require!(
                snapshot.primary_of(release.partition) == Some((boot, release.epoch)),
                "the release of {} is that of its present primary and epoch",
                release.partition
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::membership::member::NodeInfo;
    use crate::cluster::placement::coordinator::Config;
    use crate::ids::{Boot, NodeBoot, NodeName, Term};
    use crate::time::MonotonicTime;

    #[test]
    fn a_grantor_that_leads_on_a_follower_is_found() {
        let me = NodeInfo {
            id: NodeBoot::new(NodeName::new("a").unwrap(), Boot(1)),
            address: String::new(),
            http: None,
            zone: None,
            weight: 1,
            services: Default::default(),
            protocol: 1,
        };
        let mut coordinator = Coordinator::new(me, Config::default(), Vec::new());
        assert_eq!(coordinator.validate(), Ok(()));

        coordinator.grantor.handle_elected(MonotonicTime::ZERO, Term(1));
        assert!(
            coordinator.validate().unwrap_err().to_string().contains("leads exactly while the node does")
        );
    }
}
