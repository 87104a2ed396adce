//! Tests on real processes of the command `tumen`. They are one program, so it is linked once and no core waits for the
//! last test of a file. A test that needs the machine or a process for itself is a program of its own in `tests`.

#![allow(clippy::unwrap_used, reason = "a failed step ends the test")]

#[path = "../harness/mod.rs"]
mod harness;
mod history;

mod available;
mod cluster_bad_input;
mod cluster_config;
mod cluster_damage;
mod cluster_disk;
mod cluster_faults;
mod cluster_keeps;
mod cluster_leave;
mod cluster_once;
mod cluster_reads;
mod cluster_recovery;
mod cluster_restart;
mod cluster_seed_demo;
mod cluster_split;
mod cluster_start;
mod crash_proof;
mod durability;
mod events;
mod example_applications;
mod example_kv_store;
mod example_singleton;
mod health;
mod names;
mod names_join;
mod outage;
mod partition_loss;
mod random_restarts;
mod replicated_copies;
mod replicated_failover;
mod replicated_handover;
mod replicated_history;
mod replicated_joiner;
mod restart;
mod scaling;
mod security;
mod signals;
mod state;
mod telemetry;
mod views;
mod watched;
