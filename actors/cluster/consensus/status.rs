//! The published state of consensus, and its errors.

use std::collections::BTreeMap;
use std::sync::Arc;

use tumen_core::cluster::consensus::control::ControlState;
use tumen_core::cluster::consensus::voters::Voters;
use tumen_core::ids::{NodeName, StoreId, Term};
use tumen_core::time::MonotonicTime;

use super::rpc::VoterRejection;
use super::types::LogId;

/// The leadership as this voter knows it. On a partitioned voter this goes stale, so any action must depend on an
/// [`Ack`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The leader. `None`: unknown, or this node is no voter.
    pub leader: Option<NodeName>,
    /// Its term, or the term of the present election.
    pub term: Term,
    /// True if this node leads. It may have been replaced without knowing it yet.
    pub is_leader: bool,
    /// True if this node leads and has applied the first entry of its own term. Its state then contains everything that was
    /// committed before.
    pub first_entry_applied: bool,
    /// True if this node leads and is transferring its leadership. It commits nothing then.
    pub is_transferring: bool,
}

/// The last time at which a majority certainly followed this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ack {
    /// Time by this node's clock, taken before the majority was asked.
    pub at: MonotonicTime,
    /// The term.
    pub term: Term,
}

/// The control state as far as this node applied it.
#[derive(Clone, Debug, Default)]
pub struct AppliedState {
    /// The state. It never goes back while the process runs.
    pub state: Arc<ControlState>,
    pub(super) last: Option<LogId>,
}

impl AppliedState {
    /// Returns the number of log entries that were applied.
    pub fn index(&self) -> u64 {
        self.last.map_or(0, |last| last.index + 1)
    }
}

/// Metrics for operators, and for the selection of voters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metrics {
    /// True if openraft runs on this node.
    pub running: bool,
    /// The current term.
    pub term: Term,
    /// Index of the log's last entry.
    pub last_log_index: Option<u64>,
    /// Index of the last applied entry.
    pub last_applied: Option<u64>,
    /// Index of the last entry in the snapshot.
    pub snapshot: Option<u64>,
    /// The voters. During a change these are the future voters.
    pub voters: Voters,
    /// True during a change of voters (Raft's joint consensus).
    pub joint: bool,
    /// True if these voters are committed and decide alone. A node that loses its voting right may never learn of that
    /// commit.
    pub voters_committed: bool,
    /// On the leader: the last entry that each other voter and learner is known to have.
    pub replication: BTreeMap<StoreId, Option<u64>>,
    /// Number of new leaders that this node has seen, including itself.
    pub elections: u64,
    /// Number of elections in which this node was a candidate.
    pub candidacies: u64,
    /// Why consensus failed on this node, if it did. The usual cause is its store.
    pub failure: Option<String>,
}

/// Why nothing was committed, as far as is known.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommitError {
    /// Another node leads, or no node does. Nothing changed. Ask `hint`, or wait for a leader.
    #[error(
        "this node is not the leader; nothing changed{}",
        hint.as_ref().map(|node| format!("; ask {node}")).unwrap_or_default()
    )]
    NotLeader {
        /// The present or next leader.
        hint: Option<NodeName>,
    },
    /// The deadline passed.
    #[error(
        "no majority answered in time; {}",
        if *maybe_applied { "the command may still be committed" } else { "nothing changed; retry" }
    )]
    Timeout {
        /// True if the command may have been committed, or may still be. Check the state once there is a leader.
        maybe_applied: bool,
    },
    /// The command is too large. Nothing changed.
    #[error("the command has {len} bytes, at most {max} are accepted; nothing changed")]
    TooLong {
        /// Its size in bytes.
        len: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// A future voter cannot vote yet. The voters have not changed.
    #[error("{node} is not ready to vote: {reason}")]
    NotReady {
        /// The node.
        node: NodeName,
        /// The reason.
        reason: VoterNotReady,
    },
    /// The number of voters is even. It must be one, three, five and so on. Nothing changed.
    #[error("{0} voters: the number must be odd")]
    EvenVoterCount(usize),
    /// Consensus stopped on this node.
    #[error(
        "consensus stopped on this node; {}",
        if *maybe_applied { "the command may still be committed" } else { "nothing changed; retry" }
    )]
    Stopped {
        /// True if the command may have been committed, or may still be.
        maybe_applied: bool,
    },
}

/// Why a node cannot vote yet.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VoterNotReady {
    /// The node could not be reached, or did not respond.
    #[error("it does not answer")]
    Silent,
    /// The node rejected the request.
    #[error(transparent)]
    Rejected(#[from] VoterRejection),
    /// It did not catch up within the deadline.
    #[error("it did not catch up in time")]
    Behind,
    /// It is no voter, so it cannot lead.
    #[error("it is not a voter")]
    NotVoter,
}
