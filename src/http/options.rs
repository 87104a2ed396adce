//! What an application has passed to its builder for the HTTP interface.

use super::access::AccessRules;
use super::own_routes::OwnRoutes;
use crate::error::Result;
use crate::node::Node;

/// The application's own routes, and its rules for clients. The node keeps them without knowing this type.
pub(crate) struct HttpOptions {
    pub(crate) own_routes: OwnRoutes,
    pub(crate) access: AccessRules,
}

impl HttpOptions {
    pub(crate) const NONE: Self = Self { own_routes: OwnRoutes::NONE, access: AccessRules::NONE };

    pub(super) fn of(node: &Node) -> &Self {
        node.http_options().downcast_ref().expect("each node starts with its HTTP options")
    }

    /// Refuses an invalid origin, and a route that takes one of tumen's paths.
    pub(crate) async fn check(&self) -> Result<()> {
        self.access.check()?;
        self.own_routes.check().await
    }
}
