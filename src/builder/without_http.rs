//! The HTTP options of a program without the feature `http`: there are none.

use std::future::{Ready, ready};
use std::io;
use std::sync::Arc;

use tokio::net::TcpListener;

use crate::error::Result;
use crate::node::{HttpRouters, Node};

#[derive(Debug)]
pub(super) struct HttpOptions;

impl HttpOptions {
    pub(super) const NONE: Self = Self;

    pub(super) fn check(&self) -> Ready<Result<()>> {
        ready(Ok(()))
    }

    pub(super) const fn has_own_routes(&self) -> bool {
        false
    }

    /// The rules of the configuration reject an HTTP port, but a program can change a resolved configuration.
    pub(super) fn serve(self: Arc<Self>, _: &Node, _: TcpListener) -> io::Result<()> {
        Err(io::Error::other("this program was built without tumen's Cargo feature `http`"))
    }
}

impl HttpRouters for HttpOptions {}
