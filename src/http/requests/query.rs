//! Reads the parameters in the query of a request. [`parameters`](super::parameters) has already rejected unknown and
//! repeated ones.
//!
//! Values are decoded as browsers do: `+` is a space, and a `%` without two hexadecimal digits stands for itself.

use std::str::FromStr;

use axum::extract::Query;
use axum::http::Uri;
use bytes::Bytes;
use percent_encoding::{percent_decode, percent_decode_str};
use serde::de::DeserializeOwned;

use super::error_response::ErrorResponse;

/// Returns the parameters as the fields of a struct.
pub(crate) fn fields<T: DeserializeOwned>(uri: &Uri) -> Result<T, ErrorResponse> {
    let Query(fields) =
        Query::try_from_uri(uri).map_err(|err| ErrorResponse::bad_request(err.body_text()))?;
    Ok(fields)
}

/// Returns the names and values of all parameters, in their order.
pub(crate) fn all(uri: &Uri) -> Result<Vec<(String, String)>, ErrorResponse> {
    fields(uri)
}

pub(crate) fn has(uri: &Uri, name: &str) -> bool {
    encoded(uri, name).is_some()
}

pub(crate) fn text(uri: &Uri, name: &str) -> Result<Option<String>, ErrorResponse> {
    Ok(all(uri)?.into_iter().find(|(given, _)| given == name).map(|(_, value)| value))
}

/// Returns a value of this type. `expected` describes the type for the error.
pub(crate) fn parsed<T: FromStr>(uri: &Uri, name: &str, expected: &str) -> Result<Option<T>, ErrorResponse> {
    let value = text(uri, name)?.map(|text| text.parse());
    value.transpose().map_err(|_| ErrorResponse::bad_request(format!("{name} must be {expected}")))
}

/// Returns whether a parameter is `true`. Its name without a value is rejected, because that client does not mean
/// `false`.
pub(crate) fn flag(uri: &Uri, name: &str) -> Result<bool, ErrorResponse> {
    Ok(parsed(uri, name, "true or false")?.unwrap_or(false))
}

/// Returns a value that may be any bytes, as a prefix of names is.
pub(crate) fn bytes(uri: &Uri, name: &str) -> Option<Bytes> {
    encoded(uri, name).map(|encoded| percent_decode_str(&encoded).collect())
}

/// Returns a key. It selects the data that a request changes, so a stray `%` is rejected, as in a path.
pub(crate) fn key(uri: &Uri, name: &str) -> Result<Option<Bytes>, ErrorResponse> {
    let Some(encoded) = encoded(uri, name) else { return Ok(None) };
    percent_decoded(encoded.as_bytes()).map(Some).ok_or_else(|| {
        ErrorResponse::bad_request(format!("{name} contains a % without two hexadecimal digits after it"))
    })
}

/// Decodes each `%XX`. Returns `None` if a `%` has no two digits after it.
pub(crate) fn percent_decoded(encoded: &[u8]) -> Option<Bytes> {
    let has_digits =
        |rest: &[u8]| rest.get(..2).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit));
    encoded.split(|byte| *byte == b'%').skip(1).all(has_digits).then(|| percent_decode(encoded).collect())
}

/// Returns a value that still has its `%XX`. [`Query`] replaces bytes that aren't UTF-8, which would give another key.
fn encoded(uri: &Uri, name: &str) -> Option<String> {
    let mut pairs = uri.query()?.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let (_, value) = pairs.find(|(given, _)| percent_decode_str(given).eq(name.bytes()))?;
    Some(value.replace('+', " "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_decoded_byte_by_byte() {
        let path = |text: &str| percent_decoded(text.as_bytes()).map(|bytes| bytes.to_vec());
        assert_eq!(path("user:1001").unwrap(), b"user:1001");
        assert_eq!(path("a%2Fb/c%2f+%25%00%FF").unwrap(), b"a/b/c/+%\0\xff");
        assert_eq!(path("%E2%82%AC").unwrap(), "€".as_bytes());
        assert_eq!(path("").unwrap(), b"");
        for bad in ["%", "%1", "%zz", "a%+1", "%%20"] {
            assert_eq!(path(bad), None, "{bad}");
        }
    }

    #[test]
    fn a_key_in_a_query_may_be_any_bytes() {
        let key = |query: &str| key(&format!("/?{query}").parse().unwrap(), "key").ok();
        for same in ["key=a%FF", "_=1&key=a%FF&%=%", "&&k%65y=%61%ff&"] {
            assert_eq!(key(same), Some(Some(Bytes::from_static(b"a\xff"))), "{same}");
        }
        assert_eq!(key("keys=a&_key=b"), Some(None));
        assert_eq!(key("key=a+b%2B"), Some(Some(Bytes::from_static(b"a b+"))));
        assert_eq!(key("key=%f"), None);
    }
}
