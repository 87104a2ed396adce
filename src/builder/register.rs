//! The trait behind [`Builder::register`].

use super::Builder;
use crate::entity::EntityMethods;

/// An actor that [`Builder::register`] accepts. Only the macros implement this trait.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is no entity with methods, and no such child or worker",
    note = "put #[tumen::entity(\"kind\")], #[tumen::child(\"kind\")] or #[tumen::worker(\"kind\")] on its `impl` block",
    note = "register hand-written handlers with `.entity`, `.child`, `.worker` or `.replicated`",
    note = "a worker needs `Default`, or `.worker_with(start, |w| w)`"
)]
pub trait Register {
    #[doc(hidden)]
    fn register_with<C>(builder: Builder<C>) -> Builder<C>;
}

#[diagnostic::do_not_recommend]
impl<E: EntityMethods> Register for E {
    fn register_with<C>(builder: Builder<C>) -> Builder<C> {
        builder.entity::<E>(|handlers| handlers)
    }
}
