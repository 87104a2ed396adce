//! Encrypts the frames of the copy's [texts](super::text), so that reading the store reveals none of the users' data.
//!
//! ```text
//!  FRAME  ─▶  sealed:BASE64( salt · number of keys · the data key, once under each cookie · the frame under the data key )
//! ```
//!
//! Each cookie that the writer accepts opens the text, so the copy stays readable during a rotation. The cipher is
//! AES-256-GCM. The data key is random, and the others are derived with HKDF from a cookie and the random salt. So no key is
//! used twice, and the nonce can be constant.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use data_encoding::BASE64;
use parking_lot::Mutex;

use crate::transport::{Cookie, Cookies};

const PREFIX: &str = "sealed:";
const KEY_LEN: usize = 32;
const TAG_LEN: usize = 16;
const WRAPPED_LEN: usize = KEY_LEN + TAG_LEN;
/// Number of cookies that a node remembers, including those that it no longer accepts.
const KNOWN_MAX: usize = 64;

/// The keys of one node for the copy.
pub(super) struct Seal {
    cookies: Cookies,
    /// The cookies that this node has accepted, newest last. A reload may drop the only one that opens the stored copy.
    known: Mutex<Vec<Cookie>>,
}

impl Seal {
    pub(super) fn new(cookies: Cookies) -> Self {
        Self { known: Mutex::new(cookies.accepted().to_vec()), cookies }
    }

    /// Returns the cookies that shall open a new text. None: it stays plain. A generated cookie is left out, because it is
    /// lost together with the node's disk, which the copy has to outlive.
    pub(super) fn recipients(&self) -> Vec<Cookie> {
        if self.cookies.is_generated() {
            return Vec::new();
        }
        let mut accepted = self.cookies.accepted().to_vec();
        accepted.retain(|cookie| !cookie.as_bytes().is_empty());

        let mut known = self.known.lock();
        known.retain(|cookie| !accepted.contains(cookie));
        known.extend(accepted.iter().cloned());
        let excess = known.len().saturating_sub(KNOWN_MAX);
        known.drain(..excess);
        accepted
    }

    /// Returns the most bytes that sealing adds to a frame.
    pub(super) fn overhead(&self) -> usize {
        match self.recipients().len() {
            0 => 0,
            count => PREFIX.len() + BASE64.encode_len(KEY_LEN + 1 + count * WRAPPED_LEN + TAG_LEN),
        }
    }

    /// Returns the text as it is stored.
    pub(super) fn close(&self, text: &str) -> String {
        let recipients = self.recipients();
        if recipients.is_empty() {
            return text.to_owned();
        }
        map_frames(text, |frame| {
            let salt: [u8; KEY_LEN] = rand::random();
            let data_key: [u8; KEY_LEN] = rand::random();
            let mut sealed = salt.to_vec();
            sealed.push(u8::try_from(recipients.len()).ok()?);
            for cookie in &recipients {
                sealed.extend(encrypt(derive(cookie, &salt)?, data_key.to_vec())?);
            }
            sealed.extend(encrypt(key_of(&data_key)?, BASE64.decode(frame.as_bytes()).ok()?)?);
            Some(format!("{PREFIX}{}", BASE64.encode(&sealed)))
        })
    }

    /// Opens a stored text. A frame that no known cookie opens stays sealed, and so is unreadable.
    pub(super) fn open(&self, text: &str) -> String {
        map_frames(text, |frame| {
            let sealed = BASE64.decode(frame.strip_prefix(PREFIX)?.as_bytes()).ok()?;
            let (salt, rest) = sealed.split_at_checked(KEY_LEN)?;
            let (count, rest) = rest.split_first()?;
            let (keys, content) = rest.split_at_checked(usize::from(*count) * WRAPPED_LEN)?;

            let cookies = [&self.cookies.accepted()[..], &self.known.lock()[..]].concat();
            let data_key = keys.chunks(WRAPPED_LEN).find_map(|wrapped| {
                cookies.iter().find_map(|cookie| decrypt(derive(cookie, salt)?, wrapped))
            })?;
            Some(BASE64.encode(&decrypt(key_of(&data_key)?, content)?))
        })
    }
}

/// Replaces each frame for which `change` returns something. A previous copy may consist of several texts.
fn map_frames(text: &str, change: impl Fn(&str) -> Option<String>) -> String {
    let change_one = |text: &str| {
        let frame = text.splitn(3, ' ').nth(2)?;
        Some(format!("{}{}", &text[..text.len() - frame.len()], change(frame)?))
    };
    let texts: Vec<_> =
        text.split('|').map(|text| change_one(text).unwrap_or_else(|| text.to_owned())).collect();
    texts.join("|")
}

fn derive(cookie: &Cookie, salt: &[u8]) -> Option<UnboundKey> {
    let secret = Salt::new(HKDF_SHA256, salt).extract(cookie.as_bytes());
    Some(secret.expand(&[b"tumen arbiter copy"], &AES_256_GCM).ok()?.into())
}

fn key_of(bytes: &[u8]) -> Option<UnboundKey> {
    UnboundKey::new(&AES_256_GCM, bytes).ok()
}

fn encrypt(key: UnboundKey, mut bytes: Vec<u8>) -> Option<Vec<u8>> {
    LessSafeKey::new(key)
        .seal_in_place_append_tag(Nonce::assume_unique_for_key([0; 12]), Aad::empty(), &mut bytes)
        .ok()?;
    Some(bytes)
}

fn decrypt(key: UnboundKey, sealed: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = sealed.to_vec();
    let nonce = Nonce::assume_unique_for_key([0; 12]);
    let len = LessSafeKey::new(key).open_in_place(nonce, Aad::empty(), &mut bytes).ok()?.len();
    bytes.truncate(len);
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "tumen-copy=?|tumen-copy=2 00000000000000aa,1,9,1:00000000000000bb aGVhZA==|tumen-part=1 00000000000000bb cGFydA==";

    fn seal_of(cookies: &[&str]) -> Seal {
        Seal::new(Cookies::new(cookies.iter().map(|it| Cookie::new(it.as_bytes())).collect()))
    }

    #[test]
    fn each_accepted_cookie_opens_a_text_and_no_other() {
        let writer = seal_of(&["new", "old"]);
        let sealed = writer.close(TEXT);
        assert!(!sealed.contains("aGVhZA") && !sealed.contains("cGFydA"), "{sealed}");
        assert!(sealed.len() <= TEXT.len() + 2 * writer.overhead());

        assert_eq!(seal_of(&["old"]).open(&sealed), TEXT);
        assert_eq!(seal_of(&["new"]).open(&sealed), TEXT);
        let stranger = seal_of(&["other"]);
        assert_eq!(stranger.open(&sealed), sealed);
        assert_eq!(stranger.close(&sealed), sealed);
        assert_eq!(stranger.open(TEXT), TEXT);
    }

    #[test]
    fn a_node_opens_what_it_sealed_before_a_reload() {
        let seal = seal_of(&["old"]);
        let sealed = seal.close(TEXT);
        seal.cookies.replace(vec![Cookie::new(b"new")]);
        assert_eq!(seal_of(&["new"]).open(&seal.close(&seal.open(&sealed))), TEXT);
    }
}
