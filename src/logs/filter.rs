//! The log filter as a list of directives that can be changed one by one.

use std::fmt;

use tracing::{Level, Metadata};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

use super::LogError;

/// Directives in the syntax of `RUST_LOG`, at most one per target.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Directives(Vec<Directive>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Directive {
    /// A module, optionally with a span; empty for the default level.
    target: String,
    text: String,
}

impl Directives {
    /// Parses the directives that a program is started with. The last directive for a target wins.
    pub(super) fn read(text: &str) -> Self {
        let mut read = Self::default();
        for text in text.split(',').map(str::trim).filter(|text| !text.is_empty()) {
            read.put(Directive { target: split(text).0.to_owned(), text: text.to_owned() });
        }
        read
    }

    /// Returns a copy with the given changes. Each change must name a level, unlike in `RUST_LOG`, because a misspelt level
    /// would otherwise be taken for a module.
    pub(super) fn with(&self, changes: &str) -> Result<Self, LogError> {
        let mut changed = self.clone();
        let mut any = false;
        for text in changes.split(',').map(str::trim).filter(|text| !text.is_empty()) {
            let (target, level) = split(text);
            if level.is_none() {
                return Err(LogError::Filter(format!(
                    "{text:?} contains no level; write error, warn, info, debug, trace or off, or MODULE=LEVEL for one module"
                )));
            }
            changed.put(Directive { target: target.to_owned(), text: text.to_owned() });
            any = true;
        }
        if any { Ok(changed) } else { Err(LogError::Filter("no level was given".to_owned())) }
    }

    fn put(&mut self, directive: Directive) {
        match self.0.iter_mut().find(|known| known.target == directive.target) {
            Some(known) => *known = directive,
            None => self.0.push(directive),
        }
    }

    pub(super) fn parse(&self) -> Result<EnvFilter, LogError> {
        let text = self.to_string();
        EnvFilter::builder()
            .parse(&text)
            .map_err(|err| LogError::Filter(format!("{text:?} is not a valid log filter: {err}")))
    }
}

/// Returns false for the lines that no directive may enable. At the level `trace`, the HTTP client prints its requests, which
/// contain the tokens for Kubernetes and for the export of traces.
pub(super) fn has_no_secrets(line: &Metadata<'_>) -> bool {
    let library = line.target().split("::").next();
    *line.level() != Level::TRACE || !matches!(library, Some("ureq" | "ureq_proto"))
}

/// Splits a directive into its target and its level, if it has one.
fn split(text: &str) -> (&str, Option<LevelFilter>) {
    if let Ok(level) = text.parse() {
        return ("", Some(level));
    }
    match text.rsplit_once('=') {
        // An empty level would be parsed as a valid one.
        Some((target, level)) if !target.is_empty() && !level.is_empty() => match level.parse() {
            Ok(level) => (target, Some(level)),
            Err(_) => (text, None),
        },
        _ => (text, None),
    }
}

impl fmt::Display for Directives {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (nth, directive) in self.0.iter().enumerate() {
            write!(f, "{}{}", if nth > 0 { "," } else { "" }, directive.text)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_leaves_the_other_directives_as_they_are() {
        let started = Directives::read("info,openraft=warn, ractor=warn,");
        let debug = started.with("debug").unwrap();
        assert_eq!(debug.to_string(), "debug,openraft=warn,ractor=warn");
        let one = debug.with("tumen_actors::transport=trace,openraft=off").unwrap();
        assert_eq!(one.to_string(), "debug,openraft=off,ractor=warn,tumen_actors::transport=trace");
        assert!(one.parse().is_ok());
        let span = started.with("tumen[request{key=\"a\"}]=debug").unwrap();
        assert!(span.parse().is_ok(), "{span}");
    }

    #[test]
    fn no_level_shows_the_requests_of_the_http_client() {
        use tracing_subscriber::layer::SubscriberExt;

        let levels = Directives::read("trace,ureq_proto=trace").parse().unwrap();
        let secrets = tracing_subscriber::filter::filter_fn(has_no_secrets);
        tracing::subscriber::with_default(tracing_subscriber::registry().with(levels).with(secrets), || {
            assert!(!tracing::enabled!(target: "ureq_proto::util", Level::TRACE));
            assert!(!tracing::enabled!(target: "ureq", Level::TRACE));
            assert!(tracing::enabled!(target: "ureq::run", Level::DEBUG));
            assert!(tracing::enabled!(target: "tumen", Level::TRACE));
        });
    }

    #[test]
    fn a_misspelt_level_is_no_module() {
        let started = Directives::read("info,tumen");
        assert_eq!(started.to_string(), "info,tumen");
        for wrong in ["", " , ", "debgu", "tumen", "tumen=", "=debug", "tumen=loud", "debug,tumen_actors"] {
            assert!(started.with(wrong).is_err(), "{wrong:?}");
        }
    }
}
