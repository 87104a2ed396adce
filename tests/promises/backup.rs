//! Backs up all data of a cluster during writes, and restores it into a cluster with a different number of partitions.

mod app;
mod apps;

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use serde_json::{Value as Json, json};
use tumen_harness::{PATIENCE, check, wait_until};

use self::apps::{Apps, lines};

/// Number of values, and also of carts.
const FILLED: u64 = 400;

impl Apps {
    fn start(count: usize, partitions: u32, notes: bool) -> Self {
        Self::start_with(count, partitions, |command, _| {
            _ = command.envs(notes.then_some((app::WITH_NOTES, "1")));
        })
    }
}

#[test]
fn a_backup_is_restored_into_a_cluster_with_other_partitions_during_writes() {
    let from = Apps::start(2, 64, false);
    assert_eq!(from.nodes[0].ask(&format!("fill {FILLED}")), "filled");
    assert_eq!(from.nodes[0].ask("bill billing/eu EUR"), "started");
    // The numbers and spaces would be changed by a JSON parser.
    let limits = r#"{"max": [1.50, 123456789012345678901234567890]}"#;
    from.put("/config/limits/a%20b", limits);
    from.put("/meta/%ff%00", r#"{"schema":7}"#);

    let dir = from.path("backup");
    let dir = dir.as_str();
    let over = AtomicBool::new(false);
    let count = AtomicU64::new(0);
    let before = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !over.load(Ordering::Relaxed) {
                count.store(from.nodes[1].ask("add busy 1").parse().unwrap(), Ordering::Relaxed);
            }
        });
        wait_until("somebody writes", PATIENCE, || {
            check(count.load(Ordering::Relaxed) > 10, || "nobody".into())
        });
        let before = count.load(Ordering::Relaxed);
        let (done, printed, printed_errors) = from.tumen(&["backup", dir]);
        over.store(true, Ordering::Relaxed);
        assert!(done && printed.contains("backup complete"), "{printed}{printed_errors}");
        assert_eq!(printed_errors, "", "no progress bar where there is no terminal");
        before
    });
    let after = count.load(Ordering::Relaxed);
    let manifest: Json =
        serde_json::from_slice(&std::fs::read(Path::new(dir).join("backup.json")).unwrap()).unwrap();
    assert_eq!((&manifest["partitions"], &manifest["cluster"]), (&json!(64), &json!("shop")));
    let carts = lines(&Path::new(dir).join("carts.kind.jsonl.gz"));
    assert_eq!(carts.len() as u64, FILLED + 1);
    assert!(carts.iter().any(|cart| cart["key"] == "user:10"), "other tools can read the keys");

    let into = Apps::start(1, 16, false);
    let (done, printed, printed_errors) = into.tumen(&["restore", dir, "--dry-run"]);
    assert!(done && printed.contains("nothing was changed"), "{printed}{printed_errors}");
    assert!(into.get("/config/limits/a%20b").contains("not_found"));
    let (done, printed, printed_errors) = into.tumen(&["restore", dir, "--json"]);
    assert!(done, "{printed}{printed_errors}");
    let report: Json = serde_json::from_str(&printed).unwrap();
    let written = |what: &str| {
        let all = report["restored"].as_array().unwrap();
        all.iter().find(|one| one["what"] == what).unwrap()["written"].as_u64().unwrap()
    };
    assert_eq!((written("kv"), written("carts")), (FILLED, FILLED + 1));
    assert_eq!((written("config"), written("meta"), written("children")), (1, 1, 1));
    assert_eq!(into.nodes[0].ask(&format!("compare {FILLED}")), "equal");
    assert_eq!(into.nodes[0].ask("terms billing/eu"), format!("EUR {}", u128::MAX));
    assert_eq!(into.get("/config/limits/a%20b"), limits);
    let meta: Json = serde_json::from_str(&into.get("/meta/%ff%00")).unwrap();
    assert_eq!(meta["value"], json!({"schema": 7}));
    let busy: u64 = into.nodes[0].ask("add busy 0").parse().unwrap();
    assert!((before..=after).contains(&busy), "{busy} was there at no moment between {before} and {after}");

    // A restore overwrites existing data only with `--overwrite`.
    assert_eq!(into.nodes[0].ask("add busy 5"), (busy + 5).to_string());
    let id = manifest["id"].as_str().unwrap();
    let (done, _, printed_errors) = into.tumen(&["restore", dir, "--from-cluster", id]);
    assert!(
        !done && printed_errors.contains("is not empty") && printed_errors.contains("carts"),
        "{printed_errors}"
    );
    assert_eq!(into.nodes[0].ask("add busy 0"), (busy + 5).to_string());
    let (done, printed, printed_errors) =
        into.tumen(&["restore", dir, "--overwrite", "--yes", "--from-cluster", id]);
    assert!(done && printed.contains("0 of config"), "{printed}{printed_errors}");
    assert_eq!(into.nodes[0].ask("add busy 0"), busy.to_string());
}

#[test]
fn a_worker_without_the_trait_is_restored_into_the_same_partitions_only() {
    let from = Apps::start(1, 4, true);
    assert_eq!(from.nodes[0].ask("note 7"), "7");
    let dir = from.path("backup");
    let (done, printed, printed_errors) = from.tumen(&["backup", &dir]);
    assert!(done, "{printed}{printed_errors}");

    let (done, _, printed_errors) = Apps::start(1, 8, true).tumen(&["restore", &dir]);
    assert!(!done, "{printed_errors}");
    assert!(printed_errors.contains("--without notes"), "{printed_errors}");

    let into = Apps::start(1, 4, true);
    let (done, printed, printed_errors) = into.tumen(&["restore", &dir]);
    assert!(done, "{printed}{printed_errors}");
    assert_eq!(into.nodes[0].ask("note 1"), "8");
}

#[test]
fn kinds_can_be_left_out_and_a_damaged_file_is_found() {
    let apps = Apps::start(1, 4, true);
    assert_eq!(apps.nodes[0].ask("add ann 7"), "7");
    assert_eq!(apps.nodes[0].ask("bill billing EUR"), "started");
    let path = apps.dir.path().join("backup");
    let dir = path.to_str().unwrap();
    let (done, _, printed_errors) = apps.tumen(&["backup", dir, "--without", "note"]);
    assert!(!done && printed_errors.contains("there is no such kind") && !path.exists(), "{printed_errors}");
    let (done, printed, printed_errors) = apps.tumen(&["backup", dir, "--without", "notes"]);
    assert!(done, "{printed}{printed_errors}");
    let (done, _, printed_errors) = apps.tumen(&["backup", dir, "--without", "notes"]);
    assert!(!done && printed_errors.contains("already contains a backup"), "{printed_errors}");

    let (_, _, printed_errors) = apps.tumen(&["state", "export", "--file", &format!("{dir}.json")]);
    assert!(printed_errors.contains("tumen backup"), "{printed_errors}");

    let carts = path.join("carts.kind.jsonl.gz");
    let whole = std::fs::read(&carts).unwrap();
    let mut damaged = whole.clone();
    damaged[whole.len() / 2] ^= 1;
    std::fs::write(&carts, damaged).unwrap();
    assert_eq!(apps.nodes[0].ask("add ann 1"), "8");
    let (done, _, printed_errors) = apps.tumen(&["restore", dir, "--overwrite"]);
    assert!(
        !done && printed_errors.contains("carts.kind.jsonl.gz") && printed_errors.contains("damaged"),
        "{printed_errors}"
    );
    assert_eq!(apps.nodes[0].ask("add ann 0"), "8", "nothing was restored");
    std::fs::write(&carts, whole).unwrap();

    // A restore that fails halfway reports what was written, and can be repeated.
    let answer = apps.client.delete(&apps.nodes[0].http, "/singletons/billing").unwrap();
    assert_eq!((answer.status, apps.nodes[0].ask("close")), (204, "close".into()));
    let (done, _, printed_errors) = apps.tumen(&["restore", dir, "--overwrite", "--yes"]);
    assert!(!done && printed_errors.contains("the bank is closed"), "{printed_errors}");
    assert!(
        printed_errors.contains("1 of carts") && printed_errors.contains("continue with the same command"),
        "{printed_errors}"
    );
    assert_eq!((apps.nodes[0].ask("add ann 2"), apps.nodes[0].ask("open")), ("9".into(), "open".into()));
    for command in ["status", "doctor"] {
        assert!(apps.tumen(&[command]).1.contains("tumen restore --abandon"), "{command}");
    }
    wait_until("the metric of the critical alert shows the restore", PATIENCE, || {
        let metrics = apps.get("/metrics");
        check(metrics.contains(r#"{code="restore_unfinished",status="critical","#), || metrics.clone())
    });
    let (done, printed, printed_errors) = apps.tumen(&["restore", dir]);
    assert!(done && printed.contains("1 of children"), "{printed}{printed_errors}");
    assert_eq!(apps.nodes[0].ask("add ann 0"), "9", "the data was complete, and is not written again");
    assert!(apps.tumen(&["restore", "--abandon"]).1.contains("no restore is unfinished"));
    assert_eq!(apps.nodes[0].ask("terms billing"), format!("EUR {}", u128::MAX));

    std::fs::remove_file(path.join("backup.json")).unwrap();
    let (done, _, printed_errors) = apps.tumen(&["restore", dir, "--overwrite"]);
    assert!(!done && printed_errors.contains("no complete backup"), "{printed_errors}");
}
