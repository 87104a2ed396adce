//! Offers optional moves to the children of this node, and orders the moves of those that accept.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tumen_core::names::children::pace::OFFER_EVERY;
use tumen_core::names::children::planner::MoveOrder;
use tumen_core::names::children::running_children::InstanceId;
use tumen_core::names::{Name, directory_of};

use super::{DistributedSupervisor, DistributedSupervisorState, Instance};
use crate::names::children::child::{ChildControl, ChildMsg};
use crate::names::children::supervision_link::SupervisionLink;
use crate::supervision::Reported;
use crate::task;

/// Interval at which accepted offers are collected, so that they share their messages.
const COLLECT_EVERY: Duration = Duration::from_millis(2);
/// Interval at which a move order is resent.
const REPEAT_EVERY: Duration = Duration::from_millis(100);
/// If a handler runs at least this long, a mover picks its child last.
const LONG_FROM: Duration = Duration::from_millis(250);
/// Maximum number of children in the list of busy ones, which must fit into one message.
const LISTED_MAX: usize = 4096;

/// An offer, which is open until it is dropped.
struct Offer {
    order: MoveOrder,
    control: Arc<ChildControl>,
    send_at: Instant,
    /// Lists what keeps the child from accepting.
    _delay: Option<Reported>,
}

impl DistributedSupervisor {
    pub(super) fn handle_offers(&self, state: &DistributedSupervisorState, orders: Vec<MoveOrder>) {
        let mut offers = Vec::new();
        for order in orders {
            let id = InstanceId { directory: directory_of(&order.name), number: order.number };
            let Some(instance) = state.instances.get(&id) else { continue };
            if self.would_lose_data(instance) {
                continue;
            }

            instance.control.offers.open();
            // A child that has just exited drops the message.
            instance.inbox.send(ChildMsg::Alarm);
            let control = Arc::clone(&instance.control);
            let delay = control
                .supervised
                .report_work_since(LONG_FROM)
                .or_else(|| instance.tasks.report_move_delay());
            offers.push(Offer { order, control, send_at: Instant::now(), _delay: delay });
        }
        task::spawn(order_accepted(Arc::clone(&self.shared.link), offers));
    }

    /// Returns the children that would probably not accept an offer now, or would have to stop a task.
    pub(super) fn busy_children(&self, state: &DistributedSupervisorState) -> Vec<Name> {
        let busy = state.instances.values().filter(|it| {
            it.control.supervised.has_work_since(LONG_FROM)
                || it.tasks.have_work()
                || self.would_lose_data(it)
        });
        busy.take(LISTED_MAX).map(|it| it.name.clone()).collect()
    }

    fn would_lose_data(&self, instance: &Instance) -> bool {
        let context = &self.shared.context;
        let supervised = &instance.control.supervised;
        // An unhandled cast reaches the next instance only through its sender.
        (supervised.has_messages() && context.messenger.has_casts_without_sender())
            || context.handovers.has_lost_one_of(&supervised.actor().kind)
    }
}

/// Orders the moves of the children that accept their offers. Runs until the mover's next offers are due to have
/// arrived.
async fn order_accepted(link: Arc<SupervisionLink>, mut offers: Vec<Offer>) {
    let until = Instant::now() + OFFER_EVERY + REPEAT_EVERY;
    while !offers.is_empty() && Instant::now() < until {
        sleep(COLLECT_EVERY).await;
        offers.retain(|offer| !offer.control.is_stopping());

        let now = Instant::now();
        let mut orders = Vec::new();
        for offer in &mut offers {
            if offer.send_at <= now && offer.control.offers.confirm() {
                offer.send_at = now + REPEAT_EVERY;
                orders.push(offer.order.clone());
            }
        }
        link.send_orders(orders);
    }
}

impl Drop for Offer {
    fn drop(&mut self) {
        self.control.offers.close();
    }
}
