//! The method with which a handler starts an effect.

use super::Effects;
use crate::entity::{EntityContext, EntityMethods};

/// # Effects
impl<E: EntityMethods> EntityContext<E> {
    /// Starts a function marked `#[effect]` as part of this transaction: `cx.effect().charge(cents)?`. The effect runs
    /// once a majority of the replicas has this handler's changes, while the entity goes on handling messages. See
    /// [`EffectContext`](super::EffectContext).
    ///
    /// That call fails with [`Error::BacklogFull`](crate::Error::BacklogFull) if the entity has too many pending
    /// effects of this kind.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Default, Serialize, Deserialize)] struct Cart { items: Vec<String> }
    /// # #[tumen::entity("cart")] impl Cart {
    /// fn order(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
    ///     cx.effect().confirm(self.items.len()) // starts only if this handler commits
    /// }
    ///
    /// #[effect]
    /// async fn confirm(cx: &tumen::EffectContext, count: usize) -> Result<()> {
    ///     println!("mail to {}: {count} items", cx.key());
    ///     Ok(())
    /// }
    /// # }
    /// ```
    #[doc(alias = "saga")]
    pub fn effect(&mut self) -> E::Methods<Effects<'_, E>> {
        E::methods(Effects(self))
    }
}
