//! Traits that exist for their compile errors. The macros check them first, so the first error says what to write.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Declares a trait that all types with these bounds have.
macro_rules! advice {
    ($name:ident: $($bound:ident)+, $message:literal, $label:literal) => {
        /// See its error.
        #[diagnostic::on_unimplemented(message = $message, label = $label)]
        pub trait $name {}

        #[diagnostic::do_not_recommend]
        impl<T: $($bound +)+> $name for T {}
    };
}

advice!(
    Storable: Default Serialize DeserializeOwned,
    "write `#[derive(Default, Serialize, Deserialize)]` on `{Self}`",
    "this state is stored, and begins as its default"
);
advice!(
    Data: Serialize DeserializeOwned,
    "`{Self}` cannot travel between nodes; write `#[derive(Serialize, Deserialize)]` on your types in it",
    "a client or a pool belongs in `Builder::provide`, and a helper method in another `impl` block"
);
advice!(
    NoChannel: Serialize DeserializeOwned,
    "a channel cannot travel between nodes; return the reply, or take `out: StreamTo<T>` to send several",
    "the caller may be on another node"
);
advice!(
    NoLaterReply: Serialize DeserializeOwned,
    "an entity cannot reply later; return the reply, or take `out: StreamTo<T>` and send to it later",
    "an entity stores each reply with its changes"
);
advice!(
    NoStream: Serialize DeserializeOwned,
    "a method cannot return a stream; take `out: StreamTo<T>`, and send the items to it",
    "the caller then gets a stream"
);

/// No type has it.
#[diagnostic::on_unimplemented(
    message = "an entity takes no casts; write `.sender().method(..).await?`, or in an entity `cx.send_to::<Kind>(key).method(..)?`",
    label = "a sent message is stored, and waits for no handler"
)]
pub trait Casts {}

/// No type has it.
#[diagnostic::on_unimplemented(
    message = "an effect that emits takes `cx: &tumen::EffectContextOf<Self>`, and calls `cx.emit(&event).await?`",
    label = "an `EffectContext` doesn't know the type of its entity's events"
)]
pub trait Emits {}

/// No type has it.
#[diagnostic::on_unimplemented(
    message = "this entity has no events; write `type Event = ..;` in its #[tumen::entity] block",
    label = "the type of this event is not declared"
)]
pub trait Declared {}
