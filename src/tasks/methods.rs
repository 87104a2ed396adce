//! Methods as the messages of a task to its owner.

use std::marker::PhantomData;
use std::ops::Deref;

use super::{Handles, Myself};
use crate::error::Result;
use crate::message::Message;
use crate::methods::ActorMethods;
use crate::methods::delivery::{Deliver, Deliveries, deliveries};

impl<A: ActorMethods> Deref for Myself<A> {
    type Target = A::CallsOf<Self>;

    #[inline]
    fn deref(&self) -> &Self::Target {
        A::calls_of(self)
    }
}

impl<A: ActorMethods> Myself<A> {
    /// Calls a method without waiting for a reply: `myself.cast().line(text)?`. See [`Self::cast_message`].
    pub fn cast<R>(&self) -> Deliveries<A, CastToOwner<'_, A, R>> {
        deliveries::<A, _>(CastToOwner { owner: self, sort: PhantomData::<R> })
    }
}

/// See [`Myself::cast`]. `R` is that of [`Handles`].
pub struct CastToOwner<'a, A, R> {
    owner: &'a Myself<A>,
    sort: PhantomData<R>,
}

impl<M: Message, R, A: Handles<M, R>> Deliver<M> for CastToOwner<'_, A, R> {
    type Output = Result<()>;

    fn deliver(self, message: M) -> Result<()> {
        self.owner.cast_message::<M, R>(message)
    }
}
