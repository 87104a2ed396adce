//! The errors of methods, and their conversions: by `?` in a method, to the runtime, and back at the caller.

use std::error::Error as StdError;
use std::fmt::Display;
use std::marker::PhantomData;
use std::ops::Deref;
use std::task::Poll;

use futures_util::TryFutureExt;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::doubts;
use super::message::Returns;
use crate::error::{Error, Result, sources};
use crate::json::{ErrorSchema, schema_of};
use tumen_actors::caller::changes::{self, Outside};

/// The error type of an actor's method: either [`Error`], or an enum with
/// [`typed_error`](crate::typed_error).
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be the error of a method",
    label = "callers cannot receive this error",
    note = "return `tumen::Result<T>`, in which `?` works on any error, or an enum with #[tumen::typed_error]"
)]
pub trait MethodError: From<Error> + Send + 'static {
    /// For `/openapi.json`.
    const SCHEMA: ErrorSchema;

    /// Converts the error for the runtime.
    fn into_error(self) -> Error;
}

impl MethodError for Error {
    const SCHEMA: ErrorSchema = None;

    fn into_error(self) -> Self {
        self
    }
}

/// Returns [`MethodError::SCHEMA`] for an enum.
pub const fn error_schema<E: DeserializeOwned>(name: &'static str) -> ErrorSchema {
    Some((name, schema_of::<E>))
}

/// Turns a variant of a typed error into an [`Error`].
///
/// A variant has no place for [`Error::changed`]. A running handler knows what its calls have changed. Anywhere else,
/// the variant may be the rejection of a handler that had changed another actor.
pub fn from_variant(name: &str, status: u16, variant: &(impl Serialize + Display)) -> Error {
    let mut error = Error::typed(name, status, variant);
    if let Error::Typed(typed) = &mut error {
        typed.maybe_changed = doubts::is_recorded(name, variant);
    }

    if changes::outside().is_some_and(|outside| outside <= Outside::Unseen) {
        error
    } else {
        error.into_incomplete()
    }
}

/// Returns the value of a typed error with this name.
pub fn typed_value<E: DeserializeOwned + Serialize>(error: &Error, name: &str) -> Option<E> {
    let Error::Typed(typed) = error else { return None };
    // A variant would lose the declaration of `Error::undone`.
    if typed.name() != name || typed.is_undone {
        return None;
    }

    let variant = typed.value()?;
    if typed.maybe_changed && changes::outside().is_none() {
        doubts::record(name, &variant);
    }
    Some(variant)
}

/// Gives a call the error of its method.
#[inline]
pub fn typed<T, E: MethodError, F: Future<Output = Result<T>>>(
    call: F,
) -> impl Future<Output = Result<T, E>> {
    call.err_into()
}

/// The value before a `?`.
#[diagnostic::on_unimplemented(
    message = "`?` needs a `Result` in a method that returns one, but this is `{Self}`",
    note = "turn an `Option` into a `Result` with `.ok_or(..)`, and wait for a future with `.await`"
)]
pub trait QuestionMark<T, E> {
    /// Returns it.
    fn into_result(self) -> Result<T, E>;
}

impl<T, E> QuestionMark<T, E> for Result<T, E> {
    #[inline]
    fn into_result(self) -> Self {
        self
    }
}

// Rust's own `?` accepts these two as well.
#[diagnostic::do_not_recommend]
impl<T, E> QuestionMark<Poll<T>, E> for Poll<Result<T, E>> {
    fn into_result(self) -> Result<Poll<T>, E> {
        let value = self?;
        Ok(value)
    }
}

#[diagnostic::do_not_recommend]
impl<T, E> QuestionMark<Poll<Option<T>>, E> for Poll<Option<Result<T, E>>> {
    fn into_result(self) -> Result<Poll<Option<T>>, E> {
        let value = self?;
        Ok(value)
    }
}

/// The conversion of an error by `?`. `(&&&&&conversion).convert(error)` finds the first of the five traits below that applies,
/// because each is implemented for one reference less.
pub struct Conversion<F, T>(PhantomData<fn(F) -> T>);

/// Returns the conversion of an error in a method that returns `R`.
pub const fn conversion<F, R: Returns<true>>(_: &F) -> Conversion<F, R::Error> {
    Conversion(PhantomData)
}

/// See [`Conversion`].
pub trait ConvertDirectly<F, T> {
    /// Converts as `?` does everywhere.
    fn convert(&self, error: F) -> T;
}

impl<F, T: From<F>> ConvertDirectly<F, T> for &&&&Conversion<F, T> {
    fn convert(&self, error: F) -> T {
        error.into()
    }
}

/// See [`Conversion`].
pub trait ConvertThroughError<F, T> {
    /// Keeps the meaning of an error that tumen knows, such as the typed error of another entity.
    fn convert(&self, error: F) -> T;
}

impl<F: Into<Error>, T: From<Error>> ConvertThroughError<F, T> for &&&Conversion<F, T> {
    fn convert(&self, error: F) -> T {
        error.into().into()
    }
}

/// See [`Conversion`].
pub trait ConvertWithSources<F, T> {
    /// Converts another error, such as that of a database. It may pass, so it is a failure and no rejection.
    fn convert(&self, error: F) -> T;
}

impl<F: StdError, T: From<Error>> ConvertWithSources<F, T> for &&Conversion<F, T> {
    fn convert(&self, error: F) -> T {
        sources::failed(&format!("{error:#}"), &error).into()
    }
}

/// See [`Conversion`].
pub trait ConvertBoxed<F, T> {
    /// The same for a `Box<dyn Error>`.
    fn convert(&self, error: F) -> T;
}

impl<F: Deref<Target: StdError> + Display, T: From<Error>> ConvertBoxed<F, T> for &Conversion<F, T> {
    fn convert(&self, error: F) -> T {
        sources::failed(&format!("{error:#}"), &*error).into()
    }
}

/// See [`Conversion`].
pub trait ConvertToText<F, T> {
    /// The same for any other value with a text.
    fn convert(&self, error: F) -> T;
}

impl<F: Display, T: From<Error>> ConvertToText<F, T> for Conversion<F, T> {
    fn convert(&self, error: F) -> T {
        Error::failed(format_args!("{error:#}")).into()
    }
}
