//! The actor that passes snapshots and ticks to the router.

use std::sync::Arc;
use std::time::Duration;

use ractor::{Actor, ActorProcessingErr, ActorRef};
use tumen_core::cluster::placement::snapshot::Snapshot;

use super::Router;
use crate::maintenance_timer;

/// Interval at which client sessions are acknowledged and expired.
const TICK_EVERY: Duration = Duration::from_secs(1);

/// The actor that updates the router's table with each new snapshot.
#[derive(Debug)]
pub struct RouterActor {
    router: Router,
}

/// Messages of the router's actor.
#[derive(Debug)]
pub enum RouterMsg {
    /// A snapshot was committed. The router ignores it if it knows a newer one.
    Snapshot(Arc<Snapshot>),
    /// This node left its cluster.
    LeftCluster,
    /// Sent once a second.
    Tick,
}

crate::supervision::counted_message!(RouterMsg);

impl RouterActor {
    /// Creates the actor of this router.
    pub const fn new(router: Router) -> Self {
        Self { router }
    }
}

#[cfg_attr(feature = "async-trait", ractor::async_trait)]
impl Actor for RouterActor {
    type Msg = RouterMsg;
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, myself: ActorRef<Self::Msg>, (): ()) -> Result<(), ActorProcessingErr> {
        // The timer stops when this actor exits.
        maintenance_timer::send_every(myself, TICK_EVERY, || RouterMsg::Tick);
        Ok(())
    }

    async fn handle(
        &self,
        _: ActorRef<Self::Msg>,
        message: Self::Msg,
        (): &mut (),
    ) -> Result<(), ActorProcessingErr> {
        match message {
            RouterMsg::Snapshot(snapshot) => self.router.update_table(&snapshot),
            RouterMsg::LeftCluster => self.router.clear(),
            RouterMsg::Tick => self.router.shared.client_sessions.tick(&self.router),
        }
        Ok(())
    }
}
