//! The rules of a changing lease and of the shortened wait, each broken on its own from outside of the state machines.

use std::time::Duration;

use tumen_core::MonotonicTime;
use tumen_core::cluster::consensus::lease::{Origin, Setting};

use super::world::{Voter, boot};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// The unchanged state machines.
    None,
    /// A lengthening raises the length first, and the bound second.
    RaisesLengthFirst,
    /// A leader grants the new length as soon as it has proposed it.
    GrantsBeforeCommit,
    /// A shortening lowers the length and the bound together.
    ShortensInOneStep,
    /// The second step waits only for the grants of earlier leaders.
    IgnoresOwnGrants,
    /// The second step waits only for the leader's own grants.
    IgnoresInheritedGrants,
    /// A change forgets the bound of the change that it interrupts.
    ForgetsInterruptedChange,
    /// A new leader waits for the length instead of the bound.
    WaitsForLength,
    /// A new leader waits for the bound that it had applied at its election.
    ReadsBoundAtElection,
    /// The wait stays the same when the bound rises during the term.
    KeepsWait,
    /// The shortened wait has no allowance for drift.
    IgnoresDrift,
    /// A candidate counts only its own contact.
    IgnoresElectors,
    /// A candidate counts only the contact of other voters.
    IgnoresOwnContact,
    /// A leader records no contact when it confirms itself.
    OmitsOwnConfirmation,
    /// A voter records a contact after its confirmation, so a vote can fall in between.
    RecordsContactLate,
    /// A silence counts back from the request for the vote, instead of from the vote's arrival.
    CountsFromCandidacy,
    /// A restarted voter reports that it never had contact.
    ForgetsContactAtRestart,
    /// A restarted coordinator uses the contact of the election again.
    ReusesContact,
    /// A vote without a report doesn't affect the wait.
    SkipsMissingReport,
}

impl Mutant {
    pub fn first_step(self, present: Setting, origin: Origin, target: Duration) -> Setting {
        let begun = present.begin(origin, target);
        match self {
            Self::RaisesLengthFirst if target > present.bound => {
                Setting { length: target, bound: present.bound, ..begun }
            }
            Self::ShortensInOneStep if target < present.length => begun.completed(),
            Self::ForgetsInterruptedChange => {
                Setting { bound: present.length, ..present }.begin(origin, target)
            }
            _ => begun,
        }
    }

    pub fn second_step(self, leader: &Voter) -> Option<Setting> {
        let skips_wait = match self {
            // A node that has never asked has only the inherited lease.
            Self::IgnoresOwnGrants => leader.grantor.is_lease_over(leader.now, &boot(7)),
            Self::IgnoresInheritedGrants => !leader.misused.has_granted,
            _ => false,
        };
        leader.grantor.next_step(if skips_wait { MonotonicTime::MAX } else { leader.now })
    }

    /// Returns the bound that the grantor sees instead of the committed one.
    pub fn bend_bound(self, voter: &Voter, setting: Setting) -> Option<Duration> {
        match self {
            Self::WaitsForLength => Some(setting.length),
            Self::ReadsBoundAtElection | Self::KeepsWait => voter.misused.bound,
            _ => None,
        }
    }

    /// Returns the contact from which a new grantor counts.
    pub fn last_contact(self, leader: &mut Voter) -> Option<MonotonicTime> {
        let term = leader.vote.term;
        if self == Self::ReusesContact {
            return leader.contacts.clone().take_last_contact(term);
        }
        let contact = leader.contacts.take_last_contact(term);
        match self {
            Self::IgnoresDrift => contact.map(|contact| contact - leader.grantor.setting().bound / 10),
            _ => contact,
        }
    }

    /// Passes the report of a vote to the candidate.
    pub fn count_vote(self, candidate: &mut Voter, silence: Option<Duration>) {
        let at = match self {
            Self::IgnoresElectors if silence.is_some() => return,
            Self::SkipsMissingReport if silence.is_none() => return,
            Self::CountsFromCandidacy => candidate.misused.stood_at,
            _ => candidate.now,
        };
        candidate.contacts.handle_vote(at, candidate.vote.term, silence);
    }
}

/// Facts about a voter that only mutants use.
#[derive(Clone, Debug, Default)]
pub struct Misused {
    pub stood_at: MonotonicTime,
    pub has_granted: bool,
    pub has_unrecorded_contact: bool,
    /// The bound for which this leader waits, whatever is committed later.
    pub bound: Option<Duration>,
}
