//! TLS for the HTTP clients of nodes and commands.

use rustls::pki_types::CertificateDer;
use tumen_actors::transport::tls;
use ureq::tls::{Certificate, ClientCert, TlsConfig};

/// Returns a TLS configuration that trusts only these certificate authorities.
pub fn trusting(authorities: &[CertificateDer<'_>]) -> TlsConfig {
    identified(authorities, None)
}

/// Like [`trusting`], for a client that may have a certificate of its own.
pub(crate) fn identified(authorities: &[CertificateDer<'_>], identity: Option<ClientCert>) -> TlsConfig {
    let roots = authorities.iter().map(|authority| Certificate::from_der(authority).to_owned());
    TlsConfig::builder()
        .root_certs(roots.into())
        .client_cert(identity)
        .unversioned_rustls_crypto_provider(tls::provider())
        .build()
}
