//! Collects how much this node uses of each limit that fills slowly.

use tumen_core::cluster::configuration::{KEYS_MAX, SIZE_MAX};
use tumen_core::names::children::running_children::INSTANCES_MAX;
use tumen_core::partitions::session::SessionLimits;

use super::Runtime;
use crate::node::health::actor_reports::actor_limits_used;
use crate::supervision::ActorLimit;

impl Runtime {
    /// Returns the name and the utilisation of each limit, where 1 means that the limit is reached. For a limit that
    /// applies to each partition, directory or actor, this is the utilisation of the fullest one on this node.
    pub fn limits_used(&self) -> Vec<(&'static str, f64)> {
        let runtime = &self.parts.runtime;
        let view = self.configuration().view();
        let configuration = view.configuration();
        let directories = runtime.names.table().used_ratios();
        let exchange = runtime.exchange.figures();
        let queues = runtime.lease_guard.actor_tracker().queue_budget();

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
                "client_sessions",
                ratio(runtime.replication.most_sessions(), SessionLimits::default().sessions_max),
            ),
        ];
        all.extend(runtime.replication.table_limits_used());
        all.extend(runtime.extension.iter().flat_map(|it| it.limits_used()));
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
        self.parts.runtime.extension.as_ref().map_or(0, |it| it.parked_waits())
    }
}

fn ratio(used: usize, limit: usize) -> f64 {
    used as f64 / limit as f64
}
