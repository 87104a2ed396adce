//! Applies the application's rules to a WebSocket, as `browsers` does to a stream.

use std::any::Any;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{OriginalUri, Request};
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use tumen_actors::call_chain;

use super::browsers::{DECIDE_AGAIN_EVERY, is_from_trusted_page, reject};
use super::{Guard, web_sockets};
use crate::error::Result;
use crate::http::HttpOptions;
use crate::http::security::access::{Access, Target};
use crate::http::security::audit_layer::ClientIdentity;
use crate::node::Node;
use crate::node::security::secrets::{AcceptedToken, Secrets};
use crate::node::security::token_role::Role;

/// The terms on which a client has got its socket.
pub(crate) struct SocketLogin {
    pub(crate) identity: Option<Arc<str>>,
    /// Set if the hook has admitted it.
    access: Option<Box<Access>>,
    offers_token: bool,
    /// Set if a token has admitted it.
    token: Option<Box<(Secrets, AcceptedToken)>>,
}

impl SocketLogin {
    /// Checks a request's origin and consults the hook, or returns the rejection.
    pub(crate) async fn check(node: &Node, head: &Parts) -> Result<Self, Box<Response>> {
        let options: Arc<dyn Any + Send + Sync> = node.http_routers();
        let options = options.downcast::<HttpOptions>().expect("each node has these options");
        let rules = &options.access;
        let offers_token = web_sockets::presented_token(&head.headers).is_some();

        let token_of = |client: Option<&ClientIdentity>| match client {
            Some(ClientIdentity::Token(token)) => Some(Box::new((node.secrets().clone(), token.clone()))),
            _ => None,
        };
        let token = token_of(head.extensions.get());

        // A browser lets any page open a socket, with the cookies of its user.
        let is_trusted = is_from_trusted_page(rules, &head.headers);
        let mut error = None;
        match rules.hook.clone() {
            _ if !is_trusted => {}
            None => return Ok(Self { identity: call_chain::identity(), access: None, offers_token, token }),
            Some(hook) => {
                let access = Access::new(node.clone(), hook, head, Target::SOCKET);
                match access.clone().decide().await {
                    Ok(true) => {
                        let identity = access.identity.lock().take().or_else(call_chain::identity);
                        return Ok(Self { identity, access: Some(Box::new(access)), offers_token, token });
                    }
                    decision => error = decision.err(),
                }
            }
        }

        // A server of the application has no guard, and checks no tokens on its own routes.
        let Some(guard) = head.extensions.get::<Guard>() else {
            return Err(Box::new(reject(error, is_trusted, false, IntoResponse::into_response)));
        };
        let mut request = Request::from_parts(head.clone(), Body::empty());
        // Without its prefix, `/game/ready` would pass for the probe that needs no token.
        if let Some(OriginalUri(whole)) = head.extensions.get() {
            *request.uri_mut() = whole.clone();
        }
        if let Some(client) = guard.overrides_hook(&mut request, &[Role::Client]) {
            // Middleware may have taken an identity from the cookie of a foreign page.
            return Ok(Self { identity: None, access: None, offers_token, token: token_of(Some(&client)) });
        }
        Err(Box::new(reject(error, is_trusted, false, |rejection| guard.reject(&request, rejection))))
    }

    /// Completes the response that accepts the socket.
    pub(crate) fn finisher(&self) -> fn(&mut Response) {
        if self.offers_token { web_sockets::select_protocol } else { |_| {} }
    }

    /// Waits until the client is no longer admitted. An error: the hook could not decide.
    pub(crate) async fn ended(&self) -> Result<()> {
        let Some((secrets, token)) = self.token.as_deref() else { return self.rejected_by_hook().await };
        tokio::select! {
            () = Box::pin(secrets.clone().revoked(token.clone())) => Ok(()),
            result = Box::pin(self.rejected_by_hook()) => result,
        }
    }

    /// Waits until the hook no longer admits the client under the same identity.
    async fn rejected_by_hook(&self) -> Result<()> {
        let Some(access) = &self.access else { return std::future::pending().await };
        loop {
            tokio::time::sleep(DECIDE_AGAIN_EVERY).await;
            // Boxed, because an idle socket would otherwise keep the memory for this.
            let is_allowed = Box::pin(async { Access::clone(access).decide().await }).await?;
            let named = access.identity.lock().take();
            if !is_allowed || named.is_some_and(|named| Some(named) != self.identity) {
                return Ok(());
            }
        }
    }
}
