//! The TLS parameters of a connection string. They mean what they mean to libpq, except that the default mode verifies a server
//! beyond loopback.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, InconsistentKeys, RootCertStore};
use tumen_actors::transport::tls::{provider, read_certificates, read_key};

use super::parameters::Parameters;
use super::verifier::{Verifier, public_key};
use crate::arbiter::error::{OpenError, UrlError};

const MODES: &[&str] = &["disable", "allow", "prefer", "require", "verify-ca", "verify-full"];

/// `sslmode`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    Disable,
    Allow,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

/// `sslrootcert`
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Authorities {
    /// Any certificate is accepted.
    None,
    Named(PathBuf),
    /// `~/.postgresql/root.crt`
    Default(PathBuf),
    System,
}

#[derive(Clone)]
pub(super) struct Settings {
    pub(super) mode: Mode,
    /// True if no parameter or variable has set the mode.
    is_default_mode: bool,
    pub(super) authorities: Authorities,
    /// `~/.postgresql/root.crl`, which libpq checks if it exists.
    revocations: Option<PathBuf>,
    /// The files of the client's certificate and key.
    identity: Option<(PathBuf, PathBuf)>,
    sends_name: bool,
    allows_tls12: bool,
    allows_tls13: bool,
}

impl Settings {
    pub(super) fn take(parameters: &mut Parameters, home: Option<&Path>) -> Result<Self, UrlError> {
        let defaults = home.map(|home| home.join(".postgresql"));
        let authorities = match parameters.take("sslrootcert") {
            Some(name) if name == "system" => Authorities::System,
            Some(path) => Authorities::Named(path.into()),
            None => match defaults.as_ref().map(|folder| folder.join("root.crt")) {
                Some(path) if path.exists() => Authorities::Default(path),
                _ => Authorities::None,
            },
        };
        let chosen = parameters.choose("sslmode", MODES)?;
        let mode = read_mode(chosen, &authorities)?;

        let oldest =
            parameters.choose("ssl_min_protocol_version", &["TLSv1", "TLSv1.1", "TLSv1.2", "TLSv1.3"])?;
        let newest = parameters.choose("ssl_max_protocol_version", &["TLSv1.2", "TLSv1.3"])?;
        let allows_tls12 = oldest != Some("TLSv1.3");
        let allows_tls13 = newest != Some("TLSv1.2");
        if !allows_tls12 && !allows_tls13 {
            let advice = "it must not be below ssl_min_protocol_version";
            return Err(UrlError::Invalid { name: "ssl_max_protocol_version", advice });
        }

        let mut settings = Self {
            mode,
            is_default_mode: chosen.is_none(),
            authorities,
            revocations: defaults.map(|folder| folder.join("root.crl")),
            identity: take_identity(parameters)?,
            sends_name: parameters.choose("sslsni", &["0", "1"])? != Some("0"),
            allows_tls12,
            allows_tls13,
        };
        // rustls never compresses.
        parameters.choose("sslcompression", &["0", "1"])?;
        // Without TLS the files need not exist.
        if mode == Mode::Disable {
            settings.authorities = Authorities::None;
            settings.identity = None;
        }
        Ok(settings)
    }

    /// Applies the default for a server on another machine. Whoever answers in its place could let two clusters run.
    pub(super) fn verify_by_default(&mut self) {
        if !self.is_default_mode {
            return;
        }
        self.mode = Mode::VerifyFull;
        if self.authorities == Authorities::None {
            self.authorities = Authorities::System;
        }
    }

    /// Adds to the error of a login that the default mode may be its cause.
    pub(super) fn explain(&self, error: String) -> String {
        if self.is_default_mode && self.mode == Mode::VerifyFull {
            return format!(
                "{error} (beyond loopback, the default is sslmode=verify-full; set sslrootcert, or another sslmode)"
            );
        }
        error
    }

    pub(super) fn read(&self) -> Result<ClientConfig, OpenError> {
        let provider = provider();
        let verifier = Verifier {
            roots: self.read_roots()?,
            checks_name: self.mode == Mode::VerifyFull,
            algorithms: provider.signature_verification_algorithms,
        };
        let mut versions = Vec::new();
        versions.extend(self.allows_tls13.then_some(&TLS13));
        versions.extend(self.allows_tls12.then_some(&TLS12));
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&versions)
            .map_err(OpenError::Tls)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));

        let mut config = match &self.identity {
            Some((certificate, key)) => {
                let identity = read_identity(certificate, key, &provider)?;
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
            }
            None => builder.with_no_client_auth(),
        };
        config.enable_sni = self.sends_name;
        // `sslnegotiation=direct` needs it.
        config.alpn_protocols = vec![b"postgresql".to_vec()];
        Ok(config)
    }

    fn read_roots(&self) -> Result<Option<RootCertStore>, OpenError> {
        let certificates = match &self.authorities {
            Authorities::None => return Ok(None),
            Authorities::System => rustls_native_certs::load_native_certs().certs,
            Authorities::Named(path) | Authorities::Default(path) => match &self.revocations {
                Some(list) if list.exists() => return Err(OpenError::RevocationList(list.clone())),
                _ => read_certificates(path)?,
            },
        };
        // A file without certificates has already been rejected.
        if certificates.is_empty() {
            return Err(OpenError::NoSystemAuthorities);
        }

        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates);
        Ok(Some(roots))
    }
}

fn read_mode(chosen: Option<&str>, authorities: &Authorities) -> Result<Mode, UrlError> {
    let mode = match chosen {
        None if *authorities != Authorities::System => Mode::Prefer,
        Some("disable") => Mode::Disable,
        Some("allow") => Mode::Allow,
        Some("prefer") => Mode::Prefer,
        Some("require") => Mode::Require,
        Some("verify-ca") => Mode::VerifyCa,
        _ => Mode::VerifyFull,
    };

    match authorities {
        // Anybody can get a certificate from a public authority, so only the name proves something.
        Authorities::System if mode != Mode::VerifyFull => {
            Err(UrlError::Invalid { name: "sslmode", advice: "sslrootcert=system needs verify-full" })
        }
        Authorities::None if matches!(mode, Mode::VerifyCa | Mode::VerifyFull) => Err(UrlError::NoAuthority),
        _ => Ok(mode),
    }
}

fn take_identity(parameters: &mut Parameters) -> Result<Option<(PathBuf, PathBuf)>, UrlError> {
    let certificate = parameters.take("sslcert");
    let key = parameters.take("sslkey");
    if parameters.choose("sslcertmode", &["disable", "allow"])? == Some("disable") {
        return Ok(None);
    }

    match (certificate, key) {
        (Some(certificate), Some(key)) => Ok(Some((certificate.into(), key.into()))),
        (None, None) => Ok(None),
        _ => Err(UrlError::UnpairedCertificate),
    }
}

/// rustls would compare the certificate with the key too, but rejects a certificate of version 1.
fn read_identity(
    certificate: &Path,
    key: &Path,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, OpenError> {
    let wrong_key =
        |reason| OpenError::WrongKey { key: key.to_owned(), certificate: certificate.to_owned(), reason };
    let chain = read_certificates(certificate)?;
    let signer = provider.key_provider.load_private_key(read_key(key)?).map_err(wrong_key)?;

    let own = public_key(&chain[0]).map_err(wrong_key)?;
    if signer.public_key().is_some_and(|public| public != own) {
        return Err(wrong_key(InconsistentKeys::KeyMismatch.into()));
    }
    Ok(CertifiedKey::new(chain, signer))
}
