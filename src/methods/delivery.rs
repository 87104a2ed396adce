//! Methods as messages without a reply: casts, timers and schedules. A new way needs only an `impl Deliver`.

use std::time::Duration;

use super::ActorMethods;

/// A way in which messages of type `M` reach their actor.
pub trait Deliver<M> {
    /// The result of the typed call.
    type Output;

    /// Takes the message.
    fn deliver(self, message: M) -> Self::Output;
}

/// Selects the typed calls that use [`Deliver`].
pub struct Delivered<D>(pub D);

/// The methods of the actor `A`. Each passes its message to `D`.
pub(crate) type Deliveries<A, D> = <A as ActorMethods>::MethodsVia<Delivered<D>>;

pub(crate) fn deliveries<A: ActorMethods, D>(way: D) -> Deliveries<A, D> {
    A::methods_via(Delivered(way))
}

/// A cast through a reference `R` that waits if the queue is full. A cast through the reference itself never
/// waits.
pub struct CastWithin<'a, R> {
    pub(crate) receiver: &'a R,
    pub(crate) within: Duration,
}
