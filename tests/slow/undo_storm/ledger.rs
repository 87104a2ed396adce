//! Predicts balances from the payments that clients have made, and from the reports of restores. It never sees the cluster.
//!
//! Each transfer has an account of its own at the other end, by which the ledger finds the transfer in a report.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sort {
    /// Ann pays another account.
    Transfer,
    /// Ann pays a closed account, and gets a refund.
    Bounce,
    /// Another account pays Ann.
    Income,
    /// A client calls Ann.
    Deposit,
    /// A client sends Ann a message.
    SentDeposit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    BeforeBackup,
    AfterBackup,
    DuringRestore,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Payment {
    pub(super) sort: Sort,
    pub(super) phase: Phase,
    /// No other payment has it.
    pub(super) amount: i64,
    pub(super) delay: Duration,
}

impl Payment {
    /// Key of the account at the other end.
    pub(super) fn peer(&self) -> String {
        let prefix = if self.sort == Sort::Bounce { "closed" } else { "peer" };
        format!("{prefix}-{}", self.amount)
    }

    const fn is_deposit(&self) -> bool {
        matches!(self.sort, Sort::Deposit | Sort::SentDeposit)
    }
}

#[derive(Default)]
pub(super) struct Ledger {
    /// Ann's balance before this round.
    opening: i64,
    /// Number of payments in all rounds.
    count: i64,
    payments: Vec<Payment>,
    /// The messages in the last report.
    listed: Vec<Value>,
    /// The amounts that any report of this round lists as dropped.
    dropped: BTreeSet<i64>,
    /// The amounts that a restore may have dropped without knowing it, or without its report arriving.
    maybe_dropped: BTreeSet<i64>,
}

impl Ledger {
    pub(super) fn add(&mut self, sort: Sort, phase: Phase, delay: Duration) -> Payment {
        self.count += 1;
        // Two mistakes with such amounts rarely cancel out.
        let payment = Payment { sort, phase, amount: 1000 + self.count.pow(3), delay };
        self.payments.push(payment);
        payment
    }

    /// Reads the outcome of a restore. Returns whether it has a report without doubts.
    pub(super) fn read(&mut self, report: Option<&Value>, drops: bool) -> bool {
        let Some(report) = report else {
            if drops {
                self.maybe_dropped.extend(self.payments.iter().map(|payment| payment.amount));
            }
            return false;
        };

        let list = |name: &str| report[name].as_array().cloned().unwrap_or_default();
        self.listed = [list("pending"), list("unknown")].concat();
        for payment in self.payments.clone() {
            if self.count_of(&payment, &["dropped"]) > 0 {
                self.dropped.insert(payment.amount);
            }
            if self.count_of(&payment, &["maybe_dropped"]) > 0 {
                self.maybe_dropped.insert(payment.amount);
            }
        }
        list("unanswered").is_empty() && list("unknown").is_empty()
    }

    /// The transfers that must have arrived already, because the report says that only the backup has them.
    pub(super) fn reported_as_delivered(&self) -> Vec<Payment> {
        let transfers = self.payments.iter().filter(|payment| payment.sort == Sort::Transfer);
        transfers.filter(|payment| self.is_left_out(payment)).copied().collect()
    }

    /// The payments that their clients retry after the restore. A transfer from after the backup stays undone.
    pub(super) fn retried(&self) -> Vec<Payment> {
        let is_retried = |payment: &&Payment| payment.is_deposit() || payment.phase != Phase::AfterBackup;
        self.payments.iter().filter(is_retried).copied().collect()
    }

    /// Returns each account with its possible balances, once all messages have arrived.
    pub(super) fn close_round(&mut self, drops: bool) -> Vec<(String, Vec<i64>)> {
        let mut predictions = Vec::new();
        let mut ann = self.opening;
        for payment in &self.payments {
            ann += payment.amount * self.times_for_ann(payment);
            if !payment.is_deposit() {
                self.check_fates(payment, drops);
                let balances = self.times_for_peer(payment).into_iter().map(|times| times * payment.amount);
                predictions.push((payment.peer(), balances.collect()));
            }
        }
        predictions.push(("ann".to_owned(), vec![ann]));

        *self = Self { opening: ann, count: self.count, ..Self::default() };
        predictions
    }

    /// The report must tell the messages whose cause is in the backup from the others.
    fn check_fates(&self, payment: &Payment, drops: bool) {
        let wrong: &[&str] = match (payment.sort, payment.phase) {
            (_, Phase::BeforeBackup) => &["rolled_back", "in_flight", "dropped"],
            (Sort::Income, _) => &["rolled_back", "in_flight", "dropped", "not_sent_again"],
            _ if drops => &["kept", "not_sent_again", "rolled_back"],
            _ => &["kept", "not_sent_again", "dropped"],
        };
        assert_eq!(self.count_of(payment, wrong), 0, "{payment:?} is listed as one of {wrong:?}");
    }

    /// The factor with which a payment counts in Ann's balance.
    fn times_for_ann(&self, payment: &Payment) -> i64 {
        let is_lost = i64::from(self.is_left_out(payment));
        match (payment.sort, payment.phase) {
            (Sort::Deposit | Sort::SentDeposit, _) => 1,
            (Sort::Transfer, Phase::AfterBackup) => 0,
            (Sort::Transfer, _) => -1,
            (Sort::Bounce, Phase::BeforeBackup) => -is_lost,
            (Sort::Income, Phase::BeforeBackup) => 1 - is_lost,
            (Sort::Bounce | Sort::Income, _) => self.waiting(payment),
        }
    }

    /// The possible factors for the account at the other end.
    fn times_for_peer(&self, payment: &Payment) -> Vec<i64> {
        let is_in_doubt = self.maybe_dropped.contains(&payment.amount) && self.waiting(payment) == 0;
        match (payment.sort, payment.phase) {
            (Sort::Income, _) => vec![-1],
            (Sort::Transfer, Phase::BeforeBackup) => vec![1],
            (Sort::Transfer, Phase::AfterBackup) if self.dropped.contains(&payment.amount) => vec![0],
            (Sort::Transfer, Phase::AfterBackup) if is_in_doubt => vec![0, 1],
            (Sort::Transfer, Phase::AfterBackup) => vec![1],
            // The restored account pays once, and each rolled-back attempt that still waits arrives too.
            (Sort::Transfer, Phase::DuringRestore) => vec![1 + self.waiting(payment)],
            (Sort::Bounce | Sort::Deposit | Sort::SentDeposit, _) => vec![0],
        }
    }

    fn is_left_out(&self, payment: &Payment) -> bool {
        self.count_of(payment, &["not_sent_again"]) > 0
    }

    fn waiting(&self, payment: &Payment) -> i64 {
        self.count_of(payment, &["kept", "rolled_back", "in_flight"]) as i64
    }

    /// Number of a payment's messages that have one of these fates in the last report.
    fn count_of(&self, payment: &Payment, fates: &[&str]) -> usize {
        let peer = format!("account/{}", payment.peer());
        let own = self.listed.iter().filter(|message| message["from"] == *peer || message["to"] == *peer);
        own.filter(|message| fates.iter().any(|fate| message["fate"] == *fate)).count()
    }
}
