//! One X.509 certificate, with the checks of libpq and OpenSSL that webpki can't make.

use std::net::IpAddr;

use rustls::CertificateError;
use rustls::pki_types::{ServerName, SignatureVerificationAlgorithm, UnixTime};
use x509_cert::der::asn1::{AnyRef, BitStringRef};
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::oid::db::{rfc4519, rfc5280};
use x509_cert::der::{Decode, Reader, SliceReader};
use x509_cert::ext::Extensions;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{ExtendedKeyUsage, KeyUsage, SubjectAltName};
use x509_cert::name::Name;
use x509_cert::time::Validity;

const SEQUENCE_TAG: u8 = 0x30;
/// The tags of a certificate's optional fields.
const VERSION_TAG: u8 = 0xA0;
const EXTENSIONS_TAG: u8 = 0xA3;

/// Extensions that may be critical. They are checked, or OpenSSL does not check them for libpq either.
const KNOWN_EXTENSIONS: [ObjectIdentifier; 10] = [
    rfc5280::ID_CE_BASIC_CONSTRAINTS,
    rfc5280::ID_CE_CERTIFICATE_POLICIES,
    rfc5280::ID_CE_CRL_DISTRIBUTION_POINTS,
    rfc5280::ID_CE_EXT_KEY_USAGE,
    rfc5280::ID_CE_INHIBIT_ANY_POLICY,
    rfc5280::ID_CE_KEY_USAGE,
    rfc5280::ID_CE_NAME_CONSTRAINTS,
    rfc5280::ID_CE_POLICY_CONSTRAINTS,
    rfc5280::ID_CE_POLICY_MAPPINGS,
    rfc5280::ID_CE_SUBJECT_ALT_NAME,
];

/// The fields of a certificate in DER. Each is decoded only when it is needed, so an odd one harms only its own check.
pub(super) struct Certificate<'a> {
    pub(super) der: &'a [u8],
    /// The part that the issuer has signed.
    signed: &'a [u8],
    /// The public key with its algorithm.
    pub(super) key_info: &'a [u8],
    signature_algorithm: &'a [u8],
    signature: &'a [u8],
    is_version_1: bool,
    pub(super) issuer: &'a [u8],
    validity: &'a [u8],
    pub(super) subject: &'a [u8],
    extensions: Extensions,
}

impl<'a> Certificate<'a> {
    pub(super) fn parse(der: &'a [u8]) -> Option<Self> {
        let [signed, outer_algorithm, signature] = elements(der)?[..] else { return None };
        let fields = elements(signed)?;
        let is_version_1 = !fields.first()?.starts_with(&[VERSION_TAG]);
        let from_serial = if is_version_1 { &fields[..] } else { &fields[1..] };
        let [_, algorithm, issuer, validity, subject, key_info, ref optional @ ..] = *from_serial else {
            return None;
        };
        let are_sequences = [der, signed].iter().all(|it| it.starts_with(&[SEQUENCE_TAG]));
        if algorithm != outer_algorithm || !are_sequences {
            return None;
        }

        let extensions = match optional.iter().find(|field| field.starts_with(&[EXTENSIONS_TAG])) {
            Some(field) => Extensions::from_der(content(field)?).ok()?,
            None => Vec::new(),
        };
        let signature_algorithm = content(algorithm)?;
        let signature = bits(signature)?;
        Some(Self {
            der,
            signed,
            key_info,
            signature_algorithm,
            signature,
            is_version_1,
            issuer,
            validity,
            subject,
            extensions,
        })
    }

    pub(super) fn is_self_issued(&self) -> bool {
        self.issuer == self.subject
    }

    pub(super) fn constrains_names(&self) -> bool {
        self.extension(rfc5280::ID_CE_NAME_CONSTRAINTS).is_some()
    }

    /// Returns whether this certificate's key has made a signature, with this algorithm.
    pub(super) fn has_signed(
        &self,
        message: &[u8],
        signature: &[u8],
        algorithm: &dyn SignatureVerificationAlgorithm,
    ) -> bool {
        let Some(&[kind, key]) = elements(self.key_info).as_deref() else { return false };
        content(kind) == Some(&*algorithm.public_key_alg_id())
            && bits(key).is_some_and(|key| algorithm.verify_signature(key, message, signature).is_ok())
    }

    pub(super) fn has_issued(
        &self,
        other: &Certificate<'_>,
        algorithms: &[&dyn SignatureVerificationAlgorithm],
    ) -> bool {
        let mut named = algorithms.iter().filter(|it| *it.signature_alg_id() == *other.signature_algorithm);
        self.subject == other.issuer && named.any(|it| self.has_signed(other.signed, other.signature, *it))
    }

    /// Checks that a server may present this certificate.
    pub(super) fn check_server(&self) -> Result<(), CertificateError> {
        match self.key_usage()? {
            Some(usage)
                if !(usage.digital_signature() || usage.key_encipherment() || usage.key_agreement()) =>
            {
                Err(CertificateError::InvalidPurpose)
            }
            _ => Ok(()),
        }
    }

    /// Checks that this certificate may issue a chain with `below` further authorities. A `root` is trusted and
    /// terminates the chain.
    pub(super) fn check_authority(&self, is_root: bool, below: u64) -> Result<(), CertificateError> {
        let usage = self.key_usage()?;
        let is_authority = match self.extension(rfc5280::ID_CE_BASIC_CONSTRAINTS) {
            Some(_) => self.authorities_below_max().is_some_and(|max| below <= max),
            None => is_root && (self.is_version_1 || usage.is_some()),
        };
        if !is_authority || usage.is_some_and(|usage| !usage.key_cert_sign()) {
            return Err(CertificateError::InvalidPurpose);
        }
        Ok(())
    }

    /// Checks the alternative names. Without one of the host's kind, the common name counts too.
    pub(super) fn check_name(
        &self,
        expected: &ServerName<'_>,
        ends_in_dot: bool,
    ) -> Result<(), CertificateError> {
        let mut host = expected.to_str().trim_end_matches('.').to_owned();
        if ends_in_dot {
            host.push('.');
        }
        let address = host.parse::<IpAddr>().ok();
        let alternatives = match self.extension(rfc5280::ID_CE_SUBJECT_ALT_NAME) {
            Some(der) => SubjectAltName::from_der(der).map_err(|_| CertificateError::BadEncoding)?.0,
            None => Vec::new(),
        };

        let mut presented = Vec::new();
        let mut has_kind = false;
        for alternative in alternatives {
            match alternative {
                GeneralName::DnsName(name) => {
                    has_kind |= address.is_none();
                    presented.push(name.to_string());
                }
                GeneralName::IpAddress(octets) => {
                    has_kind |= address.is_some();
                    let named = parse_address(octets.as_bytes()).ok_or(CertificateError::BadEncoding)?;
                    presented.push(named.to_string());
                }
                _ => {}
            }
        }
        if !has_kind {
            presented.extend(self.common_name());
        }

        if presented.iter().any(|pattern| matches_host(pattern, &host)) {
            return Ok(());
        }
        Err(CertificateError::NotValidForNameContext { expected: expected.to_owned(), presented })
    }

    /// Reads the basic constraints. `None`: the certificate is no authority. The library's type has only 8 bits for the limit.
    pub(super) fn authorities_below_max(&self) -> Option<u64> {
        let fields = elements(self.extension(rfc5280::ID_CE_BASIC_CONSTRAINTS)?)?;
        if !bool::from_der(fields.first()?).ok()? {
            return None;
        }
        fields.get(1).map_or(Some(u64::MAX), |limit| u64::from_der(limit).ok())
    }

    /// Checks the dates, the critical extensions and the purposes.
    pub(super) fn check_terms(&self, now: UnixTime) -> Result<(), CertificateError> {
        let validity = Validity::from_der(self.validity).map_err(|_| CertificateError::BadEncoding)?;
        if now.as_secs() < validity.not_before.to_unix_duration().as_secs() {
            return Err(CertificateError::NotValidYet);
        }
        if now.as_secs() > validity.not_after.to_unix_duration().as_secs() {
            return Err(CertificateError::Expired);
        }

        for (at, extension) in self.extensions.iter().enumerate() {
            if extension.critical && !KNOWN_EXTENSIONS.contains(&extension.extn_id) {
                return Err(CertificateError::UnhandledCriticalExtension);
            }
            if self.extensions[..at].iter().any(|earlier| earlier.extn_id == extension.extn_id) {
                return Err(CertificateError::BadEncoding);
            }
        }

        let Some(purposes) = self.extension(rfc5280::ID_CE_EXT_KEY_USAGE) else { return Ok(()) };
        match ExtendedKeyUsage::from_der(purposes) {
            Ok(purposes) if purposes.0.contains(&rfc5280::ID_KP_SERVER_AUTH) => Ok(()),
            _ => Err(CertificateError::InvalidPurpose),
        }
    }

    fn key_usage(&self) -> Result<Option<KeyUsage>, CertificateError> {
        let usage = self.extension(rfc5280::ID_CE_KEY_USAGE).map(KeyUsage::from_der);
        usage.transpose().map_err(|_| CertificateError::BadEncoding)
    }

    /// Returns the first one, which is the only one for libpq.
    fn common_name(&self) -> Option<String> {
        let subject = Name::from_der(self.subject).ok()?;
        let name = subject.0.iter().flat_map(|part| part.0.iter()).find(|it| it.oid == rfc4519::CN)?;
        String::from_utf8(name.value.value().to_vec()).ok()
    }

    fn extension(&self, id: ObjectIdentifier) -> Option<&[u8]> {
        self.extensions.iter().find(|it| it.extn_id == id).map(|it| it.extn_value.as_bytes())
    }
}

fn parse_address(octets: &[u8]) -> Option<IpAddr> {
    let version_4 = <[u8; 4]>::try_from(octets).map(IpAddr::from);
    version_4.or_else(|_| <[u8; 16]>::try_from(octets).map(IpAddr::from)).ok()
}

/// A leading `*.` stands for exactly one label. A pattern that ends in a dot needs a host that does.
fn matches_host(pattern: &str, host: &str) -> bool {
    let host = if pattern.ends_with('.') { host } else { host.trim_end_matches('.') };
    match pattern.strip_prefix("*.") {
        Some("") => false,
        Some(domain) => host.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain)),
        None => host.eq_ignore_ascii_case(pattern),
    }
}

/// Returns an element of DER without its tag and length.
fn content(element: &[u8]) -> Option<&[u8]> {
    AnyRef::from_der(element).ok().map(AnyRef::value)
}

/// Returns the elements of a sequence, each with its tag and length.
fn elements(sequence: &[u8]) -> Option<Vec<&[u8]>> {
    let mut reader = SliceReader::new(content(sequence)?).ok()?;
    let mut elements = Vec::new();
    while !reader.is_finished() {
        elements.push(reader.tlv_bytes().ok()?);
    }
    Some(elements)
}

fn bits(element: &[u8]) -> Option<&[u8]> {
    BitStringRef::from_der(element).ok()?.as_bytes()
}
