//! The details of a failed request, from its handler or from the runtime. They travel as [tagged
//! fields](crate::fields), so they can be extended.

pub mod stored;

use std::fmt;

use bytes::BytesMut;

use super::identity::Fingerprint;
use super::reject_reason::RejectReason;
use crate::fields::{self, Field, FieldError, Unknown};
use crate::ids::MessageId;

const CAUSE: Field = Field::optional(1);
/// The message type or fingerprint that a rejection refers to.
const SUBJECT: Field = Field::optional(2);
const TEXT: Field = Field::optional(3);
const MAYBE_CHANGED: Field = Field::optional(4);
const SOURCE_CODE: Field = Field::optional(5);
const SOURCE_ACTOR: Field = Field::optional(6);
const MAYBE_UNSEEN: Field = Field::optional(7);

/// The details of a rejection or of a worker's failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// What happened.
    pub cause: Cause,
    /// The human-readable reason, or a typed error's JSON. It may quote a client's input, so no decision depends on it.
    pub text: String,
    /// True if the request may have changed something although it was rejected, such as another actor.
    pub maybe_changed: bool,
    /// True if the runtime's rejection has aborted a handler that may have had external effects, which tumen can't see.
    /// The rejection keeps its code.
    pub maybe_unseen: bool,
    /// Set if the handler has passed on an error of tumen.
    pub source: Option<Source>,
    /// The sources of the application's own error. They are for operators, and are neither sent nor stored with it.
    pub details: Option<String>,
    pub(crate) form: Form,
    unknown: Unknown,
}

/// The kind of a [`Failure`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A final error that has only its text, such as the application's.
    Plain,
    /// An error of the application's own type.
    Typed,
    /// The request ran before, and a deletion has erased its reply.
    ReplyErased,
    /// The runtime rejected the request, or something that its handler needed.
    RuntimeRejection(RejectReason),
}

/// The error that a handler has passed on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    /// Its code, as in the HTTP API.
    pub code: String,
    /// The receiver of the call that failed, if it is known.
    pub actor: Option<String>,
}

/// How a [`Failure`] is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// As one text: see [`stored`].
    Spelled,
    /// As the very text in which it has arrived, so that all replicas store the same bytes.
    Verbatim,
    /// As tagged fields.
    Tagged,
}

impl Failure {
    /// Creates a failure without a change or a source.
    pub fn new(cause: Cause, text: impl Into<String>) -> Box<Self> {
        let text = text.into();
        Box::new(Self {
            cause,
            text,
            maybe_changed: false,
            maybe_unseen: false,
            source: None,
            details: None,
            form: Form::Spelled,
            unknown: Unknown::NONE,
        })
    }

    /// The runtime's reason for the rejection, if that is the cause.
    pub const fn rejection(&self) -> Option<RejectReason> {
        if let Cause::RuntimeRejection(rejection) = self.cause { Some(rejection) } else { None }
    }

    /// True if a rejection that clients would retry has followed a change. Clients must not see its code.
    pub const fn has_failed_halfway(&self) -> bool {
        use RejectReason::{BacklogFull, NodeFull, NotRunning, Unavailable};
        self.maybe_changed
            && matches!(self.rejection(), Some(BacklogFull | NodeFull | NotRunning | Unavailable))
    }

    /// True unless it is known that the request has changed nothing.
    pub const fn is_in_doubt(&self) -> bool {
        self.maybe_changed || self.maybe_unseen
    }

    /// The text for a quotation. It omits a rejection's advice, which applies only to the rejected step.
    pub fn reason(&self) -> &str {
        if self.rejection().is_some() { without_advice(&self.text) } else { &self.text }
    }

    pub(crate) fn put_fields(&self, into: &mut BytesMut) {
        let subject = match self.rejection() {
            Some(RejectReason::UnknownMessage(message) | RejectReason::NoWorker(message)) => message.0,
            Some(RejectReason::KeyUndecided(fingerprint)) => fingerprint.0,
            _ => 0,
        };
        let number = causes(subject).take_while(|cause| *cause != self.cause).count();
        CAUSE.put_number(number as u64, into);
        SUBJECT.put_number(subject, into);
        TEXT.put(self.text.as_bytes(), into);

        if self.maybe_changed {
            MAYBE_CHANGED.put(&[], into);
        }
        if self.maybe_unseen {
            MAYBE_UNSEEN.put(&[], into);
        }
        if let Some(Source { code, actor }) = &self.source {
            SOURCE_CODE.put(code.as_bytes(), into);
            if let Some(actor) = actor {
                SOURCE_ACTOR.put(actor.as_bytes(), into);
            }
        }
        self.unknown.end_list(into);
    }

    pub(crate) fn read_fields(mut bytes: &[u8]) -> Result<Box<Self>, FieldError> {
        let known = [CAUSE, SUBJECT, TEXT, MAYBE_CHANGED, SOURCE_CODE, SOURCE_ACTOR, MAYBE_UNSEEN];
        let ([cause, subject, text, maybe_changed, code, actor, maybe_unseen], unknown) =
            fields::read(&mut bytes, known)?;
        let number = |value: Option<&[u8]>| fields::number(value.unwrap_or_default());
        let string = |value: Option<&[u8]>| value.map(|it| fields::text(it).map(str::to_owned)).transpose();

        let cause = causes(number(subject)?).nth(number(cause)? as usize);
        let actor = string(actor)?;
        Ok(Box::new(Self {
            cause: cause.unwrap_or(Cause::RuntimeRejection(RejectReason::Other)),
            text: string(text)?.unwrap_or_default(),
            maybe_changed: maybe_changed.is_some(),
            maybe_unseen: maybe_unseen.is_some(),
            source: string(code)?.map(|code| Source { code, actor }),
            details: None,
            form: Form::Spelled,
            unknown,
        }))
    }
}

/// Returns a text of the runtime without its last part, which states that nothing changed and what to do.
pub fn without_advice(rejection: &str) -> &str {
    rejection.rsplit_once("; nothing ").map_or(rejection, |(reason, _)| reason)
}

/// Returns the text of a rejection that has aborted a handler which may have changed something.
pub fn in_doubt(reason: &str) -> String {
    format!("the handler may have changed something before it failed: {reason}")
}

/// Returns an error's text for operators, with its [details](Failure::details).
pub fn with_details(text: &str, details: Option<&str>) -> String {
    details.map_or_else(|| text.to_owned(), |details| format!("{text}: {details}"))
}

/// All causes by their numbers. Add a new cause at the end. A node that doesn't know it reads [`RejectReason::Other`].
fn causes(subject: u64) -> impl Iterator<Item = Cause> {
    let rejections = [
        RejectReason::Other,
        RejectReason::Invalid,
        RejectReason::Unavailable,
        RejectReason::NodeFull,
        RejectReason::BacklogFull,
        RejectReason::NotRunning,
        RejectReason::KeysFull,
        RejectReason::KeyReused,
        RejectReason::KeyUndecided(Fingerprint(subject)),
        RejectReason::NoSuchMessage,
        RejectReason::NoSuchEntity,
        RejectReason::UnreadableMessage,
        RejectReason::UnknownMessage(MessageId(subject)),
        RejectReason::NoWorker(MessageId(subject)),
        RejectReason::NeedsConsistentSnapshot,
        RejectReason::ConsistentSnapshotLost,
        RejectReason::NeedsIdentity,
        RejectReason::Diverged,
    ];
    [Cause::Plain, Cause::Typed, Cause::ReplyErased]
        .into_iter()
        .chain(rejections.map(Cause::RuntimeRejection))
}

impl From<String> for Box<Failure> {
    fn from(text: String) -> Self {
        Failure::new(Cause::Plain, text)
    }
}

impl From<&str> for Box<Failure> {
    fn from(text: &str) -> Self {
        Failure::new(Cause::Plain, text)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
