//! The items that the output of the macros uses. They may change in every version.

pub use serde;

pub use crate::entity::methods::errors::{
    ConvertDirectly, ConvertThroughError, ConvertToText, ErrorSchema, MethodError, QuestionMark, conversion,
    error_schema, typed, typed_value,
};
pub use crate::entity::methods::message::{IsNoResult, Method, MethodMessage, ReturnType, Returns};
pub use crate::entity::methods::sending::{Outbox, Sender, not_taken_back, returned_parameters};
pub use crate::entity::methods::{Replica, WithOptions};
