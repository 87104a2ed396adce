//! Connection strings, certificates and hosts, against a mock on loopback. `.ci/arbiters` compares them with psql.

mod certificates;
mod connections;
mod mock;
mod strings;
