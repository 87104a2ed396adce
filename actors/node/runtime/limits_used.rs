//! Collects how much this node uses of each limit that fills slowly.

use std::sync::atomic::Ordering;

use tumen_core::cluster::configuration::{KEYS_MAX, SIZE_MAX};
use tumen_core::entities::messages::{DEAD_LEN_MAX, DELAYED_LEN_MAX, MessageLocation};
use tumen_core::names::children::running_children::INSTANCES_MAX;
use tumen_core::partitions::session::SessionLimits;
use tumen_core::table::Part;

use super::Runtime;
use crate::entities::PARTITION_LEN_MAX;
use crate::node::health::actor_reports::actor_limits_used;
use crate::replication::KEYS_LEN_MAX;
use crate::supervision::ActorLimit;
use crate::table::{TABLE_LEN_MAX, Table};

impl Runtime {
    /// Returns the name and the utilisation of each limit, where 1 means that the limit is reached. For a limit that
    /// applies to each partition, directory or actor, this is the utilisation of the fullest one on this node.
    pub fn limits_used(&self) -> Vec<(&'static str, f64)> {
        let runtime = &self.parts.runtime;
        let view = self.configuration().view();
        let configuration = view.configuration();
        let directories = runtime.names.table().used_ratios();
        let exchange = runtime.exchange.figures();
        let per_node = &runtime.entities.per_node;
        let queues = runtime.lease_guard.actor_tracker().queue_budget();

        let tables = runtime.replication.tables();
        let fullest =
            |used: &dyn Fn(&Table) -> usize, limit| ratio(tables.iter().map(used).max().unwrap_or(0), limit);
        let part = |part, limit| fullest(&|table| limit - table.read().free_capacity(part, limit), limit);
        let location = |location, limit| fullest(&|table| table.read().messages_len(location), limit);

        let mut all = vec![
            (
                "configuration",
                ratio(configuration.len(), KEYS_MAX).max(configuration.size() as f64 / SIZE_MAX as f64),
            ),
            ("names", directories.names),
            ("metadata_keys", directories.meta),
            ("children", ratio(runtime.names.figures().children, INSTANCES_MAX)),
            ("retained_values", exchange.retained_ratio),
            ("presence_entries", exchange.rooms_ratio),
            ("queues", ratio(queues.used(), queues.limit())),
            (
                "partition_data",
                part(Part::Entities, PARTITION_LEN_MAX).max(part(Part::Values, TABLE_LEN_MAX)),
            ),
            ("idempotency_keys", part(Part::Runtime, KEYS_LEN_MAX)),
            (
                "client_sessions",
                ratio(runtime.replication.most_sessions(), SessionLimits::default().sessions_max),
            ),
            ("waiting_messages", per_node.message_budget.used_ratio()),
            ("waiting_effects", per_node.backlogs.effects_ratio()),
            ("waits", per_node.waits_ratio()),
            ("delayed_messages", location(MessageLocation::DELAYED, DELAYED_LEN_MAX)),
            ("dead_letters", location(MessageLocation::DEAD, DEAD_LEN_MAX)),
        ];
        let usage = runtime.replication.usage();
        all.extend(usage.budgets.iter().map(|budget| (budget.resource.name(), budget.used_ratio())));

        let actors = actor_limits_used(runtime.lease_guard.actor_tracker(), &runtime.router, &runtime.names);
        for limit in ActorLimit::ALL {
            let most = actors.iter().filter(|it| it.limit == limit).map(|it| it.used).max();
            all.push((limit.name(), ratio(most.unwrap_or(0), limit.max())));
        }
        all
    }

    /// Number of watches and queries that wait in the partitions that this node leads.
    pub fn parked_waits(&self) -> u64 {
        self.parts.runtime.entities.per_node.waits.load(Ordering::Relaxed)
    }
}

fn ratio(used: usize, limit: usize) -> f64 {
    used as f64 / limit as f64
}
