//! The trait behind [`Builder::register`], and the declaration of names that the program no longer has.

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

/// # Removed names
impl<C> Builder<C> {
    /// Declares that you have removed a name on purpose: the path of a field, a variant or a parameter, such as
    /// `account.passport`, or the name of a kind, a singleton, a job or a set.
    ///
    /// A renamed field would read as its default, and a renamed kind or job would start from nothing. So the cluster
    /// records the names of each program, and a node doesn't start if one has disappeared. Its error contains the call
    /// of this method that lets it start. You can drop the call once every node has run the new version. The setting
    /// `removed` has the same effect.
    ///
    /// This method deletes nothing, so the data stays available to a rollback. The
    /// [guide](crate::manual::guide::new_versions) shows how to erase it.
    ///
    /// ```no_run
    /// # fn f<Account: tumen::methods::Register>(builder: tumen::Builder) {
    /// let builder = builder.register::<Account>().removed("account.passport");
    /// # }
    /// ```
    pub fn removed(mut self, name: impl Into<String>) -> Self {
        self.application.removed.insert(name.into());
        self
    }

    /// The same as [`Self::removed`], for the name of an entity or a replicated worker.
    pub fn removed_kind(self, kind: impl Into<String>) -> Self {
        self.removed(kind)
    }
}
