//! The items that the output of the macros uses. They may change in every version.

pub use bytes::Bytes;
pub use serde;
pub use tumen_actors::caller::changes::note_async;
pub use tumen_actors::streams::Ticket as StreamTicket;
pub use tumen_core::encoding::plain::struct_overhead;

#[cfg(feature = "entities")]
pub use self::entities::{
    Arguments, CancelEffects, EachFound, Effect, EffectPolicy, Effects, Finished, Outbox, PartType,
    PlainPart, Projection, ProjectionInfo, Replica, RowRange, Sender, Waiter, Waits, WithOptions,
    check_partition_stays, equal_rows, keyed_options, not_taken_back, read_variant, returned_parameters,
    variant_name,
};
pub use crate::contexts::timers::Timed;
pub use crate::json::ErrorSchema;
pub use crate::message::plain::{NotPlain, PlainMethod, PlainProbe};
pub use crate::methods::delivery::{CastWithin, Deliver, Delivered};
pub use crate::methods::errors::{
    ConvertBoxed, ConvertDirectly, ConvertThroughError, ConvertToText, ConvertWithSources, MethodError,
    QuestionMark, conversion, error_schema, from_variant, typed, typed_value,
};
pub use crate::methods::message::{
    IsNoResult, MarkParameters, Method, MethodMessage, NoReply, ReturnType, Returns, StartsAsDefault, Within,
    mark_parameter,
};
pub use crate::names::arguments::{ArgsReader, ArgsWriter};
pub use crate::names::child_client::ChildCalls;
pub use crate::schema::names::{ParameterType, TypeProbe};
pub use crate::streams::opening::{OnlyStreams, ReadsStreams, open_stream, read_stream};
pub use crate::worker::worker_ref::WorkerReplica;

/// A macro can cause a warning only by using a deprecated item.
#[deprecated(note = "a replicated worker cannot reply later, so this call always fails; return the reply")]
pub const REPLY_LATER: () = ();

/// Traits that exist for their compile errors.
pub mod advice {
    #[cfg(feature = "entities")]
    pub use crate::entity::events::WithoutEvents;
    #[cfg(feature = "entities")]
    pub use crate::entity::waits::Optional;
    pub use crate::methods::advice::{
        Casts, Data, Declared, Emits, NoChannel, NoLaterReply, NoStream, Storable,
    };
}

#[cfg(feature = "entities")]
mod entities {
    pub use tumen_core::entities::effects::EffectPolicy;
    pub use tumen_core::entities::indexes::PartType;
    pub use tumen_core::entities::indexes::requests::RowRange;
    pub use tumen_core::entities::projections::ProjectionInfo;

    pub use crate::entity::effects::projections::Projection;
    pub use crate::entity::effects::{Arguments, CancelEffects, Effect, Effects, Finished};
    pub use crate::entity::methods::sending::{Outbox, Sender, not_taken_back, returned_parameters};
    pub use crate::entity::methods::{Replica, WithOptions, check_partition_stays, keyed_options};
    pub use crate::entity::waits::{Waiter, Waits};
    pub use crate::index::matching::{PlainPart, equal_rows};
    pub use crate::index::query::EachFound;
    pub use crate::index::variants::{read_variant, variant_name};
}
