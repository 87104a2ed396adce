//! Reads the parameters in the query of a request, by one rule for all routes.
//!
//! A route reads its parameters by name, and so ignores all others: proxies and libraries add their own, such as
//! `?_=1`. [`parameters`](super::parameters) has already rejected those that look misspelt.
//!
//! Values are decoded as browsers do: `+` is a space, and a `%` without two hexadecimal digits stands for itself.

mod fields;

use std::str::FromStr;

use axum::http::Uri;
use bytes::Bytes;
use percent_encoding::percent_decode;

pub(crate) use self::fields::fields;
use super::error_response::ErrorResponse;

/// A parameter that is repeated with different values is rejected. Released versions accept that for the parameters in these two
/// lists, so clients may rely on it.
const FIRST_COUNTS: &[&str] = &[
    "after",
    "all",
    "all_replies",
    "check",
    "cut",
    "existing",
    "forget_keys",
    "from",
    "gaps",
    "key",
    "older_rows",
    "partitions",
    "projections",
    "restore",
    "without",
];
const LAST_COUNTS: &[&str] = &["limit", "local", "max_age_ms", "names", "prefix", "read", "retain", "watch"];

/// One `name=value` of a query. A name alone has an empty value.
pub(crate) struct Parameter<'a> {
    pub(crate) name: String,
    /// Its value, not yet decoded.
    pub(crate) encoded: &'a str,
    /// All of it, as it was sent.
    pub(crate) pair: &'a str,
}

/// Returns all parameters, in their order.
pub(crate) fn all(uri: &Uri) -> impl Iterator<Item = Parameter<'_>> {
    uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty()).map(|pair| {
        let (name, encoded) = pair.split_once('=').unwrap_or((pair, ""));
        Parameter { name: decoded_lossy(name), encoded, pair }
    })
}

pub(crate) fn has(uri: &Uri, name: &str) -> bool {
    all(uri).any(|parameter| parameter.name == name)
}

/// Returns a value that may be any bytes, as a prefix of names is.
pub(crate) fn bytes(uri: &Uri, name: &str) -> Result<Option<Bytes>, ErrorResponse> {
    Ok(find(uri, name)?.map(|encoded| decode(encoded.as_bytes(), true)))
}

/// Returns a key. It selects the data that a request changes, so a stray `%` is rejected, as in a path.
pub(crate) fn key(uri: &Uri, name: &str) -> Result<Option<Bytes>, ErrorResponse> {
    let Some(encoded) = find(uri, name)? else { return Ok(None) };
    let key = percent_decoded(encoded.as_bytes(), true);
    key.map(Some).ok_or_else(|| invalid(name, "contains a % without two hexadecimal digits after it"))
}

pub(crate) fn text(uri: &Uri, name: &str) -> Result<Option<String>, ErrorResponse> {
    Ok(find(uri, name)?.map(decoded_lossy))
}

/// Returns a value of this type. `expected` describes the type for the error.
pub(crate) fn parsed<T: FromStr>(uri: &Uri, name: &str, expected: &str) -> Result<Option<T>, ErrorResponse> {
    let value = text(uri, name)?.map(|text| parse(&text));
    value.transpose().map_err(|_| invalid(name, &format!("must be {expected}")))
}

/// Returns whether a parameter is `true`. Its name without a value is rejected, because that client does not mean
/// `false`.
pub(crate) fn flag(uri: &Uri, name: &str) -> Result<bool, ErrorResponse> {
    Ok(parsed(uri, name, "true or false")?.unwrap_or(false))
}

/// Parses a decoded number or flag. The sign of `limit=+5` has become a space by then.
fn parse<T: FromStr>(text: &str) -> Result<T, T::Err> {
    match text.strip_prefix(' ') {
        Some(unsigned) => format!("+{unsigned}").parse(),
        None => text.parse(),
    }
}

/// Decodes `%XX`, and in queries also `+`. Returns `None` if a `%` has no two digits after it.
pub(crate) fn percent_decoded(encoded: &[u8], is_query: bool) -> Option<Bytes> {
    let has_digits =
        |rest: &[u8]| rest.get(..2).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit));
    encoded.split(|byte| *byte == b'%').skip(1).all(has_digits).then(|| decode(encoded, is_query))
}

/// Decodes a part of a query as text. Bytes that aren't UTF-8 become U+FFFD.
pub(crate) fn decoded_lossy(encoded: &str) -> String {
    String::from_utf8_lossy(&decode(encoded.as_bytes(), true)).into_owned()
}

/// Returns the value that counts, not yet decoded.
fn find<'a>(uri: &'a Uri, name: &str) -> Result<Option<&'a str>, ErrorResponse> {
    let mut values = all(uri).filter(|parameter| parameter.name == name).map(|parameter| parameter.encoded);
    if LAST_COUNTS.contains(&name) {
        return Ok(values.last());
    }

    let Some(first) = values.next() else { return Ok(None) };
    let differs = |other: &str| decode(other.as_bytes(), true) != decode(first.as_bytes(), true);
    if !FIRST_COUNTS.contains(&name) && values.any(differs) {
        return Err(invalid(name, "is given twice"));
    }
    Ok(Some(first))
}

fn decode(encoded: &[u8], is_query: bool) -> Bytes {
    let mut decoded = Vec::with_capacity(encoded.len());
    for (nth, word) in encoded.split(|byte| is_query && *byte == b'+').enumerate() {
        if nth > 0 {
            decoded.push(b' ');
        }
        decoded.extend(percent_decode(word));
    }
    decoded.into()
}

fn invalid(name: &str, reason: &str) -> ErrorResponse {
    ErrorResponse::bad_request(format!("{name} {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_decoded_byte_by_byte() {
        let path = |text: &str| percent_decoded(text.as_bytes(), false).map(|bytes| bytes.to_vec());
        assert_eq!(path("user:1001").unwrap(), b"user:1001");
        assert_eq!(path("a%2Fb/c%2f+%25%00%FF").unwrap(), b"a/b/c/+%\0\xff");
        assert_eq!(path("%E2%82%AC").unwrap(), "€".as_bytes());
        assert_eq!(path("").unwrap(), b"");
        for bad in ["%", "%1", "%zz", "a%+1", "%%20"] {
            assert_eq!(path(bad), None, "{bad}");
        }
        assert_eq!(percent_decoded(b"a+b%2B", true).unwrap(), "a b+");
    }

    #[test]
    fn a_parameter_has_one_value_whatever_stands_beside_it() {
        let key = |query: &str| key(&format!("/?{query}").parse().unwrap(), "key").ok();
        for same in ["key=a%FF", "_=1&key=a%FF&%=%", "&&k%65y=%61%ff&", "key=a%FF&key=a%ff"] {
            assert_eq!(key(same), Some(Some(Bytes::from_static(b"a\xff"))), "{same}");
        }
        assert_eq!(key("keys=a&_key=b"), Some(None));
        assert_eq!(key("key=a&key=b"), Some(Some(Bytes::from_static(b"a"))));
        assert_eq!(key("key=%f"), None);
    }
}
