//! The invariants between the fields of a [`Grantor`], which must be true after each step.

use super::{Grantor, LeaderState};
use crate::cluster::consensus::lease::Setting;
use crate::ids::{NodeBoot, Term};
use crate::self_checks::{Validity, require};

impl Grantor {
    /// Checks the invariants.
    pub fn validate(&self) -> Validity {
        let Setting { length, bound, target, .. } = self.setting;
        require!(length <= bound && target <= bound, "the bound covers the present length and the next one");

        let Some(state) = &self.leader_state else { return Ok(()) };
        require!(self.leader.is_none(), "a leader names no other leader");
        if state.first_snapshot.is_none() {
            require!(state.lease_ends.is_empty(), "a leader grants nothing before its first entry");
            require!(state.proposal_count == 0, "a leader approves nothing before its first entry");
        }
        for (boot, proposal) in state.expired.keys() {
            require!(*proposal <= state.proposal_count, "{boot} is expired only by an approved proposal");
        }

        self.validate_times(state)
    }

    fn validate_times(&self, state: &LeaderState) -> Validity {
        let contact = state.last_contact.map_or(state.elected_at, |contact| contact.min(state.elected_at));
        require!(
            state.inherited_until >= contact + self.config.with_drift(self.setting.bound),
            "a leader waits for the longest lease that a predecessor may have granted"
        );

        let Some(last_end) = state.lease_ends.values().max() else { return Ok(()) };
        let confirmed_until = state.quorum_ack.map(|ack| ack + self.config.with_drift(self.setting.length));
        require!(
            confirmed_until.is_some_and(|until| *last_end <= until.max(state.longer_until)),
            "a grant ends within a lease of the quorum's confirmation, or is recorded as longer"
        );
        Ok(())
    }

    /// The term in which this node grants leases.
    pub(crate) fn ready_term(&self) -> Option<Term> {
        self.ready_leader_state().map(|state| state.term)
    }

    /// The boots whose lease counts as over, because their process is proven gone.
    pub(crate) fn crashed(&self) -> impl Iterator<Item = &NodeBoot> {
        self.leader_state.iter().flat_map(|state| &state.crashed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::consensus::lease::Config;
    use crate::time::MonotonicTime;

    #[test]
    fn a_wait_that_is_shorter_than_inherited_leases_is_found() {
        let mut grantor = Grantor::new(Config::default());
        grantor.handle_elected(MonotonicTime::from_millis(1000), Term(1));
        assert_eq!(grantor.validate(), Ok(()));

        grantor.leader_state.as_mut().unwrap().inherited_until = MonotonicTime::from_millis(2500);
        assert!(grantor.validate().unwrap_err().to_string().contains("a predecessor may have granted"));
    }
}
