//! The real network's implementation of the transport's interface.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tumen_core::cluster::transport::reachability::UnreachableAddress;
use tumen_core::ids::{NodeBoot, NodeName};

use super::{Holder, Network};
use crate::task;
use crate::transport::link::SystemMessage;
use crate::transport::{
    Backend, BulkSink, Channel, Counts, Deadline, DownReason, Handler, LaneError, Probe, ReplyHandler,
    SendError, Serve, ServeBulk, Service, Session, Subscriber, bulk, dialler, listener, stalls,
};

/// Deadline for the peers to receive this node's last messages.
const GOODBYE_WITHIN: Duration = Duration::from_millis(500);

impl Backend for Arc<Network> {
    fn local(&self) -> &NodeBoot {
        &self.local
    }

    fn control_runtime(&self) -> Handle {
        self.control().threads.runtime.clone()
    }

    fn start(&self) {
        let listener = self.listener.lock().take();
        // A second start has no effect.
        let Some(listener) = listener else { return };
        let network = Arc::clone(self);
        let accepting = async move {
            tokio::select! {
                () = listener::accept(&network, listener) => {}
                () = dialler::run(&network) => {}
                () = stalls::watch(&network) => {}
                () = network.control().ended() => {
                    tracing::error!("ractor node exited, closing all sessions");
                    network.stopping.cancel();
                    network.close_all();
                }
                () = network.stopping.cancelled() => {}
            }
        };
        task::spawn_on(&self.control_runtime(), accepting);
    }

    fn stop(&self) -> BoxFuture<'_, ()> {
        async {
            self.stopping.cancel();
            // A peer that reads all messages up to the goodbye then closes the session itself.
            let links: Vec<_> = self.routes.load().values().cloned().collect();
            for link in &links {
                link.send(&SystemMessage::Goodbye);
            }
            let closed = async {
                for link in &links {
                    link.closing.cancelled().await;
                }
            };
            // Other peers are not waited for.
            drop(tokio::time::timeout(GOODBYE_WITHIN, closed).await);
            for link in self.close_all() {
                link.gone.cancelled().await;
            }
            self.control().stop().await;
            // The registered handlers may own this transport, which would keep both alive.
            drop(self.change_handlers(std::mem::take));
        }
        .boxed()
    }

    fn stop_control_threads(&self) {
        self.control().threads.stop();
    }

    fn is_application_stalled(&self) -> bool {
        self.is_stalled()
    }

    fn subscribe(&self, subscriber: Subscriber) {
        self.control().subscribe(subscriber);
    }

    fn sessions(&self) -> Vec<Session> {
        let mut sessions: Vec<_> = self.routes.load().values().map(|link| link.session.clone()).collect();
        sessions.sort_by(|one, other| one.peer.cmp(&other.peer));
        sessions
    }

    fn on_control(&self, channel: Channel, handler: Handler) {
        self.change_handlers(|handlers| handlers.control[channel as usize].replace(handler));
    }

    fn cast(&self, to: &NodeName, channel: Channel, body: &[u8]) -> Result<(), SendError> {
        let routes = self.routes.load();
        let link = routes.get(to).ok_or(SendError::NoSession)?;
        link.outbox.push(channel as u8, body).inspect_err(|error| self.count_overload(*error))
    }

    fn serve(&self, service: Service, server: Arc<dyn Serve>) {
        self.change_handlers(|handlers| handlers.requests[service as usize].replace(server));
    }

    fn request(
        &self,
        to: &NodeName,
        service: Service,
        deadline: Deadline,
        encode: &mut dyn FnMut(&mut BytesMut),
        done: ReplyHandler,
    ) {
        let routes = self.routes.load();
        let rejected = match routes.get(to).and_then(|link| link.lane.get()) {
            Some(lane) => lane.request(service, deadline, encode, done),
            None => Err((SendError::NoSession, done)),
        };
        if let Err((error, done)) = rejected {
            self.count_overload(error);
            done.complete(Err(error.into()));
        }
    }

    fn serve_bulk(&self, service: Service, server: Arc<dyn ServeBulk>) {
        self.change_handlers(|handlers| handlers.bulk[service as usize].replace(server));
    }

    fn open_bulk(
        &self,
        to: &NodeName,
        service: Service,
        header: Bytes,
    ) -> BoxFuture<'_, Result<BulkSink, LaneError>> {
        let link = self.route(to);
        async move { bulk::open(self, link.ok_or(SendError::NoSession)?, service, header).await }.boxed()
    }

    fn resolve(&self, address: String) -> BoxFuture<'_, Vec<SocketAddr>> {
        // Ignore a failed lookup here. Dialling the host name fails too, and reports the cause.
        async move { dialler::look_up(&address).await.unwrap_or_default() }.boxed()
    }

    fn node_at_seed(&self, address: &str) -> Option<NodeName> {
        self.dial_schedule().node_at_seed(address)
    }

    fn add_seed(&self, address: &str) {
        self.change_dial_schedule(|dial_schedule, now| dial_schedule.handle_seed_added(now, address));
    }

    fn remember(&self, node: &NodeName, address: &str) {
        self.change_dial_schedule(|dial_schedule, now| dial_schedule.handle_node_known(now, node, address));
    }

    fn set_members(&self, members: BTreeSet<NodeName>) {
        self.dial_schedule().handle_members(members);
    }

    fn remove_seed(&self, address: &str) {
        self.change_dial_schedule(|dial_schedule, _| dial_schedule.handle_seed_removed(address));
    }

    fn forget(&self, node: &NodeName) {
        self.change_dial_schedule(|dial_schedule, _| dial_schedule.handle_node_forgotten(node));
    }

    fn disconnect(&self, peer: &NodeBoot) {
        if let Holder::Itself(link) = self.holder(peer) {
            link.close(DownReason::Disconnected);
        }
    }

    fn abandon_requests(&self, peer: &NodeBoot, services: &[Service]) {
        if let Holder::Itself(link) = self.holder(peer)
            && let Some(lane) = link.lane.get()
        {
            lane.abandon_requests(services);
        }
    }

    fn set_lease(&self, lease: Duration) {
        *self.lease.lock() = lease;
    }

    fn dead_connections(&self) -> BTreeMap<NodeName, u32> {
        self.replacements.lock().counts(self.now())
    }

    fn before_replacing(&self, listener: Arc<dyn Fn() + Send + Sync>) {
        *self.before_replacing.lock() = Some(listener);
    }

    fn cut_off(&self, is_isolated: bool) {
        self.links().is_isolated = is_isolated;
        if is_isolated {
            self.close_all();
        }
    }

    fn unreached(&self) -> Vec<UnreachableAddress> {
        self.dial_schedule().unreached(self.now())
    }

    fn probe(&self, address: String, within: Duration) -> BoxFuture<'_, Probe> {
        async move {
            match tokio::time::timeout(within, dialler::connect(&address, within)).await {
                Ok(Ok(_)) => Probe::Accepted,
                Ok(Err(error)) => error.probe,
                Err(_) => Probe::Silent,
            }
        }
        .boxed()
    }

    fn counts(&self) -> Counts {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Counts {
            hostile: read(&self.counts.hostile),
            rejected: read(&self.counts.rejected),
            unhandled: read(&self.counts.unhandled),
            overloaded: read(&self.counts.overloaded),
        }
    }
}
