//! Types of settings and their parsers: numbers, words, names, secrets, lists.

use std::fmt;
use std::sync::Arc;

use serde_json::Value as Json;
use tumen_actors::transport::Encryption;
use tumen_actors::transport::tls::TlsMode;
use tumen_core::cluster::membership::labels::Labels;
use tumen_core::cluster::membership::member::Zone;
use tumen_core::cluster::membership::sides::SplitPolicy;
use tumen_core::cluster::placement::coordinator::{
    CrashDetection, CreatePolicy, RebalancePolicy, UpgradePolicy,
};
use tumen_core::cluster::placement::snapshot::Mode;
use tumen_core::names::registry::conflict::ConflictPolicy;
use tumen_core::partitioner::Partitioner;
use tumen_core::{ClusterName, NodeName};

use crate::text::cleaned;

/// A type that a setting can have. Its values are parsed from text and formatted as text.
///
/// The error text of `parse` is the second half of a sentence, which begins with the setting and the given
/// value: `--lease soon` … `is not a duration; …`.
pub trait Value: Sized {
    /// Placeholder for the value in a usage line.
    const SHAPE: &'static str;
    /// `true` if several values may be given.
    const LIST: bool = false;
    /// `true` if the value must never be shown.
    const SECRET: bool = false;

    /// Parses one value.
    fn parse(text: &str) -> Result<Self, String>;

    /// Parses one value that a person typed or an env file contains. The value may be surrounded by quotes,
    /// spaces or a line break.
    fn parse_input(text: &str) -> Result<Self, String> {
        Self::parse(cleaned(text))
    }

    /// Parses all given texts as [`Value::parse_input`] does. Only lists accept more than one.
    fn parse_all(texts: &[String]) -> Result<Self, String> {
        match texts {
            [one] => Self::parse_input(one),
            _ => Err("accepts one value, not a list".into()),
        }
    }

    /// Formats the value in the notation that `parse` reads.
    fn show(&self) -> String;

    /// Returns the value as `GET /config` shows it.
    fn json(&self) -> Json {
        Json::String(self.show())
    }

    /// Returns whether the value lies between two bounds, including both.
    fn within(&self, low: &str, high: &str) -> bool {
        let _ = (low, high);
        true
    }
}

impl Value for bool {
    const SHAPE: &'static str = "true|false";

    fn parse(text: &str) -> Result<Self, String> {
        match text.to_ascii_lowercase().as_str() {
            "true" | "1" | "yes" | "on" => Ok(true),
            "false" | "0" | "no" | "off" => Ok(false),
            _ => Err("is neither true nor false".into()),
        }
    }

    fn show(&self) -> String {
        self.to_string()
    }

    fn json(&self) -> Json {
        Json::Bool(*self)
    }
}

/// Implements [`Value`] for unsigned integers.
macro_rules! number_values {
    ($($type:ty),*) => {$(
        impl Value for $type {
            const SHAPE: &'static str = "NUMBER";

            fn parse(text: &str) -> Result<Self, String> {
                let digits = !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
                if !digits {
                    return Err("is not a whole number".into());
                }
                text.parse().map_err(|_| "is too large".into())
            }

            fn show(&self) -> String {
                self.to_string()
            }

            fn json(&self) -> Json {
                Json::from(*self)
            }

            fn within(&self, low: &str, high: &str) -> bool {
                let bound = |text| <Self as Value>::parse(text).expect("the bounds in the table are numbers");
                (bound(low)..=bound(high)).contains(self)
            }
        }
    )*};
}

number_values!(u32, u64);

/// Implements [`Value`] for types with `FromStr` and `Display`.
macro_rules! text_values {
    ($($type:ty, $shape:literal;)*) => {$(
        impl Value for $type {
            const SHAPE: &'static str = $shape;
            fn parse(text: &str) -> Result<Self, String> {
                text.parse().map_err(|err| format!("is invalid: {err}"))
            }
            fn show(&self) -> String {
                self.to_string()
            }
        }
    )*};
}

text_values! {
    NodeName, "NAME";
    ClusterName, "NAME";
}

/// Implements [`Value`] for enums with one word per variant.
macro_rules! words {
    ($($type:ident, $shape:literal { $($variant:ident = $word:literal,)* })*) => {$(
        impl Value for $type {
            const SHAPE: &'static str = $shape;
            fn parse(text: &str) -> Result<Self, String> {
                match text.to_ascii_lowercase().as_str() {
                    $($word => Ok(Self::$variant),)*
                    _ => Err(concat!("is unknown; choose ", $shape).into()),
                }
            }
            fn show(&self) -> String {
                match self { $(Self::$variant => $word.to_owned(),)* }
            }
        }
    )*};
}

words! {
    CreatePolicy, "auto|manual" { Auto = "auto", Manual = "manual", }
    RebalancePolicy, "auto|manual" { Auto = "auto", Manual = "manual", }
    UpgradePolicy, "auto|manual" { Auto = "auto", Manual = "manual", }
    CrashDetection, "loopback|always|never" { Loopback = "loopback", Always = "always", Never = "never", }
    SplitPolicy, "majority|available" { Majority = "majority", Available = "available", }
    ConflictPolicy, "oldest|newest" { Oldest = "oldest", Newest = "newest", }
    Mode, "async|sync|strong" { Async = "async", Sync = "sync", Strong = "strong", }
    LogFormat, "text|json" { Text = "text", Json = "json", }
    TlsMode, "prefer|require" { Prefer = "prefer", Require = "require", }
    Encryption, "auto|always|off" { Auto = "auto", Always = "always", Off = "off", }
    HttpTls, "required|optional" { Required = "required", Optional = "optional", }
}

/// Whether the HTTP port requires TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpTls {
    /// A port beyond loopback needs a certificate. A node with a certificate serves only its probes without TLS.
    Required,
    /// The port serves HTTP and HTTPS.
    Optional,
}

/// Format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

impl Value for Partitioner {
    const SHAPE: &'static str = "hash|range:LOW..HIGH";

    fn parse(text: &str) -> Result<Self, String> {
        // The partitioner's own error text would repeat the name of the setting.
        text.to_ascii_lowercase().parse().map_err(|_| {
            "is not a partitioner; write hash, or range:LOW..HIGH, such as range:0..10000".into()
        })
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

impl Value for Zone {
    const SHAPE: &'static str = "ZONE";

    fn parse(text: &str) -> Result<Self, String> {
        // Zones appear in the same tables and gossip messages as node names, so the same rules apply.
        NodeName::new(text).map_err(|err| {
            format!("is not a valid zone: {}", err.to_string().replace("node name", "zone"))
        })?;
        Ok(Self(text.into()))
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

impl Value for Labels {
    const SHAPE: &'static str = "NAME";
    const LIST: bool = true;

    fn parse(text: &str) -> Result<Self, String> {
        Self::parse_all(&[text.to_owned()])
    }

    fn parse_all(texts: &[String]) -> Result<Self, String> {
        Self::new(Value::parse_all(texts)?).map_err(|err| format!("is invalid: {err}"))
    }

    fn show(&self) -> String {
        self.to_string()
    }

    fn json(&self) -> Json {
        self.as_slice().iter().map(Value::json).collect()
    }
}

impl Value for String {
    const SHAPE: &'static str = "TEXT";

    fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() { Err("is empty".into()) } else { Ok(text.to_owned()) }
    }

    fn show(&self) -> String {
        self.clone()
    }
}

/// Maximum number of seeds. One running node among them is enough, so a longer list is a mistake.
const SEEDS_MAX: usize = 1_024;

impl<T: Value + PartialEq> Value for Vec<T> {
    const SHAPE: &'static str = T::SHAPE;
    const LIST: bool = true;

    fn parse(text: &str) -> Result<Self, String> {
        Self::parse_all(&[text.to_owned()])
    }

    fn parse_all(texts: &[String]) -> Result<Self, String> {
        let mut list = Self::new();
        let entries = texts.iter().flat_map(|text| cleaned(text).split(',')).map(cleaned);
        for text in entries.filter(|text| !text.is_empty()) {
            let one = T::parse(text).map_err(|err| format!("contains {text:?}, which {err}"))?;
            if !list.contains(&one) {
                list.push(one);
            }
        }
        if list.len() > SEEDS_MAX {
            return Err(format!("contains {} entries; the limit is {SEEDS_MAX}", list.len()));
        }
        Ok(list)
    }

    fn show(&self) -> String {
        self.iter().map(Value::show).collect::<Vec<_>>().join(",")
    }

    fn json(&self) -> Json {
        self.iter().map(Value::json).collect()
    }
}

/// A shared secret. During a rotation, it contains several accepted values. Neither `Debug` nor `GET /config`
/// shows the secret.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Arc<[Box<str>]>);

/// Maximum length of a secret in bytes.
pub(super) const SECRET_LEN_MAX: usize = 4_096;

/// Recommended minimum length of a secret, in bytes. An attacker who records one handshake can guess a shorter one.
pub(super) const SECRET_LEN_GOOD: usize = 16;

impl Secret {
    /// Returns the secret. If there are several, this is the one that the node presents.
    pub fn expose(&self) -> &str {
        &self.0[0]
    }

    /// Returns all accepted secrets, beginning with [`Secret::expose`].
    pub fn accepted(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|secret| &**secret)
    }

    /// Merges several secrets into one value and removes duplicates. The list must not be empty.
    pub(super) fn merged(secrets: &[Self]) -> Self {
        let mut all: Vec<Box<str>> = Vec::new();
        for secret in secrets.iter().flat_map(Self::accepted) {
            if !all.iter().any(|known| **known == *secret) {
                all.push(secret.into());
            }
        }
        Self(all.into())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(redacted)")
    }
}

impl Value for Secret {
    const SHAPE: &'static str = "SECRET";
    const SECRET: bool = true;

    fn parse(text: &str) -> Result<Self, String> {
        match text.len() {
            0 => Err("is empty".into()),
            len if len > SECRET_LEN_MAX => Err(format!("is longer than {SECRET_LEN_MAX} bytes")),
            _ if text.chars().any(char::is_control) => Err("contains a control character".into()),
            _ => Ok(Self([text.into()].into())),
        }
    }

    /// Quotes and spaces can be a part of a secret that other nodes and clients use, so it is accepted with and without them.
    fn parse_input(text: &str) -> Result<Self, String> {
        if text.trim_start().starts_with("# ") {
            return Err("is a comment; if a secret begins like a comment, put quotes around it".into());
        }

        if is_placeholder(cleaned(text)) {
            return Err("is a placeholder that was not replaced; check the tool that should expand it".into());
        }

        let clean = Self::parse(cleaned(text))?;
        match Self::parse(text) {
            Ok(literal) => Ok(Self::merged(&[literal, clean])),
            Err(_) => Ok(clean),
        }
    }

    fn show(&self) -> String {
        "redacted".into()
    }
}

/// Returns true for a variable or a template that a shell or another tool should have expanded. Anybody can guess it.
fn is_placeholder(text: &str) -> bool {
    let is_variable =
        |name: &str| !name.is_empty() && name.chars().all(|it| it.is_ascii_uppercase() || it == '_');
    let has_brackets =
        ["${", "$(", "{{"].iter().any(|start| text.starts_with(start)) && text.ends_with(['}', ')']);
    has_brackets || text.strip_prefix('$').is_some_and(is_variable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_never_shown() {
        let secret = Secret::parse("swordfish").unwrap();
        assert_eq!(secret.expose(), "swordfish");
        assert!(!format!("{secret:?} {} {}", secret.show(), secret.json()).contains("sword"));
    }

    #[test]
    fn partitioners() {
        assert_eq!(Partitioner::parse("hash"), Ok(Partitioner::Hash));
        assert_eq!(Partitioner::parse("range:0..10000"), Ok(Partitioner::Range { low: 0, high: 10_000 }));
        for bad in ["", "range", "range:", "range:1", "range:a..b", "range:1..", "range:-1..5"] {
            assert!(Partitioner::parse(bad).is_err(), "{bad}");
        }
    }
}
