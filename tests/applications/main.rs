//! Applications on a `TestCluster`, tested as their authors would: through the public API only.

#![allow(clippy::unwrap_used, reason = "a failed step ends the test")]

/// Defines messages with the types of their replies.
macro_rules! messages {
    ($($name:ident $(($($field:ty),*))? -> $reply:ty;)*) => {$(
        #[derive(Serialize, Deserialize)]
        struct $name $(($($field),*))?;

        impl Message for $name {
            type Reply = $reply;
        }
    )*};
}

mod admin;
mod answers;
mod arbiter;
mod arbiter_settings;
mod browsers;
mod busy_keys;
mod callers;
mod calls_and_sends;
mod cast_storm;
mod clients;
mod cluster_size;
mod collections;
mod cut_links;
mod cycles;
mod deploys;
mod disks;
mod doubts;
mod effects;
mod entities;
mod entity_supervision;
mod evolution;
mod examples;
mod existing_entities;
mod failure_storm;
mod fair_shares;
mod flapping;
mod fleet;
mod foreign_errors;
mod format_switch;
mod full_nodes;
mod full_restart;
mod histories;
mod http_bodies;
mod http_client;
mod http_events;
mod http_fields;
mod http_lookups;
mod http_schemas;
mod idempotency_keys;
mod identities;
mod indexes;
mod kinds;
mod kinds_on_disk;
mod labels;
mod large_tables;
mod later_replies;
mod lease_changes;
mod lease_interfaces;
mod locations;
mod lost_nodes;
mod mailboxes;
mod message_names;
mod methods;
mod observer;
mod own_routes;
mod paused_code;
mod placement;
mod purges;
mod quorums;
mod ractor_names;
mod refusals;
mod registry;
mod releases;
mod reminder_clocks;
mod restores;
mod rollouts;
mod schedule_logs;
mod schedules;
mod sending;
mod shard_views;
mod shards;
mod singletons;
mod slow_handlers;
mod slow_links;
mod slow_voters;
mod stop_hooks;
mod supervised_children;
mod supervised_workers;
mod tasks;
mod test_kit;
mod time_zones;
mod timer_rollback;
mod timers;
mod trees;
mod troubled_actors;
mod unique_values;
mod unknown_changes;
mod unreadable;
mod watching;
mod worker_casts;

use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

/// Asserts that a call failed with an error that contains this text.
#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: tumen::Result<T>, text: &str) {
    let why = result.unwrap_err().to_string();
    assert!(why.contains(text), "{why}");
}
