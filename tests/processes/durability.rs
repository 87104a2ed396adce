//! Data of nodes with a data directory after their processes were killed, or their disks were reset to an older state.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tumen_harness::node::bare;
use tumen_harness::writes::{missing, write_during};
use tumen_harness::{Cluster, Http, Options, PATIENCE, check, ports, serving_log, wait_until};

/// One node as started by a user.
fn node(data: &Path, http: &str) -> Command {
    let mut command = bare();
    command.args(["node", "--name", "node-1", "--listen", &ports::take(), "--http", http]);
    command.arg("--data-dir").arg(data).arg("--end-with-stdin").stdin(Stdio::piped());
    command.stdout(Stdio::null()).stderr(Stdio::piped());
    command
}

/// Waits until a node is ready. If the node exits, the test fails with its output.
fn wait_until_ready(http: &Http, address: &str, process: &mut Child) {
    wait_until("the node is ready", PATIENCE, || {
        if let Some(status) = process.try_wait().unwrap() {
            let printed = std::io::read_to_string(process.stderr.take().unwrap()).unwrap();
            panic!("the node ended with {status}: {printed}");
        }
        http.get(address, "/ready").and_then(|ready| check(ready.status == 200, || ready.text()))
    });
}

#[test]
fn a_node_that_was_killed_at_any_moment_of_its_first_start_starts_again() {
    let dir = tempfile::tempdir().unwrap();
    let http = Http::new();
    let mut unfinished = 0;
    let mut begun = 0;
    for moment in 0..60_u64 {
        let data = dir.path().join(moment.to_string());
        let address = ports::take();
        let mut process = node(&data, &address).spawn().unwrap();
        // The kills cover the time from before the directory exists until both of the node's files exist.
        if moment % 2 == 0 {
            std::thread::sleep(Duration::from_micros(500 * moment));
        } else {
            let name = if moment % 4 == 1 { "tumen.redb" } else { "copies.redb" };
            let names = || std::fs::read_dir(&data).into_iter().flatten().flatten();
            while !names().any(|entry| entry.file_name().to_string_lossy().starts_with(name)) {
                std::thread::yield_now();
            }
            std::thread::sleep(Duration::from_micros(50 * moment));
        }
        process.kill().unwrap();
        process.wait().unwrap();
        let files = std::fs::read_dir(&data).into_iter().flatten().flatten();
        let files: Vec<String> = files.map(|file| file.file_name().to_string_lossy().into_owned()).collect();
        begun += u32::from(!files.is_empty());
        unfinished += u32::from(files.iter().any(|name| name.ends_with(".new")));
        let mut process = node(&data, &address).spawn().unwrap();
        wait_until_ready(&http, &address, &mut process);
        process.kill().unwrap();
        process.wait().unwrap();
        let left = std::fs::read_dir(&data).unwrap().flatten();
        let left: Vec<_> = left.map(|file| file.file_name()).collect();
        assert!(!left.iter().any(|name| name.to_string_lossy().ends_with(".new")), "{left:?}");
    }
    eprintln!("{begun} of 60 had begun a file, {unfinished} had not finished one");
    assert!(begun >= 20 && unfinished > 0, "too few were killed while they made a file");
}

/// Copies a data directory while its node does not write.
fn copy_directory(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let to = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_directory(&entry.path(), &to);
        } else {
            std::fs::copy(entry.path(), to).unwrap();
        }
    }
}

/// Replaces the data directory of a stopped node with an older copy.
fn restore(cluster: &Cluster, number: usize, older: &Path) {
    let data = cluster.node(number).data_dir();
    std::fs::remove_dir_all(&data).unwrap();
    copy_directory(older, &data);
}

#[test]
fn an_older_copy_is_noticed_after_starts_that_reached_no_peer() {
    let options = Options::default().disks().flags(&["--mode", "strong", "--partitions", "8"]);
    let mut cluster = Cluster::start(3, options);
    let older = cluster.dir().join("older");
    cluster.freeze(1);
    copy_directory(&cluster.node(1).data_dir(), &older);
    cluster.thaw(1);
    // The writes last for long enough that the peers receive a newer mark.
    let kept = write_during(&mut cluster, 0, |_| std::thread::sleep(Duration::from_secs(2)));
    cluster.kill9(1);
    restore(&cluster, 1, &older);
    for number in [0, 2] {
        cluster.freeze(number);
    }
    for _ in 0..2 {
        cluster.launch(1);
        wait_until("the node has opened its stores", PATIENCE, || cluster.try_get(1, "/config").map(drop));
        cluster.kill9(1);
    }
    for number in [0, 2] {
        cluster.thaw(number);
    }
    cluster.launch(1);
    cluster.wait_until_settled();
    assert_eq!(cluster.node(1).log().matches("is older than the peer remembers").count(), 1);
    assert_eq!(missing(&cluster, &kept), Vec::<String>::new());
    serving_log::check(&cluster);
}

#[test]
fn an_older_copy_is_noticed_after_its_node_has_served_and_restarted() {
    let options = Options::default().disks().flags(&["--mode", "strong", "--partitions", "8"]);
    let mut cluster = Cluster::start(3, options);
    cluster.put(0, "first", "first");
    (0..3).for_each(|number| cluster.kill9(number));
    let older = cluster.dir().join("older");
    copy_directory(&cluster.node(1).data_dir(), &older);
    let serve_with = |cluster: &mut Cluster, other: usize| {
        cluster.launch(1);
        cluster.launch(other);
        wait_until("the node serves", PATIENCE, || cluster.try_get(1, "/ready").map(drop));
    };

    // Only node 2 learns of this boot. Nothing shows when it has stored the mark, which it does once a second.
    serve_with(&mut cluster, 2);
    std::thread::sleep(Duration::from_secs(3));
    cluster.kill9(1);
    cluster.kill9(2);
    restore(&cluster, 1, &older);

    serve_with(&mut cluster, 0);
    std::thread::sleep(Duration::from_millis(500));
    cluster.kill9(1);
    cluster.kill9(0);
    let is_noticed = |cluster: &Cluster| cluster.node(1).log().contains("is older than the peer remembers");
    assert!(!is_noticed(&cluster));

    cluster.launch(1);
    cluster.launch(2);
    wait_until("the node notices the older copy", PATIENCE, || {
        if is_noticed(&cluster) { Ok(()) } else { Err("its log has no warning".to_owned()) }
    });
}

#[test]
fn a_node_with_an_older_copy_of_its_data_directory_does_not_use_its_previous_votes() {
    let options = Options::default().disks().flags(&["--mode", "strong", "--partitions", "16"]);
    let mut cluster = Cluster::start(3, options);
    cluster.put(0, "first", "first");
    cluster.terminate(1);
    let older = cluster.dir().join("older");
    copy_directory(&cluster.node(1).data_dir(), &older);
    cluster.launch(1);
    cluster.wait_until_settled();

    // Restores node 1 while the others continue. It counts as a new replica, and no data is missing.
    let kept = write_during(&mut cluster, 0, |cluster| {
        std::thread::sleep(Duration::from_secs(1));
        cluster.kill9(1);
        restore(cluster, 1, &older);
        cluster.launch(1);
        cluster.wait_until_settled();
    });
    let is_noticed = cluster.node(1).log().contains("is older than the peer remembers");
    assert_eq!(missing(&cluster, &kept), Vec::<String>::new());

    // The writes happen while node 0 is down, so only the two others have them. Then one of these is restored and the other
    // one is stopped. The data directory is copied from a running node, as a volume snapshot would be, so it is not older
    // than the last start.
    let older = cluster.dir().join("older-2");
    cluster.freeze(1);
    copy_directory(&cluster.node(1).data_dir(), &older);
    cluster.thaw(1);
    for number in 0..20 {
        cluster.put(1, &format!("between-{number}"), "x");
        std::thread::sleep(Duration::from_millis(100));
    }
    cluster.kill9(0);
    let late: Vec<String> = (0..20).map(|number| format!("late-{number}")).collect();
    late.iter().for_each(|key| cluster.put(1, key, key));
    cluster.kill9(1);
    cluster.kill9(2);
    restore(&cluster, 1, &older);
    cluster.launch(0);
    cluster.launch(1);
    let begun = std::time::Instant::now();
    while begun.elapsed() < Duration::from_secs(8) {
        for (key, number) in late.iter().zip([0, 1].into_iter().cycle()) {
            if let Ok(read) = cluster.http.get(&cluster.node(number).http, &format!("/kv/{key}")) {
                assert!(read.status != 404 && read.status != 200, "{key} is told to be {}", read.status);
            }
        }
    }
    cluster.launch(2);
    cluster.wait_until_settled();
    assert_eq!(missing(&cluster, &late), Vec::<String>::new());
    assert!(is_noticed, "a node that was restored while the others went on said nothing of it");
    assert_eq!(missing(&cluster, &kept), Vec::<String>::new());
    serving_log::check(&cluster);
}

#[test]
#[ignore = "it starts 210 nodes: .ci/full runs it"]
fn an_older_copy_is_noticed_after_many_nodes_have_come_and_gone() {
    let flags = ["--mode", "strong", "--partitions", "8", "--rejoin-grace", "0s"];
    let mut cluster = Cluster::start(3, Options::default().disks().flags(&flags));
    for _ in 0..21 {
        let visitors: Vec<usize> = (0..10).map(|_| cluster.add(&[0])).collect();
        for visitor in &visitors {
            cluster.node_mut(*visitor).flag(&["--weight", "0"]);
            cluster.launch(*visitor);
        }
        cluster.wait_until_settled();
        visitors.iter().for_each(|visitor| cluster.terminate(*visitor));
    }
    cluster.wait_until_settled();

    let older = cluster.dir().join("older");
    cluster.freeze(1);
    copy_directory(&cluster.node(1).data_dir(), &older);
    cluster.thaw(1);
    // The writes last for long enough that the peers receive and store a newer mark.
    for number in 0..30 {
        cluster.put(1, &format!("between-{number}"), "x");
        std::thread::sleep(Duration::from_millis(100));
    }

    // The node that remembers the mark greets before it has a snapshot.
    (0..3).for_each(|number| cluster.kill9(number));
    restore(&cluster, 1, &older);
    cluster.launch(0);
    cluster.launch(1);
    wait_until("the node notices the older copy", PATIENCE, || {
        check(cluster.node(1).log().contains("is older than the peer remembers"), String::new)
    });
}
