//! Request statistics. Every accepted request has exactly one outcome: it gets a reply, is rejected with a reason, or
//! expires.
//!
//! ```text
//! accepted ──▶ open ──┬──▶ answered
//!                     ├──▶ rejected, by reason
//!                     └──▶ expired ◀── includes requests that were open when their worker or node crashed (unknown)
//!
//! sent = answered + rejected + expired + open, at all times; open = 0 at rest
//! ```
//!
//! Workers count with [`Counts`], where each event costs one addition. [`RequestStats`] is the form for display.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;

use serde::{Deserialize, Serialize, Serializer};

use crate::ids::{Epoch, PartitionId};
use crate::partitions::request::{CallError, Reply};
use crate::sorting::{CollectOrdered, SharedSort};

/// Reasons for rejections, by their machine-readable error codes.
const REASONS: [&str; 8] =
    ["stale", "not_ready", "no_quorum", "fenced", "overloaded", "no_partition", "rejected", "worker_failed"];

/// Outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RequestOutcome {
    /// The worker replied.
    Answered,
    /// The caller received an error with this reason.
    Rejected(Reason),
    /// No reply arrived in time.
    Expired,
}

/// Reason of a rejection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Reason(u8);

impl Reason {
    /// All reasons, in display order.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..REASONS.len() as u8).map(Self)
    }

    /// Name of the reason for programs: [`CallError::code`].
    pub const fn code(self) -> &'static str {
        REASONS[self.0 as usize]
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.code())
    }
}

impl RequestOutcome {
    /// The outcome that corresponds to this result.
    pub const fn of(reply: &Reply) -> Self {
        match reply {
            Ok(_) => Self::Answered,
            Err(failure) => Self::of_failure(failure),
        }
    }

    /// The outcome that corresponds to this error.
    pub const fn of_failure(failure: &CallError) -> Self {
        let reason = match failure {
            CallError::Timeout { .. } => return Self::Expired,
            CallError::Stale { .. } => 0,
            CallError::NotReady => 1,
            CallError::NoQuorum => 2,
            CallError::Fenced { .. } => 3,
            CallError::Overloaded => 4,
            CallError::NoPartition(_) => 5,
            CallError::Rejected(_) => 6,
            CallError::WorkerFailed(_) => 7,
        };
        Self::Rejected(Reason(reason))
    }

    /// Number of different outcomes.
    pub const COUNT: usize = 2 + REASONS.len();

    /// Index among all outcomes, for counters in an array: see [`Counts::counted`].
    pub const fn index(self) -> usize {
        match self {
            Self::Answered => 0,
            Self::Expired => 1,
            Self::Rejected(reason) => 2 + reason.0 as usize,
        }
    }
}

/// Counters of accepted and completed requests. [`Self::merge`] adds two sets of counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "SerializedCounts", into = "SerializedCounts")]
pub struct Counts {
    sent: u64,
    answered: u64,
    rejected: [u64; REASONS.len()],
    expired: u64,
    unknown: u64,
    /// Number of outcomes without an open request. Each one is a bug in tumen.
    excess: u64,
}

impl Counts {
    /// Creates the counters from another component's array: the number of accepted requests, the number of outcomes by
    /// [`RequestOutcome::index`], and the number of expired requests with an unknown outcome.
    pub fn counted(sent: u64, ended: [u64; RequestOutcome::COUNT], unknown: u64) -> Self {
        let [answered, expired, rejected @ ..] = ended;
        let excess = ended.iter().sum::<u64>().saturating_sub(sent);
        Self { sent, answered, rejected, expired, unknown, excess }
    }

    /// Counts an accepted request. It is open from now on.
    pub const fn accept(&mut self) {
        self.sent += 1;
    }

    /// Counts the outcome of an open request.
    pub const fn end(&mut self, outcome: RequestOutcome) {
        if self.open() == 0 {
            self.excess += 1;
            return;
        }
        match outcome {
            RequestOutcome::Answered => self.answered += 1,
            RequestOutcome::Rejected(reason) => self.rejected[reason.0 as usize] += 1,
            RequestOutcome::Expired => self.expired += 1,
        }
    }

    /// The worker or node with the open requests is gone, so their outcome stays unknown.
    pub const fn write_off(&mut self) {
        let open = self.open();
        self.expired += open;
        self.unknown += open;
    }

    /// Adds another component's counters.
    pub fn merge(&mut self, other: &Self) {
        self.sent += other.sent;
        self.answered += other.answered;
        self.rejected.iter_mut().zip(other.rejected).for_each(|(ours, theirs)| *ours += theirs);
        self.expired += other.expired;
        self.unknown += other.unknown;
        self.excess += other.excess;
    }

    /// Number of accepted requests.
    pub const fn sent(&self) -> u64 {
        self.sent
    }

    /// Number of requests with a reply from the worker.
    pub const fn answered(&self) -> u64 {
        self.answered
    }

    /// Number of requests that were rejected for this reason.
    pub const fn rejected(&self, reason: Reason) -> u64 {
        self.rejected[reason.0 as usize]
    }

    /// Number of rejected requests.
    pub const fn rejected_total(&self) -> u64 {
        let mut total = 0;
        let mut at = 0;
        while at < REASONS.len() {
            total += self.rejected[at];
            at += 1;
        }
        total
    }

    /// Number of requests without a reply in time, including those with an unknown outcome.
    pub const fn expired(&self) -> u64 {
        self.expired
    }

    /// Number of expired requests whose outcome is unknown because their worker or node crashed.
    pub const fn unknown(&self) -> u64 {
        self.unknown
    }

    /// Number of open requests.
    pub const fn open(&self) -> u64 {
        self.sent.saturating_sub(self.answered + self.rejected_total() + self.expired)
    }

    /// True if no request completed twice, or without having been accepted.
    pub const fn is_balanced(&self) -> bool {
        self.excess == 0 && self.answered + self.rejected_total() + self.expired <= self.sent
    }

    /// True if every accepted request has completed exactly once.
    pub const fn is_closed(&self) -> bool {
        self.is_balanced() && self.open() == 0
    }

    /// Difference to `earlier`, a previous copy of these counters.
    fn difference_to(&self, earlier: &Self) -> Self {
        let mut rejected = self.rejected;
        rejected.iter_mut().zip(earlier.rejected).for_each(|(now, then)| *now = now.saturating_sub(then));
        Self {
            sent: self.sent.saturating_sub(earlier.sent),
            answered: self.answered.saturating_sub(earlier.answered),
            rejected,
            expired: self.expired.saturating_sub(earlier.expired),
            unknown: self.unknown.saturating_sub(earlier.unknown),
            excess: self.excess.saturating_sub(earlier.excess),
        }
    }
}

/// Serialised form of [`Counts`], with the reasons by name. Reasons that never occurred are omitted.
#[derive(Serialize, Deserialize)]
struct SerializedCounts {
    sent: u64,
    answered: u64,
    rejected: BTreeMap<String, u64>,
    expired: u64,
    unknown: u64,
    open: u64,
    excess: u64,
}

impl From<Counts> for SerializedCounts {
    fn from(counts: Counts) -> Self {
        let of = |reason: Reason| (reason.to_string(), counts.rejected(reason));
        Self {
            sent: counts.sent,
            answered: counts.answered,
            rejected: Reason::all().map(of).filter(|(_, count)| *count > 0).collect_map(),
            expired: counts.expired,
            unknown: counts.unknown,
            open: counts.open(),
            excess: counts.excess,
        }
    }
}

impl From<SerializedCounts> for Counts {
    fn from(shown: SerializedCounts) -> Self {
        let SerializedCounts { sent, answered, expired, unknown, excess, .. } = shown;
        let mut rejected = [0; REASONS.len()];
        for reason in Reason::all() {
            rejected[reason.0 as usize] = shown.rejected.get(reason.code()).copied().unwrap_or(0);
        }
        Self { sent, answered, rejected, expired, unknown, excess }
    }
}

/// Requests of a partition during one handover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handover {
    /// The previous epoch.
    pub from: Epoch,
    /// The new epoch. `None` if the previous epoch continues, or the new epoch is on another node.
    pub to: Option<Epoch>,
    /// Number of open requests at the beginning.
    pub open_before: u64,
    /// Number of open requests at the end. Zero until then.
    pub open_after: u64,
    /// Counters for the duration of the handover. They include the outcomes of requests that were open at the
    /// beginning.
    pub during: Counts,
}

impl Handover {
    /// True if every request that was open at the beginning, or arrived during the handover, completed once or is still
    /// open.
    pub const fn is_balanced(&self) -> bool {
        let Self { open_before, open_after, during, .. } = self;
        let ended = during.answered + during.rejected_total() + during.expired;
        during.excess == 0 && *open_before + during.sent == ended + *open_after
    }
}

/// Number of handovers that are kept for each partition. Older ones are only counted.
pub const HANDOVERS_KEPT: usize = 16;

/// Statistics of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    counts: Counts,
    handovers: VecDeque<Handover>,
    handovers_total: u64,
    /// Number of handovers in which a request was lost or completed twice.
    handovers_unbalanced: u64,
    #[serde(skip)]
    handover_start: Option<HandoverStart>,
}

/// The epoch that is handed over, and the counts when that began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct HandoverStart {
    from: Epoch,
    before: Counts,
}

impl Account {
    /// The counters, for changes.
    pub const fn counts_mut(&mut self) -> &mut Counts {
        &mut self.counts
    }

    /// Replaces the counters by those of another component.
    pub const fn observe(&mut self, counts: Counts) {
        self.counts = counts;
    }

    /// The counters.
    pub const fn counts(&self) -> &Counts {
        &self.counts
    }

    /// The partition starts to move away from the primary of this epoch.
    pub const fn handle_handover_begun(&mut self, from: Epoch) {
        self.handover_start = Some(HandoverStart { from, before: self.counts });
    }

    /// The handover is complete. The partition is served under the epoch `to`, or as before if `to` is `None`.
    pub fn handle_handover_ended(&mut self, to: Option<Epoch>) {
        let Some(HandoverStart { from, before }) = self.handover_start.take() else { return };
        let during = self.counts.difference_to(&before);
        let open_before = before.open();
        let open_after = self.counts.open();
        let handover = Handover { from, to, open_before, open_after, during };
        self.handovers_total += 1;
        self.handovers_unbalanced += u64::from(!handover.is_balanced());
        self.handovers.push_back(handover);
        if self.handovers.len() > HANDOVERS_KEPT {
            self.handovers.pop_front();
        }
    }

    /// The latest [`HANDOVERS_KEPT`] handovers, the oldest first.
    pub fn handovers(&self) -> impl Iterator<Item = &Handover> {
        self.handovers.iter()
    }

    /// Number of all handovers.
    pub const fn handovers_total(&self) -> u64 {
        self.handovers_total
    }

    /// True if no request was lost or completed twice, during handovers or otherwise.
    pub const fn is_balanced(&self) -> bool {
        self.counts.is_balanced() && self.handovers_unbalanced == 0
    }

    fn merge(&mut self, other: &Self) {
        self.counts.merge(&other.counts);
        self.handovers.extend(other.handovers.iter().copied());
        self.handovers.make_contiguous().shared_sort_by_key(|handover| handover.from);
        let surplus = self.handovers.len().saturating_sub(HANDOVERS_KEPT);
        self.handovers.drain(..surplus);
        self.handovers_total += other.handovers_total;
        self.handovers_unbalanced += other.handovers_unbalanced;
    }
}

/// Request statistics for all partitions that a node has served. Merge the statistics of all nodes to get
/// those of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestStats {
    accounts: BTreeMap<PartitionId, Account>,
}

impl RequestStats {
    /// Statistics of a partition, created if necessary.
    pub fn account_mut(&mut self, partition: PartitionId) -> &mut Account {
        self.accounts.entry(partition).or_default()
    }

    /// Statistics of a partition.
    pub fn account(&self, partition: PartitionId) -> Option<&Account> {
        self.accounts.get(&partition)
    }

    /// Statistics of all partitions, in order.
    pub fn accounts(&self) -> impl Iterator<Item = (PartitionId, &Account)> {
        self.accounts.iter().map(|(partition, account)| (*partition, account))
    }

    /// Records that a partition's worker or its node has crashed. The outcome of the requests in flight
    /// remains unknown.
    pub fn handle_crash(&mut self, partition: PartitionId) {
        if let Some(account) = self.accounts.get_mut(&partition) {
            account.counts.write_off();
        }
    }

    /// Adds another node's statistics.
    pub fn merge(&mut self, other: &Self) {
        for (partition, account) in &other.accounts {
            self.account_mut(*partition).merge(account);
        }
    }

    /// Sum of all partitions.
    pub fn total(&self) -> Counts {
        let mut total = Counts::default();
        self.accounts.values().for_each(|account| total.merge(&account.counts));
        total
    }

    /// True if no request was lost or completed twice.
    pub fn is_balanced(&self) -> bool {
        self.accounts.values().all(Account::is_balanced)
    }

    /// True if every accepted request has completed exactly once.
    pub fn is_closed(&self) -> bool {
        self.is_balanced() && self.total().open() == 0
    }
}

impl Serialize for RequestStats {
    /// `{"closed": …, "balanced": …, "total": {…}, "partitions": {"partition-0": {…}, …}}`
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct SerializedStats<'a> {
            closed: bool,
            balanced: bool,
            total: Counts,
            partitions: BTreeMap<String, &'a Account>,
        }
        let image = SerializedStats {
            closed: self.is_closed(),
            balanced: self.is_balanced(),
            total: self.total(),
            partitions: self.accounts.iter().map(|(id, account)| (id.to_string(), account)).collect_map(),
        };
        image.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for RequestStats {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        struct SerializedStats {
            partitions: BTreeMap<String, Account>,
        }
        let parse = |(id, account): (String, Account)| Ok((id.parse::<PartitionId>()?, account));
        let accounts: Result<_, crate::ids::ParsePartitionIdError> =
            SerializedStats::deserialize(deserializer)?.partitions.into_iter().map(parse).collect();
        Ok(Self { accounts: accounts.map_err(serde::de::Error::custom)? })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn every_failure_has_the_reason_that_its_code_says() {
        let failures = [
            CallError::Stale { version: crate::ids::Version(1) },
            CallError::NotReady,
            CallError::NoQuorum,
            CallError::Fenced { changed: true },
            CallError::Overloaded,
            CallError::NoPartition(String::new()),
            CallError::Rejected(String::new().into()),
            CallError::WorkerFailed(String::new().into()),
        ];
        for failure in failures {
            let code = failure.code();
            let RequestOutcome::Rejected(reason) = RequestOutcome::of(&Err(failure)) else {
                panic!("{code} is no rejection")
            };
            assert_eq!(reason.code(), code);
        }
        let all = [RequestOutcome::Answered, RequestOutcome::Expired]
            .into_iter()
            .chain(Reason::all().map(RequestOutcome::Rejected));
        assert!(all.map(RequestOutcome::index).eq(0..RequestOutcome::COUNT), "each has a place of its own");
        assert_eq!(RequestOutcome::of(&Ok(Bytes::new())), RequestOutcome::Answered);
        assert_eq!(
            RequestOutcome::of(&Err(CallError::Timeout { maybe_applied: true })),
            RequestOutcome::Expired
        );
    }

    #[test]
    fn a_handover_counts_open_and_new_requests() {
        let mut account = Account::default();
        (0..5).for_each(|_| account.counts_mut().accept());
        account.counts_mut().end(RequestOutcome::Answered);
        account.handle_handover_begun(Epoch(3));
        account.counts_mut().accept();
        account.counts_mut().end(RequestOutcome::of(&Err(CallError::Fenced { changed: false })));
        account.counts_mut().end(RequestOutcome::Answered);
        account.handle_handover_ended(Some(Epoch(4)));
        let handover = account.handovers().next().unwrap();
        assert_eq!((handover.open_before, handover.open_after), (4, 3));
        assert!(handover.is_balanced());
        // A request that completes twice is detected.
        (0..4).for_each(|_| account.counts_mut().end(RequestOutcome::Answered));
        assert!(!account.is_balanced());
    }

    #[test]
    fn statistics_are_serialised_by_name_and_read_back() {
        let mut stats = RequestStats::default();
        let partition = PartitionId::user(3);
        (0..3).for_each(|_| stats.account_mut(partition).counts_mut().accept());
        stats.account_mut(partition).counts_mut().end(RequestOutcome::of(&Err(CallError::Overloaded)));
        stats.handle_crash(partition);
        let json = serde_json::to_value(&stats).unwrap();
        assert_eq!(json["closed"], true);
        assert_eq!(json["partitions"]["partition-3"]["counts"]["rejected"]["overloaded"], 1);
        assert_eq!((&json["total"]["expired"], &json["total"]["unknown"]), (&2.into(), &2.into()));
        assert_eq!(serde_json::from_value::<RequestStats>(json).unwrap(), stats);
    }

    #[derive(Clone, Copy, Debug)]
    enum Step {
        Accept,
        End(u8),
        Crash,
        Begin,
        Finish,
    }

    proptest! {
        #[test]
        fn the_request_statistics_balance_at_all_times(
            steps in proptest::collection::vec((0_u32..3, prop_oneof![
                6 => Just(Step::Accept),
                5 => (0_u8..10).prop_map(Step::End),
                1 => Just(Step::Crash),
                1 => Just(Step::Begin),
                1 => Just(Step::Finish),
            ]), 0..300),
        ) {
            let mut nodes = [RequestStats::default(), RequestStats::default()];
            for (at, (partition, step)) in steps.into_iter().enumerate() {
                let stats = &mut nodes[at % 2];
                let partition = PartitionId::user(partition);
                let account = stats.account_mut(partition);
                match step {
                    Step::Accept => account.counts_mut().accept(),
                    Step::End(_) if account.counts().open() == 0 => {}
                    Step::End(8) => account.counts_mut().end(RequestOutcome::Answered),
                    Step::End(9) => account.counts_mut().end(RequestOutcome::Expired),
                    Step::End(reason) => account.counts_mut().end(RequestOutcome::Rejected(Reason(reason))),
                    Step::Crash => stats.handle_crash(partition),
                    Step::Begin => account.handle_handover_begun(Epoch(at as u64)),
                    Step::Finish => account.handle_handover_ended(None),
                }
                let mut both = nodes[0].clone();
                both.merge(&nodes[1]);
                let total = both.total();
                prop_assert_eq!(
                    total.sent(),
                    total.answered() + total.rejected_total() + total.expired() + total.open()
                );
                prop_assert!(both.is_balanced());
                prop_assert_eq!(both.is_closed(), total.open() == 0);
            }
        }
    }
}
