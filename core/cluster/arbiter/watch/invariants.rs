//! How the fields of a [`Watch`] relate after each read and each swap.

use super::Watch;
use crate::cluster::arbiter::Sharing;
use crate::self_checks::{Validity, require};

impl Watch {
    /// Checks the invariants.
    pub fn validate(&self) -> Validity {
        let Some(answered_at) = self.answered_at else {
            require!(
                self.stored.is_none() && self.known.is_none(),
                "a record comes from an answer of the store"
            );
            require!(
                self.unchanged_since.is_none(),
                "the wait for a takeover begins with an answer of the store"
            );
            require!(
                self.sharing() == Sharing::Unknown,
                "a proof about the record needs an answer of the store"
            );
            return Ok(());
        };
        require!(self.written_after <= answered_at, "the known record was written before the last answer");
        require!(
            self.unchanged_since.is_none_or(|since| self.written_after <= since && since <= answered_at),
            "the wait for a takeover begins between the write of the known record and the last answer"
        );

        if self.has_gone_back() {
            let stored_time = self.stored.as_ref().map(|it| it.time);
            let known_time = self.known.as_ref().map(|it| it.time);
            require!(stored_time < known_time, "the known record is the stored one, or a newer one");
            require!(!self.was_renewed, "a record that has gone back does not count as renewed");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::cluster::arbiter::Config;
    use crate::cluster::lease;
    use crate::time::Moment;

    #[test]
    fn a_wait_without_a_read_is_found() {
        let mut watch = Watch::new(Config {
            name: "test".parse().unwrap(),
            address: String::new(),
            window: Duration::from_secs(1),
            lease: lease::Config::default(),
        });
        assert_eq!(watch.validate(), Ok(()));

        watch.unchanged_since = Some(Moment::ZERO);
        assert!(watch.validate().unwrap_err().to_string().contains("begins with an answer"));
    }
}
