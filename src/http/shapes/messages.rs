//! JSON types for sent messages: `/cluster/messages`.

use serde::{Deserialize, Serialize};

use crate::node::UndeliveredMessage;

/// Response to `GET /cluster/messages/failing` and `GET /cluster/messages/dead`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct UndeliveredMessages {
    /// The next messages. Ask for those `after` the last id until there are none.
    pub messages: Vec<UndeliveredMessage>,
}
