//! The roles of HTTP tokens. The node keeps the tokens, and presents one when it looks for seeds.

/// The permissions of an HTTP token.
///
/// ```text
///  Client ─┬─▶ Write ─▶ Operate        each role includes those to its left
///  Read ───┘
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[cfg_attr(
    not(feature = "http"),
    expect(dead_code, unreachable_pub, reason = "only the HTTP interface exports and checks roles")
)]
pub enum Role {
    /// Allows sending messages and queries to entities, and watching their events. It gives no access to
    /// states or keys.
    Client,
    /// Allows every `GET` request, and queries.
    Read,
    /// Also allows writing keys, publishing, and sending any message.
    Write,
    /// Allows everything.
    Operate,
}

#[cfg(feature = "http")]
impl Role {
    /// Returns whether this role permits everything that `other` does.
    pub fn includes(self, other: Self) -> bool {
        self == other || self == Self::Operate || (self == Self::Write && other != Self::Operate)
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Read => "read",
            Self::Write => "write",
            Self::Operate => "operate",
        }
    }
}
