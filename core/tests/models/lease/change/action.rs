//! The adversary's actions, and the usual sequences of them.

use std::time::Duration;

use tumen_core::cluster::consensus::lease::{AUTOMATIC_MIN, DEFAULT_LENGTH, Origin};

use super::world::{SERVERS, VOTERS};

pub const SHORT: Duration = AUTOMATIC_MIN;
pub const MEDIUM: Duration = DEFAULT_LENGTH;
pub const LONG: Duration = Duration::from_secs(4);

/// The servers' clocks, for [`Action::Wait`].
pub const SERVER_CLOCKS: u8 = 0b11 << VOTERS;

/// The newest leader replaces the primary as early as its grantor allows.
pub const FAILOVER: [Action; 3] = [Action::AwaitExpiry, Action::ProposeMove, Action::Commit];

/// Only the newest leader with a committed first entry proposes, because no other proposal can be committed.
#[derive(Clone, Copy, Debug)]
pub enum Action {
    /// Time passes. `slow` has a bit for each slow clock, first those of the voters.
    Wait {
        millis: u64,
        slow: u8,
    },
    /// Time passes until the leader counts the primary's lease as over. The servers' clocks are slow.
    AwaitExpiry,
    /// The voter votes for itself in its next term.
    Stand(usize),
    Vote {
        candidate: usize,
        voter: usize,
    },
    /// The vote for this candidate has no report, like that of a node of 0.1.14 that has just started.
    OmitReport(usize),
    /// The vote reaches the candidate.
    Win(usize),
    /// The leader's first entry is committed and applied, with or without the pending proposal before it.
    FirstEntry {
        leader: usize,
        keeps: bool,
    },
    /// A deposed leader's grantor learns of it.
    StepDown(usize),
    /// The leader reads its clock, confirms itself, and requests confirmation from the others.
    Ask(usize),
    Confirm {
        leader: usize,
        voter: usize,
    },
    ProposeFirstStep {
        origin: Origin,
        target: Duration,
    },
    ProposeSecondStep,
    ProposeMove,
    Commit,
    /// The voter applies all committed snapshots.
    Apply(usize),
    Restart(usize),
    RestartCoordinator,
    /// The server applies the newest snapshot.
    Learn(usize),
    Request(usize),
    /// The server's request reaches a current or previous leader.
    Grant {
        leader: usize,
        server: usize,
    },
    /// The reply reaches the server.
    Receive(usize),
    /// The last four actions without a delay.
    Renew {
        leader: usize,
        server: usize,
    },
}

/// Every action, with a choice of waits and lengths.
pub fn all() -> Vec<Action> {
    let mut all = FAILOVER.to_vec();
    all.extend([Action::ProposeSecondStep, Action::RestartCoordinator]);
    all.extend([300, 1700].map(|millis| Action::Wait { millis, slow: SERVER_CLOCKS }));
    for origin in [Origin::Automatic, Origin::Set] {
        all.extend([SHORT, MEDIUM, LONG].map(|target| Action::ProposeFirstStep { origin, target }));
    }
    for at in 0..VOTERS {
        all.extend(
            [Action::Stand, Action::Win, Action::StepDown, Action::Ask, Action::Apply].map(|it| it(at)),
        );
        all.push(Action::Wait { millis: 500, slow: !(1 << at) });
        all.extend([false, true].map(|keeps| Action::FirstEntry { leader: at, keeps }));
        all.extend([Action::Restart(at), Action::OmitReport(at)]);
        for voter in (0..VOTERS).filter(|voter| *voter != at) {
            all.extend([Action::Vote { candidate: at, voter }, Action::Confirm { leader: at, voter }]);
        }
        for server in 0..SERVERS {
            all.extend([Action::Grant { leader: at, server }, Action::Renew { leader: at, server }]);
        }
    }
    for server in 0..SERVERS {
        all.extend([Action::Learn(server), Action::Request(server), Action::Receive(server)]);
    }
    all
}

pub fn wait(millis: u64) -> Vec<Action> {
    vec![Action::Wait { millis, slow: SERVER_CLOCKS }]
}

pub fn elect(candidate: usize, voter: usize) -> Vec<Action> {
    vec![
        Action::Stand(candidate),
        Action::Vote { candidate, voter },
        Action::Win(candidate),
        Action::FirstEntry { leader: candidate, keeps: false },
    ]
}

pub fn heartbeat(leader: usize, voter: usize) -> Vec<Action> {
    vec![Action::Ask(leader), Action::Confirm { leader, voter }]
}

/// The first primary renews its lease.
pub fn renew(leader: usize) -> Vec<Action> {
    vec![Action::Renew { leader, server: 0 }]
}

/// The first primary gets a whole lease, of which only `leader` and `voter` know.
pub fn grant(leader: usize, voter: usize) -> Vec<Action> {
    [heartbeat(leader, voter), renew(leader)].concat()
}

pub fn commit(leader: usize, proposal: Action) -> Vec<Action> {
    vec![proposal, Action::Commit, Action::Apply(leader)]
}

pub fn begin(leader: usize, target: Duration) -> Vec<Action> {
    commit(leader, Action::ProposeFirstStep { origin: Origin::Set, target })
}

pub fn complete(leader: usize) -> Vec<Action> {
    commit(leader, Action::ProposeSecondStep)
}

pub fn restart(voter: usize) -> Vec<Action> {
    vec![Action::Restart(voter)]
}
