//! Log output of a program that runs nodes: written to stderr as text or JSON, with levels that can be changed at run time.
//!
//! ```text
//! event ─▶ filter ─▶ repeats ─▶ line ─▶ stderr      closed or blocked: the line is dropped and counted
//!            ▲          └ a persistent failure: one line at its start, and one with the count at its end
//!            └ `tumen log-level`, `PUT /log-level`, [`set_filter`]
//! ```
//!
//! `tumen node` calls [`init`], and other programs may call it too. In a program that installs its own `tracing` subscriber,
//! `/log-level` returns an error, because that program manages its levels itself.

mod filter;
mod repeats;
mod stderr;

use std::io::IsTerminal;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry, fmt, reload};

use crate::config::LogFormat;
use filter::Directives;
use repeats::RepeatFilter;
use stderr::Stderr;

/// The log levels of the program that called [`init`].
static LEVELS: OnceLock<Levels> = OnceLock::new();

struct Levels {
    handle: reload::Handle<EnvFilter, Registry>,
    started_with: Directives,
    current: Mutex<Directives>,
    repeats: Arc<repeats::TrackedFailures>,
}

/// The log filter of a program.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Filter {
    /// The directives that are currently in effect, as in `RUST_LOG`.
    pub filter: String,
    /// The directives that the program was started with.
    pub started_with: String,
}

/// Reason why the log filter was not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LogError {
    /// The program uses another `tracing` subscriber.
    #[error("this program has its own tracing subscriber instead of tumen::logs::init; nothing was changed")]
    NotOurs,
    /// The directives are invalid.
    #[error("{0}; nothing was changed")]
    Filter(String),
}

impl From<LogError> for crate::Error {
    /// Converts as `?` in a method converts any other error.
    fn from(err: LogError) -> Self {
        Self::failed(err)
    }
}

/// Sends the log lines of this process to stderr. `filter` has the syntax of `RUST_LOG`: a level, or directives such as
/// `info,tumen_actors::transport=debug`. With the feature `otlp` it also exports spans, if `OTEL_EXPORTER_OTLP_ENDPOINT` is set.
///
/// ```no_run
/// # use tumen::prelude::*;
/// # async fn f() -> Result<()> {
/// tumen::logs::init(tumen::config::LogFormat::Text, "warn,shop=debug")?;
/// # Ok(()) }
/// ```
///
/// # Errors
/// The filter is invalid, or the process already has a `tracing` subscriber.
pub fn init(format: LogFormat, filter: &str) -> Result<(), LogError> {
    #[cfg(feature = "otlp")]
    let exporter = crate::telemetry::otlp_layer().map_err(|reason| reason.to_string());
    #[cfg(not(feature = "otlp"))]
    let exporter = Ok::<Option<tracing_subscriber::layer::Identity>, String>(None);
    let (exporter, export_error) = exporter.map_or_else(|reason| (None, Some(reason)), |layer| (layer, None));

    let spans = if exporter.is_some() { "tumen::trace=trace," } else { "" };
    let directives = Directives::read(&format!("{spans}{filter}"));
    let parsed = directives.parse()?;
    let (levels, handle) = reload::Layer::new(parsed);
    let repeats = RepeatFilter::default();
    let tracked = repeats.tracked();

    let lines = fmt::layer().with_writer(Stderr).log_internal_errors(false);
    let lines = match format {
        LogFormat::Json => lines.with_ansi(false).json().flatten_event(true).boxed(),
        LogFormat::Text => {
            let colours = std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none();
            lines.with_ansi(colours).boxed()
        }
    };

    let subscriber = tracing_subscriber::registry().with(levels).with(filter_fn(filter::has_no_secrets));
    let subscriber = subscriber.with(repeats).with(lines).with(exporter);
    subscriber.try_init().map_err(|_| LogError::NotOurs)?;
    if let Some(error) = export_error {
        tracing::error!(error, "traces are not exported");
    }

    let levels = Levels {
        handle,
        current: Mutex::new(directives.clone()),
        started_with: directives,
        repeats: tracked,
    };
    // Only the first call gets here.
    drop(LEVELS.set(levels));
    repeats::start_reporting();
    Ok(())
}

/// Returns the current log filter.
///
/// # Errors
/// [`LogError::NotOurs`].
pub fn filter() -> Result<Filter, LogError> {
    let levels = LEVELS.get().ok_or(LogError::NotOurs)?;
    let current = levels.current.lock();
    Ok(Filter { filter: current.to_string(), started_with: levels.started_with.to_string() })
}

/// Changes log levels until the process exits. `debug` sets the level of all modules that don't have their
/// own level. `MODULE=debug` sets the level of one module and its submodules. Separate several directives
/// with commas. All other levels stay unchanged.
///
/// # Errors
/// [`LogError::NotOurs`], or a directive without a valid level.
pub fn set_filter(changes: &str) -> Result<Filter, LogError> {
    change(|current| current.with(changes))
}

/// Reverts all changes made by [`set_filter`].
///
/// # Errors
/// [`LogError::NotOurs`].
pub fn reset_filter() -> Result<Filter, LogError> {
    change(|_| Ok(LEVELS.get().map(|levels| levels.started_with.clone()).unwrap_or_default()))
}

fn change(edit: impl FnOnce(&Directives) -> Result<Directives, LogError>) -> Result<Filter, LogError> {
    let levels = LEVELS.get().ok_or(LogError::NotOurs)?;
    let mut current = levels.current.lock();
    let edited = edit(&current)?;
    let parsed = edited.parse()?;
    levels.handle.reload(parsed).map_err(|err| LogError::Filter(err.to_string()))?;
    *current = edited;
    drop(current);
    filter()
}

/// Logs the pending counts of repeated failures before the process exits. Only for the package `tumen-cli`; it may
/// change in every version.
#[doc(hidden)]
pub fn finish() {
    if let Some(levels) = LEVELS.get() {
        levels.repeats.finish();
    }
}
