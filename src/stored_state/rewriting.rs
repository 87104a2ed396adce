//! The requests with which an operator has stored values written again.

use serde::{Deserialize, Serialize};

/// What a [rewrite](crate::Admin::rewrite_kind) does with the fields and variants that the running version doesn't know.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unknown {
    /// They stay stored. A replicated worker that has any can't be rewritten.
    Keep,
    /// They are erased permanently. An unknown variant becomes the `#[serde(other)]` variant.
    Drop,
}

/// The request for one page of an entity's items. The reply is the next `after`, or `None` at the end.
#[cfg(feature = "entities")]
#[derive(Serialize, Deserialize)]
pub(crate) struct RewritePage {
    pub(crate) unknown: Unknown,
    /// The collection and the key of the last item that was rewritten.
    pub(crate) after: Option<([u8; 16], bytes::Bytes)>,
}
