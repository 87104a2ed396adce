//! The context of a running effect.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tumen_entities::AttemptInfo;

use crate::entity::{Entity, EntityRef};
use crate::error::Result;
use crate::node::messages::client::effect_id::EffectId;
use crate::node::{Node, OwnNode};

/// The context of an *effect*. An effect is a function of an entity that performs a side effect outside the cluster,
/// while the entity handles other messages.
///
/// ```
/// use tumen::prelude::*;
/// use tumen::{EffectContext, EffectId};
/// # struct Payments;
/// # impl Payments { async fn charge(&self, _: EffectId, _: u64) -> Result<()> { Ok(()) } }
///
/// #[derive(Default, Serialize, Deserialize)]
/// struct Order { is_paid: bool }
///
/// #[tumen::entity("order")]
/// impl Order {
///     fn place(&mut self, cx: &mut EntityContext<Self>, cents: u64) -> Result<()> {
///         cx.effect().charge(cents)
///     }
///
///     #[effect(then = charged, attempts = 10)]
///     async fn charge(cx: &EffectContext, cents: u64) -> Result<()> {
///         cx.get::<Payments>()?.charge(cx.id(), cents).await
///     }
///
///     fn charged(&mut self, result: Result<()>) { self.is_paid = result.is_ok() }
/// }
/// ```
///
/// If the effect returns a rejection or a typed error, it is not retried. Other errors, panics and timeouts are
/// retried. The entity receives the rejection only if no earlier attempt may have taken effect. Otherwise it receives
/// an error whose [`changed`](crate::Error::changed) is `None`.
///
/// | option | default | meaning |
/// |---|---|---|
/// | `then` | none | the method that receives the result, once. It may also take the [`EffectId`] and the effect's parameters |
/// | `within` | 30 s | the timeout of one attempt |
/// | `attempts`, `retry_for` | unlimited, 1 hour | the effect fails permanently once either limit is reached |
/// | `first_pause`, `longest_pause` | 0.1 s, 1 minute | the backoff between attempts, which doubles each time |
/// | `concurrency` | 64 | the number of attempts that one node runs concurrently. One entity gets at most half of them |
/// | `ordered` | off | an effect starts only after its entity's earlier effects of this kind have completed |
/// | `finishes_in_place` | off | an attempt keeps running when its partition moves, and a stopping node waits for the attempt |
///
/// An effect that emits events takes an [`EffectContextOf`](crate::EffectContextOf).
///
#[doc = include_str!("rules.md")]
pub struct EffectContext {
    pub(super) id: EffectId,
    pub(super) key: String,
    /// That of the entity which has started the effect.
    pub(super) incarnation: Option<String>,
    pub(super) node: OwnNode,
    pub(super) info: Arc<AttemptInfo>,
}

impl EffectContext {
    /// Returns the id of the effect. The id is the same in every attempt, so send it to the external system as an
    /// idempotency key.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(cx: &tumen::EffectContext) -> Result<()> {
    /// let header = ("Idempotency-Key", cx.id().to_string());
    /// # Ok(()) }
    /// ```
    pub const fn id(&self) -> EffectId {
        self.id
    }

    /// Returns the number of this attempt, starting at 1. Attempts on other nodes are included. A projection's first
    /// attempt at new events is not counted if the node fails during that attempt.
    pub fn attempt(&self) -> u32 {
        self.info.id.attempt
    }

    /// Sets the delay before the next retry if this attempt fails, for example from a `Retry-After` header. The delay
    /// may exceed `longest_pause`. If the retry would come after `retry_for` has elapsed, the failure is final.
    ///
    /// ```no_run
    /// # use {std::time::Duration, tumen::prelude::*};
    /// # async fn f(cx: &tumen::EffectContext, status: u16) -> Result<()> {
    /// if status == 429 {
    ///     cx.retry_after(Duration::from_secs(30));
    ///     return Err(Error::failed("too many requests"));
    /// }
    /// # Ok(()) }
    /// ```
    pub fn retry_after(&self, delay: Duration) {
        *self.info.next_pause.lock() = Some(delay);
    }

    /// Returns a sequence number that is the same in every attempt, and higher for each later effect of this key, even
    /// after the entity was deleted. The external system can use it to ignore a request that arrives late.
    ///
    /// The numbers also keep increasing in a new cluster that restores this cluster's backup. However, an effect that a
    /// rollback brings back gets a lower number, and so may an effect after you have accepted a data loss. An effect
    /// that an operator retries keeps its number.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(cx: &tumen::EffectContext) -> Result<()> {
    /// let sequence = format!("{:032x}", cx.sequence()); // sorts correctly in a column of text
    /// # Ok(()) }
    /// ```
    pub fn sequence(&self) -> u128 {
        // The upper half is an epoch.
        let floor = self.node.get().runtime().lease_guard().restore_pause().number_floor();
        self.info.id.number.0 + (u128::from(floor) << 64)
    }

    /// Returns the key of the entity that started the effect.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(cx: &tumen::EffectContext) -> Result<()> {
    /// let url = format!("https://crm.example/customers/{}", cx.key());
    /// # Ok(()) }
    /// ```
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Returns the node's resource of this type, such as a connection pool or a client. See
    /// [`Builder::provide`](crate::Builder::provide).
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # struct Payments;
    /// # async fn f(cx: &tumen::EffectContext) -> Result<()> {
    /// let payments = cx.get::<Payments>()?; // the value of `.provide(Payments)`
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The node has no resource of this type.
    pub fn get<T: Send + Sync + 'static>(&self) -> Result<Arc<T>> {
        self.node_handle().resource()
    }

    /// Returns a reference to an entity, which may be the entity that started the effect. If the effect is
    /// retried, each attempt makes its calls again.
    pub fn entity<O: Entity>(&self, key: impl Into<String>) -> EntityRef<O> {
        self.node_handle().entity(key)
    }

    /// Returns the node on which this attempt runs.
    pub const fn node_handle(&self) -> &Node {
        self.node.get()
    }

    /// Returns whether the entity has [cancelled](crate::EntityContext::cancel_effects) this effect.
    /// Cancelling doesn't interrupt the attempt: it runs until it returns, and the entity receives its
    /// result.
    pub fn is_cancelled(&self) -> bool {
        self.info.cancelled.is_stopping()
    }

    /// Completes once [`Self::is_cancelled`] is true.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(cx: &tumen::EffectContext, download: impl Future<Output = Result<()>>) -> Result<()> {
    /// tokio::select! {
    ///     biased;
    ///     () = cx.cancelled() => Err(Error::failed("cancelled")),
    ///     result = download => result,
    /// }
    /// # }
    /// ```
    pub fn cancelled(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.info.cancelled.stopping()
    }

    /// Returns whether the entity's partition is about to move, or its node is about to stop. An attempt that is still
    /// running after the stop timeout in [`Entity::SUPERVISION`] is aborted, and the next primary retries the effect.
    ///
    /// With `finishes_in_place`, this returns true only once the stopping node has no more than that stop timeout left
    /// for the attempt.
    pub fn is_stopping(&self) -> bool {
        self.info.stop_signal.is_stopping()
    }

    /// Completes once [`Self::is_stopping`] is true. The future doesn't borrow the context.
    pub fn stopping(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.info.stop_signal.stopping()
    }
}

impl fmt::Debug for EffectContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EffectContext({}, {:?})", self.id, self.key)
    }
}
