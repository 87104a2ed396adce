//! The *bypass*: a separate connection for the control lane's batches, in a process whose application uses
//! `ractor::pg`.
//!
//! ```text
//!  outbox ─▶ ractor's session, behind the application's messages ─▶ gateway      until `BypassBegins`
//!  outbox ─▶ length (u32) · batch ────────────────────────────────▶ gateway      from then on
//! ```
//!
//! Messages to remote ractor actors wait in the session's unbounded queue. Behind a burst of them, leases would expire. Each
//! direction has a bypass of its own. The receiver reads it only after the last batch from ractor, which keeps the order.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, BufReader};

use super::DownReason;
use super::handshake::Lane;
use super::link::{Link, SystemMessage};
use super::network::Network;
use super::outbox::FRAME_LEN_MAX;
use super::socket::Socket;

/// Delay after a failed dial.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Waits until this process has a group of the application, and opens the bypass for this node's batches.
pub(super) async fn open_when_needed(network: Arc<Network>, link: Arc<Link>) {
    network.control().has_user_groups.cancelled().await;
    loop {
        let addresses = link.addresses().await;
        let request = |request_id| SystemMessage::RequestBypass { request_id };
        if let Ok((pass, token)) = link.request_pass(request, network.settings.handshake_within).await
            && let Ok(socket) = network.dial_lane(&link, &addresses, Lane::Bypass, pass, &token).await
        {
            link.ractor.bypass.get_or_init(|| socket);
            return link.outbox.heartbeat();
        }
        tracing::debug!(peer = %link.session.peer, "bypass of the control lane not opened, retrying");
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Passes the peer's batches to the gateway until the session closes.
pub(super) async fn receive(network: Arc<Network>, link: Arc<Link>, socket: Socket) {
    let reading = async {
        link.ractor.bypass_begun.cancelled().await;
        let mut socket = BufReader::new(socket);
        // If the peer has abandoned this connection, it closes before any batch, and that must not close the session.
        let mut is_used = false;
        while let Ok(batch) = read_batch(&mut socket).await {
            is_used = true;
            network.control().deliver(batch);
            tokio::task::coop::consume_budget().await;
        }
        if is_used {
            link.close(DownReason::Closed);
        }
    };
    link.closing.run_until_cancelled(reading).await;
}

async fn read_batch(socket: &mut BufReader<Socket>) -> io::Result<Vec<u8>> {
    let len = socket.read_u32_le().await?;
    if u64::from(len) > FRAME_LEN_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut batch = vec![0; len as usize];
    socket.read_exact(&mut batch).await?;
    Ok(batch)
}
