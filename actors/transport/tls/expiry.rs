//! When a node's certificate stops being valid: the earliest expiry on its path to an authority.

use std::sync::Arc;
use std::time::Duration;

use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, UnixTime};

use super::{AcceptorVerifier, TlsFiles, provider};

const DAY_SECONDS: u64 = 86_400;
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

/// Reads the field `notAfter` (RFC 5280, section 4.1), in seconds since 1970. The library does not expose it.
fn not_after(certificate: &[u8]) -> Option<u64> {
    const VERSION: u8 = 0xa0;
    const UTC_TIME: u8 = 0x17;
    let mut fields = element(element(certificate)?.1)?.1;
    // The optional version, the serial number, the algorithm and the issuer precede the validity.
    for _ in 0..3 + usize::from(fields.first() == Some(&VERSION)) {
        fields = element(fields)?.2;
    }
    let (tag, text, _) = element(element(element(fields)?.1)?.2)?;
    let text = std::str::from_utf8(text).ok()?;
    let number = |at: usize, len: usize| text.get(at..at + len)?.parse::<u64>().ok();
    let (year, at) = match tag {
        UTC_TIME => (1950 + (number(0, 2)? + 50) % 100, 2),
        _ => (number(0, 4)?, 4),
    };
    let [month, day, hour, minute, second] = [0, 2, 4, 6, 8].map(|offset| number(at + offset, 2));
    let month = month?;
    let days: u64 = months().take_while(|(at, _)| *at < (year, month)).map(|(_, days)| days).sum();
    Some((days + day?.checked_sub(1)?) * DAY_SECONDS + hour? * 3600 + minute? * 60 + second?)
}

/// Splits off the first DER element. Returns its tag, its contents, and the bytes after it.
fn element(bytes: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let ([tag, first], rest) = bytes.split_first_chunk()?;
    let (len, rest) = match first {
        0..=0x7f => (usize::from(*first), rest),
        0x81..=0x83 => {
            let (len, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
            (len.iter().fold(0, |len, byte| (len << 8) | usize::from(*byte)), rest)
        }
        _ => return None,
    };
    let (contents, rest) = rest.split_at_checked(len)?;
    Some((*tag, contents, rest))
}

fn format_time(seconds: u64) -> String {
    format_minute(seconds).map_or_else(|| "a day after the year 9999".to_owned(), |it| format!("{it} UTC"))
}

/// Returns the date, hour and minute of a Unix time in UTC. `None`: it is after the year 9999.
pub fn format_minute(seconds: u64) -> Option<String> {
    let mut day = seconds / DAY_SECONDS;
    let hour = seconds / 3600 % 24;
    let minute = seconds / 60 % 60;
    for ((year, month), days) in months() {
        if day < days {
            return Some(format!("{year}-{month:02}-{:02} {hour:02}:{minute:02}", day + 1));
        }
        day -= days;
    }
    None
}

/// Each year and month from 1970 to 9999, with its number of days.
fn months() -> impl Iterator<Item = ((u64, u64), u64)> {
    (1970..=9999_u64).flat_map(|year| {
        let is_leap = year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400));
        let days = [31, 28 + u64::from(is_leap), 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
        (1..).zip(days).map(move |(month, days)| ((year, month), days))
    })
}
