//! Replicas whose disk corrupts data, loses data, or is full.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rustix::process::Resource;
use tumen_harness::node::bare;
use tumen_harness::ports;
use tumen_harness::{Cluster, Http, Options, PATIENCE, check, serving_log, system, wait_until};

/// Number of written values.
const VALUES: usize = 48;

/// A value that can be found in the bytes of a file.
fn value(of: usize) -> String {
    format!("<{of:04}>").repeat(50)
}

fn write_values(cluster: &Cluster) {
    for at in 0..VALUES {
        cluster.put(at % cluster.len(), &format!("kept-{at}"), &value(at));
    }
}

/// Reads every value at every node, both from the primary and from the node's own replica.
fn check_values(cluster: &Cluster) {
    for at in 0..VALUES {
        for node in (0..cluster.len()).map(|number| cluster.node(number)) {
            for query in ["", "?read=replica&max_age_ms=60000"] {
                let path = format!("/kv/kept-{at}{query}");
                wait_until(&format!("{} answers {path}", node.name), PATIENCE, || {
                    let read = cluster.http.get(&node.http, &path)?;
                    let right = read.status == 200 && read.text() == value(at);
                    check(right, || format!("{} {}", read.status, read.text()))
                });
            }
        }
    }
}

fn copies_file(cluster: &Cluster, number: usize) -> PathBuf {
    cluster.node(number).data_dir().join("copies.redb")
}

/// The directory that a node has quarantined.
fn set_aside(cluster: &Cluster, number: usize) -> PathBuf {
    std::fs::read_dir(cluster.node(number).data_dir().join("set-aside"))
        .unwrap()
        .next()
        .unwrap()
        .unwrap()
        .path()
}

fn segments(cluster: &Cluster, number: usize) -> impl Iterator<Item = PathBuf> {
    let files = std::fs::read_dir(cluster.node(number).data_dir()).unwrap().map(|file| file.unwrap().path());
    files.filter(|file| file.extension().is_some_and(|extension| extension == "segment"))
}

/// Flips a bit in the middle of every value in a node's files. Returns the number of changed places.
fn flip(cluster: &Cluster, number: usize, values: Range<usize>) -> usize {
    let files = segments(cluster, number).chain([copies_file(cluster, number)]);
    files.map(|file| flip_in(&file, values.clone())).sum()
}

fn flip_in(file: &Path, values: Range<usize>) -> usize {
    let mut bytes = std::fs::read(file).unwrap();
    let mut struck = 0;
    for at in values {
        let value = value(at);
        let places: Vec<usize> = (bytes.windows(value.len()).enumerate())
            .filter_map(|(place, here)| (here == value.as_bytes()).then_some(place))
            .collect();
        for place in places {
            bytes[place + value.len() / 2] ^= 0x20;
            struck += 1;
        }
    }
    std::fs::write(file, bytes).unwrap();
    struck
}

/// Number of warnings with this text in the log of a node's last run.
fn warned(cluster: &Cluster, number: usize, of: &str) -> usize {
    let log = cluster.node(number).log();
    log.lines().filter(|line| line.contains("\"WARN\"") && line.contains(of)).count()
}

#[test]
fn replicas_that_a_disk_changed_are_detected_and_rebuilt_from_the_others() {
    let mut cluster = Cluster::start(3, Options::default().small().disks().flags(&["--mode", "sync"]));
    write_values(&cluster);
    cluster.wait_until_settled();
    cluster.terminate(1);
    let struck = flip(&cluster, 1, 0..4);
    assert!(struck >= 4, "the values were not found in the file");
    cluster.launch(1);
    cluster.wait_until_settled();
    let reported = warned(&cluster, 1, "replica is damaged");
    assert!((1..=4).contains(&reported), "{reported} copies are said to be damaged");
    check_values(&cluster);
    serving_log::check(&cluster);
}

#[test]
#[ignore = "a long variant: .ci/full runs it"]
fn replicas_whose_segments_are_missing_are_rebuilt_from_the_others() {
    let mut cluster = Cluster::start(3, Options::default().small().disks().flags(&["--mode", "strong"]));
    write_values(&cluster);
    cluster.kill9(1);
    segments(&cluster, 1).for_each(|file| std::fs::remove_file(file).unwrap());
    cluster.launch(1);
    cluster.wait_until_settled();
    assert_eq!(warned(&cluster, 1, "replica journal is damaged"), 1);
    check_values(&cluster);
    serving_log::check(&cluster);
}

#[test]
#[ignore = "a long variant: .ci/full runs it"]
fn a_missing_or_truncated_file_never_opens_as_an_empty_replica() {
    let mut cluster =
        Cluster::start(3, Options::default().disks().flags(&["--mode", "strong", "--partitions", "8"]));
    write_values(&cluster);
    let truncate =
        |file: PathBuf, len| std::fs::File::options().write(true).open(file).unwrap().set_len(len).unwrap();
    let damages: [&dyn Fn(&Cluster); 4] = [
        &|cluster| segments(cluster, 1).for_each(|file| truncate(file, 3000)),
        &|cluster| truncate(copies_file(cluster, 1), 8192),
        &|cluster| truncate(copies_file(cluster, 1), 0),
        &|cluster| std::fs::remove_file(copies_file(cluster, 1)).unwrap(),
    ];
    for (nth, damage) in damages.into_iter().enumerate() {
        cluster.wait_until_settled();
        cluster.terminate(1);
        damage(&cluster);
        cluster.launch(1);
        cluster.wait_until_settled();
        assert!(warned(&cluster, 1, "were set aside") > 0, "damage {nth} was not reported");
        check_values(&cluster);
    }
    serving_log::check(&cluster);
}

#[test]
fn an_unreadable_replica_file_is_moved_aside_and_its_replicas_are_rebuilt() {
    let mut cluster = Cluster::start(3, Options::default().small().disks().flags(&["--mode", "strong"]));
    write_values(&cluster);
    cluster.wait_until_settled();
    cluster.terminate(2);
    let file = copies_file(&cluster, 2);
    let len = std::fs::metadata(&file).unwrap().len();
    std::fs::write(&file, vec![0xa5; usize::try_from(len).unwrap()]).unwrap();
    cluster.launch(2);
    cluster.wait_until_settled();
    assert_eq!(warned(&cluster, 2, "replica store is damaged"), 1);
    assert_eq!(std::fs::read(set_aside(&cluster, 2).join("copies.redb")).unwrap()[..9], [0xa5; 9]);
    crate::damaged_start::run(&cluster, 0, "set-aside remove --all --node node-3 --yes").unwrap();
    assert_eq!(std::fs::read_dir(file.with_file_name("set-aside")).unwrap().count(), 0);
    check_values(&cluster);
    serving_log::check(&cluster);
}

#[test]
fn a_voter_with_a_damaged_file_joins_with_a_new_store_id_and_never_votes_as_the_old_one() {
    let mut cluster = Cluster::start(3, Options::default().small().disks().flags(&["--mode", "sync"]));
    write_values(&cluster);
    let leader = cluster.leader(0);
    let victim = (0..3).find(|number| *number != leader).unwrap();
    cluster.kill9(victim);
    let file = cluster.node(victim).data_dir().join("tumen.redb");
    let mut bytes = std::fs::read(&file).unwrap();
    // Changes all non-zero bytes after the header that identifies the file.
    for page in bytes.chunks_mut(4096).skip(1) {
        page.iter_mut().filter(|byte| **byte != 0).take(64).for_each(|byte| *byte ^= 0x11);
    }
    std::fs::write(&file, bytes).unwrap();
    cluster.launch(victim);
    cluster.wait_until_settled();
    assert_eq!(warned(&cluster, victim, "rejoins with a new store id"), 1);
    assert!(set_aside(&cluster, victim).join("tumen.redb").exists());
    wait_until("all three vote", PATIENCE, || {
        let shown = cluster.get(leader, "/cluster");
        let voters = shown["nodes"].as_array().unwrap().iter().filter(|node| node["votes"] == true).count();
        check(voters == 3, || shown.to_string())
    });
    check_values(&cluster);
    serving_log::check(&cluster);
}

#[test]
fn a_single_node_with_damaged_votes_stops_and_reports_what_to_do() {
    let mut cluster = Cluster::start(1, Options::default().small().disks());
    cluster.terminate(0);
    let file = cluster.node(0).data_dir().join("tumen.redb");
    std::fs::write(&file, vec![0xa5; 100_000]).unwrap();
    cluster.launch(0);
    let ended =
        wait_until("the process ends", PATIENCE, || cluster.node(0).ended_by_itself().ok_or("it runs"));
    let printed = cluster.node(0).log();
    assert_eq!(ended.code(), Some(1), "{printed}");
    assert!(printed.contains("is damaged") && printed.contains("move it away"), "{printed}");
    assert!(file.exists(), "it was left where it is");
}

#[test]
fn after_all_were_killed_and_one_disk_changed_bytes_nothing_acknowledged_is_missing() {
    let mut cluster = Cluster::start(3, Options::default().small().disks().flags(&["--mode", "strong"]));
    write_values(&cluster);
    for number in 0..3 {
        cluster.kill9(number);
    }
    assert!(flip(&cluster, 0, 0..VALUES) > 0, "the values were not found in the file");
    cluster.start_all();
    cluster.wait_until_settled();
    let reported: usize = ["is damaged", "was incomplete"].map(|of| warned(&cluster, 0, of)).iter().sum();
    assert!(reported > 0, "nobody was told");
    check_values(&cluster);
    serving_log::check(&cluster);
}

#[test]
#[ignore = "another mode: .ci/full runs it"]
fn after_all_were_killed_in_sync_the_partitions_open_with_the_disks_contents() {
    let mut cluster = Cluster::start(3, Options::default().small().disks().flags(&["--mode", "sync"]));
    write_values(&cluster);
    // By the time the nodes have settled and served all values, all data has reached the disks.
    cluster.wait_until_settled();
    check_values(&cluster);
    for number in 0..3 {
        cluster.kill9(number);
    }
    cluster.start_all();
    cluster.wait_until_settled();
    check_values(&cluster);
    serving_log::check(&cluster);
}

/// A value of which a few hundred fill a small disk.
fn large(at: usize) -> String {
    value(at).repeat(4_000)
}

/// A cluster of one node.
struct Alone {
    process: Child,
    http: String,
}

impl Alone {
    /// Starts a node that ignores SIGXFSZ. A write beyond the file size limit then fails as it does on a full disk, instead
    /// of ending the process.
    fn start(dir: &Path, listen: &str, http: &str, stderr: Stdio) -> Self {
        let process = Command::new("sh")
            .args(["-c", r#"trap "" XFSZ; exec "$@""#, "sh"])
            .arg(bare().get_program())
            .env("TUMEN_HTTP_OPEN", "true")
            .env("XDG_STATE_HOME", tumen_harness::state_home())
            .args(["node", "--name", "node-1", "--listen", listen, "--http", http, "--mode", "strong"])
            .args(["--data-dir", dir.to_str().unwrap(), "--log", "json"])
            .stdout(Stdio::null())
            .stderr(stderr)
            .spawn()
            .unwrap();
        Self { process, http: http.to_owned() }
    }

    fn put(&self, http: &Http, at: usize) -> Result<u16, String> {
        Ok(http.put(&self.http, &format!("/kv/full-{at}"), large(at))?.status)
    }
}

impl Drop for Alone {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: it limits another process")]
fn a_full_disk_ends_the_node_with_its_reason_and_nothing_acknowledged_is_missing_after() {
    let dir = tempfile::tempdir().unwrap();
    let listen = ports::take();
    let address = ports::take();
    let log = dir.path().join("log");
    let data = dir.path().join("data");
    let http = Http::new();
    let mut node = Alone::start(&data, &listen, &address, std::fs::File::create(&log).unwrap().into());
    wait_until("it serves", PATIENCE, || {
        let status = node.put(&http, 0)?;
        check(matches!(status, 201 | 204), || status.to_string())
    });
    // The limit leaves space for the voters' log of the first snapshot, so that the replicas fill the disk.
    let len = |file: &str| std::fs::metadata(data.join(file)).unwrap().len();
    let len = 4 * len("copies.redb").max(len("tumen.redb"));
    system::limit(node.process.id(), Resource::Fsize, len);
    let mut acknowledged = BTreeMap::from([(0, true)]);
    let mut refused = None;
    for at in 1..100_000 {
        match node.put(&http, at) {
            Ok(201 | 204) => drop(acknowledged.insert(at, true)),
            other => {
                refused = Some(other);
                break;
            }
        }
    }
    assert!(refused.is_some(), "the file never grew: {} were taken", acknowledged.len());
    let status =
        wait_until("the process ends", PATIENCE, || node.process.try_wait().unwrap().ok_or("it runs"));
    let printed = std::fs::read_to_string(&log).unwrap();
    assert_eq!(status.code(), Some(1), "{status}: {printed}");
    assert!(
        printed.contains("this node ended by itself") && printed.contains("replicas cannot be stored"),
        "{printed}"
    );
    drop(node);
    let node = Alone::start(&data, &listen, &address, Stdio::null());
    for at in acknowledged.into_keys() {
        wait_until(&format!("full-{at} is there"), PATIENCE, || {
            let read = http.get(&node.http, &format!("/kv/full-{at}"))?;
            check(read.status == 200 && read.text() == large(at), || read.status.to_string())
        });
    }
}
