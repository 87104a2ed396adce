//! The handshake: the first messages on a connection. They identify both nodes and the purpose, and prove that both know the
//! cookie.
//!
//! ```text
//!  dialler                                        acceptor
//!     │ ◀─ openings with nonces, and TLS ────────────▶ │ see `opening`
//!     │ ── Introduction { number, greeting } + proof ▶ │ judges
//!     │ ◀─ Verdict { greeting, current | refusal } + proof
//!     │ judges                                         │
//!     │ ── Decision { peers | already | refusal } + proof ▶
//! ```
//!
//! A proof is an HMAC-SHA256, keyed with the cookie, over both nonces, the connection's protection, the sender's role and
//! the message. So the cookie never crosses the wire, and no message can be replayed or relayed. Only proven messages are
//! decoded, with one exception: a rejection.
//!
//! A pass opens each later connection of the same session. The accepting side sends it over the control lane, and it is
//! valid once. It consists of a number and a token. Each side proves the token, keyed with the session's own key.

use std::io;

use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use serde::{Deserialize, Serialize};
use sha2::Sha256;
use subtle::ConstantTimeEq;
use tokio::io::AsyncReadExt;
use tumen_core::cluster::membership::greeting::{Greeting, PeerRejection};
use tumen_core::cluster::transport::Connection;

use super::link::Agreement;
use super::socket::Socket;
use super::{Cookie, tls};
use crate::codec;

/// The longest message of the handshake, in bytes.
const MESSAGE_LEN_MAX: usize = 64 << 10;

/// A key, a nonce, a token or a proof.
pub(super) type Secret = [u8; 32];

/// Purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Lane {
    Control = 1,
    Data = 2,
    Bulk = 3,
    Bypass = 4,
}

/// The dialler's introduction.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Introduction {
    /// The dialler's number for this connection, which is greater than all its earlier numbers.
    pub(super) number: u64,
    pub(super) greeting: Box<Greeting>,
}

/// The acceptor's response.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Verdict {
    Welcome {
        greeting: Box<Greeting>,
        /// Connection of the session that the acceptor has with this boot of the dialler, if there is one.
        current: Option<Connection>,
    },
    #[serde(rename = "Refused")]
    Rejected(PeerRejection),
}

/// The dialler's decision.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Decision {
    /// This connection becomes the session.
    Peers,
    /// Both have the same session already, so this connection is not needed.
    AlreadyPeers,
    #[serde(rename = "Refused")]
    Rejected(PeerRejection),
}

/// Why a handshake failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum HandshakeError {
    /// The other side closed the connection, or the connection broke.
    #[error("the connection ended: {0}")]
    Io(io::Error),
    /// TLS failed, or only one side uses it.
    #[error("{0}")]
    Tls(String),
    /// The received data is no valid handshake.
    #[error("{0}")]
    Hostile(String),
    /// One of the two nodes rejects the other.
    #[error("{rejection}")]
    Rejected { rejection: PeerRejection, by_us: bool },
}

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> Self {
        tls::describe_failure(&error).map_or(Self::Io(error), Self::Tls)
    }
}

/// Role of the sender. It is part of the proof, so a message of one side is never valid as one of the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Dialler,
    Acceptor,
}

/// A message of the other side, with the proof that its sender knows the cookie.
pub(super) struct AuthenticatedMessage {
    pub(super) body: Bytes,
    proof: Secret,
}

impl AuthenticatedMessage {
    pub(super) async fn read(socket: &mut Socket) -> Result<Self, HandshakeError> {
        let len = socket.read_u32_le().await? as usize;
        if len > MESSAGE_LEN_MAX {
            return Err(HandshakeError::Hostile(format!(
                "a statement has {len} bytes, at most {MESSAGE_LEN_MAX} are accepted"
            )));
        }
        let mut proof = [0; 32];
        socket.read_exact(&mut proof).await?;
        let mut body = vec![0; len];
        socket.read_exact(&mut body).await?;
        Ok(Self { body: body.into(), proof })
    }
}

/// Creates and verifies proofs, from the two nodes' nonces and their common cookie.
pub(super) struct Proofs {
    mac: Hmac<Sha256>,
}

impl Proofs {
    pub(super) fn new(cookie: &Cookie, dialler: &Secret, acceptor: &Secret, binding: &[u8]) -> Self {
        let mut mac = keyed(cookie.as_bytes());
        mac.update(b"tumen preface");
        mac.update(dialler);
        mac.update(acceptor);
        mac.update(binding);
        Self { mac }
    }

    /// Returns the key of the session that follows.
    pub(super) fn session_key(&self) -> Secret {
        let mut mac = self.mac.clone();
        mac.update(b"session");
        mac.finalize().into_bytes().into()
    }

    /// Sends a message with its proof.
    pub(super) async fn send<T: Serialize>(
        &self,
        socket: &mut Socket,
        role: Role,
        message: &T,
    ) -> Result<(), HandshakeError> {
        let body = codec::encode(message);
        let len = u32::try_from(body.len()).unwrap_or(u32::MAX);
        let mut frame = Vec::with_capacity(36 + body.len());
        frame.extend_from_slice(&len.to_le_bytes());
        frame.extend_from_slice(&self.proof(role, &body));
        frame.extend_from_slice(&body);
        Ok(socket.send(&frame).await?)
    }

    /// Receives a message. Returns true with it if its proof is valid.
    pub(super) async fn receive(
        &self,
        socket: &mut Socket,
        role: Role,
    ) -> Result<(Bytes, bool), HandshakeError> {
        let message = AuthenticatedMessage::read(socket).await?;
        let proven = self.verify(role, &message);
        Ok((message.body, proven))
    }

    /// Returns true if the sender of this message knows the cookie.
    pub(super) fn verify(&self, role: Role, message: &AuthenticatedMessage) -> bool {
        message.proof.ct_eq(&self.proof(role, &message.body)).into()
    }

    fn proof(&self, role: Role, body: &[u8]) -> Secret {
        let mut mac = self.mac.clone();
        mac.update(match role {
            Role::Dialler => b"dialler ",
            Role::Acceptor => b"acceptor",
        });
        mac.update(body);
        mac.finalize().into_bytes().into()
    }
}

/// Decodes a proven message.
pub(super) fn decode_message<T: serde::de::DeserializeOwned>(body: &[u8]) -> Result<T, HandshakeError> {
    codec::decode(body, MESSAGE_LEN_MAX).map_err(|error| HandshakeError::Hostile(error.to_string()))
}

/// The two proofs for one connection that is opened with a pass.
pub(super) struct PassProofs {
    pub(super) dialler: Secret,
    welcome: Secret,
}

impl PassProofs {
    pub(super) fn new(
        session: &Agreement,
        socket: &Socket,
        lane: Lane,
        pass: u64,
        token: &Secret,
    ) -> io::Result<Self> {
        let mut mac = keyed(&session.key);
        mac.update(b"tumen pass");
        mac.update(&[lane as u8]);
        mac.update(&pass.to_le_bytes());
        mac.update(token);
        if let Some(key) = socket.exported_key()? {
            mac.update(&key);
        }
        let of = |role: &[u8]| mac.clone().chain_update(role).finalize().into_bytes();
        Ok(Self { dialler: of(b"dialler ").into(), welcome: of(b"acceptor").into() })
    }

    /// Accepts the connection.
    pub(super) async fn write_welcome(&self, socket: &mut Socket) -> io::Result<()> {
        socket.send(&self.welcome).await
    }

    /// Waits until the other side has accepted the connection.
    pub(super) async fn read_welcome(&self, socket: &mut Socket) -> Result<(), HandshakeError> {
        let mut received = [0; 32];
        socket.read_exact(&mut received).await?;
        if is_equal(&received, &self.welcome) {
            return Ok(());
        }
        Err(HandshakeError::Hostile("a welcome without a valid proof".to_owned()))
    }
}

/// Compares two proofs in constant time.
pub(super) fn is_equal(one: &Secret, other: &Secret) -> bool {
    one.ct_eq(other).into()
}

/// Returns the value that two nodes with the same cookie use as ractor's cookie. The cookie itself cannot be derived from
/// it.
pub(super) fn control_cookie(cookie: &Cookie) -> Secret {
    let mut mac = keyed(cookie.as_bytes());
    mac.update(b"tumen derived");
    mac.update(b"ractor");
    mac.finalize().into_bytes().into()
}

/// Returns 32 random bytes.
pub(super) fn random_secret() -> Secret {
    let mut secret = [0; 32];
    rand::Rng::fill_bytes(&mut rand::rng(), &mut secret);
    secret
}

fn keyed(key: &[u8]) -> Hmac<Sha256> {
    Hmac::new_from_slice(key).expect("an HMAC takes a key of any length")
}

#[cfg(test)]
mod pinned {
    use super::*;

    #[test]
    fn these_types_keep_their_bytes() {
        crate::pinned::assert_bytes::<Introduction>("handshake::Introduction");
        crate::pinned::assert_bytes::<Verdict>("handshake::Verdict");
        crate::pinned::assert_bytes::<Decision>("handshake::Decision");
    }
}
