//! Backups, exports and salvages of damaged data save the rest, and report what is missing.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use tumen_harness::{Cluster, Options, PATIENCE, check, wait_until};

use super::app::WITH_DIARIES;
use super::{Apps, assert_done, assert_failed, lines, read_json, tumen};

const VALUES: usize = 80;

type Files = BTreeMap<PathBuf, Vec<u8>>;

fn value(key: usize) -> String {
    format!("<{key:03}>").repeat(if key < VALUES { 2000 } else { 4 })
}

/// The files with data, by their paths in the directory.
fn files_in(dir: &Path) -> Files {
    let entries = [dir.to_owned(), dir.join("tables")].into_iter().flat_map(fs::read_dir).flatten().flatten();
    let paths = entries.map(|entry| entry.path()).filter(|path| !path.ends_with("reserve"));
    paths.filter_map(|path| Some((path.strip_prefix(dir).ok()?.to_owned(), fs::read(&path).ok()?))).collect()
}

fn write_files(dir: &Path, files: &Files) {
    fs::create_dir_all(dir.join("tables")).unwrap();
    files.iter().for_each(|(path, bytes)| fs::write(dir.join(path), bytes).unwrap());
}

fn named<'a>(files: &'a mut Files, part: &'a str) -> impl Iterator<Item = &'a mut Vec<u8>> {
    files.iter_mut().filter(move |(path, _)| path.to_string_lossy().contains(part)).map(|(_, bytes)| bytes)
}

/// Changes one bit of a value in the files with this in their names. Returns whether one has the value.
fn spoil(files: &mut Files, part: &str, key: usize) -> bool {
    let needle = &value(key).into_bytes()[..20];
    let flip = |bytes: &mut Vec<u8>| {
        let at = bytes.windows(needle.len()).position(|window| window[0] == b'<' && window == needle)?;
        bytes[at] ^= 1;
        Some(())
    };
    named(files, part).filter_map(flip).count() > 0
}

/// A stopped node with large values in files, and three small ones in its log.
fn stopped_node() -> Cluster {
    // A checkpoint may write the small values to files too, if the node takes long to stop.
    let has_them_only_in_log = |cluster: &Cluster| {
        let mut files = files_in(&cluster.node(0).data_dir());
        !(VALUES..VALUES + 3).any(|key| spoil(&mut files, "tables", key))
    };
    let mut clusters = std::iter::repeat_with(fill_and_stop_node).take(10);
    clusters.find(has_them_only_in_log).expect("a node stops before its next checkpoint")
}

fn fill_and_stop_node() -> Cluster {
    let flags = ["--mode", "strong", "--partitions", "2", "--memory-budget", "1MB"];
    let mut cluster = Cluster::start(1, Options::default().disks().flags(&flags));
    (0..VALUES).for_each(|key| cluster.put(0, &key.to_string(), &value(key)));
    wait_until("both partitions have files", PATIENCE, || {
        let mut files = files_in(&cluster.node(0).data_dir());
        check((0..8).all(|key| spoil(&mut files, "tables", key)), || format!("{:?}", files.keys()))
    });
    (VALUES..VALUES + 3).for_each(|key| cluster.put(0, &key.to_string(), &value(key)));
    cluster.terminate(0);
    cluster
}

/// The keys that are missing from a backup. All others must be correct, and saved once.
fn absent_from(backup: &str) -> Vec<usize> {
    let mut absent: Vec<usize> = (0..VALUES + 3).collect();
    for record in lines(&Path::new(backup).join("kv.kind.jsonl.gz")) {
        let key = record["key"].as_str().unwrap().parse().unwrap();
        assert!(record["change"].as_str().unwrap().contains(&value(key)), "{key} is wrong");
        absent.remove(absent.binary_search(&key).unwrap());
    }
    absent
}

#[test]
fn a_salvage_saves_the_rest_whichever_file_is_damaged_and_changes_none() {
    let cluster = stopped_node();
    let data = cluster.node(0).data_dir().display().to_string();
    let intact = files_in(data.as_ref());
    assert_done(tumen(&["data", "check", &data]));
    assert_failed(tumen(&["data", "salvage", &data, "--to", &format!("{data}/a/b")]), "inside");
    assert_failed(tumen(&["data", "check", &format!("{data}/tables")]), "no data directory");
    let salvage = |name: &str, is_whole: bool, damage: fn(&mut Files)| {
        let dir = cluster.dir().join(name).display().to_string();
        let to = format!("{dir}.salvaged");
        let mut files = intact.clone();
        damage(&mut files);
        write_files(dir.as_ref(), &files);
        assert_failed(tumen(&["data", "check", &dir]), "is damaged");
        let (done, _, errors) = tumen(&["data", "salvage", &dir, "--to", &to]);
        assert_eq!([done, Path::new(&to).join("backup.json").exists()], [is_whole; 2], "{name}: {errors}");
        assert!(files_in(dir.as_ref()) == files, "{name} has changed");
        absent_from(&to)
    };
    let none: [usize; 0] = [];
    assert_eq!(salvage("table", false, |files| assert!(spoil(files, "tables", 5))), [5]);
    assert_eq!(salvage("record", false, |files| assert!(spoil(files, "segment", VALUES))), [VALUES]);
    assert_eq!(salvage("stamp", true, |files| named(files, "segment").for_each(|bytes| bytes[5] ^= 1)), none);
    assert_eq!(
        salvage("header", true, |files| named(files, "copies.redb").for_each(|bytes| bytes[..512].fill(0))),
        none
    );
    assert_eq!(salvage("states", false, |files| drop(files.remove(Path::new("copies.redb")))), none);
    assert_eq!(salvage("stores", false, |files| named(files, ".redb").for_each(Vec::clear)), none);
    let without_logs = salvage("logs", false, |files| named(files, "segment").for_each(Vec::clear));
    assert!(without_logs[0] >= 8, "{without_logs:?}");
    let only_tables = salvage("copies", false, |files| named(files, "copies").for_each(Vec::clear));
    assert_eq!(only_tables, without_logs);
}

#[test]
fn a_backup_and_an_export_lack_only_the_bad_value_and_never_pass_for_whole() {
    let mut cluster = stopped_node();
    let mut files = files_in(&cluster.node(0).data_dir());
    assert!(spoil(&mut files, "tables", 5));
    write_files(&cluster.node(0).data_dir(), &files);
    cluster.launch(0);
    cluster.wait_until_settled();
    let [backup, export] = ["backup", "export"].map(|name| cluster.dir().join(name).display().to_string());
    let run = |cluster: &Cluster, args: &[&str]| tumen(&[args, &["--http", &cluster.node(0).http]].concat());

    assert_failed(run(&cluster, &["backup", &backup]), "\"5\"");
    assert_eq!(absent_from(&backup), [5]);
    assert!(
        !Path::new(&backup).join("backup.json").exists(),
        "older versions restore a directory with this file"
    );
    let manifest = read_json(format!("{backup}/incomplete.json"));
    assert_eq!(manifest["format"], 3);
    let path = format!("/backup/kinds/kv/{}", manifest["missing"][0]["partition"].as_str().unwrap());
    let for_older_clients = cluster.http.get(&cluster.node(0).http, &path).unwrap().text();
    assert!(for_older_clients.lines().last().unwrap().starts_with("{\"error\":"));

    fs::write(&export, "former").unwrap();
    assert_failed(run(&cluster, &["state", "export", "--file", &export]), "INCOMPLETE");
    assert_eq!(fs::read(&export).unwrap(), b"former");
    let export = format!("{export}.incomplete");
    assert_eq!(read_json(&export)["missing"], manifest["missing"]);

    let into = Cluster::start(1, Options::default().flags(&["--partitions", "3"]));
    assert_failed(run(&into, &["restore", &backup]), "--incomplete");
    assert_failed(run(&into, &["restore", &backup, "--replace"]), "cannot bring back");
    assert_failed(run(&into, &["state", "import", &export]), "--incomplete");
    assert_done(run(&into, &["restore", &backup, "--incomplete", "--weaker-mode"]));
    let (_, printed, errors) =
        run(&into, &["state", "import", &export, "--incomplete", "--overwrite", "--yes"]);
    assert!(
        printed.contains(&format!("{0} keys were written, and {0} of them", VALUES + 2)),
        "{printed}{errors}"
    );
}

#[test]
fn a_backup_of_entities_names_the_one_whose_items_are_damaged() {
    let settings = [(WITH_DIARIES, "1"), ("TUMEN_MEMORY_BUDGET", "1MB")];
    let apps = Apps::start_with(1, 1, |node, data| _ = node.envs(settings).env("TUMEN_DATA_DIR", data));
    for key in 0..12 {
        assert_eq!(apps.nodes[0].ask(&format!("write {key} 40000")), "()");
    }
    let data = PathBuf::from(apps.path("data-0"));
    let mut last = None;
    let (path, len) = wait_until("a file is complete", PATIENCE, || {
        let lens = files_in(&data).into_iter().map(|(path, bytes)| (path, bytes.len() as u64));
        let found = lens.filter(|(path, _)| path.starts_with("tables")).max_by_key(|(_, len)| *len);
        std::mem::replace(&mut last, found.clone())
            .filter(|it| it.1 > 200_000 && found.as_ref() == Some(it))
            .ok_or("none")
    });
    let file = fs::File::options().write(true).open(data.join(path)).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, b"y", len.min(140_000)).unwrap();

    // The second backup reads a cut.
    for (name, letters) in [("plain", 0), ("cut", 1)] {
        let backup = apps.path(name);
        assert_failed(apps.tumen(&["backup", &backup]), "items of the entity \"diary/");
        let saved = lines(&Path::new(&backup).join("tumen.entities.kind.jsonl.gz"));
        assert_eq!(saved.len(), 12 + 11 + letters, "{name}");
        assert_eq!(apps.nodes[0].ask("post 0"), "()");
    }
}

#[test]
fn entities_come_back_with_their_items_after_their_state_snapshot_is_lost() {
    let data = tempfile::tempdir().unwrap();
    let settings = [(WITH_DIARIES, "1"), ("TUMEN_MEMORY_BUDGET", "1MB")];
    let adjust = |node: &mut std::process::Command, _: &Path| {
        _ = node.envs(settings).env("TUMEN_DATA_DIR", data.path());
    };
    let apps = Apps::start_with(1, 1, adjust);
    for nth in 0..24 {
        assert_eq!(apps.nodes[0].ask(&format!("write {} 40000", nth % 8)), "()");
    }
    wait_until("the table has a file", PATIENCE, || {
        check(files_in(data.path()).keys().any(|path| path.starts_with("tables")), || "none".into())
    });
    drop(apps);
    fs::remove_file(data.path().join("copies.redb")).unwrap();
    let apps = Apps::launch(1, 1, adjust);
    wait_until("the partition continues empty", PATIENCE, || {
        let (_, printed, errors) = apps.tumen(&["partition", "accept-loss", "--all", "--yes"]);
        check(apps.nodes[0].ask("ready") == "ready" && apps.nodes[0].ask("lines 0") == "0", || {
            printed + &errors
        })
    });
    for order in ["write 7 10", "post other"] {
        assert_eq!(apps.nodes[0].ask(order), "()");
    }
    let (done, printed, errors) = apps.tumen(&["set-aside", "restore", "--work-dir", &apps.path("work")]);
    assert!(done && printed.contains("entity \"diary/7\""), "{printed}{errors}");
    for key in 0..8 {
        let expected = if key == 7 { "10" } else { "120000" };
        assert_eq!(apps.nodes[0].ask(&format!("letters {key}")), expected, "{key}: {printed}");
    }
    assert_eq!(apps.nodes[0].ask("waiting"), "1");
}
