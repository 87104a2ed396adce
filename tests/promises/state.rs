//! Exports a cluster's state to a file and imports it into a cluster with a different number of partitions.

use std::process::Command;

use serde_json::Value as Json;
use tumen_harness::{Cluster, Options};

/// Runs `tumen state` at a node. Returns whether it succeeded, and its output.
fn state(cluster: &Cluster, args: &[&str]) -> (bool, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tumen"));
    command.arg("state").args(args).args(["--http", &cluster.node(0).http]);
    let output = command.output().unwrap();
    let printed = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8(printed).unwrap())
}

fn alone(partitions: &str) -> Cluster {
    let flags = ["--partitions", partitions, "--mode", "sync"];
    Cluster::start(1, Options::default().long_lease().flags(&flags))
}

#[test]
fn the_exported_state_of_one_cluster_can_be_imported_into_another() {
    let from =
        Cluster::start(3, Options::default().long_lease().flags(&["--partitions", "4", "--mode", "sync"]));
    // The values of one partition need more than one piece.
    let large = "x".repeat(700 << 10);
    let value = |number: usize| if number < 8 { large.clone() } else { format!("value {number}") };
    for number in 0..40 {
        from.put(number % 3, &format!("key-{number}"), &value(number));
    }
    from.put(0, "%ff%00", "a key that is no text");
    let path = from.dir().join("state.json");
    let path = path.to_str().unwrap();
    let (done, printed) = state(&from, &["export", "--file", path]);
    assert!(done && printed.contains("41 keys of 4 partitions"), "{printed}");
    let file: Json = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
    assert_eq!((&file["format"], file["nodes"].as_array().unwrap().len()), (&Json::from(1), 3));
    for partition in file["kv"].as_array().unwrap() {
        assert!(
            partition["sequence"].as_u64().unwrap() > 0 && partition["exact"] == true,
            "{}",
            partition["partition"]
        );
    }
    let mut files = std::fs::read_dir(from.dir()).unwrap();
    assert!(!files.any(|file| file.unwrap().file_name().to_string_lossy().ends_with(".partial")));

    let into = alone("7");
    into.put(0, "key-9", "was there");
    let (done, printed) = state(&into, &["import", path]);
    assert!(
        !done
            && printed.contains("1 of the keys already have a value")
            && printed.contains("nothing was changed"),
        "{printed}"
    );
    let found = |cluster: &Cluster, key: &str| {
        let answer = cluster.http.get(&cluster.node(0).http, &format!("/kv/{key}")).unwrap();
        (answer.status, answer.text())
    };
    assert_eq!(found(&into, "key-10").0, 404, "nothing was written");
    let (done, printed) = state(&into, &["import", path, "--overwrite", "--yes", "--json"]);
    assert!(done, "{printed}");
    assert!(printed.contains("the previous data is saved in"), "{printed}");
    let report: Json = serde_json::from_str(printed.lines().next().unwrap()).unwrap();
    assert_eq!(report, serde_json::json!({"written": 41, "overwritten": 1, "changed": true}));
    for number in 0..40 {
        assert_eq!(found(&into, &format!("key-{number}")), (200, value(number)), "{number}");
    }
    assert_eq!(found(&into, "%ff%00").1, "a key that is no text");

    let (done, printed) = state(&into, &["import", path, "--dry-run"]);
    assert!(!done && printed.contains("of the keys already have a value"), "{printed}");
    let newer = from.dir().join("newer.json");
    std::fs::write(&newer, r#"{"format":99}"#).unwrap();
    let (done, printed) = state(&into, &["import", newer.to_str().unwrap()]);
    assert!(!done && printed.contains("format 99"), "{printed}");
    tumen_harness::serving_log::check(&from);
}
