//! Backups and restores of damaged or lost data, with the application whose plain backup `promises` tests.

#[path = "../promises/backup/app.rs"]
mod app;
#[path = "../promises/backup/apps.rs"]
mod apps;
mod damaged;
mod rollback;

use std::path::Path;

use serde_json::Value as Json;

use self::apps::{Apps, lines, tumen};

#[track_caller]
fn assert_done((done, printed, errors): (bool, String, String)) {
    assert!(done, "{printed}{errors}");
}

#[track_caller]
fn assert_failed((done, printed, errors): (bool, String, String), says: &str) {
    assert!(!done && errors.contains(says), "expected {says:?}: {printed}{errors}");
}

fn read_json(path: impl AsRef<Path>) -> Json {
    serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
}
