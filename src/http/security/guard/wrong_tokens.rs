//! The limit on guessing tokens. Only different wrong tokens count, so a client that keeps sending an outdated one
//! doesn't lock out the others behind its address.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

/// Number of different wrong tokens from one address in one window.
pub(super) const WRONG_MAX: usize = 20;
/// A right token of this many bytes passes from a locked address too. It is too long to guess, and otherwise anybody behind
/// the same proxy could lock its holder out.
pub(super) const LONG_TOKEN_LEN: usize = 32;
/// All counts start again after this time.
pub(super) const WINDOW: Duration = Duration::from_secs(60);
/// Number of addresses with a count of their own. All further ones share one.
const ADDRESSES_MAX: usize = 16_384;

#[derive(Debug, Default)]
pub(super) struct WrongTokens {
    window_ends: Option<Instant>,
    /// Hashes of the wrong tokens. `None` is the shared count.
    by_address: HashMap<Option<IpAddr>, Vec<u64>>,
}

impl WrongTokens {
    /// True if no short token of this client may pass now.
    pub(super) fn is_locked(&mut self, now: Instant, client: Option<IpAddr>) -> bool {
        if self.window_ends.is_some_and(|end| end <= now) {
            *self = Self::default();
        }
        self.by_address.get(&self.key(client)).is_some_and(|wrong| wrong.len() >= WRONG_MAX)
    }

    pub(super) fn record(&mut self, now: Instant, client: Option<IpAddr>, token: &[u8]) {
        self.window_ends.get_or_insert(now + WINDOW);
        let hash = self.by_address.hasher().hash_one(token);
        let wrong = self.by_address.entry(self.key(client)).or_default();
        if !wrong.contains(&hash) {
            wrong.push(hash);
        }
    }

    /// An IPv6 host chooses the second half of its address freely.
    fn key(&self, client: Option<IpAddr>) -> Option<IpAddr> {
        let key = client.map(|client| match client {
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
            IpAddr::V4(_) => client,
        });
        if self.by_address.len() < ADDRESSES_MAX || self.by_address.contains_key(&key) { key } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_wrong_tokens_lock_their_network_until_the_window_ends() {
        let mut wrong = WrongTokens::default();
        let now = Instant::now();
        let address = |text: &str| text.parse().ok();
        for guess in 0..WRONG_MAX {
            assert!(!wrong.is_locked(now, address("fd00::1")));
            wrong.record(now, address(&format!("fd00::{guess}")), &guess.to_le_bytes());
            wrong.record(now, address("127.0.0.1"), b"outdated");
        }
        assert!(wrong.is_locked(now, address("fd00::99")) && !wrong.is_locked(now, address("127.0.0.1")));
        assert!(!wrong.is_locked(now + WINDOW, address("fd00::99")));
        (0..40_000_u32).for_each(|number| wrong.record(now, Some(number.to_be_bytes().into()), b"guess"));
        assert_eq!(wrong.by_address.len(), ADDRESSES_MAX + 1);
    }
}
