//! Effects: functions that act outside the cluster once a handler's changes are durable.
//!
//! ```text
//!  handler ─ Started ─▶ attempts ─ Finished ─▶ the method that `then` names
//! ```
//!
//! Both are sent messages, and are stored with these field names.

// rustdoc lists the methods of this module first.
mod starting;

mod cancelling;
mod context;
mod emitting;
pub(crate) mod projections;

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tumen_actors::caller::changes;
use tumen_core::encoding::{self, Encoding};
use tumen_core::entities::effects::{self, EffectPolicy};
use tumen_core::entities::messages::requests::Posted;
use tumen_core::entities::messages::{DurableMessage, MESSAGE_LEN_MAX};
use tumen_core::partitions::failure::stored;
use tumen_core::partitions::reject_reason::RejectReason;
use tumen_core::partitions::request::{CallError, MessageId};
use tumen_entities::{AttemptInfo, EffectError, EffectKind, EffectType};

pub use self::cancelling::{CancelEffects, CancelledEffects};
pub use self::context::EffectContext;
pub use self::emitting::EffectContextOf;
use super::registration_error::RegistrationError;
use super::{Entity, EntityContext};
use crate::error::{Error, Result, TypedError};
use crate::message::{Message, decode_parameters};
use crate::methods::errors::MethodError;
pub use crate::node::messages::client::effect_id::EffectId;
use crate::node::{Application, NodeCell};
use crate::schema::names::TypeProbe;

/// The parameters of an effect.
pub trait Effect: Serialize + DeserializeOwned + Send + 'static {
    /// The value that it returns.
    type Value: Serialize + DeserializeOwned + Send + 'static;
    /// The error that it returns.
    type Error: MethodError;
    /// Its name on the wire.
    const NAME: &'static str;
    /// The name of its [`Finished`]. It follows from [`Self::NAME`], so the method for the result can be renamed.
    const RESULT_NAME: &'static str;
    /// True if a method takes its result.
    const IS_AWAITED: bool;
    /// True if it takes an [`EffectContextOf`].
    const EMITS: bool = false;

    /// Its limits. A constant could not multiply durations.
    fn policy() -> EffectPolicy;

    /// Runs one attempt.
    fn run(self, cx: &EffectContext) -> impl Future<Output = Result<Self::Value, Self::Error>> + Send;
}

/// See [`EntityContext::effect`].
pub struct Effects<'a, E>(&'a mut EntityContext<E>);

impl<E: Entity> Effects<'_, E> {
    /// Adds the effect to the handler's changes.
    pub fn start<P: Effect>(self, parameters: P) -> Result<()> {
        let Self(cx) = self;
        let id = EffectId(cx.scope.next_effect_id(P::NAME, &|| encoding::fingerprint(&parameters).ok()));
        let incarnation = (P::IS_AWAITED || P::EMITS).then(|| cx.scope.prepare_for_result()).transpose()?;
        let incarnation = incarnation.map(|incarnation| incarnation.to_string());
        let (awaited_by, emits_for) = if P::IS_AWAITED { (incarnation, None) } else { (None, incarnation) };
        let body = encoding::store(&Started { id, awaited_by, emits_for, parameters })
            .map_err(|err| Error::invalid(format!("the effect {} {err}; nothing changed", P::NAME)))?;
        let posted = Posted {
            to: &effects::receiver(P::NAME, id.as_u128(), cx.key()),
            message: MessageId::of(P::NAME).in_encoding(Encoding::Named),
            name: P::NAME,
            delay: Duration::ZERO,
            body: &body,
        };
        cx.scope.start_effect(&posted)?;
        if P::IS_AWAITED {
            cx.scope.await_result();
        }
        Ok(())
    }
}

#[derive(Serialize, Deserialize)]
struct Started<P> {
    id: EffectId,
    /// The incarnation of the entity, if it awaits the result.
    awaited_by: Option<String>,
    /// The same, if it only takes the events.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    emits_for: Option<String>,
    parameters: P,
}

/// The message that brings the result of an effect to its entity.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub struct Finished<P: Effect> {
    effect: Started<P>,
    result: Outcome<P::Value>,
}

#[derive(Serialize, Deserialize)]
enum Outcome<T> {
    Ok(T),
    Rejected(String),
    Failed(String),
}

/// The values that the method for a result can take.
#[non_exhaustive]
pub struct Arguments<P: Effect> {
    /// Id of the effect.
    pub id: EffectId,
    /// Its parameters.
    pub parameters: P,
    /// Its result.
    pub result: Result<P::Value, P::Error>,
}

impl<P: Effect> Message for Finished<P> {
    type Reply = ();

    // The parameters are recorded with the effect.
    const PROBE: Option<TypeProbe> = Some(TypeProbe::of::<P::Value>());

    fn name() -> &'static str {
        P::RESULT_NAME
    }
}

impl<P: Effect> Finished<P> {
    /// Returns the content, unless it would revive a deleted entity or reach a later one with the same key.
    pub fn open<E>(self, cx: &EntityContext<E>) -> Result<Arguments<P>> {
        let Started { id, awaited_by, parameters, .. } = self.effect;
        if awaited_by != cx.scope.incarnation().map(|incarnation| incarnation.to_string()) {
            // This is the handler's own rejection. After a rejection by the runtime, the message would wait for a day.
            return Err(Error::rejected(
                "the entity was deleted before this result of its effect arrived; undo the effect if needed, and drop this message",
            ));
        }
        let result = match self.result {
            Outcome::Ok(value) => Ok(value),
            Outcome::Rejected(reason) => {
                Err(Error::from(CallError::Rejected(stored::read_with_doubt(&reason))).into())
            }
            Outcome::Failed(reason) => Err(Error::failed(reason).into()),
        };
        Ok(Arguments { id, parameters, result })
    }
}

/// Returns the untyped form that the runtime runs.
pub(super) fn kind_of<P: Effect>(node: NodeCell) -> EffectKind {
    EffectKind::new(P::NAME, P::policy(), Box::new(TypedEffect::<P> { node, parameters: PhantomData }))
}

/// Creates the effects of one kind of entity, or returns the mistake in them.
pub(super) fn register(
    application: &mut Application,
    effects: &[fn(NodeCell) -> EffectKind],
) -> Result<Vec<Arc<EffectKind>>, RegistrationError> {
    let mut kinds: Vec<Arc<EffectKind>> = Vec::new();
    for create in effects {
        let kind = create(application.node());
        let name = kind.name;
        // The name becomes a part of the receiver's kind, which stops at the first slash and has no space.
        if kinds.iter().any(|other| other.name == name) || name.contains(['/', ' ']) {
            return Err(RegistrationError::EffectName(name));
        }
        if !kind.policy.is_valid() {
            return Err(RegistrationError::EffectPolicy(name));
        }
        application.message_names.push(vec![name]);
        application.limited.push((name, kind.policy.limit));
        kinds.push(Arc::new(kind));
    }
    Ok(kinds)
}

struct TypedEffect<P> {
    node: NodeCell,
    parameters: PhantomData<fn() -> P>,
}

impl<P: Effect> EffectType for TypedEffect<P> {
    fn run<'a>(
        &'a self,
        message: DurableMessage<'a>,
        info: Arc<AttemptInfo>,
    ) -> BoxFuture<'a, Result<Option<Bytes>, EffectError>> {
        Box::pin(async move {
            let Started { id, awaited_by, emits_for, parameters } =
                decode_parameters::<Started<P>>(message.body).map_err(|err| unreadable(P::NAME, &err))?;
            let key = message.receiver().1.to_owned();
            let incarnation = awaited_by.or(emits_for);
            let cx = EffectContext { id, key, incarnation, node: self.node.wait().await, info };
            let run = async {
                let result = parameters.run(&cx).await;
                result.map_err(|error| classify(error.into_error(), &cx.info))
            };
            let value = changes::of_future(run).await?;
            finish::<P>(message.body, Outcome::Ok(value))
        })
    }

    fn abandon(
        &self,
        message: DurableMessage<'_>,
        error: &EffectError,
    ) -> Result<Option<Bytes>, EffectError> {
        // `finish` rejects a result that is too long, and the entity would then never learn of the failure.
        let shortened = |reason: &str| reason[..reason.floor_char_boundary(MESSAGE_LEN_MAX / 2)].to_owned();
        let outcome = match error {
            EffectError::Rejected(reason) => Outcome::Rejected(shortened(reason)),
            // A typed error can't express doubt, so only its text is left.
            EffectError::RejectedInDoubt(reason) => {
                Outcome::Failed(shortened(&EffectError::RejectedInDoubt(readable(reason)).to_string()))
            }
            other => Outcome::Failed(shortened(&other.to_string())),
        };
        finish::<P>(message.body, outcome)
    }
}

/// Returns the text of a stored rejection.
fn readable(rejection: &str) -> String {
    TypedError::readable(&stored::read_with_doubt(rejection))
}

fn read<P: Effect>(body: &[u8]) -> Result<Started<P>, EffectError> {
    encoding::decode(body).map_err(|err| unreadable(P::NAME, &err))
}

fn unreadable(effect: &str, err: &encoding::Error) -> EffectError {
    EffectError::Denied(format!(
        "the parameters of the effect {effect} cannot be read: {err}; deploy a version that can read them"
    ))
}

/// Encodes the [`Finished`] for an encoded [`Started`], if its entity awaits one.
fn finish<P: Effect>(started: &[u8], result: Outcome<P::Value>) -> Result<Option<Bytes>, EffectError> {
    let effect = read::<P>(started)?;
    if effect.awaited_by.is_none() {
        return Ok(None);
    }
    let reason = match encoding::store(&Finished { effect, result }) {
        Ok(body) if body.len() <= started.len() + MESSAGE_LEN_MAX => return Ok(Some(body.into())),
        Ok(_) => format!("it has more than {MESSAGE_LEN_MAX} bytes"),
        Err(reason) => format!("it {reason}"),
    };
    Err(EffectError::Fatal(format!(
        "the effect {} has run, but its result cannot be stored: {reason}",
        P::NAME
    )))
}

fn classify(error: Error, info: &AttemptInfo) -> EffectError {
    let is_rejection = error.is_rejection();
    match error.into_call_error() {
        CallError::Rejected(mut reason) if is_rejection => {
            reason.maybe_changed |= changes::has_any() == Some(true);
            EffectError::Rejected(stored::spell_with_doubt(&reason))
        }
        CallError::Rejected(reason) if reason.rejection() == Some(RejectReason::Invalid) => {
            EffectError::Fatal(reason.text)
        }
        CallError::Rejected(reason) | CallError::WorkerFailed(reason) => {
            *info.details.lock() = reason.details;
            EffectError::Failed(reason.text)
        }
        other => EffectError::Failed(other.to_string()),
    }
}
