//! Why the certificate of a node is refused.

use tumen_core::ids::NodeName;

use super::node_uri;

/// Why a certificate doesn't name a node. The text continues a sentence about the certificate.
#[derive(Debug, thiserror::Error)]
pub(in crate::transport) enum NameError {
    #[error("is missing")]
    Missing,
    #[error("is invalid ({0})")]
    Invalid(webpki::Error),
    #[error("is not for the node {node}: it has the URIs {uris:?} and needs {}; run `tumen certs issue {node}`", node_uri(.node))]
    OtherNode { node: NodeName, uris: Vec<String> },
}
