//! Applications on a `TestCluster`, tested as their authors would: through the public API only.
//!
//! These are the main tests of each feature. Storms and slow cases are in the program `slow`.

#![allow(clippy::unwrap_used, reason = "a failed step ends the test")]

#[macro_use]
mod common;

mod admin;
mod allocations;
mod answers;
mod arbiter;
mod arbiter_settings;
mod async_failovers;
mod browsers;
mod calls_and_sends;
mod children_on_demand;
#[allow(dead_code, reason = "the program `slow` uses the rest")]
mod clients;
mod cluster_tasks;
mod collections;
mod costs;
mod crawler;
mod crowds;
mod cycles;
mod deadlines;
mod edits;
mod effect_copies;
mod effects;
mod entities;
mod entity_supervision;
mod erasure;
mod existing_entities;
mod exit_texts;
mod failures;
mod foreign_errors;
mod http_bodies;
mod http_client;
mod http_events;
mod http_fields;
mod http_lookups;
mod http_numbers;
mod http_schemas;
mod identities;
mod idle_children;
mod indexes;
mod jobs;
mod kept_decoded;
mod kept_state;
mod later_replies;
mod lease_interfaces;
mod limits;
mod local_messages;
mod locations;
mod lone_pod;
mod long_effects;
mod methods;
mod observer;
mod operations;
mod own_routes;
mod past_dates;
mod power_cuts;
mod presence;
mod projections;
mod purges;
mod queue_budget;
mod quiet_logs;
mod ractor_names;
mod ractor_shards;
mod rate_limits;
mod reads;
mod refused_starts;
mod refused_tasks;
mod registry;
mod removed_kinds;
mod schedules;
mod sending;
mod shard_views;
mod shards;
mod singletons;
mod slow_disks;
mod stop_order;
mod streams;
mod subscribing;
mod supervised_children;
mod supervised_workers;
mod tasks;
mod time_zones;
mod timers;
mod top;
mod traces;
mod trees;
mod unique_values;
mod unknown_fields;
mod waits;
mod watching;
mod worker_casts;

use self::common::{SECOND, assert_fails};
