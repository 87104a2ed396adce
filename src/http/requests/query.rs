//! Reads the parameters in the query of a request, by one rule for all routes.
//!
//! A route asks for its parameters by name, and so ignores all others: proxies and libraries add their own, such as `?_=1`.
//! [`parameters`](super::parameters) has already refused those that look like a misspelt one.

use std::str::FromStr;

use axum::extract::Query;
use axum::http::Uri;
use bytes::Bytes;
use percent_encoding::percent_decode;
use serde::de::DeserializeOwned;

use super::error_response::ErrorResponse;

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

/// Returns a value that may be any bytes, as keys and names are.
pub(crate) fn bytes(uri: &Uri, name: &str) -> Result<Option<Bytes>, ErrorResponse> {
    let mut found = None;
    for parameter in all(uri).filter(|parameter| parameter.name == name) {
        let value = percent_decoded(parameter.encoded.as_bytes(), true)
            .ok_or_else(|| invalid(name, "contains a % without two hexadecimal digits after it"))?;
        if found.as_ref().is_some_and(|former| *former != value) {
            return Err(invalid(name, "is given twice"));
        }
        found = Some(value);
    }
    Ok(found)
}

pub(crate) fn text(uri: &Uri, name: &str) -> Result<Option<String>, ErrorResponse> {
    let text = bytes(uri, name)?.map(|bytes| String::from_utf8(bytes.into()));
    text.transpose().map_err(|_| invalid(name, "must be UTF-8 text"))
}

/// Returns a value of this type. `expected` describes the type for the error.
pub(crate) fn parsed<T: FromStr>(uri: &Uri, name: &str, expected: &str) -> Result<Option<T>, ErrorResponse> {
    let value = text(uri, name)?.map(|text| text.parse());
    value.transpose().map_err(|_| invalid(name, &format!("must be {expected}")))
}

/// Returns whether a parameter is `true`. Its name alone is refused, because that client does not mean `false`.
pub(crate) fn flag(uri: &Uri, name: &str) -> Result<bool, ErrorResponse> {
    Ok(parsed(uri, name, "true or false")?.unwrap_or(false))
}

/// Returns several parameters of text and numbers, as the fields of a type.
pub(crate) fn fields<T: DeserializeOwned>(uri: &Uri) -> Result<T, ErrorResponse> {
    Ok(Query::try_from_uri(uri).map_err(|why| ErrorResponse::bad_request(why.body_text()))?.0)
}

/// Decodes `%XX`, and in queries also `+`. Returns `None` if a `%` has no two digits after it.
pub(crate) fn percent_decoded(encoded: &[u8], is_query: bool) -> Option<Bytes> {
    // The library would keep such a `%`, so two spellings would name one key.
    let has_digits =
        |rest: &[u8]| rest.get(..2).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit));
    if !encoded.split(|byte| *byte == b'%').skip(1).all(has_digits) {
        return None;
    }

    let mut decoded = Vec::with_capacity(encoded.len());
    for (nth, word) in encoded.split(|byte| is_query && *byte == b'+').enumerate() {
        if nth > 0 {
            decoded.push(b' ');
        }
        decoded.extend(percent_decode(word));
    }
    Some(decoded.into())
}

/// Decodes a part of a query that is only compared or shown.
pub(crate) fn decoded_lossy(text: &str) -> String {
    String::from_utf8_lossy(percent_decoded(text.as_bytes(), true).as_deref().unwrap_or(text.as_bytes()))
        .into_owned()
}

fn invalid(name: &str, why: &str) -> ErrorResponse {
    ErrorResponse::bad_request(format!("{name} {why}"))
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
        let key = |query: &str| bytes(&format!("/?{query}").parse().unwrap(), "key").ok();
        for same in ["key=a%FF", "_=1&key=a%FF&%=%", "&&k%65y=%61%ff&", "key=a%FF&key=a%ff"] {
            assert_eq!(key(same), Some(Some(Bytes::from_static(b"a\xff"))), "{same}");
        }
        assert_eq!(key("keys=a&_key=b"), Some(None));
        assert_eq!(key("key=a&key=b"), None);
        assert_eq!(key("key=%f"), None);
    }
}
