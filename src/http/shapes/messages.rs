//! JSON types for sent messages: `/cluster/messages`.

use serde::{Deserialize, Serialize};

use crate::node::UndeliveredMessage;

/// Response to `GET /cluster/messages/failing` and `GET /cluster/messages/dead`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct UndeliveredMessages {
    /// The next page of messages. To get further pages, pass the last id as `after`, until a page is empty.
    pub messages: Vec<UndeliveredMessage>,
}
