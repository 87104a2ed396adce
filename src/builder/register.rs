//! The trait behind [`Builder::register`], and the declaration of kinds that are no longer registered.

use super::Builder;
#[cfg(feature = "entities")]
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

#[cfg(feature = "entities")]
#[diagnostic::do_not_recommend]
impl<E: EntityMethods> Register for E {
    fn register_with<C>(builder: Builder<C>) -> Builder<C> {
        builder.entity::<E>(|handlers| handlers)
    }
}

/// # Removed kinds
impl<C> Builder<C> {
    /// Declares that you have removed an entity or a replicated worker on purpose.
    ///
    /// A renamed kind would start without the data of its old name. So a node doesn't start if its program is missing
    /// a kind with stored data, and also has a kind that the cluster has never had. This method lets the node start.
    /// It deletes nothing: the data stays available to a rollback, until you call
    /// [`Admin::delete_kind`](crate::Admin::delete_kind) or run `tumen kinds delete`.
    ///
    /// ```no_run
    /// # fn f<Customer: tumen::methods::Register>(builder: tumen::Builder) {
    /// let builder = builder.register::<Customer>().removed_kind("account");
    /// # }
    /// ```
    pub fn removed_kind(mut self, kind: impl Into<String>) -> Self {
        self.application.removed_kinds.insert(kind.into());
        self
    }
}
