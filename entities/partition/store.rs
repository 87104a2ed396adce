//! The committed entities of a partition on one replica, and the requests that only read them.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tumen_actors::caller::changes;
use tumen_actors::calls::{
    ChangeBuffer, MachineError, RunningWorker, StateMachine, WorkerFactory, WorkerInfo, WorkerKind, built_in,
};
use tumen_actors::codec;
use tumen_actors::supervision::{ActorTracker, Count, Fault, Panic, catch_panic};
use tumen_actors::table::{self, Seen, Table, TableError};
use tumen_actors::usage::Receiver;
use tumen_core::Kind;
use tumen_core::crashes::{Work, fingerprint};
use tumen_core::entities::handlers::condition;
use tumen_core::entities::indexes::found::FoundBy;
use tumen_core::entities::requests::{COUNT, Envelope, GET, Page, QUERY, SCAN, Scan};
use tumen_core::entities::{EntityRecord, WORKER_KIND};
use tumen_core::partitions::reject_reason::runtime_rejection;
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::supervision::{ActorName, HandlerKind};
use tumen_core::table::Part;

use super::index_queries::respond_if_matching;
use crate::kind::{EntityKinds, EntityType};
use crate::replies::{PAGE_LEN_MAX, encode_reply, malformed};

/// Returns the kind of worker that runs these kinds of entity.
pub(crate) fn worker_kind(kinds: EntityKinds) -> WorkerKind {
    let queries = built_in::ENTITY_QUERIES.to_vec();
    let messages =
        queries.iter().copied().chain(built_in::entity_changes()).map(|id| (id, WORKER_KIND)).collect();
    let supervision = kinds.supervision();
    let create = move || -> Box<dyn StateMachine> {
        Box::new(EntityStore { kinds: kinds.clone(), table: Table::default(), worker: None })
    };
    let name = Kind::new(WORKER_KIND).expect("the name is valid");
    let factory = WorkerFactory::Replicated(Arc::new(create));
    WorkerKind {
        name,
        messages,
        queries,
        mode: None,
        can_merge: false,
        streams_casts: false,
        self_contained: Vec::new(),
        state_type: None,
        has_start: false,
        supervision,
        factory,
    }
}

/// The entities of a partition at one position of its log.
#[derive(Clone)]
pub(crate) struct EntityStore {
    pub(crate) kinds: EntityKinds,
    pub(crate) table: Table,
    /// On the primary, the worker to which the usage of queries is attributed.
    pub(crate) worker: Option<Arc<ActorName>>,
}

impl EntityStore {
    /// Runs a query of the application.
    pub(crate) fn answer(&self, query: &Envelope<'_>, stored: Option<&EntityRecord>) -> Reply {
        let kind = self.kinds.get(query.kind)?;
        if let Some((found_by, body)) = FoundBy::split(query.body) {
            let run = || self.run_query(&*kind.code, &Envelope { body, ..*query }, stored);
            return respond_if_matching(kind, found_by, stored, &run);
        }
        let body = condition::check(query.body, stored.is_some())?;
        self.run_query(&*kind.code, &Envelope { body, ..*query }, stored)
    }

    fn run_query(&self, code: &dyn EntityType, query: &Envelope<'_>, stored: Option<&EntityRecord>) -> Reply {
        let copies = &self.kinds.per_node.decoded_states;
        let respond = || table::blocking(|| code.query(query, stored, &self.table, copies));
        let actor_tracker = self.kinds.per_node.actor_tracker.get();
        let handler_kind = HandlerKind::Message(query.message);
        let entity = || ActorName::entity(query.id);

        let noted = || {
            let Some(crashes) = actor_tracker.map(ActorTracker::crashes).filter(|it| it.is_alert()) else {
                return respond();
            };
            let work = Work::of_entity(query.id, handler_kind, fingerprint(query.body));
            crashes.run(&work, respond).map_err(|reason| runtime_rejection(reason.to_string()))?
        };

        let usage = actor_tracker.map(ActorTracker::usage);
        let sample = usage.and_then(|usage| usage.sample(handler_kind));
        let answered = match actor_tracker
            .and_then(ActorTracker::injector)
            .and_then(|inject| inject(&entity(), handler_kind))
        {
            Some(Fault::Panic(reason)) => Err(Panic(reason)),
            Some(Fault::Fail(reason)) => Ok(Err(CallError::Rejected(reason.into()))),
            // A synchronous query can't wait.
            Some(Fault::Wait(_)) | None => catch_panic(|| changes::of_query(noted)),
        };
        if let Some((usage, sample)) = usage.zip(sample) {
            let receiver =
                Receiver { actor: self.worker.as_deref(), entity: Some(query.id), method: handler_kind };
            usage.record(receiver, sample, None);
        }

        answered.unwrap_or_else(|panic| {
            let reason = format!("it panicked: {panic}");
            if let Some(actor_tracker) = actor_tracker {
                actor_tracker.count(&entity(), Count::Panic);
                actor_tracker.record_failure(
                    &entity(),
                    &format!("in {}, {reason}", actor_tracker.describe(handler_kind)),
                );
            }
            Err(CallError::WorkerFailed(reason.into()))
        })
    }

    /// Like [`StateMachine::query`], but safe while handlers are changing the entities. Also returns what it has seen.
    pub(crate) fn query_beside_handlers(&self, message: MessageId, body: Bytes) -> (Reply, Seen) {
        if message != QUERY {
            return (self.query(message, body), Seen::Logged);
        }
        let Some(query) = Envelope::decode(&body) else { return (Err(malformed()), Seen::Logged) };
        // A handler may be logged during the query, so record and items are taken at one moment.
        match self.table.entity_with_items_for_query(query.id) {
            Ok((Some((record, table)), seen)) => {
                let copy = Self { kinds: self.kinds.clone(), table, worker: self.worker.clone() };
                (copy.answer(&query, Some(&record)), seen)
            }
            Ok((None, seen)) => (self.answer(&query, None), seen),
            Err(error) => (Err(error.into()), Seen::Logged),
        }
    }

    fn page(&self, scan: &Scan) -> Result<Page, TableError> {
        let mut page = Page::default();
        let mut len = 0;
        for record in self.table.entities(&scan.prefix, &scan.after) {
            let record = record?;
            page.more = len > PAGE_LEN_MAX.min(scan.len_max as usize);
            if page.more {
                break;
            }
            let item = if scan.with_records { record.as_bytes() } else { record.id().as_bytes() };
            len += item.len();
            page.items.push(Bytes::copy_from_slice(item));
        }
        Ok(page)
    }

    fn count(&self, prefix: &str) -> Result<u64, TableError> {
        match prefix.split_once('/') {
            Some((kind, "")) => Ok(self.table.entity_counts()?.get(kind).copied().unwrap_or(0)),
            _ => self.table.entities(prefix, "").try_fold(0, |count, record| record.map(|_| count + 1)),
        }
    }
}

impl StateMachine for EntityStore {
    fn attach_to_table(&mut self, table: &Table) -> Option<Part> {
        self.table = table.clone();
        Some(Part::Entities)
    }

    fn apply(&mut self, change: &[u8]) -> Result<(), MachineError> {
        self.table.apply(None, std::iter::once((Part::Entities, change))).map_err(MachineError::Table)
    }

    fn fork(&self) -> Result<Box<dyn StateMachine>, MachineError> {
        Err(MachineError::unwritable("entities are rows of the replica's table, which is never copied"))
    }

    fn snapshot(&self) -> Result<Bytes, MachineError> {
        let encoded = self.table.committed().encode_entities();
        Ok(encoded.ok_or_else(|| MachineError::unwritable("the entities are in files"))?.into())
    }

    /// Only a new replica reads a snapshot, and it drops its table after an error.
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), MachineError> {
        self.table.load(Part::Entities, snapshot).map_err(MachineError::Table)
    }

    fn query(&self, message: MessageId, body: Bytes) -> Reply {
        let text = || std::str::from_utf8(&body).map_err(|_| malformed());
        match message {
            QUERY => {
                let query = Envelope::decode(&body).ok_or_else(malformed)?;
                let stored = self.table.entity(query.id)?;
                self.answer(&query, stored.as_ref())
            }
            GET => Ok(self.table.entity(text()?)?.map(Bytes::from_owner).unwrap_or_default()),
            SCAN => encode_reply(&self.page(&codec::decode_body(&body).map_err(|_| malformed())?)?),
            COUNT => encode_reply(&self.count(text()?)?),
            _ => Err(malformed()),
        }
    }

    fn into_worker(self: Box<Self>, _: WorkerInfo, _: ChangeBuffer) -> Box<dyn RunningWorker> {
        self
    }
}

/// As an ordinary worker the store only reads. Handlers need the [`EntityWorker`](crate::EntityWorker).
impl RunningWorker for EntityStore {
    fn handle(&mut self, message: MessageId, body: Bytes) -> BoxFuture<'_, Reply> {
        Box::pin(std::future::ready(self.query(message, body)))
    }
}
