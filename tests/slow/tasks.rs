//! The slow tests of tasks.

#[path = "../applications/tasks/application.rs"]
mod application;
mod ractor_actors;

use self::application::*;
