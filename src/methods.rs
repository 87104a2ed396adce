//! The traits behind the macros [`entity`](macro@crate::entity), [`child`](macro@crate::child) and
//! [`worker`](macro@crate::worker). You need these traits only in code that is generic over actors.
//!
#![doc = include_str!("methods/versions.md")]

pub(crate) mod advice;
pub(crate) mod delivery;
mod doubts;
pub(crate) mod errors;
pub(crate) mod message;

pub use crate::builder::register::Register;
pub use crate::contexts::timers::Timer;

/// An entity, child or worker whose messages are methods. Only the macros implement this trait.
#[diagnostic::on_unimplemented(
    message = "`{Self}` has no messages that are methods",
    note = "put #[tumen::entity(\"kind\")], #[tumen::child(\"kind\")] or #[tumen::worker(\"kind\")] on its `impl` block"
)]
pub trait ActorMethods: 'static {
    /// The type that provides the actor's methods on a reference of type `R`.
    type CallsOf<R>: ?Sized;
    /// The type that provides the actor's methods for the delivery mechanism `V`, such as a cast or a timer.
    type MethodsVia<V>;

    #[doc(hidden)]
    fn calls_of<R: Send + Sync + 'static>(reference: &R) -> &Self::CallsOf<R>;

    #[doc(hidden)]
    fn methods_via<V>(via: V) -> Self::MethodsVia<V>;
}

/// Defines the methods that adjust the last route, for the handlers of `$actor`, which have the field `routes`.
macro_rules! describe_route {
    ($actor:ident) => {
        /// Lets the last route ignore the unknown fields of a body, as the receiver of a webhook needs to. By default, a route
        /// responds with 400 to an unknown field that has a value or looks misspelt.
        #[must_use]
        pub fn extra_fields(mut self) -> Self {
            if let Some(route) = self.routes.last_mut() {
                route.accepts_extra_fields = true;
            }
            self
        }

        /// Gives the last route the doc comments of its method and parameters. Only for the macro.
        #[doc(hidden)]
        #[must_use]
        pub fn describe<P>(
            mut self,
            text: &'static str,
            parameters: &'static [(&'static str, &'static str)],
        ) -> Self
        where
            $actor: $crate::methods::message::Method<P>,
        {
            if let Some(route) = self.routes.last_mut() {
                let error = <$actor::Error as $crate::methods::errors::MethodError>::SCHEMA;
                route.docs = $crate::json::RouteDocs { text, parameters, error };
            }
            self
        }

        /// Lets the last route answer with a stream of `T`. Only for the macro.
        #[doc(hidden)]
        #[must_use]
        pub fn describe_stream<M, T>(mut self) -> Self
        where
            M: $crate::message::Message,
            T: ::serde::Serialize + ::serde::de::DeserializeOwned,
        {
            if let Some(route) = self.routes.last_mut() {
                route.stream::<M, T>();
            }
            self
        }
    };
}
pub(crate) use describe_route;
