//! Addresses on which ports listen, and at which other nodes are reached.

use super::Value;
use crate::address::Address;

impl Value for Address {
    const SHAPE: &'static str = "HOST:PORT";

    fn parse(text: &str) -> Result<Self, String> {
        let address = Self::split(text)?;
        if address.is_unspecified() {
            return Err("has no host that other nodes can reach; write HOST:PORT".into());
        }
        if address.port == 0 {
            return Err("has port 0, which no other node can reach".into());
        }
        Ok(address)
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

/// An address to listen on: `HOST:PORT`, or `:PORT` for every address of this machine. Port 0 selects a free
/// port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listen(pub Address);

impl Value for Listen {
    const SHAPE: &'static str = "HOST:PORT";

    fn parse(text: &str) -> Result<Self, String> {
        Address::split(text).map(Self)
    }

    fn show(&self) -> String {
        self.0.to_string()
    }
}

/// Address of the HTTP interface, if it is enabled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Http {
    /// No HTTP interface.
    Off,
    /// HTTP interface at this address.
    At(Address),
}

impl Http {
    /// Returns the address, if the interface is enabled.
    pub const fn address(&self) -> Option<&Address> {
        match self {
            Self::Off => None,
            Self::At(address) => Some(address),
        }
    }
}

impl Value for Http {
    const SHAPE: &'static str = "HOST:PORT|off";

    fn parse(text: &str) -> Result<Self, String> {
        if text.eq_ignore_ascii_case("off") { Ok(Self::Off) } else { Address::split(text).map(Self::At) }
    }

    fn show(&self) -> String {
        self.address().map_or_else(|| "off".to_owned(), Address::to_string)
    }
}

/// A seed, which is a node that another node contacts to join the cluster. It is given by its cluster port
/// (`HOST:PORT`) or its HTTP interface (`http://HOST:PORT`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seed {
    /// A cluster port.
    Cluster(Address),
    /// An HTTP interface, which returns the addresses of the cluster's nodes.
    Http(Address),
}

impl Value for Seed {
    const SHAPE: &'static str = "HOST:PORT";

    fn parse(text: &str) -> Result<Self, String> {
        match without_scheme(text) {
            Some(rest) => Address::parse(rest.trim_end_matches('/')).map(Self::Http),
            None => Address::parse(text).map(Self::Cluster),
        }
    }

    fn show(&self) -> String {
        match self {
            Self::Cluster(address) => address.to_string(),
            Self::Http(address) => format!("http://{address}"),
        }
    }
}

/// HTTP interface of another node, with or without `http://`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpSeed(pub Address);

impl Value for HttpSeed {
    const SHAPE: &'static str = "HOST:PORT";

    fn parse(text: &str) -> Result<Self, String> {
        let rest = without_scheme(text).unwrap_or(text);
        Address::parse(rest.trim_end_matches('/')).map(Self)
    }

    fn show(&self) -> String {
        self.0.to_string()
    }
}

/// A node's own settings decide whether it uses TLS.
fn without_scheme(text: &str) -> Option<&str> {
    let (scheme, rest) = text.split_once("://")?;
    matches!(scheme.to_ascii_lowercase().as_str(), "http" | "https").then_some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses() {
        for good in ["127.0.0.1:7100", "localhost:1", "[::1]:7100", "node-1.shop_a.svc:65535"] {
            assert_eq!(Address::parse(good).unwrap().to_string(), good);
        }
        for bad in
            ["", "7100", "a:", ":7100", "a:0", "0.0.0.0:1", "[::]:1", "::1:7100", "a b:1", "a:65536", "a:-1"]
        {
            assert!(Address::parse(bad).is_err(), "{bad}");
        }
        assert_eq!(Listen::parse(":8080").unwrap().0, Address::new("", 8080));
        for (text, loopback, unspecified) in [
            ("127.0.0.1:1", true, false),
            ("127.9.9.9:1", true, false),
            ("[::1]:1", true, false),
            ("[::ffff:127.0.0.1]:1", true, false),
            ("localhost:1", true, false),
            ("10.0.0.1:1", false, false),
            ("example.org:1", false, false),
            ("0.0.0.0:1", false, true),
            ("[::]:1", false, true),
            (":1", false, true),
        ] {
            let address = Listen::parse(text).unwrap().0;
            assert_eq!((address.is_loopback(), address.is_unspecified()), (loopback, unspecified), "{text}");
        }
    }

    #[test]
    fn seeds_may_be_urls_and_lists_drop_what_stands_twice() {
        let seeds = Vec::<Seed>::parse("10.0.0.2:7100, http://10.0.0.3:8080/,10.0.0.2:7100,").unwrap();
        assert_eq!(seeds.show(), "10.0.0.2:7100,http://10.0.0.3:8080");
        assert!(
            Vec::<Seed>::parse("a:1,b").unwrap_err().starts_with("contains \"b\", which is not an address")
        );
        let many = (1..=1_025).map(|n| format!("host-{n}:1")).collect::<Vec<_>>();
        assert!(Vec::<Seed>::parse_all(&many).is_err());
    }
}
