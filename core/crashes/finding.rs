//! The stored forms of work that was running when a process crashed.
//!
//! ```text
//!  attempt   suspect (0, 1) | role | kind | activity | content | name
//!  finding   time | node | alone (0, 1) | attempt
//! ```
//!
//! Names are percent-encoded, so that a finding is a JSON string without escapes.

use std::fmt::{self, Write};

use super::work::{OwnedWork, Work, fingerprint};
use crate::UnixMillis;
use crate::cluster::configuration::{Configuration, Json, Key};
use crate::partitions::request::MessageId;
use crate::reserved::ConfigKey;
use crate::supervision::{ActorName, HandlerKind, Role};

const PREFIX: &str = ConfigKey::Crash.name();
const ROLES: [Role; 6] =
    [Role::Worker, Role::Child, Role::Singleton, Role::Entity, Role::Hosted, Role::Callback];

/// Work that a node is about to poll. `Display` writes its stored form.
#[derive(Clone, Copy, Debug)]
pub struct Attempt<'a> {
    /// The work.
    pub work: &'a Work<'a>,
    /// True if the node knows of an earlier finding, and has not seen the work return since.
    pub is_suspect: bool,
}

/// An attempt that was in progress when its process crashed. `Display` writes its stored form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// Time of the node's next start.
    pub at: UnixMillis,
    /// Name of the node.
    pub node: String,
    /// True if the node found no other attempt.
    pub was_alone: bool,
    /// See [`Attempt::is_suspect`].
    pub was_suspect: bool,
    /// The work.
    pub work: OwnedWork,
}

impl Finding {
    /// Reads a stored attempt. `None`: it is damaged, or has a later format.
    pub fn of_attempt(attempt: &str, at: UnixMillis, node: &str, was_alone: bool) -> Option<Self> {
        let mut fields = attempt.split('|');
        let was_suspect = fields.next()? == "1";
        let role = fields.next()?;
        let role = ROLES.into_iter().find(|known| known.as_str() == role)?;
        let kind = unescape(fields.next()?)?;
        let activity = match fields.next()? {
            "timer" => HandlerKind::Timer,
            "start" => HandlerKind::Start,
            "handover" => HandlerKind::HandOver,
            "stop" => HandlerKind::Stop,
            "other" => HandlerKind::Other,
            message => HandlerKind::Message(MessageId(message.parse().ok()?)),
        };
        let content = fields.next()?.parse().ok()?;
        let actor = ActorName { role, kind, name: unescape(fields.next()?)? };
        let work = OwnedWork { actor, activity, content };
        Some(Self { at, node: node.to_owned(), was_alone, was_suspect, work })
    }

    /// Reads a stored finding. `None`: it is damaged, or has a later format.
    pub fn parse(text: &str) -> Option<Self> {
        let mut fields = text.splitn(4, '|');
        let at = UnixMillis(fields.next()?.parse().ok()?);
        let node = unescape(fields.next()?)?;
        let was_alone = fields.next()? == "1";
        Self::of_attempt(fields.next()?, at, &node, was_alone)
    }

    /// The findings of all nodes.
    pub fn all_in(configuration: &Configuration) -> Vec<Self> {
        let values = configuration.under(PREFIX).map(|(_, entry)| entry.value.as_str().trim_matches('"'));
        values.filter_map(Self::parse).collect()
    }

    /// Its reserved key. Each finding has its own, so that nodes never write the same one.
    pub fn key(&self) -> Key {
        Key::new(&format!("{PREFIX}{:016x}", fingerprint(self.to_string().as_bytes()))).expect("a short name")
    }

    /// The value of that key.
    pub fn value(&self) -> Json {
        Json::new(&format!("\"{self}\"")).expect("names are far shorter than a value")
    }
}

impl fmt::Display for Attempt<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Work { content, activity, role, kind, name } = *self.work;
        write!(f, "{}|{}|{}|", u8::from(self.is_suspect), role.as_str(), Escaped(kind))?;
        match activity {
            HandlerKind::Message(message) => write!(f, "{}", message.0),
            HandlerKind::Timer => f.write_str("timer"),
            HandlerKind::Start => f.write_str("start"),
            HandlerKind::HandOver => f.write_str("handover"),
            HandlerKind::Stop => f.write_str("stop"),
            HandlerKind::Other => f.write_str("other"),
        }?;
        write!(f, "|{content}|{}", Escaped(name))
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let attempt = Attempt { work: &self.work.as_work(), is_suspect: self.was_suspect };
        write!(f, "{}|{}|{}|{attempt}", self.at.0, Escaped(&self.node), u8::from(self.was_alone))
    }
}

struct Escaped<'a>(&'a str);

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.chars().try_for_each(|character| match character {
            '%' | '|' | '"' | '\\' | '\0'..='\x1f' => write!(f, "%{:02x}", u32::from(character)),
            plain => f.write_char(plain),
        })
    }
}

fn unescape(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut plain = parts.next()?.to_owned();
    for part in parts {
        let (code, rest) = part.split_at_checked(2)?;
        plain.push(char::from(u8::from_str_radix(code, 16).ok()?));
        plain.push_str(rest);
    }
    Some(plain)
}
