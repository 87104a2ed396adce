//! One run of an entity's handler. It changes the stored entity completely or not at all.
//!
//! ```text
//!  load, activate ─▶ handler ─┬─ Ok ───────────────────▶ encode ─▶ new record, if it differs
//!                             └─ Err, panic, too slow ─▶ no record; a changed object is dropped
//! ```

use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;

use bytes::Bytes;
use futures_util::FutureExt;
use tumen_core::call_chain::CallChain;
use tumen_core::entities::events::collection_of;
use tumen_core::entities::mail::Tray;
use tumen_core::entities::{COLLECTIONS_MAX, EntityRecord, STATE_LEN_MAX};
use tumen_core::partitions::entry::Changes;
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::table::CollectionId;

use super::kind::{EncodedState, EntityKind, EntityScope, LiveEntity, Trigger};
use super::post::Produced;
use crate::call_chain;
use crate::partitions::call_durations::Outcome;
use crate::partitions::worker::panic_text;
use crate::table::Table;
use crate::trace::{self, Step};

/// The entity for which a handler runs.
pub(super) enum Instance {
    Live(Box<dyn LiveEntity>),
    NotLoaded(EntityScope),
}

impl Instance {
    pub(super) fn scope(&mut self) -> &mut EntityScope {
        match self {
            Self::Live(entity) => entity.scope(),
            Self::NotLoaded(scope) => scope,
        }
    }
}

/// A handler that is about to run.
pub(super) struct HandlerRun {
    pub(super) kind: Arc<EntityKind>,
    pub(super) instance: Instance,
    pub(super) stored: Option<EntityRecord>,
    pub(super) trigger: Trigger,
    /// See [`Hosting::runs_twice`](super::Hosting::runs_twice).
    pub(super) runs_twice: bool,
}

/// Result of a handler.
pub(super) struct HandlerResult {
    pub(super) reply: Reply,
    /// `None`: the entity is unchanged.
    pub(super) update: Option<Update>,
    /// The object, unless it must be loaded again.
    pub(super) entity: Option<Box<dyn LiveEntity>>,
    /// True if the reply is an error of the runtime, and not the result of the application's handler.
    pub(super) is_refused: bool,
    /// See [`EntityScope::has_rejected`].
    pub(super) is_rejected: bool,
}

/// The changes of one handler.
pub(super) struct Update {
    pub(super) record: EntityRecord,
    /// See [`EncodedState::items`].
    pub(super) items: Vec<(Bytes, usize)>,
    /// The messages that it has sent.
    pub(super) letters: Vec<(Tray, Bytes)>,
}

impl HandlerRun {
    /// Runs the handler within its time limit. Returns `tag` with the result.
    pub(super) async fn run<T>(self, tag: T, id: Arc<str>, callers: CallChain) -> (T, HandlerResult) {
        let within = self.kind.handle_within;
        let handler = pin!(self.handle());
        let handler = call_chain::scope(Arc::clone(&id), callers, handler);
        let span = handler.span().clone();
        let end_span = |error: Option<&CallError>| trace::end(&span, Step::Handle, Outcome::of(error));
        let mut handler = pin!(AssertUnwindSafe(handler).catch_unwind());
        // Most handlers never wait, and need no timer.
        let ended = match futures_util::poll!(&mut handler) {
            Poll::Ready(ended) => Ok(ended),
            Poll::Pending => Box::pin(tokio::time::timeout(within, handler)).await,
        };
        let failed = |why: String| {
            tracing::warn!(entity = ?id, error = why, "handler of an entity failed, its changes are rolled back");
            CallError::WorkerFailed(format!("{why}; the entity's own state is unchanged"))
        };
        let is_refused = matches!(ended, Ok(Ok(Err(_))));
        let why = match ended {
            Ok(Ok(Ok(result))) => {
                end_span(result.reply.as_ref().err());
                return (tag, result);
            }
            Ok(Ok(Err(why))) => why,
            Ok(Err(panic)) => failed(format!("it panicked: {}", panic_text(&*panic))),
            Err(_) => failed(format!("it did not return within {within:?} (Entity::HANDLE_WITHIN)")),
        };
        end_span(Some(&why));
        (tag, HandlerResult { reply: Err(why), update: None, entity: None, is_refused, is_rejected: false })
    }

    async fn handle(self) -> Result<HandlerResult, CallError> {
        let Self { kind, mut instance, stored, trigger, runs_twice } = self;
        if runs_twice && matches!(trigger, Trigger::Message(..) | Trigger::Returned(_) | Trigger::Reminder(_))
        {
            Box::pin(run_in_vain(&kind, instance.scope().for_copy(), stored.clone(), trigger.clone())).await;
        }
        let mut entity = match instance {
            Instance::Live(entity) => entity,
            Instance::NotLoaded(scope) => {
                kind.counters.activations.fetch_add(1, Ordering::Relaxed);
                let mut entity = kind.code.load(scope, stored.clone()).await?;
                entity.handle(Trigger::Activate).await?;
                entity
            }
        };
        if matches!(trigger, Trigger::Reminder(_)) {
            // A reminder may act outside the cluster, so a failover must not be able to undo the change that set it.
            entity.scope().log.make_durable(Changes::default()).await?;
        }
        let is_last = matches!(trigger, Trigger::Deactivate);
        (entity.scope().has_handler_begun, entity.scope().has_rejected) = (false, false);
        let reply = entity.handle(trigger).await;
        let is_rejected = entity.scope().has_rejected;
        let is_refused = reply.is_err() && !entity.scope().has_handler_begun;
        let scope = entity.scope();
        let mut appended = None;
        if let Some(produced) =
            scope.post.produced.as_ref().filter(|it| !it.events.is_empty() && !scope.is_deleted)
        {
            let table = scope.table.clone();
            let stored = stored.clone();
            let events = produced.events.clone();
            let kept = produced.events_kept;
            let append = move |table: &Table| super::events::append(table, stored.as_ref(), &events, kept);
            appended = Some(Box::pin(table.fetch(append)).await?);
        }
        let update = match (next_update(&kind, &mut *entity, stored.as_ref(), appended), &reply) {
            (Ok(update), Ok(_)) | (Ok(update @ None), Err(_)) => update,
            (_, Err(_)) => {
                return Ok(HandlerResult { reply, update: None, entity: None, is_refused, is_rejected });
            }
            (Err(why), Ok(_)) => return Err(CallError::Rejected(format!("{why}; the entity is unchanged"))),
        };
        let stays = !is_last && !entity.scope().is_deleted;
        Ok(HandlerResult { reply, update, entity: stays.then_some(entity), is_refused, is_rejected })
    }
}

/// Runs a handler on another object and drops the result, as a primary does that fails before its entry is replicated.
async fn run_in_vain(kind: &EntityKind, scope: EntityScope, stored: Option<EntityRecord>, trigger: Trigger) {
    if let Ok(mut entity) = kind.code.load(scope, stored).await
        && entity.handle(Trigger::Activate).await.is_ok()
    {
        drop(entity.handle(trigger).await);
    }
}

/// Returns the changes of a live entity, unless it equals the stored one. `appended` has its events.
fn next_update(
    kind: &EntityKind,
    entity: &mut dyn LiveEntity,
    stored: Option<&EntityRecord>,
    appended: Option<(CollectionId, Bytes)>,
) -> Result<Option<Update>, String> {
    let Produced { letters, events, .. } =
        entity.scope().post.produced.take().map(|it| *it).unwrap_or_default();
    if entity.scope().is_deleted {
        if !events.is_empty() {
            return Err(
                "nobody could read the events of a handler that deletes its entity; delete it in a later one"
                    .into(),
            );
        }
        let record = EntityRecord::deletion(&entity.scope().id);
        return Ok((stored.is_some() || !letters.is_empty()).then_some(Update {
            record,
            items: Vec::new(),
            letters,
        }));
    }
    let EncodedState { bytes, mut collections, mut items, .. } =
        entity.encode(stored).map_err(|why| format!("the state cannot be encoded: {why}"))?;
    if bytes.len() > STATE_LEN_MAX {
        let len = bytes.len();
        return Err(format!(
            "the state would have {len} bytes, and an entity has at most {STATE_LEN_MAX} outside of its collections"
        ));
    }
    if collections.len() > COLLECTIONS_MAX {
        return Err(format!("an entity has at most {COLLECTIONS_MAX} collections with items"));
    }
    let EntityScope { id, reminders, .. } = entity.scope();
    let mut with_events = stored.and_then(collection_of);
    if let Some((collection, change)) = appended {
        kind.counters.events.fetch_add(events.len() as u64, Ordering::Relaxed);
        items.push((change.clone(), change.len()));
        with_events = Some(collection);
    }
    if let Some(collection) = with_events
        && let Err(at) = collections.binary_search(&collection)
    {
        collections.insert(at, collection);
    }
    let record = EntityRecord::owning(id, kind.state_version, &bytes, reminders, &collections);
    let has_changed = !items.is_empty()
        || !letters.is_empty()
        || stored.is_none_or(|stored| stored.as_bytes() != record.as_bytes());
    Ok(has_changed.then_some(Update { record, items, letters }))
}
