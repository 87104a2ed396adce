//! JSON types of the cluster-wide configuration.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A key and its value. Element of [`ConfigEntries`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigEntry {
    /// The key.
    pub key: String,
    /// Version of the change that stored the value.
    pub version: u64,
    /// The value.
    pub value: Value,
}

/// Response to `GET /config?prefix=P` and `GET /config/`: the configuration as the responding node knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigEntries {
    /// The entries, ordered by the bytes of their keys.
    pub values: Vec<ConfigEntry>,
    /// Number of entries.
    pub count: usize,
    /// Version of the latest change to any key that the responding node knows of.
    pub version: u64,
}

/// Response to `PUT` and `DELETE /config/{key}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigWritten {
    /// The key.
    pub key: String,
    /// Version of the change.
    pub version: u64,
}

/// An event of `GET /config?watch=true`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum ConfigNews {
    /// The value of a key was changed or deleted.
    ConfigUpdated {
        /// Version of the change.
        version: u64,
        /// The key.
        key: String,
        /// The new value. The field is missing if the value was deleted, because `null` is a valid value.
        #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "present_value")]
        value: Option<Value>,
    },
    /// The stream skipped some changes, which may concern any key. The following events contain the current
    /// values that resulted from those changes.
    Missed {
        /// Number of changes that were skipped.
        count: u64,
    },
}

/// Reads a field that is present, even if it is `null`.
fn present_value<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(deserializer).map(Some)
}

impl ConfigNews {
    /// Returns the name of the event, as in its JSON.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::ConfigUpdated { .. } => "config_updated",
            Self::Missed { .. } => "missed",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn null_is_a_value_and_nothing_is_none() {
        for (value, text) in [(Some(Value::Null), r#","value":null"#), (None, "")] {
            let news = ConfigNews::ConfigUpdated { version: 7, key: "a".into(), value };
            let json = format!(r#"{{"event":"config_updated","version":7,"key":"a"{text}}}"#);
            assert_eq!(serde_json::to_string(&news).unwrap(), json);
            assert_eq!(serde_json::from_str::<ConfigNews>(&json).unwrap(), news);
        }
    }
}
