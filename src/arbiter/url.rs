//! The setting `arbiter`: a URL that chooses a built-in store.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tumen_core::ClusterName;

use super::Arbiter;
use super::error::{OpenError, UrlError};
use crate::address::Address;

/// The value of [`Config::arbiter`](crate::config::Config::arbiter). When the URL is displayed, its user,
/// password and parameters are omitted.
///
#[doc = include_str!("url.md")]
#[derive(Clone)]
pub struct ArbiterUrl {
    pub(crate) shown: String,
    pub(crate) location: Arc<dyn Location>,
}

/// A parsed URL of one kind of store. The bounds keep those of `Config`.
pub(crate) trait Location: Send + Sync + std::panic::RefUnwindSafe {
    /// Returns the address of the store's server, if it has one.
    fn server(&self) -> Option<Address>;

    /// Returns whether the store is on this machine.
    fn is_local(&self) -> bool {
        self.server().is_none_or(|server| server.is_loopback())
    }

    /// Returns a URL with only those parsed parts that are harmless.
    fn shown(&self) -> String;

    /// Checks the files with credentials and creates the client, which connects at its first call. Its time limits follow
    /// from the `window`, of which the node gives each call a quarter.
    fn open(&self, cluster: &ClusterName, window: Duration) -> Result<Arc<dyn Arbiter>, OpenError>;
}

impl ArbiterUrl {
    pub(crate) fn read(text: &str) -> Result<Self, String> {
        // A variable that comes from a file often ends with a line break.
        let text = text.trim();
        let parsed = if starts_with_keyword(text) { parse_keywords(text) } else { parse_url(text) };
        parsed.map_err(|err| err.to_string())
    }
}

impl fmt::Debug for ArbiterUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.shown)
    }
}

/// Returns whether a text begins as libpq's other form does: `host=db user=shop`.
pub(super) fn starts_with_keyword(text: &str) -> bool {
    let (name, _) = text.split_once('=').unwrap_or_default();
    !name.is_empty() && name.trim_end().chars().all(|it| it.is_ascii_lowercase() || it == '_')
}

#[cfg(feature = "postgres")]
fn parse_keywords(text: &str) -> Result<ArbiterUrl, UrlError> {
    let url = super::postgres::DatabaseUrl::parse_keywords(text)?;
    Ok(ArbiterUrl { shown: url.shown(), location: Arc::new(url) })
}

#[cfg(not(feature = "postgres"))]
fn parse_keywords(_: &str) -> Result<ArbiterUrl, UrlError> {
    Err(UrlError::NeedsFeature("postgres".to_owned()))
}

fn parse_url(text: &str) -> Result<ArbiterUrl, UrlError> {
    let (scheme, rest) = text.split_once("://").unwrap_or_default();
    let (base, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (user, place) = base.rsplit_once('@').unwrap_or(("", base));
    let location = parse_location(scheme, base, query);

    // Otherwise a part of a password could pass for the host or a parameter, and be shown.
    let has_sure_query = place.contains('/') && location.is_ok();
    if user.contains(['@', '/']) || (query.contains('@') && !has_sure_query) {
        return Err(UrlError::Ambiguous);
    }
    let location = location?;
    Ok(ArbiterUrl { shown: location.shown(), location })
}

fn parse_location(scheme: &str, base: &str, query: &str) -> Result<Arc<dyn Location>, UrlError> {
    let feature = if scheme == "postgresql" { "postgres" } else { scheme };
    match (feature, base, query) {
        #[cfg(feature = "kubernetes")]
        ("kubernetes", name, query) => Ok(Arc::new(super::kubernetes::LeaseUrl::parse(name, query)?)),
        #[cfg(feature = "postgres")]
        ("postgres", base, query) => Ok(Arc::new(super::postgres::DatabaseUrl::parse(base, query)?)),
        _ if ["kubernetes", "postgres"].contains(&feature) => Err(UrlError::NeedsFeature(feature.to_owned())),
        _ => Err(UrlError::UnknownScheme),
    }
}

/// Splits `name=value`, and decodes the value.
#[cfg(feature = "kubernetes")]
pub(super) fn split_parameter(parameter: &str) -> Result<(&str, String), UrlError> {
    let (name, value) = parameter.split_once('=').ok_or(UrlError::NoValue)?;
    Ok((name, percent_encoding::percent_decode_str(value).decode_utf8_lossy().into_owned()))
}

/// Reads a file with one line. Tokens of cloud providers are longer than a `Secret` may be.
#[cfg(any(feature = "kubernetes", feature = "postgres"))]
pub(super) fn read_line(path: &std::path::Path) -> Result<String, OpenError> {
    use std::io::Read;
    const FILE_LEN_MAX: u64 = 64 * 1024;

    let no_text = |reason| OpenError::NoText { path: path.to_owned(), reason };
    let file = std::fs::File::open(path).map_err(|reason| no_text(reason.into()))?;
    let text = crate::text::read(file.take(FILE_LEN_MAX)).map_err(no_text)?;
    let line = text.trim_end_matches(['\r', '\n']);
    if line.is_empty() || line.contains(char::is_control) {
        return Err(OpenError::NotOneLine(path.to_owned()));
    }
    Ok(line.to_owned())
}
