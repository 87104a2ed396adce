//! Audit lines record who gave an order, from which address, and its result. They have the target `tumen::audit` and the
//! level info.
//!
//! ```text
//!  who     token 1 (its line in the file) · local, with `http_open` · program · SIGHUP
//!  from    the client's address · the node's name
//!  what    the request without its query, or the program's order
//!  result  the status, or the reason of the rejection
//! ```
//!
//! Every value is a text field. Both log formats escape it, so a client cannot forge a line. The lines contain no token, and
//! nothing that a request presents as one.

use std::cell::RefCell;

#[cfg(feature = "http")]
use serde_json::Value;
use tumen_core::NodeName;

use crate::error::Result;

/// Fields of an order that are written. Other fields may contain private data, such as the arguments of a child.
#[cfg(feature = "http")]
const FIELDS: [&str; 10] = [
    "count",
    "filter",
    "give_up_newer",
    "kind",
    "leave",
    "name",
    "replication",
    "stopped",
    "value",
    "weight",
];

/// Longest text of one field, in bytes.
const TEXT_LEN_MAX: usize = 256;

tokio::task_local! {
    /// Description of the order in the present HTTP request.
    static REQUEST: RefCell<String>;
}

/// Writes one line.
pub(crate) fn write_line(who: &str, from: &str, what: &str, result: &str) {
    let what = truncate(what);
    let result = truncate(result);
    tracing::info!(target: "tumen::audit", who, from, what, result, "order");
}

/// Writes a line about an order from the program's own code. An order within an HTTP request is recorded by the request's
/// line.
pub(crate) fn record_program_call<T>(node: &NodeName, what: &str, result: &Result<T>) {
    if REQUEST.try_with(|_| ()).is_ok() {
        return;
    }
    let result = result.as_ref().err().map_or_else(|| "done".to_owned(), ToString::to_string);
    write_line("program", node.as_str(), what, &result);
}

/// Carries out a request. Returns its result and the description of the order in its body.
#[cfg(feature = "http")]
pub(crate) async fn capture_description<T>(work: impl Future<Output = T>) -> (T, String) {
    REQUEST
        .scope(RefCell::default(), async {
            let output = work.await;
            (output, REQUEST.with(RefCell::take))
        })
        .await
}

/// Records the fields of an order's body that may be written.
#[cfg(feature = "http")]
pub(crate) fn record_body(body: &[u8]) {
    let Ok(Value::Object(fields)) = serde_json::from_slice(body) else { return };
    let logged = fields.iter().filter(|(name, _)| FIELDS.contains(&&***name));
    let logged: Vec<String> = logged.map(|(name, value)| format!("{name}={value}")).collect();
    // Outside of an HTTP request no line needs the description.
    let _ = REQUEST.try_with(|description| description.replace(truncate(&logged.join(" ")).to_owned()));
}

/// Truncates a text to [`TEXT_LEN_MAX`] bytes.
pub(crate) fn truncate(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_LEN_MAX)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn arguments_of_children_are_left_out() {
        let order = br#"{"name":"a\nb","kind":"echo","args":"secret","value":7}"#;
        let ((), noted) = capture_description(async { record_body(order) }).await;
        assert_eq!(noted, r#"kind="echo" name="a\nb" value=7"#);
        let ((), noted) = capture_description(async { record_body(b"no JSON") }).await;
        assert_eq!(noted, "");
        record_body(order);
        assert_eq!(truncate(&"ä".repeat(200)).len(), 256);
    }
}
