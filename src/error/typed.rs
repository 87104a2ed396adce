//! Errors of the application's own types. They travel, and are stored, as JSON.
//!
//! ```text
//!  BankError ─▶ Error::Typed ─▶ Failure ─▶ Error::Typed ─▶ BankError, or JSON with a status
//! ```

use std::fmt::{self, Display};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tumen_core::partitions::failure::{Cause, Failure};

use super::Error;

/// Maximum length of that JSON in bytes.
const LEN_MAX: usize = 64 << 10;
const STATUS_OF_REJECTIONS: u16 = 422;

/// A handler's rejection with a value of the application's own type. See [`typed_error`](crate::typed_error).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TypedError {
    message: String,
    #[serde(rename = "type")]
    name: String,
    status: u16,
    value: Box<RawValue>,
    #[serde(skip)]
    pub(crate) maybe_changed: bool,
    /// See [`Error::into_incomplete`].
    #[serde(skip)]
    pub(super) is_incomplete: bool,
    /// See [`Error::undone`].
    #[serde(skip)]
    pub(crate) is_undone: bool,
}

impl TypedError {
    /// Returns the name of the error's type, such as `BankError`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the status for HTTP clients, from 400 to 599.
    pub const fn status(&self) -> u16 {
        if matches!(self.status, 400..=599) { self.status } else { STATUS_OF_REJECTIONS }
    }

    /// Returns the error's value as JSON.
    pub fn json(&self) -> &str {
        self.value.get()
    }

    /// Deserialises the error's value. Returns `None` if the value doesn't match the type, for example because it is a
    /// variant from a newer version.
    pub fn value<T: DeserializeOwned>(&self) -> Option<T> {
        serde_json::from_str(self.json()).ok()
    }

    #[cfg(feature = "http")]
    pub(crate) fn raw_value(&self) -> &RawValue {
        &self.value
    }

    /// Returns the typed error that a failure carries.
    pub(super) fn of(failure: &Failure) -> Option<Self> {
        if failure.cause != Cause::Typed {
            return None;
        }
        Some(Self { maybe_changed: failure.maybe_changed, ..serde_json::from_str(&failure.text).ok()? })
    }

    /// Returns the text of a rejection for people, whether it is typed or not.
    pub(crate) fn readable(failure: &Failure) -> String {
        Self::of(failure).map_or_else(|| failure.text.clone(), |typed| typed.message)
    }

    pub(super) fn to_failure(&self) -> Box<Failure> {
        let mut failure = serde_json::to_string(self)
            .map_or_else(|_| self.message.clone().into(), |json| Failure::new(Cause::Typed, json));
        failure.maybe_changed = self.maybe_changed;
        failure
    }
}

impl Display for TypedError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl Error {
    /// Creates a rejection that carries a value to the caller. `name` identifies the value's type, and `status`
    /// (400 to 599) is for HTTP clients. [`typed_error`](crate::typed_error) generates this call for an enum.
    ///
    /// The value is sent as JSON of at most 64 KiB. If the value can't be represented that way, the caller receives
    /// only the error's text.
    pub fn typed(name: &str, status: u16, value: &(impl Serialize + Display)) -> Self {
        let message = value.to_string();
        let reason = match serde_json::value::to_raw_value(value) {
            Ok(value) if value.get().len() <= LEN_MAX => {
                return Self::Typed(Box::new(TypedError {
                    message,
                    name: name.to_owned(),
                    status,
                    value,
                    maybe_changed: false,
                    is_incomplete: false,
                    is_undone: false,
                }));
            }
            Ok(_) => format!("its JSON has more than {LEN_MAX} bytes"),
            Err(reason) => reason.to_string(),
        };
        tracing::warn!(name, error = reason, "typed error cannot be encoded, the caller receives its text");
        Self::rejected(message)
    }
}
