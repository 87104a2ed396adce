//! The handshake: the first messages on a connection. They identify both nodes and the purpose, and prove that both know the
//! cookie.
//!
//! ```text
//!  dialler                                        acceptor
//!     │ ── Opening { protocol, lane, nonce } ────────▶ │
//!     │ ◀─ Opening { protocol, lane, nonce } ───────── │
//!     │ ── Introduction { number, greeting } + proof ▶ │ judges
//!     │ ◀─ Verdict { greeting, current | refusal } + proof
//!     │ judges                                         │
//!     │ ── Decision { peers | already | refusal } + proof ▶
//! ```
//!
//! A proof is an HMAC-SHA256, keyed with the cookie, over both nonces, the sender's role and the message. So the cookie
//! never crosses the wire, and no message can be replayed. Only proven messages are decoded, with one exception: a
//! rejection.
//!
//! A pass opens each later connection of the same session. The accepting side sends it over the control lane, and it is
//! valid once. It consists of a number and a proof, which is keyed with the session's own key.

use std::io;

use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use serde::{Deserialize, Serialize};
use sha2::Sha256;
use subtle::ConstantTimeEq;
use tokio::io::AsyncReadExt;
use tumen_core::cluster::membership::greeting::{Greeting, PeerRejection};
use tumen_core::cluster::transport::Connection;

use super::socket::Socket;
use super::{Cookie, tls};
use crate::codec;

const MAGIC: [u8; 6] = *b"tumen\n";
/// Magic, protocol, lane, an unused byte, the pass's number, and a nonce or a proof.
const OPENING_LEN: usize = 50;
/// Byte that the accepting side sends when it has accepted a further connection of a session.
const WELCOME: u8 = 1;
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

/// The first bytes from each side.
#[derive(Clone, Copy, Debug)]
pub(super) struct Opening {
    pub(super) protocol: u16,
    pub(super) lane: Lane,
    /// The pass's number; zero on the control lane.
    pub(super) pass: u64,
    /// A nonce on the control lane, else the pass's proof.
    pub(super) secret: Secret,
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

impl HandshakeError {
    fn hostile(reason: &str) -> Self {
        Self::Hostile(reason.to_owned())
    }
}

impl Opening {
    pub(super) async fn write(&self, socket: &mut Socket) -> io::Result<()> {
        let mut bytes = [0; OPENING_LEN];
        bytes[..6].copy_from_slice(&MAGIC);
        bytes[6..8].copy_from_slice(&self.protocol.to_le_bytes());
        bytes[8] = self.lane as u8;
        bytes[10..18].copy_from_slice(&self.pass.to_le_bytes());
        bytes[18..].copy_from_slice(&self.secret);
        socket.send(&bytes).await
    }

    pub(super) async fn read(socket: &mut Socket) -> Result<Self, HandshakeError> {
        let mut bytes = [0; OPENING_LEN];
        // The first bytes show whether the caller is a tumen node. Other callers need not send a whole opening.
        socket.read_exact(&mut bytes[..6]).await?;
        if bytes[..6] == tls::TLS_REQUIRED[..6] || bytes[..2] == [tls::TLS_HANDSHAKE, 3] {
            let reason = "it uses TLS and this node does not, check --tls-cert-file and --tls-mode on both";
            return Err(HandshakeError::Tls(reason.to_owned()));
        }
        if bytes[..6] != MAGIC {
            return Err(HandshakeError::hostile("not a connection of tumen"));
        }

        socket.read_exact(&mut bytes[6..]).await?;
        let lane = match bytes[8] {
            1 => Lane::Control,
            2 => Lane::Data,
            3 => Lane::Bulk,
            4 => Lane::Bypass,
            other => return Err(HandshakeError::Hostile(format!("unknown lane {other}"))),
        };
        let mut pass = [0; 8];
        pass.copy_from_slice(&bytes[10..18]);
        let mut secret = [0; 32];
        secret.copy_from_slice(&bytes[18..]);
        let protocol = u16::from_le_bytes([bytes[6], bytes[7]]);
        Ok(Self { protocol, lane, pass: u64::from_le_bytes(pass), secret })
    }
}

/// Role of the sender. It is part of the proof, so a message of one side is never valid as one of the other.
#[derive(Clone, Copy, Debug)]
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
    pub(super) fn new(cookie: &Cookie, dialler: &Secret, acceptor: &Secret) -> Self {
        let mut mac = keyed(cookie.as_bytes());
        mac.update(b"tumen preface");
        mac.update(dialler);
        mac.update(acceptor);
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

/// Returns the proof for a connection that is opened with this pass.
pub(super) fn pass_proof(session_key: &Secret, lane: Lane, pass: u64, token: &Secret) -> Secret {
    let mut mac = keyed(session_key);
    mac.update(b"tumen pass");
    mac.update(&[lane as u8]);
    mac.update(&pass.to_le_bytes());
    mac.update(token);
    mac.finalize().into_bytes().into()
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

/// Accepts a further connection of a session.
pub(super) async fn write_welcome(socket: &mut Socket) -> io::Result<()> {
    socket.send(&[WELCOME]).await
}

/// Waits until the other side has accepted a further connection.
pub(super) async fn read_welcome(socket: &mut Socket) -> Result<(), HandshakeError> {
    match socket.read_u8().await? {
        WELCOME => Ok(()),
        other => Err(HandshakeError::Hostile(format!("unexpected byte {other} instead of a welcome"))),
    }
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
