//! The beginning of a connection: the two nodes agree on its protection before either of them says anything else.
//!
//! ```text
//!  with certificates      TLS ─▶ openings ─▶ handshake
//!  without                openings ─▶ TLS with a throw-away key, if either side asks for it ─▶ handshake
//! ```
//!
//! Every proof covers both offers and the key material that TLS exports. So a third party that changes an offer, or
//! terminates TLS, makes the proofs fail.

use std::io;
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tumen_core::cluster::membership::greeting::PeerRejection;
use tumen_core::migrations::outdated_node;

use super::handshake::{
    AuthenticatedMessage, HandshakeError, Lane, Proofs, Role, Secret, Verdict, decode_message, random_secret,
};
use super::socket::{Protection, Socket};
use super::{Cookie, tls};

const MAGIC: [u8; 6] = *b"tumen\n";
/// Magic, protocol, lane, offer, the pass's number, and a nonce or a proof.
const OPENING_LEN: usize = 50;
/// Maximum wait for the rejection that follows an opening without an offer.
const REJECTION_WITHIN: Duration = Duration::from_secs(1);

/// Which connections without certificates a node wants to be encrypted. A connection is encrypted if either node wants it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Encryption {
    /// All connections, except those over loopback.
    #[default]
    Auto,
    /// All connections.
    Always,
    /// None, because something else protects them, such as a service mesh.
    Off,
}

/// A side's wish for the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Offer {
    /// No session follows: the sender rejects the connection, or runs a version before 0.2.0.
    None = 0,
    AsItIs = 1,
    Encrypt = 2,
}

impl Encryption {
    fn offer(self, socket: &Socket) -> io::Result<Offer> {
        let is_wanted = match self {
            Self::Auto => !socket.addresses()?.1.ip().to_canonical().is_loopback(),
            Self::Always => true,
            Self::Off => false,
        };
        Ok(if is_wanted { Offer::Encrypt } else { Offer::AsItIs })
    }
}

/// The first bytes from each side.
#[derive(Clone, Copy, Debug)]
pub(super) struct Opening {
    pub(super) protocol: u16,
    pub(super) lane: Lane,
    pub(super) offer: Offer,
    /// The pass's number; zero on the control lane.
    pub(super) pass: u64,
    /// A nonce on the control lane, else the pass's proof.
    pub(super) secret: Secret,
}

impl Opening {
    /// Returns the opening of a control lane, with a new nonce.
    pub(super) fn of_control_lane(protocol: u16, offer: Offer) -> Self {
        Self { protocol, lane: Lane::Control, offer, pass: 0, secret: random_secret() }
    }

    pub(super) async fn write(&self, socket: &mut Socket) -> io::Result<()> {
        let mut bytes = [0; OPENING_LEN];
        bytes[..6].copy_from_slice(&MAGIC);
        bytes[6..8].copy_from_slice(&self.protocol.to_le_bytes());
        bytes[8] = self.lane as u8;
        bytes[9] = self.offer as u8;
        bytes[10..18].copy_from_slice(&self.pass.to_le_bytes());
        bytes[18..].copy_from_slice(&self.secret);
        socket.send(&bytes).await
    }

    pub(super) async fn read(socket: &mut Socket) -> Result<Self, HandshakeError> {
        let mut bytes = [0; OPENING_LEN];
        // The first bytes show whether the caller is a tumen node. Other callers need not send a whole opening.
        socket.read_exact(&mut bytes[..6]).await?;
        if bytes[..6] == tls::TLS_REQUIRED[..6] || bytes[..2] == [tls::TLS_HANDSHAKE, 3] {
            let reason = "it uses TLS certificates and this node does not, check --tls-cert-file and --tls-mode on both";
            return Err(HandshakeError::Tls(reason.to_owned()));
        }
        if bytes[..6] != MAGIC {
            return Err(HandshakeError::Hostile("not a connection of tumen".to_owned()));
        }

        socket.read_exact(&mut bytes[6..]).await?;
        let lane = match bytes[8] {
            1 => Lane::Control,
            2 => Lane::Data,
            3 => Lane::Bulk,
            4 => Lane::Bypass,
            other => return Err(HandshakeError::Hostile(format!("unknown lane {other}"))),
        };
        let offer = match bytes[9] {
            0 => Offer::None,
            1 => Offer::AsItIs,
            2 => Offer::Encrypt,
            other => return Err(HandshakeError::Hostile(format!("unknown offer {other}"))),
        };
        let mut pass = [0; 8];
        pass.copy_from_slice(&bytes[10..18]);
        let mut secret = [0; 32];
        secret.copy_from_slice(&bytes[18..]);
        let protocol = u16::from_le_bytes([bytes[6], bytes[7]]);
        Ok(Self { protocol, lane, offer, pass: u64::from_le_bytes(pass), secret })
    }
}

/// A control lane whose protection is settled.
pub(super) struct Opened {
    pub(super) socket: Socket,
    role: Role,
    dialler: Opening,
    acceptor: Opening,
}

impl Opened {
    /// Performs the dialler's part.
    pub(super) async fn dial(
        mut socket: Socket,
        protocol: u16,
        wish: Encryption,
    ) -> Result<Self, HandshakeError> {
        let dialler = Opening::of_control_lane(protocol, wish.offer(&socket)?);
        dialler.write(&mut socket).await?;
        let acceptor = Opening::read(&mut socket).await?;
        if acceptor.protocol != protocol {
            // Each side has read the other's version, and cannot read anything further.
            let rejection = PeerRejection::Protocol { ours: acceptor.protocol, theirs: protocol };
            return Err(HandshakeError::Rejected { rejection, by_us: false });
        }
        if acceptor.offer == Offer::None {
            return Err(read_rejection(&mut socket).await);
        }
        Self { socket, role: Role::Dialler, dialler, acceptor }.protect().await
    }

    /// Performs the acceptor's part. The dialler has made an offer.
    pub(super) async fn accept(
        mut socket: Socket,
        dialler: Opening,
        protocol: u16,
        wish: Encryption,
    ) -> Result<Self, HandshakeError> {
        let acceptor = Opening::of_control_lane(protocol, wish.offer(&socket)?);
        acceptor.write(&mut socket).await?;
        if dialler.protocol != protocol {
            let rejection = PeerRejection::Protocol { ours: protocol, theirs: dialler.protocol };
            socket.linger().await;
            return Err(HandshakeError::Rejected { rejection, by_us: true });
        }
        Self { socket, role: Role::Acceptor, dialler, acceptor }.protect().await
    }

    async fn protect(mut self) -> Result<Self, HandshakeError> {
        let is_wanted = [self.dialler.offer, self.acceptor.offer].contains(&Offer::Encrypt);
        if is_wanted && self.socket.protection() == Protection::Plain {
            self.socket = self.socket.encrypt(self.role).await?;
        }
        Ok(self)
    }

    pub(super) fn proofs(&self, cookie: &Cookie) -> io::Result<Proofs> {
        let mut binding = vec![self.dialler.offer as u8, self.acceptor.offer as u8];
        binding.extend(self.socket.exported_key()?.iter().flatten());
        Ok(Proofs::new(cookie, &self.dialler.secret, &self.acceptor.secret, &binding))
    }
}

/// Returns why an acceptor has made no offer. One that rejects the caller says so immediately, whereas a version before 0.2.0
/// waits for an introduction.
async fn read_rejection(socket: &mut Socket) -> HandshakeError {
    let verdict = async { decode_message(&AuthenticatedMessage::read(socket).await?.body) };
    match tokio::time::timeout(REJECTION_WITHIN, verdict).await {
        Ok(Ok(Verdict::Rejected(rejection))) => HandshakeError::Rejected { rejection, by_us: false },
        Ok(Ok(Verdict::Welcome { .. })) => HandshakeError::Hostile("a welcome without an offer".to_owned()),
        Ok(Err(error)) => error,
        Err(_) => HandshakeError::Rejected { rejection: outdated_peer(), by_us: true },
    }
}

/// Returns the rejection of a peer that makes no offer.
pub(super) fn outdated_peer() -> PeerRejection {
    PeerRejection::SettingsDiffer(vec![outdated_node()])
}
