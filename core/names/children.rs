//! Supervised children and singletons: when and where they start, restart, move and stop.
//!
//! A child goes through these steps:
//!
//! 1. A [`specification`] describes how to start and restart the child, and [`needs`] lists the labels that its node
//!    must have. A singleton from the builder also has a [`declaration`], and [`declared`] keeps it running.
//! 2. On the directory's primary, [`commands`] picks a node by a [`placement`] from the [`placement_registry`], and
//!    resends the start command until that node reports.
//! 3. On that node, [`running_children`] carries out each start once, and reports each exit. The [`start_log`]
//!    remembers where starts have failed.
//! 4. The child writes [`records`] into its directory: [`saved`] state, [`schedules`], and a [`handover`] for its next instance.
//! 5. The [`planner`] decides which children move, and [`pace`] decides when.
//! 6. A child that exceeds its restart limit is recorded in [`permanently_failed`]. [`ending`] decides when its records are deleted.
//!    It keeps those of a child that runs [`on_demand`].
//!
//! [`shards`] are numbered children that share one record, and a [`tree`] consists of children that are parents of other children.
//! [`jobs`] are functions that run as children. The [`instance_log`] adds each exit to their history, which consists of [`job_run`]s.

pub(crate) mod arguments;
pub mod commands;
pub mod declaration;
pub mod declared;
pub mod ending;
pub mod handover;
pub mod instance_log;
pub mod job_run;
pub mod jobs;
pub mod needs;
pub mod on_demand;
pub mod pace;
pub mod permanently_failed;
pub mod placement;
pub mod placement_registry;
pub mod planner;
pub mod records;
pub mod running_children;
pub mod saved;
pub mod schedules;
pub mod shards;
pub mod specification;
pub mod start_log;
pub mod tree;
