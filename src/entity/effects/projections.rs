//! Projections: effects that tumen starts automatically, and that get an entity's changes in batches.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tumen_actors::supervision::catch_panic;
use tumen_core::encoding::Encoding;
use tumen_core::entities::effects::EffectPolicy;
use tumen_core::entities::messages::DurableMessage;
use tumen_core::entities::projections::{self, ProjectionInfo, Unread};
use tumen_entities::{AttemptInfo, Batch, EffectError, EffectKind, EffectType};

use super::{EffectContext, EffectId, classify};
use crate::entity::{EntityEvents, state};
use crate::error::{Error, Result};
use crate::message::decode;
use crate::node::NodeCell;

/// One change of an entity, as a *projection* receives it. A projection is a function that keeps a read model outside
/// the cluster up to date.
///
/// ```
/// use tumen::EffectContext;
/// use tumen::entity::{Change, Projected};
/// use tumen::prelude::*;
///
/// #[derive(Default, Serialize, Deserialize)]
/// struct Cart { cents: u64 }
///
/// #[tumen::entity("cart")]
/// impl Cart {
///     type Event = u64;
///
///     #[projection(version = 1)]
///     async fn sales(cx: &EffectContext, changes: Vec<Projected<Self>>) -> Result<()> {
///         for Projected { position, change, .. } in changes {
///             match change {
///                 Change::Event(cents) => println!("{position}: add {cents} to {}", cx.key()),
///                 Change::State(cart) => println!("{position}: set {} to {}", cx.key(), cart.cents),
///                 _ => println!("{position}: forget {}", cx.key()),
///             }
///         }
///         Ok(())
///     }
/// }
/// ```
///
/// A batch contains the changes of one entity, in order. Each change is delivered at least once. Every error is
/// retried, and blocks only that entity. `cx.id()` differs from batch to batch, and redelivered changes may be batched
/// differently, so use the positions to detect duplicates.
///
/// | option | default | meaning |
/// |---|---|---|
/// | `version` | 0 | the projection starts over whenever this number changes |
/// | `batch` | 500 | the maximum number of changes in a batch, up to 10,000 |
/// | `max_unread` | 100,000 | if an entity has more unread events than this, its handlers can't emit further events |
/// | `from_state` | off | the projection starts over with [`Change::State`], even if all events are still stored |
/// | `enabled` | `true` | an expression that each node evaluates when it starts. If the result is `false`, the node acts as if the function had been removed |
/// | `within`, `first_pause`, `longest_pause`, `concurrency` | | the same as for an [effect](EffectContext) |
///
#[doc = include_str!("projections.md")]
#[doc(alias("projection", "CQRS", "read model", "fan-out"))]
#[non_exhaustive]
pub struct Projected<E: EntityEvents> {
    /// The position of this change. It is greater for each later change of this key, even after a deletion. A
    /// redelivered change has the same position, so ignore a change unless its position is above the last one that you
    /// applied for the key. Positions are positive, and have gaps.
    ///
    /// Positions exceed 2^53, beyond which JavaScript rounds numbers. In JSON, write [`Self::position_text`] instead.
    pub position: i64,
    /// What has happened.
    pub change: Change<E>,
    /// `true` if the projection may never receive some events from before this change. That is the case for
    /// every [`Change::State`], and for the deletion of an entity for which the projection had to start over.
    pub follows_gap: bool,
}

impl<E: EntityEvents> Projected<E> {
    /// Returns the position for JSON: a string of 19 digits, which no reader rounds. Leading zeros make these strings sort as
    /// the positions do, so JavaScript can compare them with `<`.
    pub fn position_text(&self) -> String {
        format!("{:019}", self.position)
    }
}

/// What has happened to an entity. If a later version of tumen adds a variant, only projections that opt in
/// will receive it.
#[non_exhaustive]
pub enum Change<E: EntityEvents> {
    /// The entity has emitted an event.
    Event(E::Event),
    /// The projection is starting over, so forget what you know about the entity. All its events follow, starting with
    /// the first.
    Reset,
    /// The projection is starting over without the old events, so replace what you know about the entity with this
    /// state. Later events follow.
    State(E),
    /// The entity was deleted. Any later change belongs to a new entity with the same key.
    Deleted,
}

impl<E: EntityEvents<Event: fmt::Debug> + fmt::Debug> fmt::Debug for Projected<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { position, change, follows_gap } = self;
        write!(f, "Projected {{ position: {position}, change: {change:?}, follows_gap: {follows_gap} }}")
    }
}

impl<E: EntityEvents<Event: fmt::Debug> + fmt::Debug> fmt::Debug for Change<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Event(event) => f.debug_tuple("Event").field(event).finish(),
            Self::Reset => f.write_str("Reset"),
            Self::State(state) => f.debug_tuple("State").field(state).finish(),
            Self::Deleted => f.write_str("Deleted"),
        }
    }
}

/// A function with `#[projection]`.
pub trait Projection: 'static {
    /// Its kind of entity.
    type Entity: EntityEvents;

    /// Its name and options.
    fn options() -> (ProjectionInfo, EffectPolicy);

    /// Runs one attempt.
    fn run(
        cx: &EffectContext,
        changes: Vec<Projected<Self::Entity>>,
    ) -> impl Future<Output = Result<()>> + Send;
}

/// Returns the untyped form that the runtime runs.
pub(in crate::entity) fn kind_of<P: Projection>(node: NodeCell) -> EffectKind {
    let (info, mut policy) = P::options();
    policy.ordered = true;
    policy.retry_for = Duration::MAX;
    EffectKind::new(info.name, policy, Box::new(TypedProjection::<P> { node, projection: PhantomData }))
}

struct TypedProjection<P> {
    node: NodeCell,
    projection: PhantomData<fn() -> P>,
}

impl<P: Projection> EffectType for TypedProjection<P> {
    fn run<'a>(
        &'a self,
        message: DurableMessage<'a>,
        info: Arc<AttemptInfo>,
    ) -> BoxFuture<'a, Result<Option<Bytes>, EffectError>> {
        Box::pin(async move {
            let cx = context(&self.node, message, info).await;
            let batch = &cx.info.batch;
            let changes = batch.changes.iter().map(|unread| read(batch, unread)).collect::<Result<_>>();
            let changes = changes.map_err(|error| failure(error, &cx.info))?;
            P::run(&cx, changes).await.map_err(|error| failure(error, &cx.info))?;
            Ok(None)
        })
    }

    fn abandon(&self, _: DurableMessage<'_>, _: &EffectError) -> Result<Option<Bytes>, EffectError> {
        Ok(None)
    }
}

async fn context(node: &NodeCell, message: DurableMessage<'_>, info: Arc<AttemptInfo>) -> EffectContext {
    // One effect delivers many batches. As an idempotency key, a common id would make the other system ignore all but the first.
    let changes = &info.batch.changes;
    let [first, last] =
        [changes.first(), changes.last()].map(|it| it.map_or(0, |it| u128::from(it.position)));
    let id = EffectId(info.id.effect ^ (first << 64 | last));
    EffectContext {
        id,
        key: message.receiver().1.to_owned(),
        incarnation: None,
        node: node.wait().await,
        info,
    }
}

/// Returns whether a stored event is one of this program's.
pub(in crate::entity) fn can_read<P: Projection>(event: &[u8]) -> bool {
    catch_panic(|| decode::<<P::Entity as EntityEvents>::Event>(event, Encoding::Named).is_ok())
        .unwrap_or(false)
}

fn read<E: EntityEvents>(batch: &Batch, unread: &Unread) -> Result<Projected<E>> {
    let change = match (&unread.change, &batch.state) {
        (projections::Change::Event(event), _) => {
            Change::Event(decode(event, Encoding::Named).map_err(|err| {
                Error::runtime_rejection(format!(
                    "event {} cannot be read: {err}; deploy a version that can, or skip it",
                    unread.number
                ))
            })?)
        }
        (projections::Change::State, Some((record, table))) => Change::State(state::read(record, table)?),
        (projections::Change::State, None) => return Err(Error::runtime_rejection("the state is missing")),
        (projections::Change::Reset, _) => Change::Reset,
        (projections::Change::Deleted | projections::Change::DeletedAfterGap, _) => Change::Deleted,
    };
    let follows_gap =
        matches!(unread.change, projections::Change::State | projections::Change::DeletedAfterGap);
    Ok(Projected { position: i64::try_from(unread.position).unwrap_or(i64::MAX), change, follows_gap })
}

/// No error is final, because only an operator may drop a change.
fn failure(error: Error, info: &AttemptInfo) -> EffectError {
    EffectError::Failed(match classify(error, info) {
        EffectError::Rejected(reason) => super::readable(&reason),
        other => other.to_string(),
    })
}
