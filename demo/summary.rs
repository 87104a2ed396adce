//! The results of the demonstration, for people and for programs.

use std::fmt;

use serde::Serialize;

use super::auditor::Audits;
use super::change::Change;
use super::load::RequestCounts;

/// The summary. Its JSON field names are stable.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Summary {
    /// Number of nodes.
    pub(crate) nodes: u32,
    /// Number of partitions.
    pub(crate) partitions: u32,
    /// Time from the start of the first process until all nodes served, in milliseconds.
    pub(crate) boot_ms: f64,
    /// Number of requests. Retries are not counted.
    pub(crate) requests_sent: u64,
    /// Number of successful requests.
    pub(crate) requests_ok: u64,
    /// Number of failed requests.
    pub(crate) requests_failed: u64,
    /// Number of retries after `NotReady` or `Stale`, which guarantee that nothing was changed.
    pub(crate) requests_repeated: u64,
    /// Number of retries at another node because the first one was down.
    pub(crate) requests_redirected: u64,
    /// Error of the last failed request.
    pub(crate) last_failure: Option<String>,
    /// Name of the killed node; `null` if the cluster has only one node.
    pub(crate) killed: Option<String>,
    /// Median time from the kill to the first reply for each of the node's keys, in milliseconds.
    pub(crate) failover_ms: Option<f64>,
    /// Maximum of the same times.
    pub(crate) failover_worst_ms: Option<f64>,
    /// Number of keys in this measurement: one per partition whose primary was the killed node.
    pub(crate) failover_keys: usize,
    /// Time from the restart of the killed node until all nodes served with one snapshot again, in milliseconds.
    pub(crate) return_ms: Option<f64>,
    /// Number of replicas moved by all changes together.
    pub(crate) moved: u64,
    /// Lower bound of moved replicas for equally balanced snapshots, for all changes together.
    pub(crate) lower_bound: u64,
    /// The changes.
    pub(crate) changes: Vec<Change>,
    /// The audits of the bank, whose transfers the requests are.
    pub(crate) bank: Audits,
}

impl Summary {
    /// Adds a change.
    pub(crate) fn add_change(&mut self, change: Change) {
        self.moved += change.certificate.moved;
        self.lower_bound += change.certificate.lower_bound;
        self.changes.push(change);
    }

    /// Adds the statistics of the requests.
    pub(crate) fn add_counts(&mut self, counts: RequestCounts) {
        let RequestCounts { sent, ok, failed, repeated, redirected, last_failure } = counts;
        self.requests_sent = sent;
        self.requests_ok = ok;
        self.requests_failed = failed;
        self.requests_repeated = repeated;
        self.requests_redirected = redirected;
        self.last_failure = last_failure;
    }

    /// Returns whether no request failed, the total was always the same, and only unavoidable moves were made.
    pub(crate) fn is_success(&self) -> bool {
        self.requests_failed == 0
            && self.bank.wrong_audits == 0
            && self.changes.iter().all(Change::is_minimal)
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} nodes, {} partitions, ready in {:.0} ms", self.nodes, self.partitions, self.boot_ms)?;
        if let (Some(killed), Some(median), Some(worst)) =
            (&self.killed, self.failover_ms, self.failover_worst_ms)
        {
            writeln!(
                f,
                "{killed} was killed: other nodes served its {} keys after {median:.1} ms (median), {worst:.1} ms (slowest)",
                self.failover_keys
            )?;
        }
        if let Some(back) = self.return_ms {
            writeln!(f, "it was back and the cluster balanced {back:.0} ms after its restart")?;
        }

        self.changes.iter().try_for_each(|change| writeln!(f, "{change}"))?;
        writeln!(f, "{}", self.bank)?;
        write!(
            f,
            "{} requests: {} succeeded, {} failed; {} retries at the same node, {} at another node",
            self.requests_sent,
            self.requests_ok,
            self.requests_failed,
            self.requests_repeated,
            self.requests_redirected
        )?;
        self.last_failure.iter().try_for_each(|reason| write!(f, "\nlast failure: {reason}"))
    }
}
