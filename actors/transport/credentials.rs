//! Reads another node's greeting without opening a session, for a node that has no transport yet.

use tumen_core::cluster::membership::greeting::{Greeting, PeerRejection};

use super::handshake::{Decision, HandshakeError, Introduction, Role, Verdict, decode_message};
use super::opening::{Encryption, Opened};
use super::socket::Socket;
use super::tls::Tls;
use super::{Cookie, Cookies};

/// The secrets with which a node proves that it belongs to its cluster.
#[derive(Clone, Debug)]
pub struct Credentials {
    /// The cookies that the node accepts.
    pub cookies: Cookies,
    /// Its certificates, if the cluster uses TLS.
    pub tls: Option<Tls>,
    /// The connections without certificates that it wants to be encrypted.
    pub encryption: Encryption,
}

/// A node that runs a version before 0.2.0.
pub(crate) struct OutdatedPeer;

impl Credentials {
    /// Returns the greeting of the node at this address. `None`: no node there has accepted `ours`.
    ///
    /// # Errors
    /// The node runs a version before 0.2.0.
    pub(crate) async fn greeting_at(
        &self,
        address: &str,
        ours: &Greeting,
    ) -> Result<Option<Greeting>, OutdatedPeer> {
        for cookie in self.cookies.accepted().iter() {
            match self.exchange(address, ours, cookie).await {
                Ok(Some(theirs)) => return Ok(Some(theirs)),
                Err(HandshakeError::Rejected { by_us: true, .. }) => return Err(OutdatedPeer),
                Ok(None) | Err(_) => {}
            }
        }
        Ok(None)
    }

    async fn exchange(
        &self,
        address: &str,
        ours: &Greeting,
        cookie: &Cookie,
    ) -> Result<Option<Greeting>, HandshakeError> {
        let addresses = super::dialler::resolve(address).await?;
        let stream = super::dialler::connect_any(&addresses).await?;
        let socket = Socket::dial_unknown(stream, self.tls.as_ref()).await?;
        let opened = Opened::dial(socket, ours.protocol, self.encryption).await?;
        let proofs = opened.proofs(cookie)?;

        let mut socket = opened.socket;
        proofs
            .send(&mut socket, Role::Dialler, &Introduction { number: 0, greeting: Box::new(ours.clone()) })
            .await?;

        let (body, is_proven) = proofs.receive(&mut socket, Role::Acceptor).await?;
        if !is_proven {
            return Ok(None);
        }
        let Verdict::Welcome { greeting, .. } = decode_message(&body)? else { return Ok(None) };
        socket.check_peer(greeting.info.name())?;
        proofs.send(&mut socket, Role::Dialler, &Decision::Rejected(PeerRejection::Stopping)).await?;
        socket.shut_writing();
        Ok(Some(*greeting))
    }
}
