//! Responds to the queries that other nodes send for an operator, and to their lookups in indexes.

use std::sync::Arc;

use serde_json::json;
use tumen_actors::clock::Clock;
use tumen_actors::node::Runtime;
use tumen_actors::task;
use tumen_actors::transport::IncomingRequest;

use super::peer_query::PeerQuery;
use crate::node::children::declarations::Declarations;
use crate::node::children::supervision::restart::Restarts;
use crate::node::children::supervision::tree::Trees;
use crate::node::deploys::removed_workers::RemovedWorkers;
use crate::node::entities::index_client::IndexClient;
use crate::node::entities::purge::Purges;
use crate::node::health::load::Loads;
use crate::node::health::margin::Margins;
use crate::node::health::node_views::Views;
use crate::node::health::top::Tops;
use crate::node::membership::peer_query;
use crate::node::placement::load_survey::LoadSurveys;
use crate::node::recovery::set_aside::SetAsideData;

/// The parts of a node that ask their counterparts on other nodes, and answer them.
pub(crate) struct PeerQueryHandler {
    pub(crate) loads: Loads,
    pub(crate) views: Views,
    pub(crate) margins: Margins,
    pub(crate) declarations: Declarations,
    pub(crate) load_surveys: LoadSurveys,
    pub(crate) set_aside: SetAsideData,
    pub(crate) purges: Purges,
    pub(crate) removed_workers: RemovedWorkers,
    pub(crate) tops: Tops,
    pub(crate) trees: Trees,
    pub(crate) restarts: Restarts,
    pub(crate) indexes: IndexClient,
}

impl PeerQueryHandler {
    /// Responds to other nodes for as long as this value exists.
    pub(crate) fn serve(self: &Arc<Self>, runtime: &Runtime) {
        // The parts hold the runtime, so a strong reference would never be freed.
        let inquiries = Arc::downgrade(self);
        let clock = runtime.lease_guard().clock();
        let serve = move |batch: &mut Vec<IncomingRequest>| {
            let Some(inquiries) = inquiries.upgrade() else { return };
            for request in batch.drain(..) {
                Arc::clone(&inquiries).answer(clock, request);
            }
        };
        runtime.transport().serve(peer_query::SERVICE, Arc::new(serve));
    }

    /// The connection's reader must not wait, so responses that take locks or read files get a task.
    fn answer(self: Arc<Self>, clock: Clock, IncomingRequest { body, reply, .. }: IncomingRequest) {
        let (question, argument) = peer_query::decode(&body);
        let argument = argument.to_vec();
        match question {
            PeerQuery::Load => reply.send(self.loads.own().to_string().as_bytes()),
            PeerQuery::Ping => reply.send(&clock.unix().0.to_be_bytes()),
            PeerQuery::Singletons => reply.send(self.declarations.answer()),
            PeerQuery::Work => {
                task::spawn(async move {
                    reply.send(&serde_json::to_vec(&self.load_surveys.own()).unwrap_or_default());
                });
            }
            PeerQuery::Margin => {
                task::spawn(async move { reply.send(&self.margins.answer(&argument)) });
            }
            PeerQuery::View => {
                task::spawn(async move { reply.send(json!(self.views.own()).to_string().as_bytes()) });
            }
            PeerQuery::ListSetAside | PeerQuery::RemoveSetAside | PeerQuery::ReadSetAside => {
                task::spawn(async move { reply.send(&self.set_aside.answer(question, &argument).await) });
            }
            PeerQuery::BeginPurge { .. } | PeerQuery::LastPurge => {
                task::spawn(async move {
                    reply.send(json!(self.purges.answer(question)).to_string().as_bytes());
                });
            }
            PeerQuery::Find => {
                task::spawn(async move {
                    reply.send(&self.indexes.answer(&argument).await.unwrap_or_default());
                });
            }
            PeerQuery::Top => {
                let query = serde_json::from_slice(&argument).unwrap_or_default();
                task::spawn(async move { reply.send(json!(self.tops.own(&query)).to_string().as_bytes()) });
            }
            PeerQuery::Tree => {
                task::spawn(async move { reply.send(&self.trees.answer(&argument).await) });
            }
            PeerQuery::DeleteWorker => {
                task::spawn(async move {
                    reply.send(json!(self.removed_workers.answer(&argument).await).to_string().as_bytes());
                });
            }
            PeerQuery::Restart => {
                task::spawn(async move {
                    reply.send(json!(self.restarts.answer(&argument)).to_string().as_bytes());
                });
            }
        }
    }
}
