//! An attempt emits its entity's events. Each is a call to the entity, so it follows the partition and counts once.

use std::fmt;
use std::marker::PhantomData;
use std::ops::Deref;
use std::time::Duration;

use bytes::Bytes;
use tumen_actors::partitions::router::CallOptions;
use tumen_core::backoff::Backoff;
use tumen_core::encoding::Encoding;
use tumen_core::entities::effects::{EMIT, Emission, STARTER_DELETED};
use tumen_core::entities::handlers::condition::Condition;
use tumen_core::entities::requests::{CALL, Envelope};
use tumen_core::partitions::reject_reason::RejectReason;
use tumen_core::partitions::request::CallError;

use super::EffectContext;
use crate::entity::EntityEvents;
use crate::entity::events::encode_event;
use crate::error::{Error, Result};
use crate::message::encode;
use crate::methods::advice::Emits;

/// Deadline of one call. It outlasts a move or a failover, because an error would cost the whole attempt.
const EMIT_WITHIN: Duration = Duration::from_secs(30);
/// Pauses after calls that have changed nothing.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

/// An [`EffectContext`] that knows the type of its entity, so that the effect can [emit](Self::emit) that
/// entity's events.
pub struct EffectContextOf<E> {
    context: EffectContext,
    entity: PhantomData<fn() -> E>,
}

impl<E> EffectContextOf<E> {
    /// Emits an event for the effect's entity, and waits until the event is stored, in the same way as an
    /// event that a handler emits.
    ///
    /// The events of one attempt come before the events of the next attempt, and before the result. They are kept even
    /// if the attempt fails, so start each attempt with an event that tells watchers to start over.
    ///
    /// ```no_run
    /// # use tumen::{EffectContextOf, prelude::*};
    /// # #[derive(Default, Serialize, Deserialize)] struct Report;
    /// # #[derive(Serialize, Deserialize)] enum Progress { Begun { attempt: u32 }, Page(u32) }
    /// # #[tumen::entity("report")] impl Report {
    /// type Event = Progress;
    ///
    /// #[effect]
    /// async fn print(cx: &EffectContextOf<Self>) -> Result<()> {
    ///     cx.emit(&Progress::Begun { attempt: cx.attempt() }).await?;
    ///     cx.emit(&Progress::Page(1)).await
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// The event is larger than 64 KiB, the entity was deleted, or a newer attempt has replaced this one. In
    /// these cases, nothing was emitted. After a timeout, the event may have been emitted. Return the error
    /// from your effect.
    pub fn emit<'a>(&'a self, event: &E::Event) -> impl Future<Output = Result<()>> + Send + use<'a, E>
    where
        E: EntityEvents,
    {
        self.context.emit_encoded(E::KIND, E::EVENTS_KEPT, encode_event::<E>(event))
    }
}

impl<E> Deref for EffectContextOf<E> {
    type Target = EffectContext;

    fn deref(&self) -> &EffectContext {
        &self.context
    }
}

impl<E> fmt::Debug for EffectContextOf<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.context, f)
    }
}

impl EffectContext {
    /// Only for the macro.
    #[doc(hidden)]
    pub fn __of<E>(&self) -> EffectContextOf<E> {
        let context = Self {
            id: self.id,
            key: self.key.clone(),
            incarnation: self.incarnation.clone(),
            node: self.node.clone(),
            info: self.info.clone(),
        };
        EffectContextOf { context, entity: PhantomData }
    }

    /// Exists for its compile error.
    #[doc(hidden)]
    pub fn emit<T: Emits>(&self, _: T) -> std::future::Pending<Result<()>> {
        std::future::pending()
    }

    async fn emit_encoded(&self, kind: &'static str, kept: u32, event: Result<Bytes>) -> Result<()> {
        let emission =
            Emission { from: self.info.id, incarnation: self.incarnation.clone(), kept, event: event? };
        let mut body = Vec::new();
        Envelope::begin(kind, &self.key, EMIT, &mut body);
        Condition::IfExists.write(&mut body);
        body.extend_from_slice(&encode(&emission, Encoding::Positional).map_err(Error::invalid)?);
        let body = Bytes::from(body);

        let router = self.node_handle().runtime().router();
        let options = CallOptions { within: EMIT_WITHIN, ..CallOptions::default() };
        let mut delay = RETRY_BACKOFF.first;
        // The attempt's time limit terminates this loop.
        loop {
            match router.call(self.key.as_bytes(), CALL, body.clone(), options).await {
                Ok(_) => return Ok(()),
                Err(
                    CallError::Overloaded | CallError::NoQuorum | CallError::Timeout { maybe_applied: false },
                ) => {}
                Err(err) if RejectReason::of(&err) == Some(RejectReason::NoSuchEntity) => {
                    return Err(Error::invalid(STARTER_DELETED));
                }
                Err(err) => return Err(Error::from(err)),
            }
            tokio::time::sleep(delay).await;
            delay = RETRY_BACKOFF.next(delay);
        }
    }
}
