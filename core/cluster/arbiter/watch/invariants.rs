//! The invariants between the fields of a [`Watch`], which must be true after each read and each swap.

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
    use crate::check;
    use crate::cluster::arbiter::{Config, CopyStatus, Descent, Record};
    use crate::cluster::consensus::lease;
    use crate::cluster::recovery::lost_majority::Lineage;
    use crate::ids::{ClusterId, Generation, Term};
    use crate::time::{MonotonicTime, UnixMillis};

    const WINDOW: Duration = Duration::from_secs(1);

    fn new_watch() -> Watch {
        let name = "test".parse().unwrap();
        Watch::new(Config { name, address: String::new(), window: WINDOW, lease: lease::Config::default() })
    }

    fn record(time: u64) -> Record {
        Record {
            name: "test".parse().unwrap(),
            holder: Lineage { cluster: ClusterId(1), generation: Generation::ZERO },
            ancestors: Descent::default(),
            inherited: Vec::new(),
            recoveries: 0,
            time: UnixMillis(time),
            window: WINDOW,
            is_binding: true,
            term: Term(1),
            has_data: false,
            loss: None,
            copy_status: CopyStatus::default(),
            addresses: Vec::new(),
            cookies: Vec::new(),
            nonce: 0,
        }
    }

    #[test]
    fn an_older_record_counts_only_once_a_node_writes_on_top_of_it() {
        let mut watch = new_watch();
        // The record is renewed, restored from a backup, written over, and deleted.
        let reads = [(Some(10), 10), (Some(20), 20), (Some(10), 20), (Some(11), 11), (None, 11)];
        for (at, (stored, known)) in (0..).zip(reads) {
            watch.handle_read(MonotonicTime::from_millis(at), stored.map(record));
            check!(watch);
            assert_eq!(watch.known(), Some(&record(known)));
        }

        watch.handle_written(MonotonicTime::from_millis(9), MonotonicTime::from_millis(8), record(30));
        check!(watch);
        assert!(!watch.has_gone_back());
    }

    #[test]
    fn a_wait_without_a_read_is_found() {
        let mut watch = new_watch();
        assert_eq!(watch.validate(), Ok(()));

        watch.unchanged_since = Some(MonotonicTime::ZERO);
        assert!(watch.validate().unwrap_err().to_string().contains("begins with an answer"));
    }
}
