//! Storms and slow cases of applications on a `TestCluster`. The main tests of each feature are in `applications`.

#![allow(clippy::unwrap_used, reason = "a failed step ends the test")]

#[macro_use]
#[path = "../applications/common.rs"]
mod common;

#[path = "../applications/clients.rs"]
mod clients;
#[path = "../applications/http_client.rs"]
#[allow(dead_code, reason = "the program `applications` uses the rest")]
mod http_client;

mod arbiter;
mod background_work;
mod backup_client;
mod busy_keys;
mod by_load;
mod callers;
mod cast_storm;
mod cluster_size;
mod cluster_version;
mod collections;
mod cut_links;
mod data_format;
mod declarations;
mod default_storm;
mod deploys;
mod disks;
mod doubts;
mod effects;
mod entities;
mod equal_replicas;
mod evolution;
mod failing_calls;
mod failure_storm;
mod fair_shares;
mod flapping;
mod fleet;
mod full_nodes;
mod full_restart;
mod histories;
mod idempotency_keys;
mod identifiers;
mod indexes;
mod job_storm;
mod kill_sweep;
mod kinds;
mod kinds_on_disk;
mod labels;
mod large_tables;
mod lease_changes;
mod life_storm;
mod long_effects;
mod lost_nodes;
mod mailboxes;
mod margin;
mod message_names;
mod methods;
mod moments;
mod moves;
mod nested_calls;
mod numbered_runs;
mod one_entity;
mod optional_moves;
mod partition_moves;
mod paused_code;
mod placement;
mod projections;
mod quorums;
mod rejections;
mod releases;
mod reminder_clocks;
mod restores;
mod rollouts;
mod schedule_logs;
mod sending;
mod shards;
mod shedding;
mod singletons;
mod slow_handlers;
mod slow_links;
mod slow_voters;
mod stop_hooks;
mod streams;
mod supervised_children;
mod supervised_workers;
mod tasks;
mod test_kit;
mod timer_rollback;
mod trees;
mod troubled_actors;
mod undo_storm;
mod unknown_changes;
mod unreadable;
mod values;
mod waits;
mod watching;
mod whole_states;
mod worker_casts;
mod year;

use self::common::{SECOND, assert_fails};

/// Prints the logs of this thread that `RUST_LOG` selects, until the guard is dropped.
fn show_logs() -> tracing::subscriber::DefaultGuard {
    let filter = tracing_subscriber::EnvFilter::builder().with_default_directive("off".parse().unwrap());
    let logs = tracing_subscriber::fmt().with_env_filter(filter.from_env_lossy());
    tracing::subscriber::set_default(logs.without_time().with_test_writer().finish())
}
