//! The invariants between the fields of a [`Holder`], which must be true after each step.

use super::{Holder, SENT_REQUESTS_MAX};
use crate::cluster::consensus::lease::{LeaseDenial, SnapshotId};
use crate::self_checks::{Validity, require};
use crate::time::MonotonicTime;

impl Holder {
    /// Checks the invariants.
    pub fn validate(&self) -> Validity {
        require!(self.config.length == self.setting.length, "the holder counts with the length in force");
        require!(self.setting.length <= self.setting.bound, "the length of the lease is within its bound");

        if self.lease_end == MonotonicTime::ZERO {
            require!(self.paused, "a node without a lease is paused");
        } else {
            require!(
                self.applied_snapshot > SnapshotId::ZERO,
                "a lease counts only under an applied snapshot"
            );
        }

        let has_grant = self.lease_end > MonotonicTime::ZERO || !self.pending_grants.is_empty();
        if has_grant {
            let is_expired = matches!(self.rejection, Some(LeaseDenial::Expired { .. }));
            require!(!self.returned, "a boot that has returned its lease keeps no grant");
            require!(!is_expired, "a node keeps no grant once the leader counts its lease as ended");
        }
        if let Some((awaited, _)) = self.pending_grants.first_key_value() {
            require!(
                *awaited > self.applied_snapshot,
                "a grant waits only for a snapshot that is not applied"
            );
        }

        require!(
            self.sent_requests.len() <= SENT_REQUESTS_MAX,
            "the remembered requests are within their limit"
        );
        if let Some((newest, _)) = self.sent_requests.last_key_value() {
            require!(*newest <= self.last_number, "the next request gets a number that no earlier one has");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::consensus::lease::Config;
    use crate::ids::{Boot, NodeBoot, NodeName};

    #[test]
    fn a_lease_before_the_first_snapshot_is_found() {
        let mut holder = Holder::new(NodeBoot::new(NodeName::new("a").unwrap(), Boot(1)), Config::default());
        assert_eq!(holder.validate(), Ok(()));

        holder.lease_end = MonotonicTime::from_millis(1);
        assert!(holder.validate().unwrap_err().to_string().contains("only under an applied snapshot"));
    }
}
