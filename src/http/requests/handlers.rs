//! Gives all built-in handlers one type, because axum compiles its layers of services again for each type of handler.

use std::sync::Arc;

use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use axum::routing::{self, MethodRouter};
use futures_util::future::BoxFuture;

use crate::http::app::AppState;

type ResponseFuture = BoxFuture<'static, Response>;

#[derive(Clone)]
struct AnyHandler(Arc<dyn Fn(Request, AppState) -> ResponseFuture + Send + Sync>);

impl AnyHandler {
    fn new<T>(handler: impl Handler<T, AppState, Future = ResponseFuture>) -> Self {
        Self(Arc::new(move |request, app| handler.clone().call(request, app)))
    }
}

impl Handler<(), AppState> for AnyHandler {
    type Future = ResponseFuture;

    fn call(self, request: Request, app: AppState) -> ResponseFuture {
        (self.0)(request, app)
    }
}

pub(crate) fn get<T>(handler: impl Handler<T, AppState, Future = ResponseFuture>) -> MethodRouter<AppState> {
    routing::get(AnyHandler::new(handler))
}

pub(crate) fn post<T>(handler: impl Handler<T, AppState, Future = ResponseFuture>) -> MethodRouter<AppState> {
    routing::post(AnyHandler::new(handler))
}

pub(crate) fn put<T>(handler: impl Handler<T, AppState, Future = ResponseFuture>) -> MethodRouter<AppState> {
    routing::put(AnyHandler::new(handler))
}

pub(crate) fn delete<T>(
    handler: impl Handler<T, AppState, Future = ResponseFuture>,
) -> MethodRouter<AppState> {
    routing::delete(AnyHandler::new(handler))
}
