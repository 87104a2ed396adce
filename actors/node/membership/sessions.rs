//! Passes session events and control messages from other nodes to the components that handle them.

use std::sync::Arc;
use std::time::Duration;

use tumen_core::cluster::consensus::frames::{CoordinatorFrame, LeaseFrame};
use tumen_core::cluster::membership::greeting::PeerRejection;
use tumen_core::cluster::placement::coordinator::Urgency;
use tumen_core::ids::NodeBoot;

use super::{bootstrap, callers, side_changes};
use crate::cluster::assignment_coordinator::AssignmentCoordinatorMsg;
use crate::cluster::lease_keeper::{self, LeaseKeeperMsg};
use crate::codec;
use crate::node::arbiter::arbitration;
use crate::node::configuration::cluster_config;
use crate::node::consensus::raft_events;
use crate::node::deploys::older_nodes;
use crate::node::health::events::Event;
use crate::node::parts::NodeParts;
use crate::node::recovery::recovering;
use crate::opaque::Opaque;
use crate::transport::{self, Channel, DownReason};

/// Timeout for a dial that is meant to prove a crash. "Connection refused" arrives immediately.
const PROBE_WITHIN: Duration = Duration::from_millis(500);

/// Initial delay before a leader whose port still accepts connections is dialled again. The delay doubles each time.
const PROBE_AGAIN_AFTER: Duration = Duration::from_millis(2);
/// The longest delay. By then the voters elect another leader without a proof.
const PROBE_AGAIN_MAX: Duration = Duration::from_millis(300);

/// Registers all handlers, before any message can arrive.
pub(crate) fn register_handlers(parts: &Arc<Opaque<NodeParts>>) {
    let transport = &parts.transport;
    let weak_parts = Arc::downgrade(parts);
    let listener = Arc::new(move |event| {
        if let Some(parts) = weak_parts.upgrade() {
            handle_session(&parts, event);
        }
    });
    parts.members.sessions().subscribe("node", listener);
    parts.members.sessions().follow(transport);

    // Tell the lease guard first, because the calls that fail with the session consult it to decide whether to retry.
    let weak_parts = Arc::downgrade(parts);
    transport.before_replacing(Arc::new(move || {
        if let Some(parts) = weak_parts.upgrade() {
            parts.runtime.lease_guard.handle_session_replaced();
        }
    }));

    let ports = parts.runtime.ports.clone();
    let weak_parts = Arc::downgrade(parts);
    transport.on_control(
        Channel::Lease,
        Arc::new(move |session, body| {
            match lease_keeper::read_frame(&session.peer, &body) {
                // A node may request a lease only for itself.
                Some(LeaseFrame::Request(request)) if request.from == session.peer => {
                    // A node of another side must leave that side before it requests a lease here.
                    let is_foreign = |parts: Arc<Opaque<NodeParts>>| {
                        parts.identity.is_of_other_side(&session.peer)
                            || !arbitration::admits(&parts, &session.peer)
                    };
                    if !weak_parts.upgrade().is_some_and(is_foreign) {
                        ports.coordinator.cast(AssignmentCoordinatorMsg::LeaseRequest(request));
                    }
                }
                Some(LeaseFrame::Reply(reply)) => {
                    ports.lease_keeper.cast(LeaseKeeperMsg::Reply(reply));
                }
                Some(LeaseFrame::Need(need)) => {
                    ports
                        .coordinator
                        .cast(AssignmentCoordinatorMsg::LeaseNeed { from: session.peer.clone(), need });
                }
                Some(LeaseFrame::Request(_)) | None => {}
            }
        }),
    );

    let weak_parts = Arc::downgrade(parts);
    transport.on_control(
        Channel::Coordinator,
        Arc::new(move |session, body| {
            let Some(parts) = weak_parts.upgrade() else { return };
            let frame = codec::decode(&body, transport::CONTROL_LEN_MAX);
            if let Ok(CoordinatorFrame::AnnounceVoters { term, voters, .. }) = &frame {
                parts.view.voters.offer(&session.peer.node, *term, voters);
            }
            if arbitration::ignores(&parts, &session.peer) {
                return;
            }
            if let Ok(CoordinatorFrame::AnnounceLeader { cluster: Some(cluster), .. }) = &frame
                && !callers::accept_leader(&parts, &session.peer, *cluster)
            {
                return;
            }

            match frame {
                // The peer leads another cluster, whose epochs are unrelated to this cluster's.
                Ok(CoordinatorFrame::RequestRelease(_) | CoordinatorFrame::RequestOptionalRelease(_))
                    if parts.identity.is_of_other_cluster(&session.peer) => {}
                Ok(CoordinatorFrame::RequestRelease(releases)) => {
                    crate::node::placement::deferred_releases::handle_request(
                        &parts,
                        releases,
                        Urgency::Needed,
                    );
                }
                Ok(CoordinatorFrame::RequestOptionalRelease(releases)) => {
                    crate::node::placement::deferred_releases::handle_request(
                        &parts,
                        releases,
                        Urgency::Optional,
                    );
                }
                // Two bootstrapping nodes each lead their own cluster, in unrelated terms.
                Ok(
                    CoordinatorFrame::AnnounceLeader { cluster, .. }
                    | CoordinatorFrame::AnnounceVoters { cluster, .. },
                ) if parts.identity.is_of_other_cluster(&session.peer)
                    || cluster.is_some_and(|cluster| parts.identity.is_other_side(cluster)) => {}
                Ok(CoordinatorFrame::AnnounceLeader { leader, term, .. }) => {
                    parts.view.leader.learn(Some(&leader), term);
                    // A previous leader's last announcement may arrive after its successor's first one.
                    if parts.view.leader.term() <= term {
                        parts.runtime.ports.lease_keeper.cast(LeaseKeeperMsg::Leader(leader));
                    }
                }
                Ok(CoordinatorFrame::AnnounceVoters { term, voters, .. }) => {
                    parts.view.voters.learn(term, voters);
                }
                Ok(CoordinatorFrame::AnnounceSide { side, receiver_may_serve }) => {
                    if parts.identity.each_side_serves() {
                        side_changes::handle_peer_side(&parts, &session.peer, side, receiver_may_serve);
                    }
                }
                Err(error) => {
                    tracing::warn!(from = %session.peer, %error, "malformed coordinator message dropped");
                }
            }
        }),
    );

    let weak_parts = Arc::downgrade(parts);
    transport.on_control(
        Channel::Raft,
        Arc::new(move |session, body| {
            if let Some(parts) = weak_parts.upgrade()
                && !parts.rollback_detector.has_rolled_back()
                && !arbitration::ignores(&parts, &session.peer)
            {
                parts.raft.deliver(&session.peer.node, body);
            }
        }),
    );

    parts.leader_requests.serve();
    cluster_config::serve(&parts.configuration);
    parts.runtime.exchange.connect(&parts.members);
}

fn handle_session(parts: &Arc<Opaque<NodeParts>>, event: transport::Event) {
    use transport::Event as Session;

    match event {
        Session::SessionUp { peer, .. } => {
            let node = peer.info.id.clone();
            tracing::info!(%node, address = %peer.info.address, "node connected");

            // This must precede every message of the peer.
            parts.rollback_detector.handle_greeting(&peer);
            parts.runtime.replication.cluster_kinds().handle_peer_up(&peer);
            parts.admission.handle_accepted();
            arbitration::handle_peer_up(parts);
            parts.view.peers.record_session(&node, true);
            parts.identity.record_peer_cluster(&node, peer.member_of.clone());
            parts.transport.remember(&node.node, &peer.info.address);

            if parts.identity.each_side_serves() {
                side_changes::handle_peer_up(parts, &peer.info, peer.member_of.clone());
            } else {
                if !recovering::handle_greeting(parts, &peer) && !parts.identity.info.is_caller() {
                    bootstrap::handle_greeting(parts, &peer);
                }
                parts.runtime.ports.coordinator.cast(AssignmentCoordinatorMsg::PeerUp(peer.info.clone()));
            }

            raft_events::announce_leadership_to(parts, &node.node);
            parts.view.events.publish(Event::NodeUp { node });
            older_nodes::disconnect_if_older(parts, &peer);
        }
        Session::SessionDown { peer, reason, .. } => {
            tracing::info!(node = %peer, %reason, "node disconnected");
            parts.view.peers.record_session(&peer, false);
            parts.identity.record_peer_cluster(&peer, None);
            parts.sides.remove_peer(&peer);
            parts.runtime.replication.cluster_kinds().handle_peer_down(&peer);
            if reason == DownReason::Replaced {
                parts.runtime.lease_guard.handle_session_replaced();
            }

            parts.runtime.ports.coordinator.cast(match reason {
                DownReason::Silence | DownReason::Replaced => {
                    AssignmentCoordinatorMsg::PeerSilent(peer.clone())
                }
                _ => AssignmentCoordinatorMsg::PeerDown(peer.clone()),
            });
            probe_leader_crash(parts, peer.clone());
            parts.view.events.publish(Event::NodeDown { node: peer, reason: reason.to_string() });
        }
        Session::ControlStalled { peer } => {
            parts.runtime.ports.coordinator.cast(AssignmentCoordinatorMsg::PeerStalled(peer));
        }
        Session::Rejected { address, rejection, by_us } => {
            // The transport logs the first rejection, but not later ones.
            tracing::debug!(%address, denial = %rejection, by_us, "session rejected");
            handle_rejected(parts, &address, &rejection);
            parts.admission.record_rival(&address, &rejection, by_us);
            let is_vacant = matches!(rejection, PeerRejection::Cluster { .. } | PeerRejection::Itself);
            parts.admission.handle_failed_dial(&address, is_vacant);
            if matches!(rejection, PeerRejection::Cluster { .. }) {
                parts.admission.handle_vacant_address(&address);
            }
            parts.view.events.publish(Event::SessionRejected { address, rejection, by_us });
        }
        Session::DialFailed { address, probe, .. } => {
            parts.admission.handle_not_rejected(&address);

            // Until a sidecar proxy listens, every dial from its pod fails as if nobody were there. An existing session
            // proves that outgoing connections work.
            let is_rejected = probe == transport::Probe::Refused;
            let is_from_seed = parts.view.peers.has_session() || parts.admission.dials_directly(&address);
            parts.admission.handle_failed_dial(&address, is_rejected && is_from_seed);
            if is_rejected {
                parts.admission.handle_vacant_address(&address);
            }
        }
    }
}

/// Handles a rejected session. If no seed will ever admit this node, the node shuts down with the reason, because it
/// would otherwise look as if it were waiting for others. A node that has belonged to a cluster keeps running, because
/// it may still find members.
fn handle_rejected(parts: &Arc<Opaque<NodeParts>>, address: &str, rejection: &PeerRejection) {
    let hopeless = parts.admission.handle_rejected(address, rejection);
    if let Some(reason) = hopeless
        && !parts.raft.belongs_to_cluster()
        && !parts.lifecycle.is_stopping()
    {
        parts.lifecycle.spawn_fail(reason);
    }
}

/// Called when the leader's session closes. If the leader's process is certainly gone, this voter doesn't have to wait
/// for the election timeout.
fn probe_leader_crash(parts: &Arc<Opaque<NodeParts>>, node: NodeBoot) {
    let Some(snapshot) = parts.view.snapshots.newest() else { return };
    let Some(member) = snapshot.member(node.node.as_str()).filter(|member| *member.id() == node) else {
        return;
    };
    let address = member.info.address.clone();
    let leads = parts.raft.consensus().leadership().borrow().leader.as_ref() == Some(&node.node);
    if leads && parts.admission.proves_crash(&member.info) {
        parts.lifecycle.spawn(replace_crashed_leader(Arc::clone(parts), node, address));
    }
}

/// Starts an election as soon as a dial proves that the leader's process has exited.
async fn replace_crashed_leader(parts: Arc<Opaque<NodeParts>>, node: NodeBoot, address: String) {
    // A dying process closes its listener last, shortly after its sessions, so the first dial may come too early.
    let mut wait = PROBE_AGAIN_AFTER;
    while parts.transport.probe(&address, PROBE_WITHIN).await != transport::Probe::Refused {
        tokio::time::sleep(wait).await;
        wait *= 2;
        let leads = parts.raft.consensus().leadership().borrow().leader.as_ref() == Some(&node.node);
        if !leads || parts.view.peers.is_connected(&node) || wait > PROBE_AGAIN_MAX {
            return;
        }
    }
    tracing::info!(leader = %node, "leader process has exited, starting an election");
    parts.raft.consensus().leader_crashed(&node.node);
}
