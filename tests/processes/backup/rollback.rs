//! Restores that replace data, write single partitions, or read a salvaged directory.

use std::fs;
use std::io::Write;

use serde_json::Value as Json;
use sha2::{Digest, Sha256};
use tumen_harness::{PATIENCE, check, wait_until};

use super::app::WITH_DIARIES;
use super::{Apps, assert_done, assert_failed, read_json, tumen};

const KEYS: usize = 12;

impl Apps {
    /// Adds an item and a line for a key, and sets its value.
    fn write_all(&self, key: &str, value: &str) {
        self.put(&format!("/kv/{key}"), value);
        self.nodes[0].ask(&format!("add {key} 1")).parse::<u64>().unwrap();
        assert_eq!(self.nodes[0].ask(&format!("write {key} 5")), "()");
    }

    /// The value, the items and the lines of a key.
    fn read_all(&self, key: &str) -> String {
        let value = self.get(&format!("/kv/{key}"));
        let value = if value.contains("not_found") { "none" } else { &value };
        format!(
            "{value} {} {}",
            self.nodes[0].ask(&format!("add {key} 0")),
            self.nodes[0].ask(&format!("lines {key}"))
        )
    }

    /// Writes every kind of data, under this name and under the common keys.
    fn fill(&self, name: &str) {
        (0..KEYS).for_each(|key| self.write_all(&key.to_string(), name));
        self.write_all(name, name);
        self.put(&format!("/config/{name}"), "1");
        self.put(&format!("/meta/{name}"), "1");
        assert_eq!(self.nodes[0].ask(&format!("bill {name} EUR")), "started");
        assert_eq!(self.nodes[0].ask(&format!("post {name}")), "()");
    }

    fn assert_only_early(&self) {
        (0..KEYS).for_each(|key| assert_eq!(self.read_all(&key.to_string()), "early 1 1", "{key}"));
        assert_eq!(self.read_all("late"), "none 0 0");
        for subject in ["config", "meta", "children"] {
            let records = self.get(&format!("/backup/{subject}"));
            assert!(records.contains("\"early\"") && records.contains("{\"end\":1}"), "{subject}: {records}");
        }
        wait_until("one message waits", PATIENCE, || {
            let waiting = self.nodes[0].ask("waiting");
            check(waiting == "1", || waiting)
        });
    }

    fn json(&self, path: &str) -> Json {
        serde_json::from_str(&self.get(path)).unwrap()
    }

    fn partition_of(&self, key: usize) -> String {
        self.json(&format!("/partitions/key?key={key}"))["id"].as_str().unwrap().to_owned()
    }
}

/// Gives a backup a cart that no program can read, with a valid checksum.
fn spoil_carts(dir: &str) {
    let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    packed.write_all(b"{\"key\":\"a\",\"change\":\"no cart\"}\n").unwrap();
    let packed = packed.finish().unwrap();
    let mut manifest = read_json(format!("{dir}/backup.json"));
    let file =
        manifest["files"].as_array_mut().unwrap().iter_mut().find(|file| file["kind"] == "carts").unwrap();
    file["sha256"] =
        Sha256::digest(&packed).iter().map(|byte| format!("{byte:02x}")).collect::<String>().into();
    manifest.as_object_mut().unwrap().remove("checksum");
    fs::write(format!("{dir}/carts.kind.jsonl.gz"), packed).unwrap();
    fs::write(format!("{dir}/backup.json"), manifest.to_string()).unwrap();
}

#[test]
fn a_rollback_deletes_all_later_data_and_a_salvage_of_its_result_has_the_same() {
    let mut apps =
        Apps::start_with(2, 4, |node, data| _ = node.env(WITH_DIARIES, "1").env("TUMEN_DATA_DIR", data));
    let [good, bad, salvaged, data] = ["good", "bad", "salvaged", "data-0"].map(|name| apps.path(name));
    apps.fill("early");
    assert_done(apps.tumen(&["backup", &good]));
    assert_eq!(read_json(format!("{good}/backup.json"))["format"], 3, "older versions would drop the keys");
    assert_done(apps.tumen(&["backup", &bad]));
    spoil_carts(&bad);
    apps.fill("late");

    assert_failed(apps.tumen(&["restore", &bad, "--replace"]), "cannot read the backup of carts");
    assert_failed(apps.tumen(&["restore", &good, "--replace", "--partition", "partition-9"]), "partition-9");
    assert_done(apps.tumen(&["restore", &good, "--replace", "--dry-run"]));
    for (query, status) in [("", 400), ("?restore=1", 409)] {
        let path = format!("/backup/kinds/kv/partition-0/clear{query}");
        assert_eq!(apps.client.post_text(&apps.nodes[0].http, &path, "{}").unwrap().status, status);
    }
    assert_eq!(apps.read_all("late"), "late 1 1");

    let one = apps.partition_of(0);
    assert_done(apps.tumen(&["restore", &good, "--replace", "--yes", "--partition", &one]));
    for key in 0..KEYS {
        let expected = if apps.partition_of(key) == one { "early 1 1" } else { "late 2 2" };
        assert_eq!(apps.read_all(&key.to_string()), expected, "{key}");
    }
    assert_eq!(apps.get("/config/late"), "1");

    assert_done(apps.tumen(&["restore", &good, "--replace", "--yes"]));
    apps.assert_only_early();
    assert_done(apps.tumen(&["partitions", "--verify"]));

    assert_failed(tumen(&["data", "check", &data]), "a node runs");
    apps.nodes.clear();
    // Of two nodes only the first one votes.
    assert_failed(
        tumen(&["data", "salvage", &apps.path("data-1"), "--to", &apps.path("other")]),
        "the configuration",
    );
    assert_done(tumen(&["data", "salvage", &data, "--to", &salvaged]));
    let into = Apps::start_with(1, 3, |node, _| _ = node.env(WITH_DIARIES, "1"));
    assert_done(into.tumen(&["restore", &salvaged]));
    into.assert_only_early();
}

#[test]
fn a_backup_omits_lost_partitions_and_a_restore_writes_only_them() {
    let settings = [
        (WITH_DIARIES, "1"),
        ("TUMEN_REPLICATION", "1"),
        ("TUMEN_REBUILD_AFTER", "1s"),
        ("RUST_LOG", "tumen=error"),
    ];
    let mut apps = Apps::start_with(3, 3, |node, _| _ = node.envs(settings));
    let [whole, rest] = ["whole", "rest"].map(|name| apps.path(name));
    apps.fill("early");
    assert_done(apps.tumen(&["backup", &whole]));
    apps.fill("late");
    apps.nodes.pop();
    let lost = wait_until("a partition is lost", PATIENCE, || {
        let shown = apps.json("/partitions?lost=true");
        shown["partitions"][0]["id"].as_str().map(str::to_owned).ok_or_else(|| shown.to_string())
    });

    assert_failed(apps.tumen(&["backup", &rest]), &format!("{lost}: its data"));
    assert_failed(apps.tumen(&["state", "export"]), &format!("{lost}: its data"));
    for (kind, prefix) in [("kv", ""), ("carts", ""), ("tumen.entities", "diary/")] {
        let saved = super::lines(format!("{rest}/{kind}.kind.jsonl.gz").as_ref());
        for key in 0..KEYS {
            let is_saved = saved.iter().any(|record| record["key"] == format!("{prefix}{key}"));
            assert_eq!(is_saved, apps.partition_of(key) != lost, "{kind} {key}");
        }
    }

    assert_failed(apps.tumen(&["restore", &whole, "--partition", &lost]), "accept-loss");
    assert_done(apps.tumen(&["partition", "accept-loss", &lost, "--yes"]));
    assert_done(apps.tumen(&["restore", &whole, "--partition", &lost]));
    for key in 0..KEYS {
        let expected = if apps.partition_of(key) == lost { "early 1 1" } else { "late 2 2" };
        assert_eq!(apps.read_all(&key.to_string()), expected, "{key}");
    }
}

#[test]
fn a_backup_through_a_node_without_data_is_incomplete_until_it_excludes_a_removed_kind() {
    let weight = |data: &std::path::Path| data.ends_with("data-0").then_some(("TUMEN_WEIGHT", "0"));
    let mut before = Apps::start_with(2, 1, |node, data| {
        node.env(WITH_DIARIES, "1").envs(weight(data)).env("TUMEN_DATA_DIR", data);
    });
    before.write_all("ann", "1");
    before.nodes.clear();
    let after = Apps::start_with(2, 1, |node, data| {
        node.envs(weight(data)).env("TUMEN_DATA_DIR", before.dir.path().join(data.file_name().unwrap()));
    });
    after.put("/kv/ann", "2");
    let backup = after.path("backup");
    let incomplete = after.path("incomplete");
    assert_failed(after.tumen(&["backup", &incomplete]), "--without tumen.entities");
    let manifest = read_json(format!("{incomplete}/incomplete.json"));
    let kinds = manifest["unregistered"].as_array().unwrap().iter().map(|kind| kind.as_str().unwrap());
    let without = kinds.flat_map(|kind| ["--without", kind]);
    assert_done(after.tumen(&Vec::from_iter(["backup", &backup].into_iter().chain(without))));
    assert_eq!(read_json(format!("{backup}/backup.json"))["unregistered"][0], "tumen.entities");
    let (done, _, errors) = after.tumen(&["restore", &backup, "--overwrite", "--dry-run"]);
    assert!(done && errors.contains("lacks the data of tumen.entities"), "{errors}");
}
