//! Which certificates pass. The tests encode them, because rcgen makes none of version 1.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, UnixTime};
use rustls::sign::SigningKey;
use rustls::{CertificateError, Error, SignatureScheme};
use tumen_actors::transport::tls::provider;
use x509_cert::der::asn1::{AnyRef, Ia5String, OctetString};
use x509_cert::der::oid::db::rfc5280::ID_KP_CLIENT_AUTH;
use x509_cert::der::oid::{AssociatedOid, ObjectIdentifier};
use x509_cert::der::{Encode, Tag};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::constraints::name::GeneralSubtree;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{
    BasicConstraints, ExtendedKeyUsage, KeyUsage, KeyUsages, NameConstraints, SubjectAltName,
};
use x509_cert::name::Name;

use crate::arbiter::postgres::verifier::Verifier;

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

    fn authority(self, path_len_constraint: Option<u8>) -> Self {
        self.with(&BasicConstraints { ca: true, path_len_constraint })
    }

    fn named(self, name: &str) -> Self {
        self.with(&SubjectAltName(vec![dns(name)]))
    }

    fn only_for(self, domain: &str) -> Self {
        let permitted = GeneralSubtree { base: dns(domain), minimum: 0, maximum: None };
        self.with(&NameConstraints { permitted_subtrees: Some(vec![permitted]), excluded_subtrees: None })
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
    AnyRef::new(Tag::try_from(tag).unwrap(), content).unwrap().to_der().unwrap()
}

fn dns(name: &str) -> GeneralName {
    GeneralName::DnsName(Ia5String::new(name).unwrap())
}

/// Verifies a chain that begins with the server's certificate, as `verify-full` does in the year 2033.
fn verify(
    host: &str,
    chain: &[CertificateDer<'static>],
    roots: &[CertificateDer<'static>],
) -> Result<(), CertificateError> {
    let algorithms = provider().signature_verification_algorithms;
    let verifier =
        Verifier { roots: Some(roots.to_vec()), checks_name: true, host: host.to_owned(), algorithms };
    let now = UnixTime::since_unix_epoch(Duration::from_secs(2_000_000_000));
    match verifier.verify_server_cert(&chain[0], &chain[1..], &host.try_into().unwrap(), &[], now) {
        Ok(_) => Ok(()),
        Err(Error::InvalidCertificate(CertificateError::InvalidPurposeContext { .. })) => {
            Err(CertificateError::InvalidPurpose)
        }
        Err(Error::InvalidCertificate(reason)) => Err(reason),
        Err(other) => panic!("{other}"),
    }
}

/// Verifies the host `db` below an intermediate and a root.
fn verify_three(server: &Subject, between: &Subject, root: &Subject) -> Result<(), CertificateError> {
    verify("db", &[server.by(between), between.by(root)], &[root.by(root)])
}

fn server() -> Subject {
    Subject::new("db", 1)
}

fn between() -> Subject {
    Subject::new("between", 2).authority(None)
}

fn root() -> Subject {
    Subject::new("root", 3).authority(None)
}

#[test]
fn what_the_manual_of_postgres_creates_passes() {
    for own in [server(), server().authority(None), server().named("db")] {
        assert_eq!(verify("db", &[own.by(&own)], &[own.by(&own)]), Ok(()));
        assert_eq!(verify_three(&own, &between(), &root()), Ok(()));
    }
    assert_eq!(verify_three(&server(), &between(), &Subject::new("root", 3)), Ok(()));
    assert_eq!(
        verify("db", &[server().by(&between())], &[between().by(&root()), root().by(&root())]),
        Ok(())
    );
}

#[test]
fn another_key_with_a_trusted_name_is_rejected() {
    let twin = Subject::new("db", 9);
    let forger = Subject::new("root", 9).authority(None);
    let unknown = Err(CertificateError::UnknownIssuer);
    assert_eq!(verify("db", &[twin.by(&twin)], &[server().by(&server())]), unknown);
    assert_eq!(verify("db", &[server().by(&forger), forger.by(&forger)], &[root().by(&root())]), unknown);
    assert_eq!(verify("db", &[server().by(&root())], &[server().by(&root())]), unknown);
}

#[test]
fn each_certificate_of_a_chain_must_be_current() {
    let expired = Err(CertificateError::Expired);
    assert_eq!(verify_three(&server().expired(), &between(), &root()), expired);
    assert_eq!(verify_three(&server(), &between().expired(), &root()), expired);
    assert_eq!(verify_three(&server(), &between(), &root().expired()), expired);
    let own = server().expired();
    assert_eq!(verify("db", &[own.by(&own)], &[own.by(&own)]), expired);

    let roots = [root().expired().by(&root()), root().by(&root())];
    assert_eq!(verify("db", &[server().by(&root())], &roots), Ok(()));
}

#[test]
fn each_certificate_of_a_chain_must_be_meant_for_its_place() {
    let for_clients = ExtendedKeyUsage(vec![ID_KP_CLIENT_AUTH]);
    let only_lists = KeyUsage(KeyUsages::CRLSign.into());
    let no_authority = BasicConstraints { ca: false, path_len_constraint: None };
    let plain = || Subject::new("plain", 4);
    for (server, between, root) in [
        (server().with(&for_clients), between(), root()),
        (server().with(&only_lists), between(), root()),
        (server(), plain(), root()),
        (server(), plain().with(&no_authority), root()),
        (server(), between().with(&only_lists), root()),
        (server(), between().with(&for_clients), root()),
        (server(), between(), plain().with(&no_authority)),
        (server(), between(), plain().named("plain")),
        (server(), between(), plain().authority(Some(0))),
    ] {
        assert_eq!(verify_three(&server, &between, &root), Err(CertificateError::InvalidPurpose));
    }

    let mut odd = server().named("db");
    odd.extensions[0].extn_id = ObjectIdentifier::new_unwrap("1.2.3.4");
    assert_eq!(verify_three(&odd, &between(), &root()), Err(CertificateError::UnhandledCriticalExtension));
}

#[test]
fn no_certificate_escapes_the_constraints_on_names() {
    let limited = between().only_for("inside");
    for outside in
        [server(), server().named("db"), server().with(&KeyUsage(KeyUsages::DigitalSignature.into()))]
    {
        assert!(verify_three(&outside, &limited, &root()).is_err());
    }

    let chain = [server().named("db.inside").by(&limited), limited.by(&root())];
    assert_eq!(verify("db.inside", &chain, &[root().by(&root())]), Ok(()));
}

#[test]
fn a_trusted_intermediate_without_its_root_passes_only_what_rustls_accepts() {
    let roots = [between().by(&root())];
    assert_eq!(verify("db", &[server().named("db").by(&between())], &roots), Ok(()));
    assert!(verify("db", &[server().by(&between())], &roots).is_err());
}

#[test]
fn the_common_name_counts_only_without_a_name_of_the_same_kind() {
    let address = |text: &str| SubjectAltName(vec![text.parse::<std::net::IpAddr>().unwrap().into()]);
    for (subject, host, passes) in [
        (server(), "DB", true),
        (server(), "db2", false),
        (server().named("other"), "db", false),
        (server().with(&address("127.0.0.1")), "db", true),
        (server().with(&address("::1")), "::1", true),
        (server().named("127.0.0.1"), "127.0.0.1", true),
        (Subject::new("127.0.0.1", 1).named("db"), "127.0.0.1", true),
        (Subject::new("127.0.0.1", 1).with(&address("127.0.0.2")), "127.0.0.1", false),
        (server().named("*.shop.test"), "db.shop.test.", true),
        (server().named("*.shop.test"), "a.db.shop.test", false),
        (server().named("*.shop.test"), "shop.test", false),
        (server().named("db.shop.test."), "db.shop.test.", true),
        (server().named("*.shop.test."), "db.shop.test.", true),
        (Subject::new("db.", 1), "db.", true),
        (server().named("db.shop.test."), "db.shop.test", false),
        (server().named("*."), "db.", false),
    ] {
        assert_eq!(verify(host, &[subject.by(&root())], &[root().by(&root())]).is_ok(), passes, "{host}");
    }
}

#[test]
fn no_changed_or_cut_certificate_passes() {
    let whole = server().named("db").by(&root());
    let roots = [root().by(&root())];
    for at in 0..whole.len() {
        let mut changed = whole.to_vec();
        changed[at] ^= 0x10;
        assert!(verify("db", &[changed.into()], &roots).is_err(), "{at}");
        assert!(verify("db", &[whole[..at].to_vec().into()], &roots).is_err(), "{at}");
    }
}

#[test]
fn a_root_constrains_names_wherever_its_intermediates_are() {
    let root = root().only_for("inside");
    let lower = Subject::new("lower", 4).authority(None);
    for upper in [between(), Subject::new("root", 5).authority(None)] {
        let both = [lower.by(&upper), upper.by(&root)];
        for trusted in [&both[..0], &both[..1], &both[1..], &both[..]] {
            let roots = [trusted, &[root.by(&root)]].concat();
            let chain = |own: Subject| [&[own.by(&lower)], &both[..]].concat();
            assert_eq!(verify("db.inside", &chain(server().named("db.inside")), &roots), Ok(()));
            for outside in [server(), server().named("db"), server().named("db").authority(None)] {
                assert!(verify("db", &chain(outside), &roots).is_err());
            }
        }
    }
}

#[test]
fn the_new_key_of_an_authority_adds_nothing_to_the_path_length() {
    let old = Subject::new("ca", 4).authority(Some(0));
    let new = Subject::new("ca", 5).authority(Some(0));
    for own in [server(), server().named("db")] {
        assert_eq!(verify_three(&own, &new, &old), Ok(()));
        assert_eq!(verify("db", &[own.by(&new)], &[old.by(&old), new.by(&old)]), Ok(()));
        assert_eq!(
            verify("db", &[own.by(&new), new.by(&old), old.by(&root())], &[root().by(&root())]),
            Ok(())
        );

        let longer = [own.by(&between()), between().by(&new), new.by(&old)];
        assert_eq!(verify("db", &longer, &[old.by(&old)]), Err(CertificateError::InvalidPurpose));
    }
}

#[test]
fn a_second_signer_of_an_authority_does_no_harm() {
    let former = Subject::new("former", 4).authority(None).expired();
    let chain = [server().named("db").by(&between()), between().by(&former), between().by(&root())];
    assert_eq!(verify("db", &chain, &[root().by(&root())]), Ok(()));
    assert_eq!(verify("db", &chain, &[former.by(&former), root().by(&root())]), Ok(()));

    let roots = [former.by(&former), root().by(&former), root().by(&root())];
    let chain = [server().named("db").by(&between()), between().expired().by(&root()), between().by(&root())];
    assert_eq!(verify("db", &chain, &roots), Ok(()));
}

#[test]
fn webpki_judges_an_ordinary_chain() {
    // Only its errors have a context.
    let verdict = verify_three(&server().named("db"), &between().expired(), &root());
    assert!(matches!(verdict, Err(CertificateError::ExpiredContext { .. })), "{verdict:?}");
    assert_eq!(
        verify_three(&server().named("db"), &between(), &root().expired()),
        Err(CertificateError::Expired)
    );
}
