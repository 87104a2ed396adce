//! A node's cookies. The node proves the first cookie to other nodes, and accepts all of them, so a cluster can rotate
//! its cookie node by node.
//!
//! ```text
//!            accepts      proves    a dial that is refused for its cookie is repeated with the next one
//!  before    old          old
//!  between   new, old     new
//!  after     new          new
//! ```

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;
use sha2::{Digest, Sha256};

/// The secret that all nodes of a cluster share. It never crosses the wire and is never printed.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Cookie(Arc<[u8]>);

impl Cookie {
    /// Creates a cookie from its bytes, without changes.
    pub fn new(secret: &[u8]) -> Self {
        Self(secret.into())
    }

    /// Returns the empty cookie, which simulated nodes use. It protects against no caller.
    pub fn none() -> Self {
        Self::default()
    }

    /// Returns the secret itself. It must never reach a log.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Cookie {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Cookie(…)")
    }
}

/// The accepted cookies, of which the node proves the first. Clones share one list. Existing sessions survive a change.
#[derive(Clone)]
pub struct Cookies {
    accepted: Arc<ArcSwap<Vec<Cookie>>>,
    is_generated: bool,
}

impl Cookies {
    /// Uses the cookies in this order. An empty list means [`Cookie::none`].
    pub fn new(cookies: Vec<Cookie>) -> Self {
        Self { accepted: Arc::new(ArcSwap::from_pointee(or_none(cookies))), is_generated: false }
    }

    /// Uses a cookie that nobody has configured.
    pub fn generated(cookies: Vec<Cookie>) -> Self {
        Self { is_generated: true, ..Self::new(cookies) }
    }

    pub(crate) const fn is_generated(&self) -> bool {
        self.is_generated
    }

    /// Replaces the cookies for all connections that are opened from now on. Returns true if they differ from the
    /// previous ones.
    pub fn replace(&self, cookies: Vec<Cookie>) -> bool {
        let cookies = Arc::new(or_none(cookies));
        let before = self.accepted.swap(Arc::clone(&cookies));
        before != cookies
    }

    /// Returns 32 bits for each cookie: enough to tell two clusters apart, and too few to stand in for the cookie.
    pub(crate) fn digests(&self) -> Vec<u32> {
        let digest = |cookie: &Cookie| {
            let hash = Sha256::new().chain_update("tumen arbiter").chain_update(cookie.as_bytes()).finalize();
            u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]])
        };
        // A record that 0.1.14 has written without a cookie is this node's too.
        let none = self.is_generated.then(Cookie::none);
        self.accepted.load().iter().chain(&none).map(digest).collect()
    }

    /// Returns all accepted cookies: at least one.
    pub(crate) fn accepted(&self) -> Arc<Vec<Cookie>> {
        self.accepted.load_full()
    }
}

fn or_none(cookies: Vec<Cookie>) -> Vec<Cookie> {
    if cookies.is_empty() { vec![Cookie::none()] } else { cookies }
}

impl From<Cookie> for Cookies {
    fn from(cookie: Cookie) -> Self {
        Self::new(vec![cookie])
    }
}

impl fmt::Debug for Cookies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Cookies({})", self.accepted.load().len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cookie_is_never_printed() {
        assert!(!format!("{:?}", Cookie::new(b"secret")).contains("secret"));
    }
}
