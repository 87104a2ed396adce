//! Runs one handler of an entity as a transaction: the stored entity changes completely or not at all.
//!
//! ```text
//!  load, activate ─▶ handler ─┬─ Ok ───────────────────▶ encode ─▶ new record, if it differs
//!                             └─ Err, panic, too slow ─▶ no record; a changed object is dropped
//! ```

use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Buf, Bytes};
use futures_util::FutureExt;
use tumen_actors::call_chain;
use tumen_actors::call_chain::nested::{self, Run};
use tumen_actors::caller::changes::{HandlerChanges, Outside};
use tumen_actors::caller::{self, Caller};
use tumen_actors::calls::call_durations::Outcome;
use tumen_actors::supervision::ActorLimit;
use tumen_actors::supervision::panic_text;
use tumen_actors::table::Table;
use tumen_actors::trace::{self, Step};
use tumen_core::call_chain::CallChain;
use tumen_core::entities::handlers::{condition, origin};
use tumen_core::entities::messages::MessageLocation;
use tumen_core::entities::requests::REWRITE;
use tumen_core::entities::watches::events::collection_of;
use tumen_core::entities::{COLLECTIONS_MAX, EntityRecord, STATE_LEN_MAX};
use tumen_core::partitions::reject_reason::{RejectReason, invalid, runtime_rejection};
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::partitions::session::attempts::Attempt;
use tumen_core::supervision::{ActorName, HandlerKind};
use tumen_core::table::collections::ItemChanges;

use super::object::Object;
use crate::indexes::changes::IndexChanges;
use crate::kind::{EncodedState, EntityKind, LiveEntity, Trigger};
use crate::partition::oversight::{Failure, HandlerOutcome, Oversight};
use crate::projections::reader;
use crate::scope::EntityScope;
use crate::scope::outgoing::{Produced, drop_cancelled_results};

/// The entity for which a handler runs.
pub(crate) enum Instance {
    Live(Object),
    /// Boxed, to keep every handler's future small.
    NotLoaded(Box<EntityScope>),
}

impl Instance {
    pub(crate) fn scope(&mut self) -> &mut EntityScope {
        match self {
            Self::Live(entity) => entity.scope(),
            Self::NotLoaded(scope) => scope,
        }
    }

    /// Returns whether the entity has no object, and no timers or tasks that wait for one.
    fn is_dormant(&self) -> bool {
        matches!(self, Self::NotLoaded(scope) if scope.previous_timers.is_none() && scope.spawner.used().is_none())
    }
}

/// A handler that is about to run.
pub(crate) struct HandlerRun {
    pub(crate) instance: Instance,
    pub(crate) stored: Option<EntityRecord>,
    pub(crate) trigger: Trigger,
    /// See [`PerNode::runs_twice`](crate::PerNode::runs_twice).
    pub(crate) runs_twice: bool,
}

/// Result of a handler.
pub(crate) struct HandlerResult {
    pub(crate) reply: Reply,
    /// `None`: the entity is unchanged.
    pub(crate) update: Option<Update>,
    /// The object, unless it must be loaded again.
    pub(crate) entity: Option<Object>,
    pub(crate) outcome: HandlerOutcome,
    pub(crate) outside: Outside,
    /// Its calls with derived keys, and those of its failed attempts.
    pub(crate) attempt: Option<Box<Attempt>>,
}

/// The changes of one handler.
pub(crate) struct Update {
    pub(crate) record: EntityRecord,
    /// See [`EncodedState::items`].
    pub(crate) items: Vec<ItemChanges>,
    /// The messages that the handler has sent.
    pub(crate) sent_messages: Vec<(MessageLocation, Bytes)>,
    pub(crate) indexes: Option<Box<IndexChanges>>,
}

impl HandlerResult {
    /// Returns whether the message would get the same error again.
    fn is_final_rejection(&self) -> bool {
        let reason = self.reply.as_ref().err().and_then(RejectReason::of);
        self.outcome == HandlerOutcome::Rejected
            || matches!(reason, Some(RejectReason::NoSuchEntity | RejectReason::Invalid))
    }

    /// Returns whether the handler has calls that its next attempt has to know.
    fn has_failed_with_calls(&self) -> bool {
        let is_retried = |attempt: &Attempt| attempt.has_diverged() || self.reply.is_err();
        self.outcome != HandlerOutcome::Abandoned && self.attempt.as_deref().is_some_and(is_retried)
    }

    /// Finds out which calls of a failed handler have had an effect. If the handler has diverged, its error then lists them.
    async fn settle_calls(&mut self, oversight: &Oversight) {
        let Some(attempt) = &mut self.attempt else { return };
        if let Some(router) = &oversight.router {
            router.keep_keys(attempt).await;
        }
        if attempt.has_diverged() {
            self.reply =
                Err(attempt.error(&|method| oversight.supervised.actor_tracker().message_name(method)));
            self.outcome = HandlerOutcome::Blocked;
        }
    }
}

impl HandlerRun {
    /// Runs the handler, after the activation if there is no object. Returns `tag` with the result.
    pub(crate) async fn run<T>(
        mut self,
        tag: T,
        oversight: Oversight,
        callers: CallChain,
        caller: Option<Caller>,
        mut run: Option<Run>,
    ) -> (T, HandlerResult) {
        let mut changes = HandlerChanges::default();
        let fence = self.instance.scope().fence.rank();
        let is_reminder = matches!(self.trigger, Trigger::Reminder(_));
        let span;
        let ended = {
            let handler = pin!(call_chain::fenced(fence, self.activate_and_handle(&oversight, &mut run)));
            let handler = call_chain::scope(
                Arc::clone(&oversight.id),
                callers,
                caller::scope(caller, &mut changes, handler),
            );
            span = handler.span().clone();

            // The watchdog catches panics during polls. This catches panics in the destructors of an interrupted handler.
            AssertUnwindSafe(handler).catch_unwind().await
        };
        let mut result = ended
            .unwrap_or_else(|panic| {
                Err(Failure::rolled_back(&format!("it panicked: {}", panic_text(&*panic))))
            })
            .unwrap_or_else(|Failure { error, outcome }| HandlerResult {
                reply: Err(error),
                update: None,
                entity: None,
                outcome,
                outside: Outside::Nothing,
                attempt: None,
            });
        result.outside = changes.outside();

        if let Some(mut attempt) = run.and_then(Run::into_attempt) {
            // A reminder is retried even after a rejection.
            let is_final = result.reply.is_ok() || (!is_reminder && result.is_final_rejection());
            attempt.handle_ended(&result.reply, is_final, changes.count());
            if attempt.has_diverged() {
                result.update = None;
                result.entity = None;
            }
            result.attempt = Some(attempt);
        }
        if result.has_failed_with_calls() {
            // Boxed, to keep every handler's future small.
            Box::pin(result.settle_calls(&oversight)).await;
        }

        trace::end(&span, Step::Handle, Outcome::of(result.reply.as_ref().err()));
        (tag, result)
    }

    async fn activate_and_handle(
        self,
        oversight: &Oversight,
        run: &mut Option<Run>,
    ) -> Result<HandlerResult, Failure> {
        let Self { mut instance, stored, mut trigger, runs_twice } = self;
        instance.scope().outgoing.incarnation = stored.as_ref().and_then(collection_of);
        instance.scope().outgoing.origins = stored.as_ref().and_then(origin::collection_of);
        let is_reminder = matches!(trigger, Trigger::Reminder(_));
        if let Some(stored) = stored.as_ref().filter(|_| is_reminder) {
            // Boxed, to keep every handler's future small.
            Box::pin(instance.scope().load_origin(stored)).await.map_err(CallError::from)?;
        }

        if is_reminder {
            // A reminder may act outside the cluster, so a failover must not be able to undo the change that set it.
            Box::pin(oversight.wait_until_durable(&*instance.scope().log)).await?;
        }

        let kind = &*oversight.kind;
        let handler_kind = trigger.activity();
        let content = oversight.noting.map_or(0, |_| trigger.fingerprint());

        // This comes before the activation, so that none of the application's code runs for a missing entity.
        if let Trigger::Message(_, body) = &mut trigger {
            let start = body.len() - condition::check(body, stored.is_some())?.len();
            body.advance(start);
        }

        // A rewrite visits every entity, so it must not start their timers and tasks.
        let is_dormant = matches!(trigger, Trigger::Message(REWRITE, _)) && instance.is_dormant();
        if runs_twice
            && !is_dormant
            && matches!(trigger, Trigger::Message(..) | Trigger::Returned(_) | Trigger::Reminder(_))
        {
            let run = run.as_ref().map(Run::duplicate);
            let copy = run_in_vain(kind, instance.scope().for_copy(), stored.clone(), trigger.clone(), run);
            oversight.run(handler_kind, content, copy.boxed()).await?;
        }

        let entity = match instance {
            Instance::Live(entity) => entity,
            Instance::NotLoaded(scope) => {
                oversight
                    .run(
                        HandlerKind::Start,
                        0,
                        activate(oversight, scope, stored.clone(), is_dormant).boxed(),
                    )
                    .await??
            }
        };

        // The handler takes the object only at its first poll, so a call that is shed before then doesn't cause another
        // activation.
        let mut unused = Some(entity);
        let ended = {
            let mut handler =
                pin!(nested::transaction(run.take(), handle(oversight, &mut unused, stored, trigger)));
            let ended = oversight.run(handler_kind, content, handler.as_mut()).await;
            *run = nested::take_run(handler);
            ended
        };
        match ended {
            Err(Failure {
                error: error @ (CallError::Overloaded | CallError::Fenced { changed: false }),
                outcome,
            }) => {
                let entity = unused.take_if(|entity| !is_dormant && !entity.scope().spawner.has_staged());
                Ok(HandlerResult {
                    reply: Err(error),
                    update: None,
                    entity,
                    outcome,
                    outside: Outside::Nothing,
                    attempt: None,
                })
            }
            ended if is_dormant => Ok(HandlerResult { entity: None, ..ended?? }),
            ended => Ok(ended??),
        }
    }
}

/// Loads the object, and runs its hook unless it is dropped after one handler.
async fn activate(
    oversight: &Oversight,
    scope: Box<EntityScope>,
    stored: Option<EntityRecord>,
    stays_dormant: bool,
) -> Result<Object, CallError> {
    if stays_dormant {
        return Ok(Object::new(oversight.kind.code.load(scope, stored).await?));
    }
    oversight.kind.counters.activations.fetch_add(1, Ordering::Relaxed);
    let mut entity = Object::new(oversight.kind.code.load(scope, stored).await?);
    entity.handle(Trigger::Activate).await.inspect_err(|err| oversight.record_failed_start(err))?;
    Ok(entity)
}

async fn handle(
    oversight: &Oversight,
    object: &mut Option<Object>,
    stored: Option<EntityRecord>,
    trigger: Trigger,
) -> Result<HandlerResult, CallError> {
    let mut entity = object.take().expect("each handler gets its object");
    let is_last = matches!(trigger, Trigger::Deactivate);
    entity.scope().has_handler_begun = false;
    entity.scope().has_rejected = false;
    // An object is incomplete without the tasks that its `on_activate` has spawned, so a failure must drop the object.
    let needs_success = entity.scope().spawner.has_staged();

    let reply = entity.handle(trigger).await;
    let scope = entity.scope();
    let outcome = match &reply {
        Err(_) if !scope.has_handler_begun => HandlerOutcome::Denied,
        Err(_) if scope.has_rejected => HandlerOutcome::Rejected,
        _ => HandlerOutcome::Handled,
    };

    // Appending may read files, so it can't be part of `next_update`, which doesn't wait.
    let mut appended = None;
    if let Some(produced) =
        scope.outgoing.produced.as_ref().filter(|it| !it.events.is_empty() && !scope.is_deleted)
    {
        let table = scope.table.clone();
        let stored = stored.clone();
        let events = produced.events.clone();
        let mut kept = produced.events_kept;
        if reply.is_ok() && !oversight.kind.projections.is_empty() {
            kept = Box::pin(reader::count_kept(&oversight.kind, scope, stored.as_ref(), events.len(), kept))
                .await?;
        }
        let collection = scope.outgoing.incarnate();
        let append = move |table: &Table| {
            crate::watches::events::append(table, stored.as_ref(), collection, &events, kept)
        };
        appended = Some(Box::pin(table.fetch(append)).await?);
    } else if scope.is_deleted && !oversight.kind.projections.is_empty() {
        Box::pin(reader::prefetch(&oversight.kind, scope)).await;
    }

    // A failed handler is encoded too, because its object may stay only if it still equals the stored entity.
    let mut update = match (next_update(&oversight.kind, &mut *entity, stored.as_ref(), appended), &reply) {
        (Ok(update), Ok(_)) | (Ok(update @ None), Err(_)) => update,
        (_, Err(_)) => {
            return Ok(HandlerResult {
                reply,
                update: None,
                entity: None,
                outcome,
                outside: Outside::Nothing,
                attempt: None,
            });
        }
        (Err(reason), Ok(_)) => return Err(reason),
    };

    if let Some(Update { record, indexes, .. }) = &mut update
        && !oversight.kind.indexes.is_empty()
    {
        // Boxed, to keep the future small for handlers without indexes.
        *indexes =
            Box::pin(IndexChanges::of_handler(oversight, entity.scope(), stored.as_ref(), record)).await?;
    }

    if let Some(Update { record, .. }) = &update {
        set_gauges(oversight, entity.scope(), record);
    }

    let stays = !is_last && (reply.is_ok() || !needs_success) && !entity.scope().is_deleted;
    Ok(HandlerResult {
        reply,
        update,
        entity: stays.then_some(entity),
        outcome,
        outside: Outside::Nothing,
        attempt: None,
    })
}

fn set_gauges(
    oversight: &Oversight,
    EntityScope { gauges, reminders, .. }: &EntityScope,
    record: &EntityRecord,
) {
    let owner = || Some((oversight.supervised.actor_tracker().clone(), ActorName::entity(&oversight.id)));
    gauges.set(ActorLimit::EntityState, record.state().len(), owner);
    gauges.set(ActorLimit::Collections, record.collections().count(), owner);
    gauges.set(ActorLimit::Reminders, reminders.iter().count(), owner);
}

/// For tests: runs a handler on a separate object and discards the result. This imitates a primary that fails before
/// its entry is replicated.
async fn run_in_vain(
    kind: &EntityKind,
    scope: EntityScope,
    stored: Option<EntityRecord>,
    trigger: Trigger,
    run: Option<Run>,
) {
    if let Ok(mut entity) = kind.code.load(Box::new(scope), stored).await
        && entity.handle(Trigger::Activate).await.is_ok()
    {
        drop(nested::transaction(run, entity.handle(trigger)).await);
    }
}

/// Returns the changes of a live entity, unless it equals the stored one. `appended` has its events.
fn next_update(
    kind: &EntityKind,
    entity: &mut dyn LiveEntity,
    stored: Option<&EntityRecord>,
    appended: Option<ItemChanges>,
) -> Result<Option<Update>, CallError> {
    let unchanged = |reason: &str| format!("{reason}; the entity is unchanged");
    let Produced { sent_messages: mut messages, events, awaits_result, origins, .. } =
        entity.scope().outgoing.produced.take().map(|it| *it).unwrap_or_default();

    if entity.scope().is_deleted {
        if !events.is_empty() {
            return Err(runtime_rejection(unchanged(
                "a handler that deletes its entity can't emit events, because they would be deleted too; \
                 delete it in a later handler",
            )));
        }
        if awaits_result {
            return Err(runtime_rejection(unchanged(
                "a handler that deletes its entity can't get the result of an effect; delete it in the method that `then` names",
            )));
        }

        drop_cancelled_results(&mut messages);
        let record = EntityRecord::deletion(&entity.scope().id);
        return Ok((stored.is_some() || !messages.is_empty()).then_some(Update {
            record,
            items: Vec::new(),
            sent_messages: messages,
            indexes: None,
        }));
    }

    let EncodedState { bytes, mut collections, mut items, .. } = entity
        .encode(stored)
        .map_err(|reason| runtime_rejection(unchanged(&format!("the state cannot be encoded: {reason}"))))?;
    // Every change logs the whole state, but only the changed items of a collection.
    if bytes.len() > STATE_LEN_MAX {
        let len = bytes.len();
        return Err(invalid(unchanged(&format!(
            "the state would have {len} bytes, and an entity has at most {STATE_LEN_MAX} outside of its collections"
        ))));
    }
    if collections.len() > COLLECTIONS_MAX {
        return Err(invalid(unchanged(&format!(
            "an entity has at most {COLLECTIONS_MAX} collections with items"
        ))));
    }

    let origins = entity.scope().write_origins(stored, origins, &mut items);
    let EntityScope { id, reminders, outgoing, .. } = entity.scope();
    if let Some(change) = appended {
        kind.counters.events.fetch_add(events.len() as u64, Ordering::Relaxed);
        items.push(change);
    }
    // The state has no handles for these internal collections. List them anyway, because the log entry deletes every
    // collection that the record doesn't list.
    for collection in [outgoing.incarnation, origins].into_iter().flatten() {
        if let Err(at) = collections.binary_search(&collection) {
            collections.insert(at, collection);
        }
    }

    let record = EntityRecord::owning(id, kind.state_version, &bytes, reminders, &collections);
    let has_changed = !items.is_empty()
        || !messages.is_empty()
        || stored.is_none_or(|stored| stored.as_bytes() != record.as_bytes());
    Ok(has_changed.then_some(Update { record, items, sent_messages: messages, indexes: None }))
}
