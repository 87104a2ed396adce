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

#[test]
fn the_largest_value_is_restored() {
    let from = Apps::start_with(2, 4, |command, _| _ = command.env(app::WITH_LARGEST_VALUE, "1"));
    assert_eq!(from.nodes[0].ask("fill 10"), "filled");
    let dir = from.path("backup");
    assert_done(from.tumen(&["backup", &dir]));

    let into = Apps::start_with(1, 2, |command, _| _ = command.env(app::WITH_LARGEST_VALUE, "1"));
    assert_done(into.tumen(&["restore", &dir]));
    assert_eq!(into.nodes[0].ask("compare 10"), "equal");
}
