//! Mutual TLS between nodes, and the certificate of the HTTP interface.
//!
//! ```text
//!  TCP ─▶ TLS 1.3: an authority signed both certificates ─▶ handshake: cookie and name ─▶ is the name in the certificate?
//! ```
//!
//! A certificate names its node by the URI `urn:tumen:node:NAME`. Host names play no part between nodes, because a node's
//! address may change and a seed's name is unknown before the handshake.

pub mod anonymous;
mod error;
mod expiry;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use arc_swap::ArcSwap;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme,
};
use tumen_core::ids::NodeName;

use self::error::Fault;
pub(super) use self::error::NameError;
pub use self::error::{CredentialsError, PemError};
pub use self::expiry::Expiry;
pub use self::expiry::format_minute;

/// First byte that a TLS client sends. Neither tumen's handshake nor an HTTP request begins with it.
pub const TLS_HANDSHAKE: u8 = 0x16;
/// The fatal alert `certificate_required`, which is sent to a caller without TLS.
pub(super) const TLS_REQUIRED: [u8; 7] = [0x15, 3, 3, 0, 2, 2, 116];
/// Maximum length of a PEM file, in bytes.
const FILE_LEN_MAX: u64 = 1 << 20;

/// Whether a node that has a certificate requires one from its peers. To introduce certificates in a running cluster, do
/// one rolling restart with each mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsMode {
    /// The node also connects to peers without a certificate.
    Prefer,
    /// Each peer needs a certificate.
    Require,
}

/// The PEM files of one node.
#[derive(Clone, Debug)]
pub struct TlsFiles {
    /// Certificates of the trusted authorities.
    pub ca: PathBuf,
    /// The node's certificate, followed by any intermediate ones.
    pub cert: PathBuf,
    /// The node's private key.
    pub key: PathBuf,
}

impl TlsFiles {
    /// Returns a hash of the present contents, behind any symbolic links. `None` if one of the files is a pipe or a device,
    /// which cannot be read twice.
    pub fn fingerprint(&self) -> Option<u64> {
        let mut hasher = DefaultHasher::new();
        for path in [&self.ca, &self.cert, &self.key] {
            if path.metadata().is_ok_and(|found| !found.is_file() && !found.is_dir()) {
                return None;
            }
            read_file(path).map_err(|err| err.to_string()).hash(&mut hasher);
        }
        Some(hasher.finish())
    }
}

/// The checked contents of [`TlsFiles`].
pub struct Credentials {
    /// The trusted authorities.
    pub authorities: Vec<CertificateDer<'static>>,
    /// The configuration of the HTTP port, which requires no client certificate.
    pub http: Arc<ServerConfig>,
    /// The earliest expiry among the certificate, its intermediates and its authority.
    pub expiry: Expiry,
    chain: Vec<CertificateDer<'static>>,
    pub(super) dialler: Arc<ClientConfig>,
    pub(super) acceptor: Arc<ServerConfig>,
}

impl Credentials {
    /// Reads the files, and checks the certificate as other nodes will.
    ///
    /// # Errors
    /// A file is unreadable or invalid, or other nodes would reject the certificate.
    pub fn read(files: &TlsFiles, node: &NodeName) -> Result<Self, CredentialsError> {
        Self::read_for(files, Some(node))
    }

    /// As [`Self::read`]. Without a node, the certificate may have any name.
    pub fn read_for(files: &TlsFiles, node: Option<&NodeName>) -> Result<Self, CredentialsError> {
        match (read_certificates(&files.ca), read_certificates(&files.cert), read_key(&files.key)) {
            (Ok(authorities), Ok(chain), Ok(key)) => {
                Self::check(files, node, authorities, chain, key).map_err(|err| CredentialsError(vec![err]))
            }
            (ca, cert, key) => {
                Err(CredentialsError([ca.err(), cert.err(), key.err()].into_iter().flatten().collect()))
            }
        }
    }

    fn check(
        files: &TlsFiles,
        node: Option<&NodeName>,
        authorities: Vec<CertificateDer<'static>>,
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
    ) -> Result<Self, PemError> {
        let TlsFiles { ca, cert, key: key_file } = files;

        let mut roots = RootCertStore::empty();
        for authority in &authorities {
            roots.add(authority.clone()).map_err(|reason| Fault::InvalidAuthority(reason).in_file(ca))?;
        }
        let roots = Arc::new(roots);

        let provider = provider();
        let diallers = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
        let diallers = diallers.build().map_err(|reason| Fault::UnusableAuthorities(reason).in_file(ca))?;
        let acceptors = AcceptorVerifier { roots, algorithms: provider.signature_verification_algorithms };

        let leaf = &chain[0];
        let intermediates = &chain[1..];
        let now = UnixTime::now();
        (acceptors.verify(leaf, intermediates, now))
            .and_then(|()| diallers.verify_client_cert(leaf, intermediates, now))
            .map_err(|reason| Fault::Untrusted(reason).in_file(cert))?;
        if let Some(node) = node {
            check_name(leaf, node).map_err(|reason| Fault::Name(reason).in_file(cert))?;
        }
        let expiry = Expiry::of(files, &chain, &authorities, now);

        let configure = || {
            let server = || ServerConfig::builder_with_provider(Arc::clone(&provider));
            let http = server().with_safe_default_protocol_versions()?.with_no_client_auth();
            let http = Arc::new(http.with_single_cert(chain.clone(), key.clone_key())?);

            let acceptor = server().with_protocol_versions(&[&TLS13])?.with_client_cert_verifier(diallers);
            let mut acceptor = acceptor.with_single_cert(chain.clone(), key.clone_key())?;

            let dialler = ClientConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13])?;
            let dialler = dialler.dangerous().with_custom_certificate_verifier(Arc::new(acceptors));
            let mut dialler = dialler.with_client_auth_cert(chain.clone(), key)?;

            // A resumed connection would skip the check of the certificates.
            acceptor.send_tls13_tickets = 0;
            dialler.resumption = Resumption::disabled();
            let dialler = Arc::new(dialler);
            let acceptor = Arc::new(acceptor);
            Ok(Self { authorities, http, expiry, chain, dialler, acceptor })
        };

        configure().map_err(|reason| Fault::WrongKey { cert: cert.clone(), reason }.in_file(key_file))
    }
}

/// A node's present credentials. Clones share them.
#[derive(Clone)]
pub struct Tls {
    /// Whether peers need a certificate.
    pub mode: TlsMode,
    credentials: Arc<ArcSwap<Credentials>>,
}

impl Tls {
    /// Starts with these credentials.
    pub fn new(mode: TlsMode, credentials: Credentials) -> Self {
        Self { mode, credentials: Arc::new(ArcSwap::from_pointee(credentials)) }
    }

    /// The credentials for a new connection.
    pub fn credentials(&self) -> Arc<Credentials> {
        self.credentials.load_full()
    }

    /// Replaces the credentials for new connections. Returns true if any certificate differs.
    pub fn replace(&self, credentials: Credentials) -> bool {
        let new = Arc::new(credentials);
        let old = self.credentials.swap(Arc::clone(&new));
        old.chain != new.chain || old.authorities != new.authorities
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Tls({:?})", self.mode)
    }
}

/// The cryptography. It is always passed explicitly, because the process's default belongs to the application.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(crypto::aws_lc_rs::default_provider())
}

/// The subject alternative name that binds a certificate to a node.
pub fn node_uri(node: &NodeName) -> String {
    format!("urn:tumen:node:{node}")
}

/// Reads all certificates of a PEM file.
///
/// # Errors
/// The file is unreadable or damaged, or has no certificate.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read_file(path)?).collect();
    let all = all.ok().filter(|all| !all.is_empty());
    all.ok_or_else(|| Fault::NoCertificates.in_file(path))
}

/// Reads the private key of a PEM file.
///
/// # Errors
/// The file is unreadable, or has no unencrypted key.
pub fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, PemError> {
    // The parser's error may quote a line of the key.
    PrivateKeyDer::from_pem_slice(&read_file(path)?).map_err(|_| Fault::NoKey.in_file(path))
}

fn read_file(path: &Path) -> Result<Vec<u8>, PemError> {
    use io::Read;
    let mut bytes = Vec::new();
    match std::fs::File::open(path).and_then(|file| file.take(FILE_LEN_MAX + 1).read_to_end(&mut bytes)) {
        Ok(len) if len as u64 > FILE_LEN_MAX => Err(Fault::TooLong.in_file(path)),
        Ok(_) => Ok(bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes).to_vec()),
        Err(err) => Err(Fault::Unreadable(err).in_file(path)),
    }
}

/// Checks that a certificate names this node.
pub(super) fn check_name(certificate: &CertificateDer<'_>, node: &NodeName) -> Result<(), NameError> {
    let parsed = webpki::EndEntityCert::try_from(certificate).map_err(NameError::Invalid)?;
    let wanted = node_uri(node);
    let names = parsed.valid_uri_names().collect::<Vec<_>>();
    if names.contains(&&*wanted) {
        return Ok(());
    }
    Err(NameError::OtherNode { node: node.clone(), uris: names.into_iter().map(str::to_owned).collect() })
}

/// A reason of this crate to end a connection. It travels in an [`io::Error`], as those of the library do.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct TlsRejection(String);

pub(super) fn rejection(reason: impl Into<String>) -> io::Error {
    io::Error::other(TlsRejection(reason.into()))
}

/// Describes the failure of a connection, if TLS caused it.
pub(super) fn describe_failure(error: &io::Error) -> Option<String> {
    if let Some(TlsRejection(reason)) = error.get_ref()?.downcast_ref() {
        return Some(reason.clone());
    }
    Some(match error.get_ref()?.downcast_ref::<rustls::Error>()? {
        rustls::Error::NoCertificatesPresented => "it presented no certificate".to_owned(),
        reason @ rustls::Error::InvalidCertificate(_) => {
            format!("its certificate {}", describe_certificate(reason))
        }
        rustls::Error::AlertReceived(alert) => {
            format!(
                "it refuses this node's certificate ({alert:?}), check --tls-ca-file there and the expiry here"
            )
        }
        reason => format!("TLS failed, {reason}"),
    })
}

/// Continues a sentence about a certificate.
fn describe_certificate(error: &rustls::Error) -> String {
    use CertificateError::{BadSignature, ExpiredContext, NotValidYetContext, UnknownIssuer};
    use rustls::Error::InvalidCertificate;
    match error {
        InvalidCertificate(UnknownIssuer | BadSignature) => {
            "is not signed by an authority in --tls-ca-file".into()
        }
        InvalidCertificate(ExpiredContext { .. }) => "has expired, issue a new one".into(),
        InvalidCertificate(NotValidYetContext { .. }) => "is not valid yet, check the clocks".into(),
        other => format!("cannot be used, {other}"),
    }
}

/// Checks everything of an acceptor's certificate except its name, which the handshake checks.
#[derive(Debug)]
struct AcceptorVerifier {
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl AcceptorVerifier {
    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let leaf = ParsedCertificate::try_from(leaf)?;
        verify_server_cert_signed_by_trust_anchor(&leaf, &self.roots, intermediates, now, self.algorithms.all)
    }
}

impl ServerCertVerifier for AcceptorVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.verify(leaf, intermediates, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls12_signature(message, leaf, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls13_signature(message, leaf, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
