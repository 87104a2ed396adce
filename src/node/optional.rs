//! The components that belong to a Cargo feature. Without the feature, a stand-in takes the place of each, so the code
//! that uses the component needs no `cfg`.

#[cfg(not(feature = "entities"))]
pub(crate) use self::without_entities::EntityParts;
#[cfg(not(feature = "http"))]
pub(crate) use self::without_http::{BackupParts, HttpDiscovery};
#[cfg(feature = "http")]
pub(crate) use super::backup::parts::BackupParts;
#[cfg(feature = "entities")]
pub(crate) use super::entities::parts::EntityParts;
#[cfg(feature = "http")]
pub(crate) use super::membership::http_discovery::HttpDiscovery;

#[cfg(not(feature = "entities"))]
mod without_entities {
    use std::future::{Ready, ready};
    use std::sync::Arc;

    use tokio_util::sync::CancellationToken;

    use crate::entity_kinds::OwnKinds;
    use crate::error::{Error, Result};
    use crate::node::membership::cluster_client::ClusterClient;
    use crate::node::workers::message_names::MessageSender;
    use crate::node::workers::partition_client::PartitionClient;
    use crate::stored_state::rewriting::Unknown;

    pub(crate) struct EntityParts;

    impl EntityParts {
        pub(crate) const fn new(
            _: &OwnKinds,
            _: &ClusterClient,
            _: &PartitionClient,
            _: &Arc<MessageSender>,
            _: &CancellationToken,
        ) -> Self {
            Self
        }

        pub(crate) fn delete_undeclared(&self, kind: &str) -> Ready<Result<()>> {
            ready(Err(Error::invalid(format!(
                "the entities of {kind} were not deleted, because this program was built without tumen's Cargo feature \
                 `entities`; use a node that has the feature"
            ))))
        }

        pub(crate) fn rewrite(&self, kind: &str, _: Unknown) -> Ready<Result<u64>> {
            ready(Err(Error::invalid(format!(
                "the entities of {kind} were not rewritten, because this program was built without tumen's Cargo feature \
                 `entities`; use a node that has the feature"
            ))))
        }
    }
}

#[cfg(not(feature = "http"))]
mod without_http {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use tumen_actors::node::SeedDiscovery;
    use tumen_core::Kind;
    use tumen_core::cluster::transport::reachability::UnreachableAddress;

    use crate::config::Config;
    use crate::entity_kinds::OwnKinds;
    use crate::node::security::secrets::Secrets;
    use crate::node::workers::partition_client::PartitionClient;

    pub(crate) struct BackupParts;

    impl BackupParts {
        pub(crate) fn new(_: &PartitionClient, _: BTreeMap<Kind, bool>, _: &OwnKinds) -> Self {
            Self
        }
    }

    /// The rules of the configuration reject seeds with an HTTP address, so there is never a search.
    #[derive(Clone)]
    pub(crate) enum HttpDiscovery {}

    impl HttpDiscovery {
        pub(crate) const fn new(_: &Config, _own: Option<&str>, _: &Secrets) -> Option<Self> {
            None
        }

        pub(crate) fn into_function(self) -> SeedDiscovery {
            match self {}
        }

        pub(crate) fn unreached(&self, _next_try: Duration) -> Vec<UnreachableAddress> {
            match *self {}
        }
    }
}
