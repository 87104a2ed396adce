//! TLS for the HTTP clients of nodes and commands.

use rustls::pki_types::CertificateDer;
use tumen_actors::transport::tls;
use ureq::tls::{Certificate, TlsConfig};

/// Returns a TLS configuration that trusts only these certificate authorities.
pub fn trusting(authorities: &[CertificateDer<'_>]) -> TlsConfig {
    let roots = authorities.iter().map(|authority| Certificate::from_der(authority).to_owned());
    TlsConfig::builder().root_certs(roots.into()).unversioned_rustls_crypto_provider(tls::provider()).build()
}
