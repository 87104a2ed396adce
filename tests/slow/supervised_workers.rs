//! The slow tests of supervised workers.

#[path = "../applications/supervised_workers/application.rs"]
mod application;
mod failures;
mod stops;

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tumen::prelude::*;
use tumen::testing::TestCluster;

use self::application::*;
use crate::SECOND;
