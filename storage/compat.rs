//! The files and records of released versions. Only this module knows them.

pub(crate) mod barrier;
pub(crate) mod boot_mark;
pub mod run_files;
