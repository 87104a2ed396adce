//! Reports a dead letter whose handler has [diverged](tumen_core::partitions::session::attempts) from its failed attempts, so that
//! health names the calls that have taken effect. One stands for all of a partition.

use std::ops::Bound::Unbounded;

use bytes::Bytes;
use tumen_actors::supervision::Reported;
use tumen_actors::table::Table;
use tumen_core::entities::messages::{DurableMessage, MessageLocation};
use tumen_core::supervision::{ActorName, Trouble};
use tumen_core::table::attempts::FailedAttempts;

use super::store::sent_messages;
use crate::partition::Partition;
use crate::partition::reads::{Finished, Reads};

#[derive(Default)]
pub(crate) struct DivergedReport {
    reported: Option<Reported>,
    is_stale: bool,
    is_searching: bool,
}

impl DivergedReport {
    /// Such a dead letter may have come or gone.
    pub(crate) const fn mark_stale(&mut self) {
        self.is_stale = true;
    }

    /// The dead letters are being replaced.
    pub(crate) fn withdraw(&mut self) {
        self.reported = None;
        self.is_stale |= self.is_searching;
    }

    /// Lets a reader thread search the dead letters if that is needed, because they may be on disk.
    pub(crate) fn advance(&mut self, reads: &Reads) {
        if self.is_stale && !self.is_searching {
            self.is_stale = false;
            self.is_searching = true;
            reads.start(|table| Finished::Diverged(search(table)));
        }
    }

    pub(crate) fn handle_found(&mut self, partition: &Partition, letter: Option<&[u8]>) {
        self.is_searching = false;
        self.reported = letter.and_then(DurableMessage::decode).map(|letter| {
            let detail = format!("{}: {}", letter.name, letter.cause);
            partition.supervised.actor_tracker().report(
                ActorName::entity(letter.to),
                Trouble::KeepsFailing,
                detail,
            )
        });
    }
}

/// Returns whether the last attempt of an encoded message has diverged.
pub(crate) fn has_diverged(message: &[u8]) -> bool {
    DurableMessage::decode(message)
        .is_some_and(|message| FailedAttempts::decode(message.attempts).has_diverged)
}

fn search(table: &Table) -> Option<Bytes> {
    let dead = sent_messages(table, MessageLocation::DEAD, Unbounded).map_while(Result::ok);
    dead.map(|(_, _, letter)| letter).find(|letter| has_diverged(letter))
}
