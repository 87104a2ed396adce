//! When a node's certificate stops being valid: the earliest expiry on its path to an authority.

use std::sync::Arc;
use std::time::Duration;

use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_cert::der::asn1::AnyRef;
use x509_cert::der::{DateTime, Decode};
use x509_cert::time::Validity;

use super::{AcceptorVerifier, TlsFiles, provider};

/// The end of the year 9999, with which RFC 5280 marks a certificate that never expires.
const NEVER: u64 = 253_402_300_799;

/// The certificate of a chain that expires first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// End of its validity, in seconds since 1970.
    pub at: u64,
    /// True if it is the authority.
    pub is_authority: bool,
    /// A readable description of the certificate's role and file.
    subject: String,
}

impl Expiry {
    /// Finds the expiry of a chain that is valid `now`. Certificates that the chain does not depend on are ignored,
    /// such as the previous authority during a change to a new one.
    pub(super) fn of(
        files: &TlsFiles,
        chain: &[CertificateDer<'static>],
        authorities: &[CertificateDer<'static>],
        now: UnixTime,
    ) -> Self {
        let new = |at, is_authority, role: &str| {
            let file = if is_authority { &files.ca } else { &files.cert };
            Self { at, is_authority, subject: format!("{role} in {}", file.display()) }
        };

        let algorithms = provider().signature_verification_algorithms;
        let under = |authority: &CertificateDer<'static>| {
            let mut roots = RootCertStore::empty();
            roots.add(authority.clone()).ok()?;
            let verifier = AcceptorVerifier { roots: Arc::new(roots), algorithms };
            let is_valid = |at| {
                let at = UnixTime::since_unix_epoch(Duration::from_secs(at));
                verifier.verify(&chain[0], &chain[1..], at).is_ok()
            };
            if !is_valid(now.as_secs()) {
                return None;
            }

            let ends = chain.iter().enumerate().filter_map(|(index, one)| Some((not_after(one)?, index)));
            let first = ends.filter(|(at, _)| *at >= now.as_secs() && !is_valid(at + 1)).min();
            // The verifier ignores the dates of an authority, but other HTTPS clients do not.
            Some(match (first.unwrap_or((NEVER, 0)), not_after(authority).unwrap_or(NEVER)) {
                ((at, _), authority) if authority < at => new(authority, true, "the authority"),
                ((at, 0), _) => new(at, false, "the certificate"),
                ((at, _), _) => new(at, false, "an intermediate certificate"),
            })
        };

        let longest = authorities.iter().filter_map(under).max_by_key(|expiry| expiry.at);
        longest.unwrap_or_else(|| new(NEVER, false, "the certificate"))
    }

    /// Returns the remaining time by the wall clock. `None`: the certificate has expired.
    pub fn left(&self) -> Option<Duration> {
        self.at.checked_sub(UnixTime::now().as_secs()).map(Duration::from_secs)
    }

    /// Returns a sentence such as `the authority in ca.crt expires on 2031-05-17 09:30 UTC`.
    pub fn describe(&self) -> String {
        let verb = if self.left().is_some() { "expires" } else { "expired" };
        format!("{} {verb} on {}", self.subject, format_time(self.at))
    }
}

/// Reads the field `notAfter` (RFC 5280, section 4.1), in seconds since 1970.
///
/// Only the validity is decoded. The type `Certificate` rejects some certificates that rustls accepts, such as those with a long
/// serial number, and these would then expire without a warning.
fn not_after(certificate: &[u8]) -> Option<u64> {
    let parts = Vec::<AnyRef<'_>>::from_der(certificate).ok()?;
    let fields: Vec<AnyRef<'_>> = parts.first()?.decode_as().ok()?;
    let validity: Validity = fields.into_iter().find_map(|field| field.decode_as().ok())?;
    Some(validity.not_after.to_unix_duration().as_secs())
}

fn format_time(seconds: u64) -> String {
    format_minute(seconds).map_or_else(|| "a day after the year 9999".to_owned(), |it| format!("{it} UTC"))
}

/// Returns the date, hour and minute of a Unix time in UTC. `None`: it is after the year 9999.
pub fn format_minute(seconds: u64) -> Option<String> {
    let time = DateTime::from_unix_duration(Duration::from_secs(seconds)).ok()?;
    Some(format!(
        "{}-{:02}-{:02} {:02}:{:02}",
        time.year(),
        time.month(),
        time.day(),
        time.hour(),
        time.minutes()
    ))
}

#[cfg(test)]
mod tests {
    use x509_cert::der::{Encode, Tag};

    use super::*;

    fn element(tag: Tag, contents: &[u8]) -> Vec<u8> {
        AnyRef::new(tag, contents).unwrap().to_der().unwrap()
    }

    #[test]
    fn both_forms_of_a_time_are_read_whatever_the_serial_number() {
        for (tag, text, minute) in [
            (Tag::UtcTime, "280229093059Z", "2028-02-29 09:30"),
            (Tag::GeneralizedTime, "21000301000000Z", "2100-03-01 00:00"),
            (Tag::GeneralizedTime, "99991231235959Z", "9999-12-31 23:59"),
        ] {
            let times = [element(Tag::UtcTime, b"700101000000Z"), element(tag, text.as_bytes())];
            let fields = [
                element(Tag::Integer, &[1; 32]),
                element(Tag::Sequence, &[]),
                element(Tag::Sequence, &times.concat()),
            ];
            let certificate = element(Tag::Sequence, &element(Tag::Sequence, &fields.concat()));
            assert_eq!(not_after(&certificate).and_then(format_minute).as_deref(), Some(minute));
        }
        assert_eq!(format_minute(NEVER + 1), None);
    }
}
