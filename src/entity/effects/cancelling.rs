//! An entity cancels its unfinished effects.

use super::{Effect, EffectId};
use crate::entity::{Entity, EntityContext, EntityMethods};
use crate::error::Result;

/// The effects that a handler has cancelled. An effect that had already completed is in neither list, although its
/// result may still be in flight.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CancelledEffects {
    /// The effects that have never run, and never will.
    pub prevented: Vec<EffectId>,
    /// The effects that may have run, or are still running. They won't be retried.
    pub may_have_run: Vec<EffectId>,
}

impl<E: EntityMethods> EntityContext<E> {
    /// Cancels this entity's unfinished effects of one kind, as a part of this transaction: `cx.cancel_effects().charge()?`.
    /// That call returns [`CancelledEffects`].
    ///
    /// The method named in `then` still receives each effect's result, unless this handler deletes the entity. A
    /// running attempt [learns of it](crate::EffectContext::cancelled) when you cancel the effect, but may still
    /// succeed. In all other cases the result is an error. Its [`Error::changed`](crate::Error::changed) is
    /// `Some(false)` if the effect never ran.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Default, Serialize, Deserialize)] struct Cart { items: Vec<String> }
    /// # #[tumen::entity("cart")] impl Cart {
    /// # #[effect] async fn charge(cx: &tumen::EffectContext) -> Result<()> { Ok(()) }
    /// fn cancel(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
    ///     cx.cancel_effects().charge()?;
    ///     Ok(())
    /// }
    /// # }
    /// ```
    pub fn cancel_effects(&mut self) -> E::Methods<CancelEffects<'_, E>> {
        E::methods(CancelEffects(self))
    }

    /// Like [`Self::cancel_effects`], but for all kinds of effect. Effects that the handler starts afterwards
    /// still run.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Default, Serialize, Deserialize)] struct Cart { items: Vec<String> }
    /// # #[tumen::entity("cart")] impl Cart {
    /// fn erase(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
    ///     cx.cancel_all_effects()?;
    ///     cx.delete();
    ///     Ok(())
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// The handler has reached its limit of sent messages. Nothing was cancelled.
    pub fn cancel_all_effects(&mut self) -> Result<CancelledEffects> {
        cancel(self, "")
    }

    /// Like [`Self::cancel_effects`], but for a single effect. [`Self::last_effect_id`] returns the id to
    /// pass.
    ///
    /// # Errors
    /// As [`Self::cancel_all_effects`].
    pub fn cancel_effect(&mut self, id: EffectId) -> Result<CancelledEffects> {
        cancel(self, &id.to_string())
    }

    /// Returns the id of the last effect that this handler has started.
    pub fn last_effect_id(&self) -> Option<EffectId> {
        self.scope.last_effect().map(EffectId)
    }
}

/// See [`EntityContext::cancel_effects`].
pub struct CancelEffects<'a, E>(&'a mut EntityContext<E>);

impl<E: Entity> CancelEffects<'_, E> {
    /// Adds the cancellation to the handler's changes.
    pub fn cancel<P: Effect>(self) -> Result<CancelledEffects> {
        cancel(self.0, P::NAME)
    }
}

fn cancel<E: Entity>(cx: &mut EntityContext<E>, target: &str) -> Result<CancelledEffects> {
    let mut cancelled = CancelledEffects::default();
    for effect in cx.scope.cancel_effects(target)? {
        if !effect.may_have_run {
            cancelled.prevented.push(EffectId(effect.id));
        } else {
            cancelled.may_have_run.push(EffectId(effect.id));
        }
    }
    Ok(cancelled)
}
