//! Applies the application's [rules](crate::http::security::access) to its messages, events and lookups. No other route passes through here.
//!
//! ```text
//!  listed origin? ─▶ CORS ─▶ from a page that is trusted? ─▶ hook ─ allows ─▶ handler
//!                                    └ no ─────────────────────┴ refuses ─▶ only with a token
//! ```

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::header::{ACCESS_CONTROL_REQUEST_METHOD, HeaderMap, HeaderName, ORIGIN, RETRY_AFTER};
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt, stream};
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use tokio_util::task::AbortOnDropHandle;
use tower_http::cors::{AllowHeaders, AllowOrigin, Cors};
use tumen_actors::{call_chain, task};

use super::{AdmittedByHook, Guard, forbidden, is_of_other_origin};
use crate::error::Error;
use crate::http::HttpOptions;
use crate::http::requests::content;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::security::access::{Access, AccessRules, Target};
use crate::http::security::audit_layer::ClientIdentity;
use crate::http::security::role::MayChange;
use crate::http::workers::{streams, watchers};
use crate::node::Node;
use crate::node::security::token_role::Role;

/// Time for which a browser keeps the answer to a preflight request.
const PREFLIGHT_VALID_FOR: Duration = Duration::from_secs(600);
/// Interval at which the hook decides again on an open stream, whose user may have logged out.
pub(super) const DECIDE_AGAIN_EVERY: Duration = Duration::from_secs(30);

/// Middleware outside the guard, so that a page can also read the guard's rejections.
pub(crate) async fn cors(
    State((options, node)): State<(Arc<HttpOptions>, Node)>,
    request: Request,
    next: Next,
) -> Response {
    let announced = if request.method() == Method::OPTIONS {
        request.headers().get(ACCESS_CONTROL_REQUEST_METHOD)
    } else {
        None
    };
    let announced = announced.and_then(|method| Method::from_bytes(method.as_bytes()).ok());
    let method = announced.unwrap_or_else(|| request.method().clone());
    if !options.access.lists_origin(request.headers()) || Target::of(&method, request.uri(), &node).is_none()
    {
        return next.run(request).await;
    }

    let cors = Cors::new(next)
        .allow_origin(AllowOrigin::mirror_request())
        .allow_credentials(true)
        .allow_methods([method])
        .allow_headers(AllowHeaders::mirror_request())
        .expose_headers([HeaderName::from_static("tumen-event-id"), RETRY_AFTER])
        .max_age(PREFLIGHT_VALID_FOR);
    let response = TowerToHyperService::new(cors).call(request);
    let Ok(response) = response.await;
    response
}

/// Returns the target of a request to which the application's rules apply.
pub(super) fn ruled_target(rules: &AccessRules, node: &Node, request: &Request) -> Option<Target> {
    if rules.hook.is_none() && !rules.lists_origin(request.headers()) {
        return None;
    }
    Target::of(request.method(), request.uri(), node)
}

/// Serves a request if the rules or a token allow it.
pub(super) async fn serve(
    guard: &Guard,
    node: Node,
    target: Target,
    required: &[Role],
    mut request: Request,
    next: Next,
) -> Response {
    if let Err(rejection) = guard.check_tls(&request) {
        return guard.reject(&request, rejection);
    }

    let rules = &guard.options.access;
    let Some(hook) = rules.hook.clone() else {
        // The origin is listed, so its page counts as any other client does.
        request.headers_mut().remove(ORIGIN);
        return match guard.authorize(&mut request, required) {
            Ok(client) => run_as(guard, client, request, next).await,
            Err(rejection) => guard.reject(&request, rejection),
        };
    };

    if let Some(reason) = rules.rejection(&target) {
        if let Some(client) = guard.overrides_hook(&mut request, required) {
            return run_as(guard, client, request, next).await;
        }
        return guard.reject(&request, forbidden("forbidden", &reason));
    }

    // A browser adds its cookies to the requests of any page, so the hook must never see those of a foreign one.
    let is_trusted = is_from_trusted_page(rules, request.headers());
    let (head, body) = request.into_parts();
    let access = Access::new(node, hook, &head, target);
    let identity = Arc::clone(&access.identity);
    let mut request = Request::from_parts(head, body);
    let lookup = access.index().map(|_| access.clone());
    let is_watch = access.message().is_none() && lookup.is_none();
    let lasting = (is_watch || access.target.is_stream).then(|| access.clone());

    // The hook comes first, so that the application's own bearer tokens don't count as wrong ones.
    let decision = if is_trusted { access.decide().await } else { Ok(false) };
    if matches!(decision, Ok(true)) {
        request.extensions_mut().insert(MayChange);
        if let Some(lookup) = lookup {
            request.extensions_mut().insert(AdmittedByHook { guard: guard.clone(), lookup });
        }
        let identity = identity.lock().take();
        let response = match identity {
            Some(identity) => call_chain::for_client(identity, run_checked(request, next)).await,
            None => run_checked(request, next).await,
        };
        return match lasting {
            Some(access) if response.status() == StatusCode::OK => while_allowed(response, access),
            _ => response,
        };
    }

    if let Some(client) = guard.overrides_hook(&mut request, required) {
        return run_as(guard, client, request, next).await;
    }

    reject(decision.err(), is_trusted, is_watch, |rejection| guard.reject(&request, rejection))
}

/// Returns the response to a request that the hook has not admitted, with the hook's error if it has failed. `reject`
/// logs a rejection.
pub(super) fn reject(
    error: Option<Error>,
    is_trusted: bool,
    is_watch: bool,
    reject: impl FnOnce(ErrorResponse) -> Response,
) -> Response {
    let rejection = match error {
        None if is_trusted => forbidden(
            "forbidden",
            "the application does not allow this request; log in, or use a token that permits it",
        ),
        None => forbidden(
            "foreign",
            "the request comes from a page of another origin; list it with Builder::allow_origins",
        ),
        Some(reason) => {
            let code = reason.code().to_owned();
            let response = ErrorResponse::from(reason).into_response();
            if response.status().is_client_error() {
                return response;
            }
            let message =
                format!("the application could not decide whether it allows this request ({code}); retry");
            if is_watch {
                return watchers::connect_again("not_ready", message);
            }
            ErrorResponse::new(StatusCode::SERVICE_UNAVAILABLE, "not_ready", message)
        }
    };
    reject(rejection)
}

/// Runs the handler for a client that the guard has admitted.
async fn run_as(guard: &Guard, client: ClientIdentity, request: Request, next: Next) -> Response {
    let response = client.audience().scope(run_checked(request, next)).await;
    guard.until_revoked(client, response)
}

/// Runs the handler for an admitted client, unless the request's content is rejected.
async fn run_checked(mut request: Request, next: Next) -> Response {
    if let Err(rejection) = content::check(&mut request) {
        return rejection.into_response();
    }
    next.run(request).await
}

/// Returns whether a request comes from a page that may use its user's cookies, or from none.
pub(super) fn is_from_trusted_page(rules: &AccessRules, headers: &HeaderMap) -> bool {
    rules.lists_origin(headers) || !is_of_other_page(headers)
}

/// The browser's own statement comes first, because a proxy may have replaced `Host`.
fn is_of_other_page(headers: &HeaderMap) -> bool {
    match headers.get("sec-fetch-site") {
        Some(site) => site != "same-origin" && site != "none",
        None => is_of_other_origin(headers),
    }
}

/// Closes a watch or a streamed reply once the hook no longer allows it. A watcher then connects again, with its
/// current cookies.
fn while_allowed(response: Response, access: Access) -> Response {
    let is_stream = access.target.is_stream;
    // In a task, because the stream of a client that doesn't read is not polled.
    let rejected = AbortOnDropHandle::new(task::spawn(wait_for_rejection(access)));

    response.map(|body| {
        let allowed = body.into_data_stream().take_until(rejected);
        if !is_stream {
            return Body::from_stream(allowed);
        }
        Body::from_stream(stream::unfold(allowed, |mut allowed| async move {
            if let Some(event) = allowed.next().await {
                return Some((event, allowed));
            }
            let rejection = allowed.take_result()?.ok()?;
            let failure = streams::only_failure(rejection);
            Some((failure.into_body().into_data_stream().next().await?, allowed))
        }))
    })
}

/// Returns the reason for the client.
async fn wait_for_rejection(access: Access) -> ErrorResponse {
    loop {
        tokio::time::sleep(DECIDE_AGAIN_EVERY).await;
        match access.clone().decide().await {
            Ok(true) => {}
            Ok(false) => {
                let message = "the stream has ended, because the application no longer allows it";
                return forbidden("forbidden", message).after_possible_change();
            }
            Err(_) => {
                let reason = "the application has not confirmed that it still allows it";
                return Error::StreamCut(reason.to_owned()).into();
            }
        }
    }
}
