//! The rules of leases and releases, each broken on its own from outside of the state machine.
//!
//! The state machine itself has no switches. A mutant changes its input or output, so that it behaves like an
//! implementation without the rule.

use std::time::Duration;

use tumen_core::cluster::consensus::lease::{Decision, Reply, Request, SnapshotId};
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::{MonotonicTime, NodeBoot};

use super::world::{LENGTH, Node};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mutant {
    /// The unchanged state machine.
    None,
    /// A lease counts from the receipt of the grant, instead of from the sending of the request.
    CountsFromReceipt,
    /// A node accepts a reply to an earlier boot as its own.
    TakesRepliesToOtherBoots,
    /// A grant has the full length of a lease, however old the quorum's acknowledgement is.
    GrantsFullLength,
    /// The quorum's acknowledgement counts from its arrival at the leader, which may be a freeze later.
    StampsAfterTheFreeze,
    /// A leader grants leases before the first entry of its own term.
    GrantsBeforeItsFirstEntry,
    /// A new leader does not wait for the leases of its predecessor.
    DoesNotWaitAsNewLeader,
    /// A new leader waits for the length of a lease by its own clock.
    IgnoresDriftAsNewLeader,
    /// The clocks are assumed to agree.
    IgnoresDrift,
    /// A grant is valid whichever snapshot the node has applied. It may reach a frozen primary before the snapshot that
    /// replaced it.
    IgnoresNewest,
    /// A node that a proposed snapshot removes receives a lease while the outcome is pending.
    GrantsBeforeTheOutcome,
    /// A restarted node uses its previous boot id.
    RestartsUnderTheSameBoot,
    /// A release is not repeated after it was sent.
    SendsReleasesOnce,
    /// A leader ignores a release that it did not request.
    LeavesReleasesUnanswered,
    /// A release counts for any epoch.
    TakesReleasesOfOldEpochs,
    /// The boot that released a partition serves it again, because no new primary followed.
    TakesReleasesBack,
    /// A node that was the primary before and is it now does nothing, although another one served in between.
    MissesMovesAwayAndBack,
    /// A read checks the lease first and takes the value afterwards.
    ChecksBeforeItReads,
}

impl Mutant {
    pub fn bend_reply(self, node: &Node, mut reply: Reply, me: NodeBoot) -> Reply {
        if self == Self::TakesRepliesToOtherBoots {
            reply.to = me;
        }
        if let Decision::Granted { newest, length, .. } = &mut reply.decision {
            if self == Self::IgnoresNewest {
                *newest = SnapshotId::ZERO;
            }
            if let Some(sent) = node.sent.get(&reply.number) {
                *length += Duration::from_nanos(node.clock - sent);
            }
        }
        reply
    }

    pub fn bend_stamp(self, stamp: MonotonicTime, now: MonotonicTime) -> MonotonicTime {
        if self == Self::StampsAfterTheFreeze { now } else { stamp }
    }

    pub fn bend_election(self, now: MonotonicTime) -> MonotonicTime {
        let early = match self {
            Self::DoesNotWaitAsNewLeader => LENGTH + 1,
            Self::IgnoresDriftAsNewLeader => 1,
            _ => 0,
        };
        now - Duration::from_nanos(early)
    }

    pub fn bend_request(self, node: &mut Node, mut request: Request) -> Request {
        if self == Self::SendsReleasesOnce {
            request.releases.retain(|release| node.sent_releases.insert(*release));
        }
        request
    }

    pub fn bend_arrival(self, mut request: Request, snapshot: &Snapshot) -> Request {
        if self == Self::TakesReleasesOfOldEpochs {
            for release in &mut request.releases {
                release.epoch = snapshot.assignment(release.partition).unwrap().epoch;
            }
        }
        request
    }

    pub fn bend_ack(self, leader: &mut Node) {
        if self == Self::GrantsFullLength
            && let Some(term) = leader.grantor.term()
        {
            leader.grantor.handle_quorum_ack(term, leader.now());
        }
    }
}
