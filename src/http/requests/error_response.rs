//! Error responses: a status, and the error as JSON.

use axum::http::StatusCode;
use axum::http::header::{ACCEPT_ENCODING, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use serde::Serialize;
use serde_json::value::RawValue;
use tumen_actors::caller::changes::{self, Outside};
use tumen_actors::names::NameFailure;
use tumen_actors::node::{ConfigFailure, NotRecovered};
use tumen_core::cluster::configuration::{Invalid, Refused as NotWritten};
use tumen_core::cluster::placement::coordinator::AskError;
use tumen_core::names::registry::directory::Refused;
use tumen_core::partitions::failure;
use tumen_core::partitions::public_error::CallError;
use tumen_core::partitions::reject_reason::RejectReason;
use tumen_core::partitions::routing::RouteError;
use tumen_core::supervision::ActorName;

use crate::error::{Error, ErrorCause, TypedError};
use crate::http::security::audience::{self, Audience};
use crate::http::security::audit_layer::ErrorCode;
use crate::http::shapes::{self, ErrorBody};

/// An error response.
#[derive(Clone, Debug)]
pub(crate) struct ErrorResponse {
    status: StatusCode,
    body: ErrorBody,
    typed: Option<Box<TypedError>>,
    cause: Option<Box<ErrorCause>>,
    /// True if only a [trusted](Audience::Trusted) client gets the texts.
    is_private: bool,
    /// The id under which the node has logged the texts that it withholds.
    id: Option<Box<str>>,
}

#[derive(Serialize)]
struct Body<'a> {
    error: Fields<'a>,
}

#[derive(Serialize)]
struct Fields<'a> {
    #[serde(flatten)]
    common: &'a shapes::Error,
    #[serde(skip_serializing_if = "Option::is_none")]
    r#type: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cause: Option<&'a ErrorCause>,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<&'a str>,
}

impl ErrorResponse {
    /// Creates the response to a request that changed nothing.
    pub(crate) fn new(status: StatusCode, code: &str, message: impl Into<String>) -> Self {
        Self {
            status,
            body: ErrorBody::unchanged(code, message),
            typed: None,
            cause: None,
            is_private: false,
            id: None,
        }
    }

    /// Marks the message as one that may quote a failure.
    pub(crate) const fn private(mut self) -> Self {
        self.is_private = true;
        self
    }

    /// Marks the message as one that quotes nothing, whatever its status.
    pub(crate) const fn public(mut self) -> Self {
        self.is_private = false;
        self
    }

    /// Replaces the texts that this audience may not read.
    fn shown_to(mut self, audience: Audience) -> Self {
        if !self.is_private || audience == Audience::Trusted {
            return self;
        }
        let error = &mut self.body.error;
        let id = audience::withhold(&error.code, &error.message);
        let outcome = match error.changed {
            Some(false) if self.status == StatusCode::SERVICE_UNAVAILABLE => {
                "nothing was changed, so retry later"
            }
            Some(false) => "nothing was changed",
            Some(true) => "something was changed",
            None => "it is unknown whether anything was changed",
        };
        error.message =
            format!("the request has failed; {outcome}; the node has logged the reason with the id {id}");
        self.cause = None;
        self.id = Some(id.into());
        self
    }

    /// Changes the response to say that another part of the request has changed something.
    pub(crate) fn after_partial_change(mut self) -> Self {
        self.body.error.changed = Some(true);
        self
    }

    /// Changes the response to say that the request may have changed something.
    pub(crate) fn after_possible_change(mut self) -> Self {
        self.body.error.changed = None;
        self
    }

    /// Creates the response to an error that one of the application's routes has returned. As with an `async` handler, only
    /// a rejection can say that nothing changed.
    pub(crate) fn of_future(error: Error) -> Self {
        let is_rejection = error.is_rejection();
        let mut response = Self::from(error);
        let shape = &mut response.body.error;
        if shape.changed != Some(false) || (is_rejection && changes::outside() <= Some(Outside::Unseen)) {
            return response;
        }

        shape.changed = None;
        let reason = failure::without_advice(&shape.message);
        if !is_rejection && reason != shape.message {
            shape.message = failure::in_doubt(reason);
        }
        response
    }

    /// Creates the response to a request of several writes, of which others may have succeeded.
    pub(crate) fn of_several_writes(error: impl Into<Self>) -> Self {
        let mut response: Self = error.into();
        // One partition can reject its part after others have written theirs.
        if response.status.is_server_error() || response.status == StatusCode::UNPROCESSABLE_ENTITY {
            response.body.error.changed = None;
        }
        response
    }

    /// Changes a rejection to state that the request's handler has run. Its code changes too, because clients retry
    /// after `overloaded`.
    pub(crate) fn after_handler(mut self) -> Self {
        "stream_refused".clone_into(&mut self.body.error.code);
        self.body.error.changed = None;
        self
    }

    /// Names the receiver of a call that was shed because of load. An error that the receiver's handler has passed on
    /// names its own actor.
    pub(crate) fn rejected_by(mut self, receiver: impl FnOnce() -> ActorName) -> Self {
        let error = &mut self.body.error;
        if matches!(&*error.code, "overloaded" | "queue_full") && self.cause.is_none() && self.typed.is_none()
        {
            error.message = format!("{} (in a call to {})", error.message, receiver());
        }
        self
    }

    /// Returns the JSON of the body's field `error`.
    pub(crate) fn into_json(self, audience: Audience) -> String {
        serde_json::to_string(&self.shown_to(audience).fields()).expect("an error has only texts and JSON")
    }

    fn fields(&self) -> Fields<'_> {
        let typed = self.typed.as_deref();
        Fields {
            common: &self.body.error,
            r#type: typed.map(TypedError::name),
            value: typed.map(TypedError::raw_value),
            cause: self.cause.as_deref(),
            id: self.id.as_deref(),
        }
    }

    /// The requested object does not exist.
    pub(crate) fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "not_found", message)
    }

    /// The request is invalid.
    pub(crate) fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "bad_request", message)
    }
}

impl From<Error> for ErrorResponse {
    fn from(error: Error) -> Self {
        let error_json = shapes::Error {
            code: error.code().to_owned(),
            message: error.to_string(),
            changed: error.changed(),
        };
        let status = status_of(&error);
        let cause = if let Error::Handler(handler) = &error {
            handler.passed_on().cloned().map(Box::new)
        } else {
            None
        };
        let is_private = is_private(&error, status);
        let typed = if let Error::Typed(typed) = error { Some(typed) } else { None };
        Self { status, body: ErrorBody { error: error_json }, typed, cause, is_private, id: None }
    }
}

impl IntoResponse for ErrorResponse {
    fn into_response(mut self) -> Response {
        self = self.shown_to(Audience::current());
        let code = Extension(ErrorCode(self.body.error.code.clone()));
        let mut response = (self.status, code, Json(Body { error: self.fields() })).into_response();
        let headers = response.headers_mut();
        // Clients and proxies take this header as an invitation to repeat the request.
        if self.status == StatusCode::SERVICE_UNAVAILABLE && self.body.error.changed.is_some() {
            headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        if self.status == StatusCode::TOO_MANY_REQUESTS {
            headers.insert(RETRY_AFTER, HeaderValue::from_static("60"));
        }
        if self.status == StatusCode::UNSUPPORTED_MEDIA_TYPE {
            headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        }
        if self.status == StatusCode::UNAUTHORIZED {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}

/// An application's rejections and typed errors are meant for clients, and so is what tumen says about the request itself.
/// Any other error may quote a failure, or a stored value.
fn is_private(error: &Error, status: StatusCode) -> bool {
    let is_failure = |code: &str| matches!(code, "worker_failed" | "start_failed");
    match error {
        Error::Typed(_) => false,
        // This is how a handler's caller gets any of tumen's permanent errors, such as a failed start.
        Error::Call(CallError::Rejected(text)) => text.failure().rejection() == Some(RejectReason::Other),
        Error::Call(_) => is_failure(error.code()) && !error.is_reply_erased(),
        Error::Handler(handler) if RejectReason::of(&handler.error) == Some(RejectReason::Other) => true,
        Error::Handler(handler) if handler.passed_on().is_some_and(|cause| is_failure(&cause.code)) => true,
        Error::ClusterConfig(ConfigFailure::Invalid(Invalid::OtherType(_))) => true,
        _ => is_failure(error.code()) || status.is_server_error(),
    }
}

fn status_of(error: &Error) -> StatusCode {
    match error {
        Error::Call(failure)
        | Error::Name(NameFailure::Call(failure))
        | Error::ClusterConfig(ConfigFailure::Call(failure)) => match failure {
            CallError::Stale { .. }
            | CallError::NotReady
            | CallError::NoQuorum
            | CallError::Fenced { .. }
            | CallError::Overloaded => StatusCode::SERVICE_UNAVAILABLE,
            // The client's key maps to no partition.
            CallError::NoPartition(_) => StatusCode::BAD_REQUEST,
            CallError::Timeout { .. } => StatusCode::GATEWAY_TIMEOUT,
            CallError::Rejected(_) => StatusCode::UNPROCESSABLE_ENTITY,
            // Clients repeat a 500, until the key expires and the call runs again.
            CallError::WorkerFailed(_) if error.is_reply_erased() => StatusCode::GONE,
            // A failure of the worker, or a new variant.
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        },
        Error::Handler(_) => match error.code() {
            "rejected" => StatusCode::UNPROCESSABLE_ENTITY,
            "worker_failed" => StatusCode::INTERNAL_SERVER_ERROR,
            "timeout" => StatusCode::GATEWAY_TIMEOUT,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        },
        Error::Typed(typed) => {
            StatusCode::from_u16(typed.status()).unwrap_or(StatusCode::UNPROCESSABLE_ENTITY)
        }
        Error::ClusterConfig(ConfigFailure::Invalid(Invalid::ValueLen(_))) => StatusCode::PAYLOAD_TOO_LARGE,
        Error::ClusterConfig(ConfigFailure::Refused(NotWritten::Full)) | Error::NodeFull(_) => {
            StatusCode::INSUFFICIENT_STORAGE
        }
        Error::Name(NameFailure::CopyFull) | Error::ClusterConfig(ConfigFailure::CopyFull) => {
            StatusCode::INSUFFICIENT_STORAGE
        }
        Error::Name(NameFailure::NotDurable(_)) | Error::ClusterConfig(ConfigFailure::NotDurable(_)) => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        Error::ClusterConfig(ConfigFailure::Refused(_)) => StatusCode::PRECONDITION_FAILED,
        Error::ClusterConfig(ConfigFailure::NotVisible(_)) => StatusCode::GATEWAY_TIMEOUT,
        Error::Topic(_)
        | Error::BadLookup(_)
        | Error::Refused(AskError::Setting(_))
        | Error::ClusterConfig(ConfigFailure::Invalid(_))
        | Error::Key { .. }
        | Error::EntityKey { .. }
        | Error::BadName(_)
        | Error::Route(RouteError::Key(_) | RouteError::KeyTooLong(_)) => StatusCode::BAD_REQUEST,
        Error::NotFound(_)
        | Error::NoSuchEntity
        | Error::Refused(AskError::NoSuchNode(_) | AskError::NoSuchPartition(_))
        | Error::Name(NameFailure::Refused(Refused::NotFound(_)) | NameFailure::NoSuchActor) => {
            StatusCode::NOT_FOUND
        }
        Error::Name(NameFailure::Refused(rejection)) => match rejection {
            Refused::AlreadyRegistered { .. } | Refused::NotTheHolder { .. } => StatusCode::CONFLICT,
            Refused::TooLong(_) => StatusCode::PAYLOAD_TOO_LARGE,
            Refused::NotFound(_) => StatusCode::NOT_FOUND,
            Refused::NoMember(_) | Refused::Full | Refused::MetaFull => StatusCode::SERVICE_UNAVAILABLE,
        },
        Error::Name(NameFailure::NoSuchKind { .. } | NameFailure::StartFailed(_) | NameFailure::Ignored)
        | Error::ReplyLater
        | Error::Ignore => StatusCode::UNPROCESSABLE_ENTITY,
        Error::Name(NameFailure::QueueFull(_) | NameFailure::Overtaken(_)) => StatusCode::SERVICE_UNAVAILABLE,
        Error::Name(NameFailure::StartTimeout | NameFailure::NotVisible) | Error::ChildWaits(_) => {
            StatusCode::GATEWAY_TIMEOUT
        }
        Error::Refused(AskError::TooFewNodes { .. } | AskError::NotLost { .. } | AskError::OlderNodes(_)) => {
            StatusCode::CONFLICT
        }
        Error::Route(RouteError::NoPlan | RouteError::NoPrimary(_))
        | Error::Refused(
            AskError::NoPlan
            | AskError::NotLeader { .. }
            | AskError::Unserved(_)
            | AskError::Unanswered { .. }
            | AskError::Overtaken(_)
            | AskError::TooManyLosses(_)
            | AskError::SettingChanging
            | AskError::NotReleased { .. },
        )
        | Error::Lost(_)
        | Error::Storage(_)
        | Error::KeysFull
        | Error::StreamCut(_)
        | Error::StreamClosed
        | Error::BacklogFull(_)
        | Error::NotRunning(_)
        | Error::Restoring
        | Error::IndexNotReady(_)
        | Error::NoLeader
        | Error::ArbiterAway { .. }
        | Error::Stopped
        | Error::Ended(_) => StatusCode::SERVICE_UNAVAILABLE,
        Error::NotRecovered(NotRecovered::Slow) => StatusCode::GATEWAY_TIMEOUT,
        Error::NotRecovered(NotRecovered::Failed(_)) => StatusCode::INTERNAL_SERVER_ERROR,
        Error::NotRecovered(_) => StatusCode::CONFLICT,
        Error::NoAnswer => StatusCode::GATEWAY_TIMEOUT,
        Error::Refused(AskError::Strategy { .. } | AskError::PlanTooLong { .. })
        | Error::Config(_)
        | Error::Secrets(_)
        | Error::Worker(_)
        | Error::Registration(_)
        | Error::Child(_)
        | Error::Kinds(_)
        | Error::Unmergeable { .. }
        | Error::Bind { .. }
        | Error::Start(_)
        | Error::System { .. } => StatusCode::INTERNAL_SERVER_ERROR,
        // These enums may grow, so give each new variant its status above.
        Error::Route(_) | Error::Refused(_) | Error::Name(_) | Error::ClusterConfig(_) => {
            StatusCode::INTERNAL_SERVER_ERROR
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_rejection_has_a_fitting_status_and_tells_whether_anything_changed() {
        for (error, status, code, changed) in [
            (Error::Call(CallError::NoQuorum), 503, "no_quorum", Some(false)),
            (Error::Call(CallError::Overloaded), 503, "overloaded", Some(false)),
            (Error::Call(CallError::Fenced { changed: true }), 503, "fenced", None),
            (Error::Call(CallError::Timeout { maybe_applied: true }), 504, "timeout", None),
            (Error::rejected("no"), 422, "rejected", Some(false)),
            (Error::failed("half"), 500, "worker_failed", None),
            (Error::Key { len: 0 }, 400, "bad_key", Some(false)),
            (Error::NotFound("?".into()), 404, "not_found", Some(false)),
            (Error::Route(RouteError::NoPlan), 503, "no_plan", Some(false)),
            (
                Error::Refused(AskError::TooFewNodes { present: 1, wanted: 3 }),
                409,
                "too_few_nodes",
                Some(false),
            ),
            (Error::Lost("partition-3".into()), 503, "lost", Some(false)),
            (Error::NoLeader, 503, "no_leader", Some(false)),
            (Error::NoAnswer, 504, "timeout", None),
            (ConfigFailure::Call(CallError::NoQuorum).into(), 503, "no_quorum", Some(false)),
            (
                ConfigFailure::Refused(NotWritten::Differs { found: None }).into(),
                412,
                "precondition_failed",
                Some(false),
            ),
            (ConfigFailure::Refused(NotWritten::Full).into(), 507, "config_full", Some(false)),
            (ConfigFailure::Invalid(Invalid::ValueLen(1 << 20)).into(), 413, "too_large", Some(false)),
            (NameFailure::StartFailed("no".into()).into(), 422, "start_failed", None),
            (NameFailure::Ignored.into(), 422, "ignored", Some(false)),
            (NameFailure::StartTimeout.into(), 504, "start_timeout", Some(true)),
            (NameFailure::Refused(Refused::TooLong(1 << 20)).into(), 413, "too_large", Some(false)),
            (tumen_core::names::NameLenError(0).into(), 400, "bad_name", Some(false)),
        ] {
            let response = ErrorResponse::from(error);
            assert_eq!(response.status.as_u16(), status, "{response:?}");
            assert_eq!(
                (&*response.body.error.code, response.body.error.changed),
                (code, changed),
                "{response:?}"
            );
        }
    }
}
