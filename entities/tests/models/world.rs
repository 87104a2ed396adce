//! Two logs and the network between them. The sender runs the real [`Outbox`], the receiver the real
//! [`Batch::new_for`], and both tables follow from the real rows of [`Moves`]. A message is one byte: the number of the
//! change that sent it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use stateright::{Model, Property};
use tumen_core::entities::messages::requests::{Batch, Receipt};
use tumen_core::entities::messages::{MARKS, Marks, MessageLocation, Moves, Number};
use tumen_core::partitions::identity::LogPosition;
use tumen_core::table::collections::decode_items;
use tumen_core::table::{CollectionId, Payload, Row};
use tumen_core::{Epoch, MonotonicTime};
use tumen_entities::decisions::outbox::Outbox;

pub const NOT_DOUBLED: &str = "the receiver has only changes of the sender, each once and in order";
pub const NOT_LOST: &str = "each change of the sender is at the receiver, or can still get there";
pub const CUT_AGREES: &str = "the copies of a cut have each message once";

const SENDER: usize = 0;
const RECEIVER: usize = 1;
const LANE: u32 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Budget {
    pub sends: u8,
    pub failovers: u8,
    pub timeouts: u8,
    pub cuts: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    SendsInAnotherEntry,
    SendsBeforeTheQuorum,
    CountsAnewInEachEpoch,
    SendsTheNextBatchEarly,
    IgnoresItsMark,
    MarksInAnotherEntry,
    ConfirmsBeforeTheQuorum,
    DeletesWithoutAReceipt,
    RemovesInAnotherEntry,
    AcceptsDuringACut,
    CopiesAcceptedLetters,
    KeepsACutThroughAFailover,
}

#[derive(Clone, Copy)]
pub struct World {
    pub budget: Budget,
    pub mutant: Option<Mutant>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    left: Budget,
    logs: [Log; 2],
    outbox: Outbox,
    /// Number of the call for whose receipt the sender waits.
    call: Option<u8>,
    calls: u8,
    batches: BTreeMap<u8, Batch>,
    /// Receipts by their calls, each with the length of the log that a write quorum must have before it leaves.
    receipts: BTreeMap<u8, usize>,
    cut: Option<Cut>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Log {
    epoch: u64,
    /// The change of an entity, and the changes of rows.
    entries: Vec<(Option<u8>, Vec<Payload>)>,
    /// Number of entries that a write quorum has, and that the present primary found.
    replicated: usize,
    inherited: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Cut {
    /// The receiver's mark when it stopped accepting.
    mark: Option<Number>,
    is_held: bool,
    /// The sender's changes, and its messages.
    sender: Option<(Vec<u8>, Vec<u8>)>,
    /// The receiver's changes, followed by its messages.
    receiver: Option<Vec<u8>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Send,
    Replicate(usize),
    /// The next primary finds this many entries.
    Failover(usize, usize),
    Offer,
    Timeout,
    Accept(u8),
    Confirm(u8),
    Handle,
    Hold,
    Copy(usize),
}

impl Log {
    fn next_number(&self) -> Number {
        Number::first_at(LogPosition::new(Epoch(self.epoch), self.entries.len() as u64))
    }

    fn append(&mut self, change: Option<u8>, moves: &Moves) {
        self.entries.push((change, moves.changes(self.next_number(), false).collect()));
    }

    fn changes(&self) -> Vec<u8> {
        self.entries.iter().filter_map(|(change, _)| *change).collect()
    }

    fn rows(&self, collection: CollectionId) -> BTreeSet<Row> {
        let mut rows = BTreeSet::new();
        for change in self.entries.iter().flat_map(|(_, changes)| changes) {
            let apply = |id, row: Row| match (id == collection, row.is_deletion()) {
                (true, true) => drop(rows.take(&row)),
                (true, false) => drop(rows.replace(row)),
                (false, _) => {}
            };
            decode_items(&change.bytes(), apply).unwrap();
        }
        rows
    }

    fn sent_messages(&self, collection: CollectionId) -> Vec<(Number, u8)> {
        self.rows(collection)
            .iter()
            .map(|row| (MessageLocation::of_key(collection, row.key()).unwrap().1, row.value()[0]))
            .collect()
    }

    fn marks(&self) -> Marks {
        Marks::of(self.rows(MARKS).iter())
    }

    /// A receiver's changes, followed by the messages in its inbox.
    fn received(&self) -> Vec<u8> {
        self.changes()
            .into_iter()
            .chain(
                self.sent_messages(MessageLocation::INBOX).into_iter().map(|(_, sent_message)| sent_message),
            )
            .collect()
    }

    /// The messages in a sender's outbox that this mark doesn't cover.
    fn unaccepted(&self, mark: Option<Number>) -> Vec<u8> {
        self.sent_messages(MessageLocation::OUTBOX)
            .into_iter()
            .filter(|(number, _)| Some(*number) > mark)
            .map(|(_, sent_message)| sent_message)
            .collect()
    }
}

impl State {
    fn mark(&self) -> Option<Number> {
        self.logs[RECEIVER].marks().accepted.get(&0).copied()
    }

    fn end_call(&mut self, receipt: Option<Receipt>, deletes: bool) {
        self.call = None;
        let removed = self.outbox.handle_receipt(MonotonicTime::MAX, LANE, receipt);
        if deletes && !removed.is_empty() {
            self.logs[SENDER].append(None, &Moves { removed: removed.into(), ..Moves::default() });
        }
    }
}

impl World {
    fn is(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn send(&self, state: &mut State) {
        let change = self.budget.sends - state.left.sends;
        let log = &mut state.logs[SENDER];
        state.left.sends -= 1;
        let counted = Number((log.entries.len() - log.inherited) as u128);
        let number = if self.is(Mutant::CountsAnewInEachEpoch) { counted } else { log.next_number() };
        let sent_message = Bytes::from(vec![change]);
        let rows =
            Moves { added: vec![(MessageLocation::Outbox(LANE), sent_message.clone())], ..Moves::default() }
                .changes(number, false)
                .collect();
        if self.is(Mutant::SendsInAnotherEntry) {
            log.entries.extend([(None, rows), (Some(change), Vec::new())]);
        } else {
            log.entries.push((Some(change), rows));
        }
        state.outbox.push(LANE, number, sent_message);
        if self.is(Mutant::SendsBeforeTheQuorum) {
            state.outbox.handle_replicated(log.next_number());
        }
    }

    fn fail_over(&self, state: &mut State, side: usize, found: usize) {
        state.left.failovers -= 1;
        let log = &mut state.logs[side];
        log.entries.truncate(found);
        (log.epoch, log.replicated, log.inherited) = (log.epoch + 1, found, found);
        if side == SENDER {
            (state.outbox, state.call) = (Outbox::default(), None);
            log.sent_messages(MessageLocation::OUTBOX).into_iter().for_each(|(number, sent_message)| {
                state.outbox.push(LANE, number, vec![sent_message].into());
            });
            state.outbox.handle_replicated(log.next_number());
        } else {
            state.receipts.retain(|_, needed| *needed == 0);
        }
        match &mut state.cut {
            Some(cut) if self.is(Mutant::KeepsACutThroughAFailover) => cut.is_held &= side == SENDER,
            cut => *cut = None,
        }
    }

    fn accept(&self, state: &mut State, call: u8) {
        let batch = state.batches.remove(&call).unwrap();
        let log = &mut state.logs[RECEIVER];
        let marks = if self.is(Mutant::IgnoresItsMark) { Marks::default() } else { log.marks() };
        let new = batch.new_for(&marks).unwrap();
        if let Some((last, _)) = new.last() {
            if state.cut.as_ref().is_some_and(|cut| cut.is_held) && !self.is(Mutant::AcceptsDuringACut) {
                return;
            }
            let added =
                new.iter().map(|(_, sent_message)| (MessageLocation::Inbox, sent_message.clone())).collect();
            let mut moves = Moves { added, ..Moves::default() };
            if self.is(Mutant::MarksInAnotherEntry) {
                log.append(None, &std::mem::take(&mut moves));
            }
            moves.marks.accepted.insert(batch.source, *last);
            log.append(None, &moves);
        }
        let needs_no_wait = self.is(Mutant::ConfirmsBeforeTheQuorum) || log.replicated == log.entries.len();
        state.receipts.insert(call, if needs_no_wait { 0 } else { log.entries.len() });
    }

    fn copy(&self, state: &mut State, side: usize) {
        let cut = state.cut.as_mut().unwrap();
        let log = &state.logs[side];
        if side == SENDER {
            let mark = cut.mark.filter(|_| !self.is(Mutant::CopiesAcceptedLetters));
            cut.sender = Some((log.changes(), log.unaccepted(mark)));
        } else {
            cut.receiver = Some(log.received());
        }
        cut.is_held &= cut.sender.is_none() || cut.receiver.is_none();
    }
}

impl Model for World {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let log = Log { epoch: 1, ..Log::default() };
        vec![State {
            left: self.budget,
            logs: [log.clone(), log],
            outbox: Outbox::default(),
            call: None,
            calls: 0,
            batches: BTreeMap::new(),
            receipts: BTreeMap::new(),
            cut: None,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let State { left, logs, cut, .. } = state;
        let mut offer = |action, is_possible: bool| actions.extend(is_possible.then_some(action));
        offer(Action::Send, left.sends > 0);
        offer(Action::Offer, state.call.is_none());
        offer(Action::Timeout, state.call.is_some() && left.timeouts > 0);
        offer(Action::Handle, !logs[RECEIVER].sent_messages(MessageLocation::INBOX).is_empty());
        offer(Action::Hold, left.cuts > 0);
        offer(Action::Copy(SENDER), cut.as_ref().is_some_and(|cut| cut.sender.is_none()));
        offer(Action::Copy(RECEIVER), cut.as_ref().is_some_and(|cut| cut.receiver.is_none()));
        for (side, log) in logs.iter().enumerate() {
            offer(Action::Replicate(side), log.replicated < log.entries.len());
            (log.replicated..=log.entries.len())
                .for_each(|found| offer(Action::Failover(side, found), left.failovers > 0));
        }
        state.batches.keys().for_each(|call| offer(Action::Accept(*call), true));
        for (call, needed) in &state.receipts {
            offer(Action::Confirm(*call), *needed == 0 && state.call == Some(*call));
        }
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut state = before.clone();
        match action {
            Action::Send => self.send(&mut state),
            Action::Replicate(side) => {
                let log = &mut state.logs[side];
                log.replicated += 1;
                if side == SENDER {
                    let next = LogPosition::new(Epoch(log.epoch), log.replicated as u64);
                    state.outbox.handle_replicated(Number::first_at(next));
                } else {
                    state
                        .receipts
                        .values_mut()
                        .filter(|needed| **needed <= log.replicated)
                        .for_each(|needed| *needed = 0);
                }
            }
            Action::Failover(side, found) => self.fail_over(&mut state, side, found),
            Action::Offer => {
                let (_, sent_messages) = state.outbox.take_batches(MonotonicTime::MAX).pop()?;
                state.calls += 1;
                state.call = Some(state.calls);
                state.batches.insert(state.calls, Batch { source: 0, stamp: 0, sent_messages });
                if self.is(Mutant::SendsTheNextBatchEarly) {
                    state.end_call(Some(Receipt::default()), false);
                }
            }
            Action::Timeout => {
                state.left.timeouts -= 1;
                state.end_call(self.is(Mutant::DeletesWithoutAReceipt).then(Receipt::default), true);
            }
            Action::Accept(call) => self.accept(&mut state, call),
            Action::Confirm(_) => state.end_call(Some(Receipt::default()), true),
            Action::Handle => {
                let log = &mut state.logs[RECEIVER];
                let (number, sent_message) = log.sent_messages(MessageLocation::INBOX)[0];
                let mut change = Some(sent_message);
                if self.is(Mutant::RemovesInAnotherEntry) {
                    log.append(change.take(), &Moves::default());
                }
                log.append(
                    change,
                    &Moves { removed: [(MessageLocation::Inbox, number)].into(), ..Moves::default() },
                );
            }
            Action::Hold => {
                state.left.cuts -= 1;
                state.cut = Some(Cut { mark: state.mark(), is_held: true, ..Cut::default() });
            }
            Action::Copy(side) => self.copy(&mut state, side),
        }
        // Nobody waits for the receipt of an earlier call.
        let call = state.call;
        state.receipts.retain(|of, _| Some(*of) == call);
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NOT_DOUBLED, |_, state: &State| {
                let sent = state.logs[SENDER].changes();
                let taken = state.logs[RECEIVER].changes();
                taken.is_sorted_by(|one, next| one < next) && taken.iter().all(|change| sent.contains(change))
            }),
            Property::always(NOT_LOST, |_, state: &State| {
                let known =
                    [state.logs[RECEIVER].received(), state.logs[SENDER].unaccepted(state.mark())].concat();
                state.logs[SENDER].changes().iter().all(|change| known.contains(change))
            }),
            Property::always(CUT_AGREES, |_, state: &State| match &state.cut {
                Some(Cut { sender: Some((sent, sent_messages)), receiver: Some(received), .. }) => {
                    *sent == [&received[..], sent_messages].concat()
                }
                _ => true,
            }),
            Property::sometimes("all messages are handled and deleted", |world: &Self, state: &State| {
                state.logs[RECEIVER].changes().len() == usize::from(world.budget.sends)
                    && state.logs[SENDER].sent_messages(MessageLocation::OUTBOX).is_empty()
            }),
        ]
    }
}
