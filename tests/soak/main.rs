//! Long runs whose cost must not grow with their history. Each compares its middle with its end.
//!
//! The figures are those of the whole process, so the tests run one after the other: `.ci/full soak`.

#![allow(clippy::unwrap_used, reason = "a failed step ends the test")]

#[path = "../applications/http_client.rs"]
#[allow(dead_code, reason = "the program `applications` uses the rest")]
mod http_client;

mod application;
mod cost;
mod runs;
