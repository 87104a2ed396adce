//! The task behind `rebalance_by_load`. It acts on the leader only, and moves nothing itself.
//!
//! ```text
//!  survey ─▶ Balancer (core) ─▶ proposal ─┬─ pins ─────▶ the coordinator hands primaries over
//!     ▲                                   └─ children ─▶ the mover
//!     └── once the measurements show the new places
//! ```

use std::time::Duration;

use tokio::time::Instant;
use tumen_actors::maintenance_timer;
use tumen_core::SortedMap;
use tumen_core::backoff::Backoff;
use tumen_core::cluster::membership::member::{Member, Status};
use tumen_core::cluster::placement::coordinator::RebalancePolicy;
use tumen_core::cluster::placement::failed_starts::FailedStartsReport;
use tumen_core::cluster::placement::pins::{PINS_MAX, Pins};
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::NodeBoot;
use tumen_core::load::{Balancer, MovableUnit, Proposal, SURVEY_EVERY};

use crate::error::Result;
use crate::node::handle::Node;

/// Pauses after moves that failed, or that didn't bring the cluster to rest.
const RESTS: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(300));
/// Number of rounds of moves after which those pauses begin.
const ROUNDS_MAX: u32 = 4;
/// Time without moves after which the rounds count anew.
const AT_REST_AFTER: Duration = Duration::from_secs(30);
/// Number of pins that are left for operators.
const PINS_SPARED: usize = 200;

/// Runs for as long as the node.
pub(crate) async fn follow_load(node: Node) {
    let mut balancer = Balancer::default();
    let mut up_since: SortedMap<NodeBoot, Instant> = SortedMap::new();
    let mut rounds = 0;
    let mut moved_at = Instant::now();
    // A new node first gets its share by count, and then needs measurements of it.
    let new_for = node.config().rebalance_children_after.unwrap_or_default() + SURVEY_EVERY;

    loop {
        maintenance_timer::sleep(SURVEY_EVERY).await;
        let Some(snapshot) = node.snapshot() else { continue };
        let since = |id: &NodeBoot| (id.clone(), up_since.get(id).copied().unwrap_or_else(Instant::now));
        up_since = hosts(&snapshot).map(|member| since(member.id())).collect();
        if !is_in_charge(&node) {
            balancer = Balancer::default();
            continue;
        }

        let reports = node.load_surveys().take(&snapshot).await;
        balancer.handle_survey(reports, &|id| up_since.get(id).is_some_and(|at| at.elapsed() >= new_for));
        if !balancer.may_move() {
            continue;
        }
        let proposal = propose(&node, &balancer, &snapshot).await;
        if proposal.moves.is_empty() || !is_in_charge(&node) {
            continue;
        }

        rounds = if moved_at.elapsed() >= AT_REST_AFTER { 1 } else { rounds + 1 };
        match carry_out(&node, &proposal).await {
            Ok(0) => {}
            Ok(_) => rounds = u32::max(rounds, ROUNDS_MAX + 1),
            Err(error) => tracing::warn!(%error, "moves by load were not recorded, retrying"),
        }
        balancer.forget_loads();
        maintenance_timer::sleep(if rounds > ROUNDS_MAX {
            RESTS.after(rounds - ROUNDS_MAX)
        } else {
            SURVEY_EVERY
        })
        .await;
        moved_at = Instant::now();
    }
}

/// The members that can give and take load.
pub(crate) fn hosts(snapshot: &Snapshot) -> impl Iterator<Item = &Member> {
    snapshot.servers().filter(|it| it.status == Status::Up && it.info.weight > 0 && !snapshot.is_silent(it))
}

pub(crate) async fn propose(node: &Node, balancer: &Balancer, snapshot: &Snapshot) -> Proposal {
    let moves_primaries = node.config().rebalance == RebalancePolicy::Auto
        && !node.runtime().failed_starts().values().any(FailedStartsReport::has_worker_down);
    node.names().mover().propose(balancer, snapshot, moves_primaries).await
}

fn is_in_charge(node: &Node) -> bool {
    node.cluster().leader().as_ref() == Some(node.name())
        && !node.runtime().lease_guard().restore_pause().blocks_timers()
}

/// Returns the number of children that failed to start.
async fn carry_out(node: &Node, proposal: &Proposal) -> Result<usize> {
    tracing::info!(moves = proposal.moves.len(), "moving children or primaries, to balance the load");
    tracing::debug!(?proposal, "planned by load");

    // The pins come first, or balancing by count could take a child back.
    node.orders().change_pins(&|pins, snapshot| add_pins(pins, snapshot, proposal)).await?;
    Ok(node.names().mover().follow_load(&proposal.moves).await.failed)
}

fn add_pins(pins: &mut Pins, snapshot: &Snapshot, proposal: &Proposal) {
    if proposal.moves.iter().any(|it| matches!(it.subject, MovableUnit::Child(_))) {
        proposal.loads.iter().for_each(|(node, _)| pins.pin_node(node));
    }
    for planned in &proposal.moves {
        let MovableUnit::Partition(index) = planned.subject else { continue };
        if pins.count() >= PINS_MAX - PINS_SPARED && pins.primary(index, &snapshot.members).is_none() {
            tracing::warn!(
                "too many pins, further primaries don't follow their load; run `tumen rebalance --unpin`"
            );
            return;
        }
        pins.pin_primary(snapshot, index, &planned.to, false);
    }
}
