//! Verifies a server as libpq does.
//!
//! webpki, the verifier of rustls, judges each chain that it can. It stops at the first trusted certificate, while OpenSSL continues
//! to the root. So this file puts the chain in order, and gives webpki only its top as the anchor.
//!
//! Our own checks cover what webpki skips, which is the anchor and key usage, and the chains of [`is_beyond_webpki`].

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use super::certificate::Certificate;

/// Limits the signatures that a server can make the node check.
const INTERMEDIATES_MAX: usize = 16;

/// Checks as much of the server's certificate as the URL requires.
#[derive(Debug)]
pub(super) struct Verifier {
    /// `None` accepts any certificate.
    pub(super) roots: Option<Vec<CertificateDer<'static>>>,
    pub(super) checks_name: bool,
    /// As the URL has it. The name that rustls passes has lost a final dot.
    pub(super) host: String,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

/// A certificate that may be part of the chain.
struct Candidate<'a> {
    certificate: Certificate<'a>,
    is_trusted: bool,
}

impl Verifier {
    /// Returns the certificates from the server's to the highest trusted one.
    fn find_chain<'a>(
        &self,
        server: Certificate<'a>,
        sent: &'a [CertificateDer<'_>],
        trusted: &'a [CertificateDer<'_>],
        now: UnixTime,
    ) -> Option<Vec<Certificate<'a>>> {
        if server.is_self_issued() && trusted.iter().any(|der| **der == *server.der) {
            return Some(vec![server]);
        }

        let mut unused = Vec::new();
        for (list, is_trusted) in [(trusted, true), (&sent[..sent.len().min(INTERMEDIATES_MAX)], false)] {
            let parsed = list.iter().filter_map(|der| Certificate::parse(der));
            unused.extend(parsed.map(|certificate| Candidate { certificate, is_trusted }));
        }
        let chain = self.climb(Candidate { certificate: server, is_trusted: false }, &mut unused, now)?;

        // A missing root is forgiven. One whose signature doesn't verify is not, because its constraints would be skipped.
        let top = chain.last()?;
        let has_root = unused.iter().any(|it| it.is_trusted && it.certificate.subject == top.issuer);
        (top.is_self_issued() || !has_root).then_some(chain)
    }

    /// Searches depth first, and uses each candidate once.
    fn climb<'a>(
        &self,
        Candidate { certificate, is_trusted }: Candidate<'a>,
        unused: &mut Vec<Candidate<'a>>,
        now: UnixTime,
    ) -> Option<Vec<Certificate<'a>>> {
        let algorithms = self.algorithms.all;
        let mut issuers: Vec<_> =
            unused.extract_if(.., |it| it.certificate.has_issued(&certificate, algorithms)).collect();
        // An authority has several certificates once it is renewed, or signed by another one.
        issuers.sort_by_key(|Candidate { certificate: it, is_trusted }| {
            (it.check_terms(now).is_err(), !is_trusted, !(*is_trusted && it.has_issued(it, algorithms)))
        });

        // A valid issuer may still lead to a root that has expired.
        let ways = issuers.into_iter().filter_map(|issuer| self.climb(issuer, unused, now));
        let above = ways.min_by_key(|way| way.iter().any(|it| it.check_terms(now).is_err()));
        let mut chain = above.or_else(|| is_trusted.then(Vec::new))?;
        chain.insert(0, certificate);
        Some(chain)
    }

    fn ask_webpki(
        &self,
        issued: &[Certificate<'_>],
        anchor: &Certificate<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let mut store = RootCertStore::empty();
        store.add(anchor.der.into())?;
        let issued: Vec<_> = issued.iter().map(|it| CertificateDer::from(it.der)).collect();
        let server = ParsedCertificate::try_from(&issued[0])?;
        verify_server_cert_signed_by_trust_anchor(&server, &store, &issued[1..], now, self.algorithms.all)
    }
}

/// Returns whether webpki rejects these certificates below an anchor for a form that libpq accepts: version 1, critical
/// policies, an authority's certificate on the server, a path length above 255, or a path length that is met only
/// because a new key doesn't count.
fn is_beyond_webpki(issued: &[Certificate<'_>]) -> bool {
    let is_unreadable = issued.iter().any(|it| ParsedCertificate::try_from(&it.der.into()).is_err());
    let has_odd_length = (0..).zip(&issued[1..]).any(|(below, it)| {
        it.authorities_below_max().is_some_and(|max| max != u64::MAX && !(below..=255).contains(&max))
    });
    is_unreadable || issued[0].authorities_below_max().is_some() || has_odd_length
}

/// Checks that each certificate is meant for its place in the chain.
fn check_roles(chain: &[Certificate<'_>]) -> Result<(), CertificateError> {
    chain[0].check_server()?;
    let mut below = 0;
    for (at, issuer) in chain.iter().enumerate().skip(1) {
        issuer.check_authority(at + 1 == chain.len() && issuer.is_self_issued(), below)?;
        // An authority's new key is no further authority (RFC 5280, 4.2.1.9).
        below += u64::from(!issuer.is_self_issued());
    }
    Ok(())
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(roots) = &self.roots else { return Ok(ServerCertVerified::assertion()) };
        let chain = self.find_chain(parse(certificate)?, intermediates, roots, now).unwrap_or_default();
        let (anchor, issued) = chain.split_last().ok_or(CertificateError::UnknownIssuer)?;
        anchor.check_terms(now)?;
        check_roles(&chain)?;

        // Only webpki applies constraints on names, and it applies none to the common name.
        let needs_webpki = !anchor.is_self_issued() || chain[1..].iter().any(Certificate::constrains_names);
        if issued.is_empty() || (is_beyond_webpki(issued) && !needs_webpki) {
            issued.iter().try_for_each(|it| it.check_terms(now))?;
        } else {
            self.ask_webpki(issued, anchor, now)?;
        }

        if self.checks_name {
            match ParsedCertificate::try_from(certificate).and_then(|it| verify_server_name(&it, name)) {
                Err(_) if !needs_webpki => chain[0].check_name(name, self.host.ends_with('.'))?,
                verdict => verdict?,
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let server = parse(certificate)?;
        // In this version a scheme does not name the curve, so it has several algorithms.
        let schemes = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signature.scheme);
        let mut algorithms = schemes.flat_map(|(_, algorithms)| algorithms.iter());
        if algorithms.any(|algorithm| server.has_signed(message, signature.signature(), *algorithm)) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        Err(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = parse(certificate)?.key_info.into();
        verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn parse(der: &[u8]) -> Result<Certificate<'_>, CertificateError> {
    Certificate::parse(der).ok_or(CertificateError::BadEncoding)
}
