//! This node's side of the [subscriptions](tumen_core::entities::watches::waits), or *lines*, on which its readers wait
//! for entities.
//!
//! A partition's subscription opens with its first wait. A task collects the results, and closes the subscription when
//! it has no waits left.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};
use tumen_actors::clock::random_u64;
use tumen_actors::partitions::router::CallOptions;
use tumen_actors::{call_chain, codec, task};
use tumen_core::encoding::Encoding;
use tumen_core::entities::split_id;
use tumen_core::entities::watches::waits::{Accepted, COLLECT, Collect, Collected, Question, WAIT, Wait};
use tumen_core::partitions::reject_reason::runtime_rejection;
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::partitions::routing::RouteError;
use tumen_core::{GroupId, PartitionId, SortedMap};

use crate::message::encode;
use crate::node::workers::partition_client::PartitionClient;

/// Deadline of a request. It is longer than a primary lets one wait.
pub(crate) const REQUEST_WITHIN: Duration = Duration::from_secs(6);
/// Maximum number of subscriptions. Each has a request open, which counts toward the limit of calls in flight.
const LINES_MAX: usize = 4096;
/// Maximum number of waits that are being sent to primaries. After a failover all begin again, and must leave capacity
/// for calls.
const SENDING_MAX: usize = 2048;
/// The same for one line, so that a partition that doesn't answer can't take all.
const SENDING_ON_LINE_MAX: usize = 32;
/// Number of dropped waits that one request reports.
const DROPPED_MAX: usize = 1 << 18;

/// The lines of a node.
pub(crate) struct WaitChannels {
    partitions: PartitionClient,
    /// The node's own. A reader's runtime may end before the other waits of its line.
    runtime: Handle,
    sending: Semaphore,
    by_partition: Mutex<SortedMap<PartitionId, WaitChannel>>,
}

struct WaitChannel {
    id: u64,
    /// It has no permits until the primary has opened the line.
    sending: Arc<Semaphore>,
    last_number: u64,
    /// A reader whose channel is dropped retries.
    readers: BTreeMap<u64, oneshot::Sender<Reply>>,
    /// Waits without a reader that the primary may still have.
    dropped: Vec<u64>,
}

/// What the primaries have said about a question so far.
#[derive(Default)]
pub(crate) struct WaitProgress {
    /// True once one has parked it.
    pub(crate) was_parked: bool,
    /// The last failure since then, if its reader has noted one.
    pub(crate) failure: Option<CallError>,
    was_stored: bool,
}

#[derive(Clone, Copy)]
struct Position {
    partition: PartitionId,
    line: u64,
    number: u64,
}

/// One wait on its subscription. Dropping it cancels the wait.
struct Ticket<'a> {
    lines: &'a WaitChannels,
    place: Position,
    sending: Arc<Semaphore>,
    answer: oneshot::Receiver<Reply>,
}

/// Collects the results of one subscription. Dropping it closes the subscription.
struct Collector {
    lines: Arc<WaitChannels>,
    partition: PartitionId,
    line: u64,
    /// The error for its readers, unless the line has opened.
    failure: Option<CallError>,
}

impl WaitChannels {
    pub(crate) fn new(partitions: PartitionClient) -> Arc<Self> {
        let sending = Semaphore::new(SENDING_MAX);
        Arc::new(Self { partitions, runtime: Handle::current(), sending, by_partition: Mutex::default() })
    }

    /// Waits for the answer to a question, without a deadline. `None`: ask again.
    pub(crate) async fn ask(
        self: &Arc<Self>,
        question: &Question,
        progress: &mut WaitProgress,
    ) -> Result<Option<Bytes>, CallError> {
        let mut ticket = self.enter(self.partition_of(question)?)?;
        let Position { line, number, .. } = ticket.place;
        let wait = Wait { line, number, question: question.clone(), was_stored: progress.was_stored };

        // In a task, because a reader that isn't polled would keep the permits from all others.
        let sending = Arc::clone(self).send(ticket.place, Arc::clone(&ticket.sending), wait);
        let sending = task::spawn_on(&self.runtime, call_chain::within(call_chain::current(), sending));
        if let Ok(Some(is_stored)) = sending.await {
            *progress = WaitProgress { was_parked: true, failure: None, was_stored: is_stored };
        }
        (&mut ticket.answer).await.ok().transpose()
    }

    /// Sends a wait to the primary. If that parks it, returns whether its entity is stored.
    async fn send(self: Arc<Self>, place: Position, permits: Arc<Semaphore>, wait: Wait) -> Option<bool> {
        let Position { partition, line, number } = place;
        let _on_line = permits.acquire().await.ok()?;
        let _on_node = self.sending.acquire().await.ok()?;
        if !self.with_line(partition, line, |line| line.readers.contains_key(&number))? {
            return None;
        }

        // Boxed, because most waits of a burst are still waiting for their permits.
        let accepted = Box::pin(self.request(partition, WAIT, wait)).await;
        if matches!(accepted, Ok(Accepted::NoLine)) {
            self.remove(partition, line);
        }
        self.with_line(partition, line, |line| line.handle_accepted(number, accepted))?
    }

    fn partition_of(&self, question: &Question) -> Result<PartitionId, CallError> {
        let (_, key) = question.entity().and_then(split_id).unwrap_or_default();
        let table = self.partitions.runtime().router().routing_table();
        table.partition_of(GroupId::Users, key.as_bytes()).map_err(|err| match err {
            RouteError::NoPlan => CallError::NotReady,
            err => CallError::NoPartition(err.to_string()),
        })
    }

    /// Adds a wait to the line of its partition, and opens that if there is none.
    fn enter(self: &Arc<Self>, partition: PartitionId) -> Result<Ticket<'_>, CallError> {
        let mut lines = self.by_partition.lock();
        let is_new = !lines.contains_key(&partition);
        if is_new && lines.len() >= LINES_MAX {
            return Err(CallError::Overloaded);
        }

        let line = lines.entry(partition).or_insert_with(WaitChannel::new);
        let (reader, response) = oneshot::channel();
        line.last_number += 1;
        line.readers.insert(line.last_number, reader);
        let place = Position { partition, line: line.id, number: line.last_number };
        let sending = Arc::clone(&line.sending);
        // A runtime that has shut down drops the collector immediately, which takes this lock.
        drop(lines);

        if is_new {
            let failure = Some(CallError::NotReady);
            let collector = Collector { lines: Arc::clone(self), partition, line: place.line, failure };
            task::spawn_on(&self.runtime, collector.run());
        }
        Ok(Ticket { lines: self, place, sending, answer: response })
    }

    /// Runs `act` on a subscription, unless that is closed.
    fn with_line<T>(
        &self,
        partition: PartitionId,
        id: u64,
        act: impl FnOnce(&mut WaitChannel) -> T,
    ) -> Option<T> {
        self.by_partition.lock().get_mut(&partition).filter(|line| line.id == id).map(act)
    }

    fn remove(&self, partition: PartitionId, id: u64) -> Option<WaitChannel> {
        let mut lines = self.by_partition.lock();
        if lines.get(&partition)?.id != id {
            return None;
        }
        lines.remove(&partition).inspect(|line| line.sending.close())
    }

    async fn request<R: DeserializeOwned>(
        &self,
        partition: PartitionId,
        message: MessageId,
        request: impl Serialize,
    ) -> Result<R, CallError> {
        let body = encode(&request, Encoding::Positional)
            .map_err(|err| runtime_rejection(format!("the wait {err}")))?;
        let options = CallOptions { within: REQUEST_WITHIN, ..CallOptions::default() };
        let reply =
            self.partitions.runtime().router().call_partition(partition, message, body, options).await?;
        codec::decode_body(&reply)
            .map_err(|err| runtime_rejection(format!("the reply to a wait cannot be read: {err}")))
    }
}

impl WaitChannel {
    fn new() -> Self {
        let sending = Arc::new(Semaphore::new(0));
        Self { id: random_u64(), sending, last_number: 0, readers: BTreeMap::new(), dropped: Vec::new() }
    }

    fn handle_accepted(&mut self, number: u64, accepted: Result<Accepted, CallError>) -> Option<bool> {
        match accepted {
            Ok(Accepted::Answered(response)) => self.answer(number, Ok(response)),
            Ok(Accepted::Parked { is_stored }) => {
                // A report that its reader has gone may have overtaken the wait.
                if !self.readers.contains_key(&number) {
                    self.dropped.push(number);
                }
                return Some(is_stored);
            }
            Ok(Accepted::NoLine) => {}
            Err(failure) => {
                // Only the reply may have failed.
                self.dropped.push(number);
                self.answer(number, Err(failure));
            }
        }
        None
    }

    fn answer(&mut self, number: u64, response: Reply) {
        if let Some(reader) = self.readers.remove(&number) {
            drop(reader.send(response));
        }
    }

    /// Passes the results to their readers. Returns the dropped waits to report next, or `None` if the subscription is
    /// unused.
    fn deliver(&mut self, Collected { answers: responses, again }: Collected) -> Option<Vec<u64>> {
        // A reader that has just got events requests the next ones, so its subscription stays for another round.
        if self.readers.is_empty() && self.dropped.is_empty() {
            return None;
        }

        for (numbers, response) in responses {
            for number in numbers {
                self.answer(number, response.clone());
            }
        }
        for number in again {
            self.readers.remove(&number);
        }
        Some(self.dropped.split_off(self.dropped.len().saturating_sub(DROPPED_MAX)))
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let Position { partition, line, number } = self.place;
        self.lines.with_line(partition, line, |line| {
            if line.readers.remove(&number).is_some() {
                line.dropped.push(number);
            }
        });
    }
}

impl Collector {
    async fn run(mut self) {
        let lines = Arc::clone(&self.lines);
        tokio::select! {
            biased;
            _ = lines.partitions.runtime().ended() => {}
            () = self.collect() => {}
        }
    }

    async fn collect(&mut self) {
        self.failure = self.request(0, Vec::new()).await.err();
        if self.failure.is_some() {
            return;
        }
        self.lines.with_line(self.partition, self.line, |line| line.sending.add_permits(SENDING_ON_LINE_MAX));

        let mut dropped = Vec::new();
        for round in 1.. {
            let Ok(Some(collected)) = self.request(round, dropped).await else { return };
            let next = self.lines.with_line(self.partition, self.line, |line| line.deliver(collected));
            let Some(next) = next.flatten() else { return };
            dropped = next;
        }
    }

    async fn request(&self, round: u64, dropped: Vec<u64>) -> Result<Option<Collected>, CallError> {
        self.lines.request(self.partition, COLLECT, Collect { line: self.line, round, dropped }).await
    }
}

impl Drop for Collector {
    fn drop(&mut self) {
        let Some(line) = self.lines.remove(self.partition, self.line) else { return };
        let Some(failure) = &self.failure else { return };
        for reader in line.readers.into_values() {
            drop(reader.send(Err(failure.clone())));
        }
    }
}
