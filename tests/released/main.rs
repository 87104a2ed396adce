//! The tests of applications from an earlier release, against today's library. Only `.ci/released` gives this program any tests.

#![allow(warnings, unexpected_cfgs, reason = "they stay as they were released")]

#[cfg(released)]
include!(env!("TUMEN_RELEASED_TESTS"));
