//! The address of a port.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

/// An address: the name or IP address of a host, and a port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address {
    /// A host name or an IP address, without brackets.
    pub host: String,
    /// The port. If you listen on port 0, the operating system chooses a free port.
    pub port: u16,
}

impl Address {
    /// Creates an address.
    pub fn new(host: impl Into<String>, port: u16) -> Self {
        Self { host: host.into(), port }
    }

    /// Returns whether only this machine can reach the address. Host names other than `localhost` are not resolved and count
    /// as not local.
    pub fn is_loopback(&self) -> bool {
        self.host.eq_ignore_ascii_case("localhost")
            || self.ip().is_some_and(|ip| ip.to_canonical().is_loopback())
    }

    /// Returns whether the address means every address of this machine: `0.0.0.0`, `[::]`, or no host.
    pub fn is_unspecified(&self) -> bool {
        self.host.is_empty() || self.ip().is_some_and(|ip| ip.to_canonical().is_unspecified())
    }

    pub(crate) fn ip(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }

    /// Parses `host:port` or `[v6]:port`. The host may be missing.
    pub(crate) fn split(text: &str) -> Result<Self, String> {
        let reject =
            || Err("is not an address; write HOST:PORT, such as 127.0.0.1:7100 or [::1]:7100".to_owned());
        let Some((host, port)) = text.rsplit_once(':') else { return reject() };
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        let host = match bare {
            Some(v6) if v6.parse::<Ipv6Addr>().is_ok() => v6,
            None if host.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'_')) => {
                host
            }
            _ => return reject(),
        };
        if host.len() > 253 || port.is_empty() || !port.bytes().all(|b| b.is_ascii_digit()) {
            return reject();
        }
        match port.parse() {
            Ok(port) => Ok(Self::new(host, port)),
            Err(_) => Err("has a port above 65535".into()),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}
