//! Decides when a voter stands for election: only once a majority has lost contact with the leader too.
//!
//! ```text
//!  leader's message      silence for a lease         a majority misses it too
//! ───────┬──────────────────────┬──────────────────────────┬─────────────────────────▶
//!        │                      pre-votes: the others      StandForElection ─▶ openraft, which votes
//!        └ pending pre-votes are dropped                   no leader after a while: pre-votes again
//!
//!  proof that the leader's process is gone ─▶ StandForElection at once; if no voter wins, pre-votes at short intervals
//! ```
//!
//! openraft would stand as soon as its own timer ran out. A voter that was frozen or isolated for a while would then
//! depose a leader that all others still reach. So openraft's timer is off, and this module polls the other voters
//! first (Raft's *pre-vote*, Ongaro's thesis 9.6). It decides only *when* to stand. openraft decides the winner, and
//! guarantees one leader per term.
//!
//! openraft limits the speed of an election after a leader's crash. Its voters reject every candidate for a *lease*
//! (`election_timeout_max`) after the last message that they accepted from the leader, unless they stand themselves. So
//! without proof of the crash, the next leader is elected at most a lease and [`Timing::spread`] after the last
//! heartbeat.
//!
//! With proof, every surviving voter stands immediately, which cancels its lease. Votes are ordered by (term, store
//! id), and the greatest that is up to date wins, mostly in the first attempt. A voter that did not win holds a
//! pre-vote before it stands again. Otherwise a voter that is missing entries, and so can never win, would keep raising
//! the term ahead of the voter that could win.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::backoff::Backoff;
use crate::cluster::consensus::slow_disks::Allowance;
use crate::ids::StoreId;
use crate::time::MonotonicTime;

/// Number of pre-vote rounds that a voter runs at short intervals. After that, the interval doubles each time, up to a
/// lease.
const QUICK_ROUNDS: u32 = 4;

/// Durations of an election's phases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Time after a leader's message for which the voters reject other candidates: openraft's `election_timeout_max`
    /// and a margin.
    pub lease: Duration,
    /// Voters begin their pre-votes at different moments within this time, so that usually only one pre-vote runs.
    pub spread: Duration,
    /// Time that a candidate waits for an election's outcome before it tries again. A random time of up to the same length
    /// is added.
    pub retry: Duration,
    /// Replaces `retry` if the leader's crash is proven.
    pub retry_proven: Duration,
}

/// Next action of the voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Ask the other voters whether they would vote for this one. Pass their responses to
    /// [`Election::handle_pre_vote`].
    RequestPreVotes {
        /// Number of the pre-vote round. Responses to earlier rounds do not count.
        round: u64,
    },
    /// Stand for election now.
    StandForElection,
}

/// The voters, as this voter knows them, itself included.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Electorate {
    /// Sets of store ids. During a joint configuration change there are two, and a majority of each is required.
    pub sets: Vec<BTreeSet<StoreId>>,
}

impl Electorate {
    /// Returns whether these store ids are a majority of every set.
    pub fn is_majority(&self, store_ids: &BTreeSet<StoreId>) -> bool {
        !self.sets.is_empty()
            && self.sets.iter().all(|set| set.intersection(store_ids).count() * 2 > set.len())
    }

    /// Returns whether this store id votes.
    pub fn contains(&self, store_id: StoreId) -> bool {
        self.sets.iter().any(|set| set.contains(&store_id))
    }
}

/// One voter's part in electing a leader.
#[derive(Clone, Debug)]
pub struct Election {
    timing: Timing,
    me: StoreId,
    electorate: Electorate,
    is_leader: bool,
    /// Time of the last message from a leader, or of this voter's start.
    last_leader_message: MonotonicTime,
    /// Until then, a candidate that this voter voted for has time to win. That may be the voter itself.
    granted_until: MonotonicTime,
    /// No question is sent before this.
    next_attempt: MonotonicTime,
    /// Voters that agreed in this round.
    pre_votes: Option<BTreeSet<StoreId>>,
    round: u64,
    /// Number of pre-vote rounds since the last message from a leader, or since the leader called this voter to succeed
    /// it.
    rounds_without_leader: u32,
    crash_proven: bool,
    /// True if the current proof of a crash has made this voter stand without a pre-vote.
    stood_on_proof: bool,
    /// Time at which the leader called this voter to succeed it.
    called_at: Option<MonotonicTime>,
    /// Recent time for a majority to respond.
    round_trip: Duration,
    /// Additional time for this voter's disk. The other voters often have similar disks.
    allowance: Allowance,
    random_state: u64,
}

impl Election {
    /// Creates a voter that starts now. Two voters with the same `seed` begin their pre-votes at the same moment.
    pub fn new(now: MonotonicTime, me: StoreId, timing: Timing, seed: u64) -> Self {
        let mut election = Self {
            timing,
            me,
            electorate: Electorate::default(),
            is_leader: false,
            last_leader_message: now,
            granted_until: now,
            next_attempt: now,
            pre_votes: None,
            round: 0,
            rounds_without_leader: 0,
            crash_proven: false,
            stood_on_proof: false,
            called_at: None,
            round_trip: Duration::ZERO,
            allowance: Allowance::default(),
            random_state: seed,
        };
        election.handle_leader_message(now);
        election
    }

    /// Sets the recent time for a majority to respond. A pre-vote waits for its responses at least this long.
    pub const fn set_round_trip(&mut self, round_trip: Duration) {
        self.round_trip = round_trip;
    }

    /// Sets the additional time for this voter's disk.
    pub const fn set_allowance(&mut self, allowance: Allowance) {
        self.allowance = allowance;
    }

    /// A leader's message was accepted.
    pub fn handle_leader_message(&mut self, now: MonotonicTime) {
        self.last_leader_message = self.last_leader_message.max(now);
        self.pre_votes = None;
        self.rounds_without_leader = 0;
        self.crash_proven = false;
        // Messages that the leader sent before it fell silent may arrive after its call. A much later message revokes the
        // call.
        self.called_at =
            self.called_at.filter(|called| self.last_leader_message < *called + self.timing.lease);
        // The first part of the spread is reserved for a voter that was called.
        let early = self.timing.spread / 4;
        let pause = match self.called_at {
            Some(_) => Duration::ZERO,
            None => self.allowance.for_message() + early + self.random_below(self.timing.spread - early),
        };
        self.next_attempt = self.last_leader_message + self.timing.lease + pause;
    }

    /// This voter voted for another one, which now has some time to win without a rival.
    pub fn handle_vote_granted(&mut self, now: MonotonicTime) {
        let retry = if self.crash_proven { self.timing.retry_proven } else { self.timing.retry };
        self.pre_votes = None;
        self.called_at = None;
        self.granted_until = now + retry + self.allowance.for_election();
        self.next_attempt = self.next_attempt.max(self.granted_until + self.random_below(retry));
    }

    /// The voters changed, or this voter began or ceased to lead.
    pub fn handle_membership(&mut self, now: MonotonicTime, electorate: Electorate, is_leader: bool) {
        if self.is_leader && !is_leader {
            // The new leader has a lease's time to send its first message.
            self.handle_leader_message(now);
        }
        if is_leader {
            self.pre_votes = None;
            self.crash_proven = false;
            self.called_at = None;
        }
        if !is_leader && electorate != self.electorate && electorate.is_majority(&[self.me].into()) {
            // A lone voter has no other voter to wait for.
            self.next_attempt = now;
        }
        self.electorate = electorate;
        self.is_leader = is_leader;
    }

    /// The leader's process is proven gone. The proof is dropped when a leader's message arrives.
    pub fn handle_leader_crash(&mut self, now: MonotonicTime) {
        if !self.is_leader {
            self.stood_on_proof &= self.crash_proven;
            self.rounds_without_leader = if self.crash_proven { self.rounds_without_leader } else { 0 };
            self.crash_proven = true;
            self.next_attempt = now;
        }
    }

    /// The leader is leaving, and calls this voter to succeed it.
    pub fn handle_leadership_transfer(&mut self, now: MonotonicTime) {
        self.called_at = Some(now);
        self.rounds_without_leader = 0;
        self.next_attempt = self.last_leader_message + self.timing.lease;
    }

    /// Another voter has entries that this one is missing, and should stand first.
    pub fn handle_log_behind(&mut self, now: MonotonicTime) {
        self.next_attempt = self.next_attempt.max(now + self.timing.retry_proven * 3);
    }

    /// Time has passed. Call this again at the time of [`Self::wake_at`].
    pub fn handle_tick(&mut self, now: MonotonicTime) -> Option<Action> {
        if self.wake_at()? > now {
            return None;
        }

        let alone = BTreeSet::from([self.me]);
        if (self.crash_proven && !self.stood_on_proof) || self.electorate.is_majority(&alone) {
            self.stood_on_proof = self.crash_proven;
            return Some(self.stand_for_election(now));
        }

        self.round += 1;
        self.pre_votes = Some(alone);

        // Some voters received the leader's last message a little later than this one, so the pre-vote is retried soon.
        // Pre-votes disturb no voter.
        let delay = match (self.crash_proven, self.called_at) {
            (true, _) => self.timing.retry_proven,
            (false, Some(_)) => self.timing.spread / 10,
            (false, None) => self.timing.spread / 2,
        };
        // If responses take longer than the pause, each would arrive after the next round has begun, forever. So the
        // pause grows.
        let longer = self.rounds_without_leader.saturating_sub(QUICK_ROUNDS).min(8);
        let delay = Backoff::new(delay, self.timing.lease.max(delay)).after(longer + 1);
        let delay = delay.max(self.round_trip.min(self.timing.lease * 4));

        self.rounds_without_leader = self.rounds_without_leader.saturating_add(1);
        self.next_attempt = now + delay + self.random_below(delay);
        Some(Action::RequestPreVotes { round: self.round })
    }

    /// Another voter would vote for this one.
    pub fn handle_pre_vote(&mut self, now: MonotonicTime, round: u64, voter: StoreId) -> Option<Action> {
        if round != self.round || self.is_leader {
            return None;
        }
        let pre_votes = self.pre_votes.as_mut()?;
        pre_votes.insert(voter);
        if !self.electorate.is_majority(pre_votes) {
            return None;
        }
        Some(self.stand_for_election(now))
    }

    fn stand_for_election(&mut self, now: MonotonicTime) -> Action {
        let retry = if self.crash_proven { self.timing.retry_proven } else { self.timing.retry };
        self.pre_votes = None;
        let decided_at = now + retry + self.allowance.for_election();
        // A rival that stood now would depose this voter just after its victory, and cost another lease. With proof of
        // a crash, all voters stand concurrently on purpose.
        if !self.crash_proven {
            self.granted_until = decided_at;
        }
        self.next_attempt = decided_at + self.random_below(retry);
        Action::StandForElection
    }

    /// Time of the last message from a leader, or of this voter's start.
    pub const fn last_leader_message(&self) -> MonotonicTime {
        self.last_leader_message
    }

    /// Time of the next call of [`Self::handle_tick`]. `None` while there is nothing to wait for.
    pub fn wake_at(&self) -> Option<MonotonicTime> {
        (!self.is_leader && self.electorate.contains(self.me)).then_some(self.next_attempt)
    }

    /// Returns whether this voter would vote for another one. `up_to_date` is true if the other has all entries that this
    /// one has.
    pub fn would_vote(&self, now: MonotonicTime, up_to_date: bool) -> bool {
        let silence = self.timing.lease + self.allowance.for_message();
        let leader_missing = self.crash_proven || now >= self.last_leader_message + silence;
        up_to_date && leader_missing && !self.is_leader && now >= self.granted_until
    }

    /// Random duration below `bound`, from xorshift64*, which is good enough to keep voters apart.
    fn random_below(&mut self, bound: Duration) -> Duration {
        self.random_state = self.random_state.max(1);
        self.random_state ^= self.random_state >> 12;
        self.random_state ^= self.random_state << 25;
        self.random_state ^= self.random_state >> 27;
        let drawn = self.random_state.wrapping_mul(0x2545_f491_4f6c_dd1d);
        let bound = u64::try_from(bound.as_nanos()).unwrap_or(u64::MAX);
        Duration::from_nanos(drawn.checked_rem(bound).unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn timing() -> Timing {
        Timing { lease: 300 * MS, spread: 50 * MS, retry: 80 * MS, retry_proven: 15 * MS }
    }

    fn at(millis: u64) -> MonotonicTime {
        MonotonicTime::from_millis(10_000 + millis)
    }

    fn three() -> Electorate {
        Electorate { sets: vec![[1, 2, 3].map(StoreId).into()] }
    }

    fn voter(me: u64) -> Election {
        let mut election = Election::new(at(0), StoreId(me), timing(), me);
        election.handle_membership(at(0), three(), false);
        election
    }

    #[test]
    fn the_pause_between_pre_votes_grows_until_answers_arrive_in_time() {
        for proven in [false, true] {
            let mut election = voter(1);
            if proven {
                election.handle_leader_crash(at(300));
                // It stood immediately, and did not win.
                assert_eq!(election.handle_tick(at(300)), Some(Action::StandForElection));
            }
            let round_trip = 80 * MS;
            let mut responses = Vec::new();
            let mut stood = None;
            while stood.is_none() {
                let wake = election.wake_at().unwrap();
                assert!(wake < at(5_000), "each answer comes after the next question");
                let next = responses.first().copied().filter(|(arrives, _)| *arrives <= wake);
                if let Some((arrives, round)) = next {
                    responses.remove(0);
                    stood = election.handle_pre_vote(arrives, round, StoreId(2)).map(|_| arrives);
                } else if let Some(Action::RequestPreVotes { round }) = election.handle_tick(wake) {
                    responses.push((wake + round_trip, round));
                }
            }
            assert!(stood.unwrap() < at(1_500), "{stood:?}");
        }
    }

    #[test]
    fn a_silent_leader_causes_pre_votes_before_an_election() {
        let mut election = voter(1);
        assert_eq!(election.handle_tick(at(299)), None);
        let wake = election.wake_at().unwrap();
        assert!(wake >= at(305) && wake < at(350));
        assert_eq!(election.handle_tick(wake), Some(Action::RequestPreVotes { round: 1 }));
        assert_eq!(election.handle_pre_vote(at(351), 1, StoreId(2)), Some(Action::StandForElection));
        assert_eq!(election.handle_pre_vote(at(352), 1, StoreId(3)), None, "once is enough");
    }

    #[test]
    fn a_frozen_voter_that_wakes_disturbs_nobody() {
        let mut frozen = voter(1);
        let mut well = voter(2);
        well.handle_leader_message(at(4_990));
        assert_eq!(frozen.handle_tick(at(5_000)), Some(Action::RequestPreVotes { round: 1 }));
        assert!(!well.would_vote(at(5_001), true));
        frozen.handle_leader_message(at(5_002));
        assert_eq!(frozen.handle_pre_vote(at(5_003), 1, StoreId(2)), None, "old news");
        assert_eq!(frozen.handle_tick(at(5_100)), None);
    }

    #[test]
    fn pre_votes_are_repeated_and_old_answers_do_not_count() {
        let mut election = voter(1);
        assert_eq!(election.handle_tick(at(400)), Some(Action::RequestPreVotes { round: 1 }));
        let again = election.wake_at().unwrap();
        assert!(again > at(400) && again <= at(480));
        assert_eq!(election.handle_tick(again), Some(Action::RequestPreVotes { round: 2 }));
        assert_eq!(election.handle_pre_vote(again, 1, StoreId(2)), None);
        assert_eq!(election.handle_pre_vote(again, 2, StoreId(2)), Some(Action::StandForElection));
        let unheard = election.wake_at().unwrap();
        assert!(unheard > again, "an election without outcome is tried again");
        assert_eq!(election.handle_tick(unheard), Some(Action::RequestPreVotes { round: 3 }));
    }

    #[test]
    fn a_proven_crash_is_followed_at_once() {
        let mut election = voter(1);
        election.handle_leader_message(at(1_000));
        election.handle_leader_crash(at(1_001));
        assert!(election.would_vote(at(1_001), true) && !election.would_vote(at(1_001), false));
        assert_eq!(election.handle_tick(at(1_001)), Some(Action::StandForElection));
        let again = election.wake_at().unwrap();
        assert!(again <= at(1_031));
        election.handle_leader_message(again);
        assert_eq!(election.handle_tick(again + 100 * MS), None, "there is a leader");
        election.handle_leader_crash(again + 200 * MS);
        assert_eq!(
            election.handle_tick(again + 200 * MS),
            Some(Action::StandForElection),
            "another leader's crash"
        );
    }

    #[test]
    fn a_voter_that_lost_an_election_sends_pre_votes_before_the_next() {
        let mut election = voter(1);
        election.handle_leader_crash(at(1_001));
        assert_eq!(election.handle_tick(at(1_001)), Some(Action::StandForElection));
        let again = election.wake_at().unwrap();
        assert_eq!(election.handle_tick(again), Some(Action::RequestPreVotes { round: 1 }));
        election.handle_leader_crash(again);
        assert_eq!(
            election.handle_tick(again),
            Some(Action::RequestPreVotes { round: 2 }),
            "the same proof again proves no more"
        );
        election.handle_log_behind(again);
        let again = election.wake_at().unwrap();
        assert!(again > at(1_001) + 40 * MS, "who is behind lets others go first");
        assert_eq!(
            election.handle_tick(again),
            Some(Action::RequestPreVotes { round: 3 }),
            "and raises no term meanwhile"
        );
        assert_eq!(election.handle_pre_vote(again, 3, StoreId(3)), Some(Action::StandForElection));
        assert!(election.wake_at().unwrap() <= again + 30 * MS, "quickly, for the crash is proven");
    }

    #[test]
    fn a_called_successor_sends_pre_votes_before_the_others() {
        let mut called = voter(1);
        let mut other = voter(2);
        for election in [&mut called, &mut other] {
            election.handle_leader_message(at(1_000));
        }
        called.handle_leadership_transfer(at(1_001));
        called.handle_leader_message(at(1_002));
        assert_eq!(called.wake_at(), Some(at(1_302)), "its last words came later than its call");
        assert!(other.wake_at().unwrap() >= at(1_312));
        assert!(!other.would_vote(at(1_299), true) && other.would_vote(at(1_300), true));
    }

    #[test]
    fn a_candidate_that_received_votes_has_time_to_win() {
        let mut election = voter(1);
        assert_eq!(election.handle_tick(at(400)), Some(Action::RequestPreVotes { round: 1 }));
        election.handle_vote_granted(at(401));
        assert_eq!(election.handle_pre_vote(at(402), 1, StoreId(2)), None);
        assert!(!election.would_vote(at(402), true) && election.would_vote(at(481), true));
        assert_eq!(election.handle_tick(at(480)), None);
        assert!(election.wake_at().unwrap() <= at(561), "but not for ever");
    }

    #[test]
    fn a_candidate_encourages_no_rival_while_it_has_time_to_win() {
        let mut election = voter(1);
        assert_eq!(election.handle_tick(at(400)), Some(Action::RequestPreVotes { round: 1 }));
        assert!(election.would_vote(at(400), true), "two voters that only ask must not block each other");
        assert_eq!(election.handle_pre_vote(at(401), 1, StoreId(2)), Some(Action::StandForElection));
        assert!(!election.would_vote(at(402), true) && election.would_vote(at(481), true));
    }

    #[test]
    fn a_leader_and_a_node_without_a_vote_wait_for_nothing_and_a_lone_voter_for_nobody() {
        let mut election = voter(1);
        election.handle_membership(at(10), three(), true);
        election.handle_leader_crash(at(11));
        assert_eq!((election.wake_at(), election.handle_tick(at(9_000))), (None, None));
        assert!(!election.would_vote(at(9_000), true));
        election.handle_membership(at(9_000), Electorate { sets: vec![[2, 3].map(StoreId).into()] }, false);
        assert_eq!(election.wake_at(), None);
        election.handle_membership(at(9_000), Electorate { sets: vec![[1].map(StoreId).into()] }, false);
        assert_eq!(election.handle_tick(at(9_001)), Some(Action::StandForElection));
        assert_eq!(election.handle_tick(at(9_002)), None, "one try at a time");
    }

    #[test]
    fn a_joint_change_needs_both_majorities() {
        let joint = Electorate { sets: vec![[1, 2, 3].map(StoreId).into(), [1, 4, 5].map(StoreId).into()] };
        assert!(!joint.is_majority(&[1, 2, 3].map(StoreId).into()));
        assert!(joint.is_majority(&[1, 2, 4].map(StoreId).into()));
        assert!(!Electorate::default().is_majority(&[1].map(StoreId).into()));
    }
}
