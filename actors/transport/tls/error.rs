//! Why a PEM file or a node's certificate is rejected.

use std::io;
use std::path::{Path, PathBuf};

use rustls::server::VerifierBuilderError;
use tumen_core::ids::NodeName;

use super::{FILE_LEN_MAX, describe_certificate, node_uri};

/// The faults of a node's PEM files, at most one for each file.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.iter().map(PemError::to_string).collect::<Vec<_>>().join("; "))]
pub struct CredentialsError(pub Vec<PemError>);

/// Why a PEM file cannot be used. It contains no part of a key.
#[derive(Debug, thiserror::Error)]
#[error("{} {fault}", path.display())]
pub struct PemError {
    path: PathBuf,
    fault: Fault,
}

/// The cause of a [`PemError`]. The text continues a sentence about the file.
#[derive(Debug, thiserror::Error)]
pub(super) enum Fault {
    #[error("cannot be read: {0}")]
    Unreadable(io::Error),
    #[error("has more than {FILE_LEN_MAX} bytes")]
    TooLong,
    #[error("contains no certificates in PEM format, or a damaged one")]
    NoCertificates,
    #[error("contains no unencrypted private key in PEM format")]
    NoKey,
    #[error("contains an invalid certificate: {0}")]
    InvalidAuthority(rustls::Error),
    #[error("cannot be used: {0}")]
    UnusableAuthorities(VerifierBuilderError),
    #[error("{}", describe_certificate(.0))]
    Untrusted(rustls::Error),
    #[error(transparent)]
    Name(NameError),
    #[error("is not the key of {} ({reason})", cert.display())]
    WrongKey { cert: PathBuf, reason: rustls::Error },
}

impl Fault {
    pub(super) fn in_file(self, path: &Path) -> PemError {
        PemError { path: path.to_owned(), fault: self }
    }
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
