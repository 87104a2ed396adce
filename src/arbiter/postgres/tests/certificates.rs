//! Which certificates pass. The tests encode them, because rcgen makes none of version 1.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, UnixTime};
use rustls::sign::SigningKey;
use rustls::{CertificateError, Error, RootCertStore, SignatureScheme};
use tumen_actors::transport::tls::provider;
use x509_cert::der::asn1::{AnyRef, Ia5String, OctetString};
use x509_cert::der::oid::{AssociatedOid, ObjectIdentifier};
use x509_cert::der::{Decode, Encode, Tag};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, SubjectAltName};
use x509_cert::name::Name;

use crate::arbiter::postgres::verifier::{Verifier, public_key, remedy};

const ED25519: &[u8] = b"\x30\x05\x06\x03\x2b\x65\x70";
const PKCS8_BEFORE_SEED: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// The content of a certificate. Without extensions it has version 1.
#[derive(Clone)]
pub(super) struct Subject {
    name: &'static str,
    seed: u8,
    extensions: Vec<Extension>,
    last_year: u16,
}

impl Subject {
    pub(super) fn new(name: &'static str, seed: u8) -> Self {
        Self { name, seed, extensions: Vec::new(), last_year: 9000 }
    }

    fn with<T: AssociatedOid + Encode>(mut self, value: &T) -> Self {
        let extn_value = OctetString::new(value.to_der().unwrap()).unwrap();
        self.extensions.push(Extension { extn_id: T::OID, critical: true, extn_value });
        self
    }

    pub(super) fn authority(self) -> Self {
        self.with(&BasicConstraints { ca: true, path_len_constraint: None })
    }

    pub(super) fn named(self, name: &str) -> Self {
        self.with(&SubjectAltName(vec![GeneralName::DnsName(Ia5String::new(name).unwrap())]))
    }

    fn expired(self) -> Self {
        Self { last_year: 2001, ..self }
    }

    pub(super) fn key_der(&self) -> Vec<u8> {
        [PKCS8_BEFORE_SEED, &[self.seed; 32]].concat()
    }

    pub(super) fn key(&self) -> Arc<dyn SigningKey> {
        provider().key_provider.load_private_key(PrivatePkcs8KeyDer::from(self.key_der()).into()).unwrap()
    }

    pub(super) fn by(&self, issuer: &Self) -> CertificateDer<'static> {
        let name = |subject: &Self| format!("CN={}", subject.name).parse::<Name>().unwrap().to_der().unwrap();
        let time = |year: u16| element(0x18, format!("{year}0101000000Z").as_bytes());
        let mut fields = vec![
            element(0x02, &[1]),
            ED25519.to_vec(),
            name(issuer),
            element(0x30, &[time(2000), time(self.last_year)].concat()),
            name(self),
            self.key().public_key().unwrap().to_vec(),
        ];
        if !self.extensions.is_empty() {
            fields.insert(0, element(0xA0, &element(0x02, &[2])));
            fields.push(element(0xA3, &self.extensions.to_der().unwrap()));
        }

        let signed = element(0x30, &fields.concat());
        let signer = issuer.key().choose_scheme(&[SignatureScheme::ED25519]).unwrap();
        let signature = element(0x03, &[vec![0], signer.sign(&signed).unwrap()].concat());
        element(0x30, &[signed, ED25519.to_vec(), signature].concat()).into()
    }
}

fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    AnyRef::new(Tag::from_der(&[tag]).unwrap(), content).unwrap().to_der().unwrap()
}

/// Verifies a chain that begins with the server's certificate, as `verify-full` does for the host `db` in the year 2033.
/// The error is the remedy.
fn verify(chain: &[CertificateDer<'static>], root: CertificateDer<'static>) -> Result<(), &'static str> {
    let mut roots = RootCertStore::empty();
    roots.add(root).unwrap();
    let algorithms = provider().signature_verification_algorithms;
    let verifier = Verifier { roots: Some(roots), checks_name: true, algorithms };

    let now = UnixTime::since_unix_epoch(Duration::from_secs(2_000_000_000));
    match verifier.verify_server_cert(&chain[0], &chain[1..], &"db".try_into().unwrap(), &[], now) {
        Ok(_) => Ok(()),
        Err(Error::InvalidCertificate(reason)) => Err(remedy(&reason)),
        Err(other) => panic!("{other}"),
    }
}

fn server() -> Subject {
    Subject::new("db", 1)
}

fn root() -> Subject {
    Subject::new("root", 3).authority()
}

fn with_unknown_extension() -> Subject {
    let mut odd = server().named("db");
    odd.extensions[0].extn_id = ObjectIdentifier::new_unwrap("1.2.3.4");
    odd
}

#[test]
fn a_chain_passes_with_its_root_or_its_intermediate() {
    let between = Subject::new("between", 2).authority();
    let chain = [server().named("db").by(&between), between.by(&root())];
    assert_eq!(verify(&chain, root().by(&root())), Ok(()));
    assert_eq!(verify(&chain[..1], between.by(&root())), Ok(()));
}

#[test]
fn a_self_signed_certificate_passes_only_with_its_own_key() {
    let own = server().named("db");
    let twin = Subject::new("db", 9).named("db");
    assert_eq!(verify(&[own.by(&own)], own.by(&own)), Ok(()));
    assert!(verify(&[twin.by(&twin)], own.by(&own)).unwrap_err().contains("sslrootcert"));
}

#[test]
fn each_rejection_has_its_remedy() {
    let stranger = Subject::new("stranger", 4).authority();
    let without_names = server().with(&BasicConstraints { ca: false, path_len_constraint: None });
    for (certificate, expected) in [
        (server().named("db").by(&stranger), "set sslrootcert"),
        (server().named("db").expired().by(&root()), "renew"),
        (server().named("other").by(&root()), "add the host"),
        (without_names.by(&root()), "add the host"),
        (server().by(&root()), "CA:FALSE"),
        (server().named("db").authority().by(&root()), "CA:FALSE"),
        (with_unknown_extension().by(&root()), "CA:FALSE"),
    ] {
        let remedy = verify(&[certificate], root().by(&root())).unwrap_err();
        assert!(remedy.contains(expected), "{expected}: {remedy}");
    }
}

#[test]
fn the_key_of_a_certificate_that_rustls_rejects_is_readable() {
    for own in [server(), server().authority(), server().expired(), with_unknown_extension()] {
        assert_eq!(public_key(&own.by(&own)).unwrap(), own.key().public_key().unwrap());
    }
    assert_eq!(public_key(&vec![0x30, 0].into()), Err(CertificateError::BadEncoding.into()));
}
