//! Reads another node's greeting without opening a session, for a node that has no transport yet.

use tumen_core::cluster::membership::greeting::{Greeting, PeerRejection};

use super::handshake::{
    Decision, HandshakeError, Introduction, Lane, Opening, Proofs, Role, Verdict, decode_message,
    random_secret,
};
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
}

impl Credentials {
    /// Returns the greeting of the node at this address. `None`: no node there has accepted `ours`.
    pub(crate) async fn greeting_at(&self, address: &str, ours: &Greeting) -> Option<Greeting> {
        for cookie in self.cookies.accepted().iter() {
            if let Ok(Some(theirs)) = self.exchange(address, ours, cookie).await {
                return Some(theirs);
            }
        }
        None
    }

    async fn exchange(
        &self,
        address: &str,
        ours: &Greeting,
        cookie: &Cookie,
    ) -> Result<Option<Greeting>, HandshakeError> {
        let addresses: Vec<_> = tokio::net::lookup_host(address).await?.collect();
        let stream = super::dialler::connect_any(&addresses).await?;
        let mut socket = Socket::dial(stream, self.tls.as_ref()).await?;

        let nonce = random_secret();
        Opening { protocol: ours.protocol, lane: Lane::Control, pass: 0, secret: nonce }
            .write(&mut socket)
            .await?;
        let opening = Opening::read(&mut socket).await?;
        let proofs = Proofs::new(cookie, &nonce, &opening.secret);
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
