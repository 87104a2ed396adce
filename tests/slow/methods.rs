//! The slow tests of methods as messages.

mod compile_errors;
mod deploys;
mod worker_deploys;
