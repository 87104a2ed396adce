//! Answers the questions that other nodes ask for an operator, and their lookups in indexes.
//!
//! All of them use the service for loads, because an older node answers a question that it doesn't know with its load.

use std::sync::Arc;

use serde_json::json;
use tumen_actors::node::Runtime;
use tumen_actors::task;
use tumen_actors::transport::{IncomingRequest, Service};

use super::declarations::{ASK_SINGLETONS, Declarations};
use super::index_client::{ASK_FIND, IndexClient};
use super::load::Loads;
use super::purge::{ASK_PURGE, Purges};
use super::round_trips::ASK_NOTHING;
use super::set_aside::{ASK_SET_ASIDE, SetAsideData};
use super::supervision::restart::{ASK_RESTART, Restarts};
use super::supervision::tree::{ASK_TREE, Trees};
use super::views::{ASK_VIEW, Views};

/// The parts of a node that ask their counterparts on other nodes, and answer them.
pub(crate) struct Inquiries {
    pub(crate) loads: Loads,
    pub(crate) views: Views,
    pub(crate) declarations: Declarations,
    pub(crate) set_aside: SetAsideData,
    pub(crate) purges: Purges,
    pub(crate) trees: Trees,
    pub(crate) restarts: Restarts,
    pub(crate) indexes: IndexClient,
}

impl Inquiries {
    /// Answers other nodes for as long as this value exists.
    pub(super) fn serve(self: &Arc<Self>, runtime: &Runtime) {
        // The parts hold the runtime, so a strong reference would never be freed.
        let inquiries = Arc::downgrade(self);
        let serve = move |batch: &mut Vec<IncomingRequest>| {
            let Some(inquiries) = inquiries.upgrade() else { return };
            for request in batch.drain(..) {
                Arc::clone(&inquiries).answer(request);
            }
        };
        runtime.transport().serve(Service::Load, Arc::new(serve));
    }

    /// The connection's reader must not wait, so answers that take locks or read files get a task.
    fn answer(self: Arc<Self>, IncomingRequest { body, reply, .. }: IncomingRequest) {
        match &*body {
            ASK_NOTHING => reply.send(&[]),
            ASK_SINGLETONS => reply.send(&self.declarations.answer()),
            ASK_VIEW => {
                task::spawn(async move { reply.send(json!(self.views.own()).to_string().as_bytes()) });
            }
            asked if asked.starts_with(ASK_SET_ASIDE) => {
                let asked = asked.to_vec();
                task::spawn(async move { reply.send(&self.set_aside.answer(&asked).await) });
            }
            asked if asked.starts_with(ASK_PURGE) => {
                let asked = asked.to_vec();
                task::spawn(async move {
                    reply.send(json!(self.purges.answer(&asked)).to_string().as_bytes());
                });
            }
            asked if asked.starts_with(ASK_FIND) => {
                let asked = asked.to_vec();
                task::spawn(
                    async move { reply.send(&self.indexes.answer(&asked).await.unwrap_or_default()) },
                );
            }
            asked if asked.starts_with(ASK_TREE) => {
                let asked = asked.to_vec();
                task::spawn(async move { reply.send(&self.trees.answer(&asked).await) });
            }
            asked if asked.starts_with(ASK_RESTART) => {
                let asked = asked.to_vec();
                task::spawn(async move {
                    reply.send(json!(self.restarts.answer(&asked)).to_string().as_bytes());
                });
            }
            _ => reply.send(self.loads.own().to_string().as_bytes()),
        }
    }
}
