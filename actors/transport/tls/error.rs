//! Why a file or a certificate cannot be used.

use std::io;
use std::path::PathBuf;

use tumen_core::ids::NodeName;

use super::{FILE_LEN_MAX, node_uri};

/// Why the PEM file at this path was not read.
#[derive(Debug, thiserror::Error)]
pub enum PemError {
    /// The system refused it.
    #[error("{} cannot be read: {}", .0.display(), .1)]
    Unreadable(PathBuf, io::Error),
    /// It is too long to be such a file.
    #[error("{} has more than {FILE_LEN_MAX} bytes", .0.display())]
    TooLong(PathBuf),
    /// It should have certificates.
    #[error("{} contains no certificates in PEM format, or a damaged one", .0.display())]
    NoCertificates(PathBuf),
    /// It should have a key.
    #[error("{} contains no unencrypted private key in PEM format", .0.display())]
    NoKey(PathBuf),
}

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
