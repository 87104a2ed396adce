//! Each node's own view of the cluster. `tumen doctor` compares them.

use std::time::Duration;

use futures_util::future::join_all;
use tumen_actors::transport::Service;

use super::handle::Node;
use super::load::ASK_VIEW;
use crate::http::reason_shape;
use crate::http::shapes::NodeView;

/// Maximum wait for another node's view.
const VIEW_WITHIN: Duration = Duration::from_secs(1);

impl Node {
    /// Returns this node's view, followed by those of the connected nodes that send one in time.
    pub(crate) async fn views(&self) -> Vec<NodeView> {
        let transport = self.runtime().transport();
        let requests = transport.sessions().into_iter().map(|session| async move {
            let peer = &session.peer.node;
            let reply =
                transport.call(peer, Service::Load, VIEW_WITHIN, |body| body.extend_from_slice(ASK_VIEW));
            // The reply of a node of 0.1.1 is its load, which does not parse as a view.
            serde_json::from_slice::<NodeView>(&reply.await.ok()?).ok()
        });
        let others = join_all(requests).await;
        std::iter::once(self.own_view()).chain(others.into_iter().flatten()).collect()
    }

    pub(super) fn own_view(&self) -> NodeView {
        let snapshot = self.snapshot();
        let sessions = self.runtime().transport().direct_sessions();
        let mut connected = Vec::new();
        let mut disconnected = Vec::new();
        for member in snapshot.iter().flat_map(|it| &it.members).filter(|it| it.name() != self.name()) {
            let has_session = sessions.iter().any(|session| session.peer == *member.id());
            let list = if has_session { &mut connected } else { &mut disconnected };
            list.push(member.name().to_string());
        }
        NodeView {
            name: self.name().to_string(),
            boot: format!("{:x}", self.id().boot.0),
            cluster_id: snapshot.as_ref().map(|snapshot| snapshot.cluster.to_string()),
            version: snapshot.as_ref().map_or(0, |snapshot| snapshot.version.0),
            leader: self.leader().map(|leader| leader.to_string()),
            connected,
            disconnected,
            not_ready: self.not_ready_text(),
            violations: self.admin().invariants().violations,
            reasons: self.health().reasons.iter().map(|it| reason_shape(snapshot.as_deref(), it)).collect(),
        }
    }
}
