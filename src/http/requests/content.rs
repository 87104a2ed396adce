//! Rejects requests whose body is not the complete, plain content: parts of a value (`Content-Range`) and compressed bodies
//! (`Content-Encoding`). A node that stored such a body would replace the value with wrong data.

use axum::extract::Request;
use axum::http::header::{CONTENT_ENCODING, CONTENT_RANGE, HeaderMap};
use axum::http::{Method, StatusCode};

use super::error_response::ErrorResponse;
use super::parameters;

/// Checks the headers and the parameters of a request to one of tumen's routes.
pub(crate) fn check(request: &mut Request) -> Result<(), ErrorResponse> {
    match check_headers(request.method(), request.headers()) {
        Some(rejection) => Err(rejection),
        None => parameters::check(request),
    }
}

fn check_headers(method: &Method, headers: &HeaderMap) -> Option<ErrorResponse> {
    if !matches!(*method, Method::PUT | Method::POST | Method::PATCH) {
        return None;
    }
    if headers.contains_key(CONTENT_RANGE) {
        return Some(ErrorResponse::bad_request(
            "a part of a value cannot be written; send the whole value without the header Content-Range",
        ));
    }
    let codings = headers.get_all(CONTENT_ENCODING).iter();
    let codings =
        codings.flat_map(|line| line.as_bytes().split(|byte| *byte == b',')).map(<[u8]>::trim_ascii);
    let mut encoded =
        codings.filter(|coding| !coding.is_empty() && !coding.eq_ignore_ascii_case(b"identity"));
    let coding = String::from_utf8_lossy(encoded.next()?).into_owned();
    Some(ErrorResponse::new(
        StatusCode::UNSUPPORTED_MEDIA_TYPE,
        "unsupported_encoding",
        format!(
            "Content-Encoding: {coding} is not supported; send the content unencoded. To store compressed bytes, omit this header and set \
             their type in Content-Type, such as application/gzip"
        ),
    ))
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;
    use axum::response::IntoResponse;

    use super::*;

    #[test]
    fn only_whole_and_unencoded_bodies_are_taken() {
        let status = |method: Method, name, value| {
            let headers = [(name, HeaderValue::from_static(value))].into_iter().collect();
            check_headers(&method, &headers).map(|rejection| rejection.into_response().status().as_u16())
        };
        assert_eq!(status(Method::PUT, CONTENT_RANGE, "bytes 0-4/10"), Some(400));
        assert_eq!(status(Method::GET, CONTENT_RANGE, "bytes 0-4/10"), None);
        for taken in ["", "identity", "Identity, identity"] {
            assert_eq!(status(Method::PUT, CONTENT_ENCODING, taken), None, "{taken}");
        }
        for rejected in ["gzip", "identity, br", "x"] {
            assert_eq!(status(Method::POST, CONTENT_ENCODING, rejected), Some(415), "{rejected}");
        }
        assert_eq!(check_headers(&Method::PUT, &HeaderMap::new()).map(drop), None);
    }
}
