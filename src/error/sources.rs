//! The [sources](std::error::Error::source) of an application's error that `?` has passed on. They are for operators: a
//! database's reason may quote a row or a statement, so no caller receives them.

use std::any::Any;
use std::error::Error as StdError;

use tumen_core::partitions::failure::{Cause, Failure};
use tumen_core::partitions::public_error::CallError;

use super::Error;

/// Number of sources that are read. A faulty chain may have no end.
const COUNT_MAX: usize = 8;
/// Length at which their text is truncated, in bytes.
const LEN_MAX: usize = 1024;

/// Creates an [`Error::failed`] with this text, and the sources of `error`.
pub(crate) fn failed(text: &str, error: &(impl StdError + ?Sized)) -> Error {
    let mut failure = Failure::new(Cause::Plain, text);
    failure.details = Some(describe(text, error.source())).filter(|sources| !sources.is_empty());
    Error::Call(CallError::WorkerFailed(failure.into()))
}

fn sources_of(error: &Error) -> Option<&str> {
    let Error::Call(CallError::WorkerFailed(text)) = error else { return None };
    text.failure().details.as_deref()
}

/// Logs the sources of a failed start or task. Its own text reaches callers, so it can't include them.
pub(crate) fn log(error: &Error, what: &str) {
    if let Some(sources) = sources_of(error) {
        tracing::warn!(%error, sources, "{what} failed");
    }
}

/// Returns the text of an error that no caller receives. The text for callers speaks of a worker and a call.
pub(crate) fn own_text(error: &Error) -> String {
    text_of(error).map_or_else(|| error.to_string(), str::to_owned)
}

/// Returns the text of any error for operators, with its causes if its type offers them.
pub(crate) fn with_causes(error: &dyn Any, text: String) -> String {
    let (text, causes) = if let Some(own) = error.downcast_ref::<Error>() {
        (own_text(own), sources_of(own).unwrap_or_default().to_owned())
    } else {
        let causes = describe(&text, as_std_error(error).and_then(StdError::source));
        (text, causes)
    };
    if causes.is_empty() { text } else { format!("{text}: {causes}") }
}

/// Generic code can't ask whether a type implements the trait, so this tries the types that it can name.
fn as_std_error(error: &dyn Any) -> Option<&(dyn StdError + 'static)> {
    #[cfg(feature = "postgres")]
    if let Some(error) = error.downcast_ref::<tokio_postgres::Error>() {
        return Some(error);
    }
    if let Some(error) = error.downcast_ref::<Box<dyn StdError + Send + Sync>>() {
        return Some(&**error);
    }
    if let Some(error) = error.downcast_ref::<Box<dyn StdError>>() {
        return Some(&**error);
    }
    Some(error.downcast_ref::<std::io::Error>()?)
}

fn text_of(error: &Error) -> Option<&str> {
    match error {
        Error::Call(CallError::WorkerFailed(text)) => Some(text),
        _ => None,
    }
}

/// Joins the sources. It omits those that an earlier text already contains, as many libraries' texts do.
fn describe(text: &str, first: Option<&(dyn StdError + 'static)>) -> String {
    let mut sources = String::new();
    for source in std::iter::successors(first, |&source| source.source()).take(COUNT_MAX) {
        let next = source.to_string();
        if text.contains(&next) || sources.contains(&next) {
            continue;
        }

        if !sources.is_empty() {
            sources.push_str(": ");
        }
        sources.push_str(&next);
    }

    sources.truncate(sources.floor_char_boundary(LEN_MAX));
    // Lists have one line for each error.
    sources.replace(char::is_control, " ")
}
