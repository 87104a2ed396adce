//! Keeps the [waits](tumen_core::entities::watches::waits) of a partition, and evaluates them again after each change.
//! Each wait has a *question*: a query, or a request for further events. All waits from one node share a
//! *subscription*, on which the node keeps one request open to collect the results.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use tumen_actors::calls::StateMachine;
use tumen_actors::calls::delivery::Delivery;
use tumen_actors::table::{Table, from_caches};
use tumen_actors::{call_chain, codec};
use tumen_core::call_chain::CallChain;
use tumen_core::entities::requests::QUERY;
use tumen_core::entities::watches::waits::{Accepted, Collect, Collected, Question, Wait};
use tumen_core::partitions::reject_reason::{NO_SUCH_ENTITY, RejectReason};
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::{SortedMap, encoding};

use super::events;
use crate::messages::store::MessageStore;
use crate::partition::Partition;
use crate::partition::store::EntityStore;
use crate::per_node::PerNode;
use crate::replies::{encode_reply, malformed};

/// Estimate of the memory of a wait without its question, in bytes.
const WAIT_LEN: usize = 512;
/// Number of different questions that wait for one entity. Each runs after each of its changes.
const QUESTIONS_MAX: usize = 4096;
/// Maximum length of the results that a subscription buffers, in bytes. If there are more, their readers have to ask
/// again.
const RESPONSES_LEN_MAX: usize = 2 << 20;
/// A request to collect results waits for one to two times this duration, and then returns none.
const COLLECT_FOR: Duration = Duration::from_secs(2);
/// A subscription is closed if its node has sent no request for this long.
const LINE_KEPT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Waits {
    lines: SortedMap<u64, WaitChannel>,
    by_entity: foldhash::HashMap<String, Vec<Group>>,
    /// True if some subscription may have both results and an open request for them.
    has_answers: bool,
    sweep_at: Option<Instant>,
}

struct WaitChannel {
    next_round: u64,
    request: Option<Delivery>,
    requested_at: Instant,
    parked: BTreeMap<u64, Parked>,
    collected: Collected,
    answers_len: usize,
}

/// Waits that have the same question, which therefore runs only once for all of them.
struct Group {
    asked: Arc<Asked>,
    /// Each wait's subscription id and number.
    waits: BTreeSet<(u64, u64)>,
}

#[derive(PartialEq)]
struct Asked {
    question: Question,
    /// A query may read its client's identity.
    identity: Option<Arc<str>>,
}

/// One wait. It counts in the node's totals until it is dropped.
struct Parked {
    asked: Arc<Asked>,
    per_node: Arc<PerNode>,
    len: u64,
}

impl Waits {
    pub(crate) fn are_waiting(&self) -> bool {
        !self.by_entity.is_empty()
    }

    /// Responds to a [`Wait`], or parks it.
    pub(crate) fn handle_wait(
        &mut self,
        partition: &Partition,
        messages: &mut MessageStore,
        mut delivery: Delivery,
    ) {
        // The caller's node has already reported this call as dropped, so nothing would ever unpark it.
        if delivery.is_abandoned() {
            return delivery.reply(Err(CallError::Timeout { maybe_applied: false }));
        }

        let body = delivery.take_body();
        let accepted = self.accept(partition, &delivery.callers, &body);
        // Otherwise the host may skip `send_durable_messages`, which sends the held replies.
        messages.activate();
        messages.quorum.hold(delivery, accepted.and_then(|accepted| encode_reply(&accepted)));
    }

    fn accept(
        &mut self,
        partition: &Partition,
        callers: &CallChain,
        body: &[u8],
    ) -> Result<Accepted, CallError> {
        let Wait { line, number, question, was_stored } =
            codec::decode_body(body).map_err(|_| malformed())?;
        // The router may have retried this request.
        self.unpark(line, number);

        let is_query = matches!(question, Question::Query(_));
        let identity = if is_query { callers.identity().cloned() } else { None };
        let asked = Asked { question, identity };
        let id = asked.question.entity().ok_or_else(malformed)?;

        let is_stored = partition.records.table().entity(id)?.is_some();
        if is_query && was_stored && !is_stored {
            return Err(deleted());
        }
        if let Some(response) = asked.answer(&partition.records.store)? {
            return Ok(Accepted::Answered(response));
        }
        if is_query {
            // Check for a cycle: the entity can't change while its own handler is waiting for this query.
            callers.check(id)?;
        }

        let len = (WAIT_LEN + body.len() + asked.identity.as_deref().map_or(0, str::len)) as u64;
        let per_node = &partition.records.kinds().per_node;
        if per_node.waits_len.load(Ordering::Relaxed) + len > PerNode::WAITS_LEN_MAX {
            return Err(CallError::Overloaded);
        }
        let Some(own_line) = self.lines.get_mut(&line) else { return Ok(Accepted::NoLine) };

        let groups = self.by_entity.entry(id.to_owned()).or_insert_with(|| Vec::with_capacity(1));
        let at = groups.iter().position(|group| *group.asked == asked).unwrap_or(groups.len());
        if at == QUESTIONS_MAX {
            return Err(CallError::Overloaded);
        }
        if at == groups.len() {
            groups.push(Group { asked: Arc::new(asked), waits: BTreeSet::new() });
        }
        groups[at].waits.insert((line, number));
        own_line.parked.insert(number, Parked::new(&groups[at].asked, per_node, len));
        Ok(Accepted::Parked { is_stored })
    }

    /// Opens a subscription, or keeps a [`Collect`] waiting until its subscription has results.
    pub(crate) fn handle_collect(
        &mut self,
        partition: &Partition,
        messages: &mut MessageStore,
        mut delivery: Delivery,
    ) {
        let Ok(Collect { line, round, dropped }) = codec::decode_body(&delivery.take_body()) else {
            return delivery.reply(Err(malformed()));
        };
        // Otherwise the host may skip `send_durable_messages`, which sends the results and closes idle subscriptions.
        messages.activate();
        let now = partition.now.instant;

        if round == 0 {
            self.end_line(line);
            self.lines.insert(line, WaitChannel::new(now));
            return delivery.reply(encode_reply(&Some(Collected::default())));
        }
        let Some(own_line) = self.lines.get_mut(&line).filter(|it| it.next_round == round) else {
            self.end_line(line);
            return delivery.reply(encode_reply(&None::<Collected>));
        };

        own_line.next_round += 1;
        own_line.request = Some(delivery);
        own_line.requested_at = now;
        self.has_answers |= !own_line.collected.is_empty();
        for number in dropped {
            self.unpark(line, number);
        }
    }

    /// Called when an entity has changed. Completes the waits whose questions now have a result.
    pub(crate) fn wake(&mut self, partition: &Partition, id: &str) {
        let Some(groups) = self.by_entity.get_mut(id) else { return };
        let is_deleted = matches!(partition.records.table().entity(id), Ok(None));
        // A restore deletes all entities first, and writes each in parts.
        let is_restoring = partition.lease_guard.restore_pause().blocks_calls();

        groups.retain(|group| {
            let response = match group.asked.question {
                _ if is_restoring => None,
                Question::Query(_) if is_deleted => Some(Err(deleted())),
                // The other entities of the partition must not wait for the disk.
                _ => match from_caches(|| group.asked.answer(&partition.records.store)) {
                    Some(Ok(None)) => return true,
                    response => response.and_then(Result::transpose),
                },
            };
            let response = response.map(|reply| reply.map_err(CallError::for_peer));

            let waits: Vec<_> = group.waits.iter().copied().collect();
            for of_line in waits.chunk_by(|one, other| one.0 == other.0) {
                if let Some(line) = self.lines.get_mut(&of_line[0].0) {
                    line.end_waits(of_line.iter().map(|(_, number)| *number).collect(), response.clone());
                }
            }
            self.has_answers = true;
            false
        });
        if groups.is_empty() {
            self.by_entity.remove(id);
        }
    }

    /// Sends the results, each once a write quorum has its change. Returns when to call this again.
    pub(crate) fn send_responses(&mut self, messages: &mut MessageStore, now: Instant) -> Option<Instant> {
        let is_sweep = self.sweep_at.take_if(|at| *at <= now).is_some();
        if std::mem::take(&mut self.has_answers) || is_sweep {
            for line in self.lines.values_mut() {
                line.send_responses(messages, now);
            }
        }

        if is_sweep {
            let silent = self.lines.iter().filter(|(_, line)| now >= line.requested_at + LINE_KEPT);
            for line in silent.map(|(id, _)| *id).collect::<Vec<_>>() {
                self.end_line(line);
            }
            if self.by_entity.len() <= self.by_entity.capacity() / 8 {
                self.by_entity.shrink_to_fit();
            }
        }
        (!self.lines.is_empty()).then(|| *self.sweep_at.get_or_insert(now + COLLECT_FOR))
    }

    fn end_line(&mut self, id: u64) {
        let Some(line) = self.lines.remove(&id) else { return };
        for (number, parked) in &line.parked {
            self.leave_group(&parked.asked, id, *number);
        }
    }

    fn unpark(&mut self, line: u64, number: u64) {
        if let Some(parked) = self.lines.get_mut(&line).and_then(|it| it.parked.remove(&number)) {
            self.leave_group(&parked.asked, line, number);
        }
    }

    fn leave_group(&mut self, asked: &Arc<Asked>, line: u64, number: u64) {
        let id = asked.question.entity().unwrap_or_default();
        let Some(groups) = self.by_entity.get_mut(id) else { return };
        let Some(at) = groups.iter().position(|group| Arc::ptr_eq(&group.asked, asked)) else { return };

        groups[at].waits.remove(&(line, number));
        if groups[at].waits.is_empty() {
            groups.swap_remove(at);
        }
        if groups.is_empty() {
            self.by_entity.remove(id);
        }
    }
}

impl WaitChannel {
    fn new(now: Instant) -> Self {
        Self {
            next_round: 1,
            request: None,
            requested_at: now,
            parked: BTreeMap::new(),
            collected: Collected::default(),
            answers_len: 0,
        }
    }

    /// Completes these waits. If there is no result, their readers ask again.
    fn end_waits(&mut self, numbers: Vec<u64>, response: Option<Reply>) {
        for number in &numbers {
            self.parked.remove(number);
        }

        let len = match &response {
            Some(Ok(body)) => body.len(),
            Some(Err(error)) => error.failure().map_or(0, |failure| failure.text.len()),
            None => 0,
        };
        match response {
            Some(response) if self.answers_len + len <= RESPONSES_LEN_MAX => {
                self.answers_len += len;
                self.collected.answers.push((numbers, response));
            }
            _ => self.collected.again.extend(numbers),
        }
    }

    fn send_responses(&mut self, messages: &mut MessageStore, now: Instant) {
        let has_answers = !self.collected.is_empty();
        if !has_answers && now < self.requested_at + COLLECT_FOR {
            return;
        }
        let Some(request) = self.request.take() else { return };

        self.answers_len = 0;
        let reply = encode_reply(&Some(std::mem::take(&mut self.collected)));
        if has_answers { messages.quorum.hold(request, reply) } else { request.reply(reply) }
    }
}

impl Asked {
    /// `None`: there is no answer yet.
    fn answer(&self, store: &EntityStore) -> Result<Option<Bytes>, CallError> {
        match &self.question {
            Question::Events { id, after } => {
                let page = events::page(&store.table, id, Some(*after))?;
                let has_news = page.after != *after || !page.events.is_empty();
                has_news.then(|| encode_reply(&page)).transpose()
            }
            Question::Query(envelope) => {
                let client = self.identity.clone().map(|identity| CallChain::EMPTY.with_identity(identity));
                let query = || store.query(QUERY, envelope.clone());
                let reply = call_chain::answering(&client.unwrap_or_default(), query)?;
                Ok((reply != encoding::NONE).then_some(reply))
            }
        }
    }
}

impl Parked {
    fn new(asked: &Arc<Asked>, per_node: &Arc<PerNode>, len: u64) -> Self {
        per_node.waits.fetch_add(1, Ordering::Relaxed);
        per_node.waits_len.fetch_add(len, Ordering::Relaxed);
        Self { asked: Arc::clone(asked), per_node: Arc::clone(per_node), len }
    }
}

impl Drop for Parked {
    fn drop(&mut self) {
        self.per_node.waits.fetch_sub(1, Ordering::Relaxed);
        self.per_node.waits_len.fetch_sub(self.len, Ordering::Relaxed);
    }
}

/// Returns a job that brings the rows for a [`Wait`] into the caches.
pub(crate) fn prefetch(partition: &Partition, delivery: &Delivery) -> impl FnOnce(&Table) + Send + use<> {
    let body = delivery.body.clone();
    let callers = delivery.callers.clone();
    let store = partition.records.store.clone();
    move |table: &Table| match codec::decode_body::<Wait>(&body).map(|wait| wait.question) {
        Ok(Question::Events { id, after }) => drop(events::page(table, &id, Some(after))),
        Ok(Question::Query(envelope)) => {
            drop(call_chain::answering(&callers, || store.query_beside_handlers(QUERY, envelope)));
        }
        Err(_) => {}
    }
}

fn deleted() -> CallError {
    RejectReason::NoSuchEntity.error(NO_SUCH_ENTITY)
}
