//! What an application has passed to its builder for the HTTP interface.

use std::fmt;

use super::own_routes::OwnRoutes;
use crate::error::Result;
use crate::http::security::access::AccessRules;

/// The application's own routes, and its rules for clients.
pub(crate) struct HttpOptions {
    pub(crate) own_routes: OwnRoutes,
    pub(crate) access: AccessRules,
}

impl HttpOptions {
    pub(crate) const NONE: Self = Self { own_routes: OwnRoutes::NONE, access: AccessRules::NONE };

    pub(crate) fn has_own_routes(&self) -> bool {
        !self.own_routes.is_empty()
    }

    /// Rejects an invalid origin, and a route that takes one of tumen's paths.
    pub(crate) async fn check(&self) -> Result<()> {
        self.access.check()?;
        self.own_routes.check().await
    }
}

impl fmt::Debug for HttpOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpOptions").finish_non_exhaustive()
    }
}
