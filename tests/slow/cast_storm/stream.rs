//! The numbered messages of one node to one receiver in one round, and the check of their order.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use tokio::time::sleep;
use tumen::Node;
use tumen::testing::TestCluster;

use super::application::{self, Act, MILLI, Note, Target};
use crate::SECOND;

thread_local! {
    static STREAMS: Cell<usize> = const { Cell::new(0) };
}

pub(super) struct Stream {
    target: Target,
    /// No two streams share it, so a message that arrives after its round can't stand in for another.
    id: usize,
    node_number: usize,
    node: Node,
    key: String,
    /// By number.
    sent: RefCell<Vec<Sent>>,
    has_ended: Cell<bool>,
}

#[derive(Clone, Copy, Debug)]
struct Sent {
    act: Act,
    is_idempotent: bool,
    result: Answer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Answer {
    CastAccepted,
    CallSucceeded,
    /// A cast that was rejected, or a call that tumen has not carried out.
    NotSent,
    Unknown,
}

/// What became of a stream's casts.
pub(super) struct Outcome {
    /// The numbers of accepted casts that no handler has seen.
    pub(super) missing: Vec<usize>,
    pub(super) missing_idempotent: usize,
    pub(super) lacks_only_the_end: bool,
    pub(super) local: usize,
    pub(super) remote: usize,
    /// The acts of the other casts.
    handled: Vec<Act>,
}

impl Stream {
    pub(super) fn new(target: Target, node_number: usize, node: Node, key: String) -> Self {
        let id = STREAMS.replace(STREAMS.get() + 1);
        Self { target, id, node_number, node, key, sent: RefCell::default(), has_ended: Cell::new(false) }
    }

    pub(super) const fn target(&self) -> Target {
        self.target
    }

    /// The sender's node has exited.
    pub(super) fn end(&self) {
        self.has_ended.set(true);
    }

    pub(super) fn has_waiting_casts(&self) -> bool {
        let last = self.sent.borrow().iter().rposition(|sent| sent.result == Answer::CastAccepted);
        last.is_some_and(|last| application::count_begun(self.target, self.id) <= last)
    }

    /// Sends bursts until the round is over, and then a call that succeeds.
    pub(super) async fn run(&self, cluster: &TestCluster, is_over: &Cell<bool>) {
        // Most bursts meet the beginning of the fault.
        let mut pause_max = 16;
        while !is_over.get() && !self.has_ended.get() {
            self.burst(cluster);
            if cluster.random(4) == 0 {
                self.call(draw_act(cluster), SECOND / 2).await;
            }
            sleep(MILLI * cluster.random(pause_max) as u32).await;
            pause_max = (pause_max * 4).min(2000);
        }

        if self.has_ended.get() {
            return;
        }
        for _ in 0..3 {
            if self.call(Act::Return, 30 * SECOND).await == Answer::CallSucceeded {
                return;
            }
        }
        panic!("{:?} doesn't answer node {}", self.target, self.node_number);
    }

    fn burst(&self, cluster: &TestCluster) {
        let len_max = match cluster.random(40) {
            0 => 400,
            1..=6 => 40,
            _ => 6,
        };
        let mut is_idempotent = true;
        for _ in 0..=cluster.random(len_max) {
            is_idempotent ^= cluster.random(if is_idempotent { 20 } else { 3 }) == 0;
            let note = self.next_note(draw_act(cluster), is_idempotent && self.target == Target::Mixed);
            let number = note.number;
            let is_accepted = self.target.cast(&self.node, &self.key, note).is_ok();
            self.sent.borrow_mut()[number].result =
                if is_accepted { Answer::CastAccepted } else { Answer::NotSent };
        }
    }

    async fn call(&self, act: Act, within: Duration) -> Answer {
        let note = self.next_note(act, false);
        let number = note.number;
        let result = match self.target.call(&self.node, &self.key, note, within).await {
            Ok(()) => Answer::CallSucceeded,
            Err(err) if err.changed() == Some(false) && act != Act::Reject => Answer::NotSent,
            Err(_) => Answer::Unknown,
        };
        self.sent.borrow_mut()[number].result = result;
        result
    }

    fn next_note(&self, act: Act, is_idempotent: bool) -> Note {
        let mut sent = self.sent.borrow_mut();
        sent.push(Sent { act, is_idempotent, result: Answer::Unknown });
        Note { sender: self.id, number: sent.len() - 1, act, is_idempotent, padding: String::new() }
    }

    /// Asserts that no message was doubled or overtaken. `entries` are those of all ledgers.
    pub(super) fn check_order(&self, entries: &[(usize, usize)]) -> Outcome {
        let begun = application::take_begun(self.target, self.id);
        let numbers: Vec<usize> = if self.target == Target::Ledger {
            entries.iter().filter(|(sender, _)| *sender == self.id).map(|(_, number)| *number).collect()
        } else {
            begun.iter().map(|it| it.number).collect()
        };
        let sent = self.sent.borrow();
        let fail = |number: usize, what: &str| {
            let near: Vec<_> = begun.iter().filter(|it| it.number.abs_diff(number) < 3).collect();
            let stream = format!("{:?} from node {}", self.target, self.node_number);
            panic!("{stream}: {number} {what}. {:?}, order {numbers:?}, handlers {near:#?}", sent[number]);
        };

        let mut seen = BTreeSet::new();
        // No message before a successful call may follow it, not even as a repetition.
        let mut last_call = 0;
        for &number in &numbers {
            let is_overtaken = seen.last().is_some_and(|last| number < *last);
            let is_first = seen.insert(number);
            if !is_first && !sent[number].is_idempotent {
                fail(number, "is doubled");
            }
            if is_first && is_overtaken || number < last_call {
                fail(number, "is overtaken");
            }
            match sent[number].result {
                Answer::CallSucceeded => last_call = number,
                Answer::NotSent => fail(number, "was refused, and is handled"),
                Answer::CastAccepted | Answer::Unknown => {}
            }
        }

        let mut missing = Vec::new();
        let mut handled = Vec::new();
        for (number, it) in sent.iter().enumerate() {
            match (it.result, seen.contains(&number)) {
                (Answer::CallSucceeded, false) => fail(number, "has succeeded without a handler"),
                (Answer::CastAccepted, false) => missing.push(number),
                (Answer::CastAccepted, true) => handled.push(it.act),
                _ => {}
            }
        }

        let casts = begun.iter().filter(|it| sent[it.number].result == Answer::CastAccepted);
        let (local, remote): (Vec<_>, Vec<_>) = casts.partition(|it| it.node == *self.node.name());
        Outcome {
            missing_idempotent: missing.iter().filter(|number| sent[**number].is_idempotent).count(),
            lacks_only_the_end: missing.first().is_none_or(|first| seen.last() < Some(first)),
            local: local.len(),
            remote: remote.len(),
            missing,
            handled,
        }
    }
}

impl Outcome {
    /// Returns the number of casts with this act that a handler has seen.
    pub(super) fn count(&self, act: Act) -> usize {
        self.handled.iter().filter(|it| **it == act).count()
    }
}

impl fmt::Debug for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { missing, local, remote, .. } = self;
        let [rejects, panics, kept] = [Act::Reject, Act::Panic, Act::KeepReply].map(|act| self.count(act));
        write!(
            f,
            "{local} local, {remote} remote, {rejects} rejects, {panics} panics, {kept} kept, missing {missing:?}"
        )
    }
}

fn draw_act(cluster: &TestCluster) -> Act {
    match cluster.random(200) {
        0 => Act::Panic,
        1..=4 => Act::Reject,
        5..=8 => Act::KeepReply,
        9..=24 => Act::Wait(MILLI * (1 + cluster.random(8) as u32)),
        _ => Act::Return,
    }
}
