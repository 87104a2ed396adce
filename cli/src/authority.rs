//! A certificate authority in a directory: `ca.crt` and `ca.key`, and `NAME.crt` and `NAME.key` for each node.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use data_encoding::HEXLOWER;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose, SanType};
use sha2::{Digest, Sha256};
use tumen::__cli::text::{self, TextError};
use tumen_actors::transport::tls::{Credentials, CredentialsError, Expiry, TlsFiles, node_uri};
use tumen_actors::{durable, private_files};
use tumen_core::NodeName;

/// A certificate is valid this long before it was issued, because clocks differ.
const BACKDATED: Duration = Duration::from_secs(3600);

/// Reason why no certificate was written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AuthorityError {
    #[error("{} exists; nothing was changed; {advice}", path.display())]
    Exists { path: PathBuf, advice: &'static str },
    #[error("{} {reason}; nothing was changed; run `tumen certs init` first, or set --dir", path.display())]
    NoAuthority { path: PathBuf, reason: TextError },
    #[error("{0}; nothing was changed; ca.crt and ca.key must come from one `tumen certs init`")]
    Mismatch(CredentialsError),
    #[error("{}; nothing was changed; create a new one with `tumen certs init --dir next`", .0.describe())]
    Expired(Expiry),
    #[error("cannot create the certificate: {0}; nothing was changed")]
    Invalid(#[from] rcgen::Error),
    #[error("cannot write {}: {reason}", path.display())]
    Write { path: PathBuf, reason: std::io::Error },
}

/// Creates an authority that is valid for `days`.
pub(crate) fn init(dir: &Path, days: u32) -> Result<TlsFiles, AuthorityError> {
    let files = files_of(dir, "ca", "");
    check_absent(&files, "choose another --dir for a new authority")?;
    let key = KeyPair::generate()?;
    let certificate = valid_for(days, authority_params(&key)).self_signed(&key)?;
    private_files::create_dir_all(dir).map_err(write_error(dir))?;
    write(&files.key, &key.serialize_pem())?;
    write(&files.cert, &certificate.pem())?;
    Ok(files)
}

/// Issues a certificate for this node, in files that are named after it. `hosts` are for HTTPS clients.
pub(crate) fn issue(
    dir: &Path,
    node: &NodeName,
    hosts: &[String],
    days: u32,
    replaces: bool,
) -> Result<(TlsFiles, Expiry), AuthorityError> {
    let name = node.as_str();
    let path = dir.join("ca.key");
    let authority_key =
        text::read_file(&path).map_err(|reason| AuthorityError::NoAuthority { path, reason })?;
    let authority_key = KeyPair::from_pem(&authority_key)?;

    let files = files_of(dir, name, "");
    let staged = files_of(dir, name, ".new");
    if name.eq_ignore_ascii_case("ca") {
        return Err(AuthorityError::Exists { path: files.ca, advice: "give the node another name" });
    }
    if !replaces {
        check_absent(&files, "add --force to renew it")?;
    }

    let local = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
    let mut params = valid_for(days, CertificateParams::new([hosts, &local].concat())?);
    params.subject_alt_names.push(SanType::URI(node_uri(node).try_into()?));
    params.distinguished_name.push(DnType::CommonName, &name[..name.len().min(64)]);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ServerAuth, ClientAuth];
    params.is_ca = IsCa::ExplicitNoCa;
    params.use_authority_key_identifier_extension = true;

    let key = KeyPair::generate()?;
    let certificate =
        params.signed_by(&key, &Issuer::new(authority_params(&authority_key), authority_key))?;
    write(&staged.key, &key.serialize_pem())?;
    write(&staged.cert, &certificate.pem())?;

    let checked = match Credentials::read(&staged, node).map(|read| read.expiry) {
        Ok(expiry) if expiry.left().is_none() => Err(AuthorityError::Expired(expiry)),
        read => read.map_err(AuthorityError::Mismatch),
    };
    for (from, to) in [(&staged.key, &files.key), (&staged.cert, &files.cert)] {
        if checked.is_ok() { durable::rename(from, to) } else { fs::remove_file(from) }
            .map_err(write_error(to))?;
    }
    checked.map(|expiry| (files, expiry))
}

/// The authority's name follows from its key, so issuing needs no parser for `ca.crt`. It must never change.
fn authority_params(key: &KeyPair) -> CertificateParams {
    let mut params = CertificateParams::default();
    let fingerprint = HEXLOWER.encode(&Sha256::digest(key.public_key_raw()));
    params.distinguished_name.push(DnType::CommonName, format!("tumen authority {}", &fingerprint[..12]));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn valid_for(days: u32, mut params: CertificateParams) -> CertificateParams {
    let now = rcgen::date_time_ymd(1970, 1, 1) + SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    params.not_before = now - BACKDATED;
    params.not_after = now + Duration::from_secs(86_400) * days;
    params
}

fn files_of(dir: &Path, name: &str, suffix: &str) -> TlsFiles {
    let [cert, key] = ["crt", "key"].map(|extension| dir.join(format!("{name}.{extension}{suffix}")));
    TlsFiles { ca: dir.join("ca.crt"), cert, key }
}

fn check_absent(files: &TlsFiles, advice: &'static str) -> Result<(), AuthorityError> {
    let existing = [&files.cert, &files.key].into_iter().find(|path| path.exists());
    existing.map_or(Ok(()), |path| Err(AuthorityError::Exists { path: path.clone(), advice }))
}

fn write(path: &Path, pem: &str) -> Result<(), AuthorityError> {
    private_files::write(path, pem.as_bytes()).map_err(write_error(path))
}

fn write_error(path: &Path) -> impl Fn(std::io::Error) -> AuthorityError {
    |reason| AuthorityError::Write { path: path.to_owned(), reason }
}
