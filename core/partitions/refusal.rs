//! The runtime's own refusals of a call.
//!
//! [`CallError`] is public, exhaustive and stored in logs, so it can't gain a variant. A refusal travels as the text of
//! [`CallError::Rejected`]. Other releases parse these texts, so they never change.
//!
//! An application's rejection travels in the same way. Its text gains a leading space if it looks like a refusal ([`escape`]).
//! A refusal without a fixed text ends in a mark ([`refused`]). People see neither ([`readable`]).

mod legacy;

pub(super) use self::legacy::UNDECIDED;
use super::identity::Fingerprint;
use super::request::CallError;
use super::session::KEY_REUSED;
use crate::cluster::capacity::{KEYS_FULL, NODE_FULL};

/// Start of the text of [`Refusal::NotRunning`].
pub const NOT_RUNNING: &str = "a worker does not run";
/// Text of [`Refusal::NeedsIdentity`].
pub const NEEDS_IDENTITY: &str =
    "this message was sent as a query, but changes its worker here; nothing changed";
/// Text of [`Refusal::NoSuchEntity`].
pub const NO_SUCH_ENTITY: &str =
    "the entity does not exist, and this message is only for one that does; nothing changed";
/// Beginning of every refusal because of a backlog. Callers recognise it by this text.
pub const BACKLOG_FULL: &str = "a backlog of sent messages is full";
/// Refusal of a backup without a cut, by a partition that has to do with messages.
pub const NEEDS_CUT: &str = "entities send messages, so their backup needs a cut; nothing changed; use `tumen backup` of \
    version 0.1.2 or later";
/// Refusal of an order about a letter that doesn't exist.
pub const NO_SUCH_LETTER: &str =
    "there is no such message, or this order doesn't apply to it; nothing changed";
/// Refusal of a step of a cut that the primary doesn't know.
pub const CUT_LOST: &str = "a partition moved or was too slow while a consistent copy of the entities was read; nothing \
    changed; repeat the command";
/// Precedes the id of a message type that the receiver doesn't know.
pub const BEFORE_ID: &str = "messages of type ";

/// Begins the text of an application's typed rejection, which continues with JSON.
pub const TYPED: &str = "typed error ";
/// Ends the text of [`Refusal::Other`].
const MARK: &str = " (refused by tumen)";
/// Ends the text of an [`invalid`] request. Older releases see [`MARK`] in it.
const FINAL_MARK: &str = " (final) (refused by tumen)";

/// Parts of refusals that have no mark, because they come from an older release or are rewritten by their caller.
const UNMARKED: [&str; 6] = [
    "; it stays stored; deploy a version that can read it",
    "; nothing changed; register it with Builder::entity",
    "; if the receiver has this type under a former name",
    "; the entity is unchanged",
    "the entities of this partition have reached ",
    "the entity is not activated: ",
];

/// Reason why the runtime refused a call. Nothing changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// A node with a replica of the partition has no room for further data.
    NodeFull,
    /// Too many sent messages wait.
    BacklogFull,
    /// The partition's worker waits for its restart.
    NotRunning,
    /// The partition has no room for a new idempotency key.
    KeysFull,
    /// The idempotency key belongs to another request.
    KeyReused,
    /// The idempotency key belongs to a request with this fingerprint, which may be the same request.
    KeyUndecided(Fingerprint),
    /// An operator's order applies to no message.
    NoSuchLetter,
    /// The message is only for a stored entity.
    NoSuchEntity,
    /// The receiver knows the message's type, but can't decode it.
    UnreadableMessage,
    /// A backup of entities that send messages was requested without a cut.
    NeedsCut,
    /// The partition no longer has the requested cut.
    CutLost,
    /// The caller's release has the message as a query, and the primary's as a handler.
    NeedsIdentity,
    /// Any other refusal, also one that a handler has received and passed on.
    Other,
}

/// Creates a refusal that has no fixed text.
#[cold]
pub fn refused(why: impl Into<String>) -> CallError {
    CallError::Rejected(mark(why.into()))
}

/// Creates a refusal that waiting can't cure: a value is invalid, or exceeds a fixed limit.
#[cold]
pub fn invalid(why: impl Into<String>) -> CallError {
    CallError::Rejected(why.into() + FINAL_MARK)
}

/// Returns whether this is the text of an [`invalid`] request.
pub fn is_final(text: &str) -> bool {
    !is_from_application(text) && text.ends_with(FINAL_MARK)
}

/// Makes a text that of [`Refusal::Other`].
pub fn mark(text: String) -> String {
    if text.ends_with(MARK) { text } else { text + MARK }
}

/// Keeps an application's text, which may repeat a client's input, from passing for a refusal.
pub fn escape(text: String) -> String {
    if needs_escape(&text) { format!(" {text}") } else { text }
}

/// Returns a text as it was before [`escape`] or [`mark`].
pub fn readable(text: &str) -> &str {
    match text.strip_prefix(' ') {
        Some(original) if needs_escape(original) => original,
        _ if is_from_application(text) => text,
        _ => text.strip_suffix(FINAL_MARK).or_else(|| text.strip_suffix(MARK)).unwrap_or(text),
    }
}

fn needs_escape(text: &str) -> bool {
    Refusal::parse(text.trim_start_matches(' ')).is_some()
}

fn is_from_application(text: &str) -> bool {
    text.starts_with(' ') || text.starts_with(TYPED)
}

impl Refusal {
    /// Returns the refusal that an error carries.
    pub fn of(error: &CallError) -> Option<Self> {
        match error {
            CallError::Rejected(text) => Self::parse(text),
            CallError::WorkerFailed(text) if text.ends_with(MARK) => Self::parse(text),
            _ => None,
        }
    }

    /// Reads the text of a rejection.
    pub fn parse(text: &str) -> Option<Self> {
        Some(match text {
            _ if is_from_application(text) => return None,
            // The mark comes first: a refusal that a handler has passed on is not about its caller's key or message.
            _ if text.ends_with(MARK) => Self::Other,
            KEYS_FULL => Self::KeysFull,
            KEY_REUSED => Self::KeyReused,
            NO_SUCH_LETTER => Self::NoSuchLetter,
            NO_SUCH_ENTITY => Self::NoSuchEntity,
            NEEDS_CUT => Self::NeedsCut,
            CUT_LOST => Self::CutLost,
            NEEDS_IDENTITY => Self::NeedsIdentity,
            _ if text.starts_with(NODE_FULL) => Self::NodeFull,
            _ if text.starts_with(BACKLOG_FULL) => Self::BacklogFull,
            _ if text.starts_with(NOT_RUNNING) => Self::NotRunning,
            _ if text.starts_with("the message \"") && text.contains("\" cannot be read: ") => {
                Self::UnreadableMessage
            }
            _ if UNMARKED.iter().any(|part| text.contains(part)) => Self::Other,
            _ if Self::split_at_unknown_id(text).is_some() => Self::Other,
            _ => {
                Self::KeyUndecided(Fingerprint(u64::from_str_radix(text.strip_prefix(UNDECIDED)?, 16).ok()?))
            }
        })
    }

    /// Returns whether the message of an HTTP error ends in [`Self::NeedsCut`] or [`Self::CutLost`].
    pub fn asks_for_cut(message: &str) -> bool {
        message.ends_with(CUT_LOST) || message.ends_with(NEEDS_CUT)
    }

    /// If the text refuses an unknown message type, returns its parts before [`BEFORE_ID`] and after the id.
    pub fn split_at_unknown_id(text: &str) -> Option<(&str, &str)> {
        if is_from_application(text) || text.ends_with(MARK) {
            return None;
        }
        let (before, rest) = text.split_once(BEFORE_ID)?;
        let (id, after) = rest.split_at_checked(16)?;
        id.bytes().all(|digit| digit.is_ascii_hexdigit()).then_some((before, after))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_texts_keep_their_meaning() {
        let texts = [
            ("a node is full: a has a replica", Refusal::NodeFull),
            ("a backlog of sent messages is full: too many wait", Refusal::BacklogFull),
            ("a worker does not run: kv on a", Refusal::NotRunning),
            ("the message \"Add\" cannot be read: it is truncated", Refusal::UnreadableMessage),
            (
                "the partition stores as many idempotency keys as it may: 256 MiB with their replies, or \
                 65,536 keys and 64 MiB before `tumen cluster upgrade`",
                Refusal::KeysFull,
            ),
            (
                "this idempotency key was used for another request: nothing changed, choose another key",
                Refusal::KeyReused,
            ),
            (
                "this idempotency key was used for another request, or for this one with other bytes; a \
                 release before 0.1.2 took part in the first call and stored too little to tell; nothing \
                 changed now; check whether the first call took effect before you choose another key; \
                 fingerprint 00000000000000ff",
                Refusal::KeyUndecided(Fingerprint(255)),
            ),
            (
                "there is no such message, or this order doesn't apply to it; nothing changed",
                Refusal::NoSuchLetter,
            ),
            (
                "entities send messages, so their backup needs a cut; nothing changed; use `tumen backup` \
                 of version 0.1.2 or later",
                Refusal::NeedsCut,
            ),
            (
                "a partition moved or was too slow while a consistent copy of the entities was read; \
                 nothing changed; repeat the command",
                Refusal::CutLost,
            ),
        ];
        for (text, refusal) in texts {
            assert_eq!(Refusal::of(&CallError::Rejected(text.into())), Some(refusal));
            for own in [text.to_owned(), format!(" {text}"), mark(text.into())] {
                assert_eq!(Refusal::parse(&escape(own.clone())), None);
                assert_eq!(readable(&escape(own.clone())), own);
            }
            assert_eq!(Refusal::of(&refused(text)), Some(Refusal::Other));
            assert_eq!(readable(&mark(text.into())), text);
            let quoted = format!("rejected: {text}");
            assert_eq!(Refusal::parse(&quoted), None);
            assert_eq!(
                Refusal::asks_for_cut(&quoted),
                matches!(refusal, Refusal::NeedsCut | Refusal::CutLost)
            );
        }
        let unknown = "cart does not accept messages of type 0123456789abcdef; nothing changed";
        assert_eq!(
            Refusal::split_at_unknown_id(unknown),
            Some(("cart does not accept ", "; nothing changed"))
        );
        assert!(Refusal::is_former(&CallError::Rejected(unknown.into())));
    }
}
