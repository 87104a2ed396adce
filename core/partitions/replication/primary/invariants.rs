//! The invariants between the fields of a primary, which must be true after every step.
//!
//! "W members hold the commit index" is true only at the moment at which the index rises, because a member can lose its
//! store afterwards. The models in `core/tests/models` check that across nodes.

use super::{Phase, Primary};
use crate::partitions::replication::log::Payload;
use crate::partitions::replication::peer::{CatchUpStage, Peer};
use crate::self_checks::{Validity, require};

impl<E: Payload> Primary<E> {
    /// Checks how the fields relate, also those of this node's replica. The cost does not grow with the log.
    ///
    /// # Errors
    /// An invariant doesn't hold.
    pub fn validate(&self) -> Validity {
        self.own.validate()?;
        // The replica may already follow a newer primary.
        if self.has_ended() {
            return Ok(());
        }

        self.validate_epoch()?;
        if self.phase < Phase::Opening {
            self.validate_takeover()?;
        } else {
            self.validate_own_log()?;
        }
        self.validate_members()?;
        self.peers.iter().try_for_each(|peer| self.validate_peer(peer))
    }

    fn validate_epoch(&self) -> Validity {
        let fence = self.fence;
        let sealed = *self.own.sealed_fence();
        let phase = self.phase;

        require!(
            sealed == fence,
            "the primary of {fence} continues although its replica has sealed {sealed}"
        );
        require!(self.record.epoch == fence.epoch, "the primary of {fence} has another epoch's replica set");
        require!(
            self.source.is_none() || phase == Phase::Adopting,
            "a log is fetched in the phase {phase:?}"
        );
        Ok(())
    }

    /// A better log may still replace this one, so nothing may depend on it.
    fn validate_takeover(&self) -> Validity {
        require!(
            self.opening_sequence == 0 && self.quorum_index == 0,
            "an entry was written or committed before the best log is here"
        );
        require!(self.pending.is_none(), "the replica set changes before the best log is here");
        require!(
            self.peers.iter().all(|peer| peer.stage == CatchUpStage::Probing),
            "a replica follows before the best log is here"
        );
        Ok(())
    }

    fn validate_own_log(&self) -> Validity {
        let phase = self.phase;
        let last = self.own.last();
        let opening = self.opening_sequence;
        let quorum_index = self.quorum_index;
        require!(
            self.held_at.is_none_or(|held_at| quorum_index <= held_at),
            "the primary has committed up to {quorum_index}, behind its hold"
        );
        let committed = self.own.commit_position();

        require!(self.own.is_written(self.own_seal_write), "the epoch opened before the own seal is on disk");
        require!(
            (1..=last.sequence).contains(&opening) && last.epoch == self.fence.epoch,
            "the log ends at {last}, without this epoch's opening entry {opening}"
        );
        require!(
            quorum_index == committed.sequence,
            "the primary has committed up to {quorum_index}, but its replica up to {committed}"
        );
        require!(
            (phase == Phase::Opening) == (quorum_index < opening),
            "the phase is {phase:?} with the opening entry {opening} and the commit index {quorum_index}"
        );
        Ok(())
    }

    fn validate_members(&self) -> Validity {
        let record = &self.record;
        let next = self.pending.as_ref().map(|pending| &pending.next);
        require!(
            next.is_none_or(|next| next.epoch == record.epoch && next.revision == record.revision.next()),
            "the planned replica set does not follow the present one"
        );

        let planned = next.map_or(&[][..], |next| &next.members);
        for member in record.members.iter().chain(planned) {
            let peers = self.peers.iter().filter(|peer| peer.node == member.node).count();
            let expected = usize::from(member.node != self.own.id().node);
            require!(peers == expected, "the member {member} has {peers} peers instead of {expected}");
        }
        Ok(())
    }

    fn validate_peer(&self, peer: &Peer) -> Validity {
        let Peer { node, acked, next, .. } = peer;
        let end = self.own.log.end();

        require!(
            acked < next && *next <= end + 1,
            "{node} has acknowledged {acked} and receives {next} next, but the log ends at {end}"
        );
        require!(peer.in_flight() <= self.config.window_entries, "more than a window is under way to {node}");
        require!(
            peer.sent_commit_index() <= self.quorum_index,
            "{node} received a commit index that no write quorum holds"
        );
        require!(
            peer.id.is_some() || (!peer.sealed && peer.stage == CatchUpStage::Probing && *acked == 0),
            "{node} counts although it has reported no store id"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partitions::replication::Config;
    use crate::partitions::replication::tests::serving;

    #[test]
    fn an_acknowledgement_beyond_the_log_is_found() {
        let mut primary = Primary::clone(&serving(Config::default()));
        assert_eq!(primary.validate(), Ok(()));

        primary.peers[0].acked = 2;
        let broken = primary.validate().unwrap_err().to_string();
        assert!(broken.contains("b has acknowledged 2"), "{broken}");
    }
}
