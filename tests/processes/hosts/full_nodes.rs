//! Nodes whose disks or memory are filled keep running, restart, and accept writes again after deletions.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tumen_harness::{Cluster, PATIENCE, check, hosts, wait_until};

use super::{operator, options, start};

const LEN: usize = 200_000;
const WRITERS: usize = 6;
/// Time for which writes must be rejected before the nodes count as filled.
const REFUSED_FOR: Duration = Duration::from_secs(3);

/// A value that doesn't compress.
fn value(key: usize) -> Vec<u8> {
    let mut state = key as u64;
    let mut next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        state.to_be_bytes()
    };
    (0..LEN / 8).flat_map(|_| next()).collect()
}

/// Runs `act` with each number below `end` on several threads, until it returns false. Returns the results that are true.
fn in_parallel(end: usize, act: impl Fn(usize) -> bool + Sync) -> Vec<usize> {
    let next = AtomicUsize::new(0);
    let run = || {
        let keys = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        keys.take_while(|key| *key < end && act(*key)).collect::<Vec<_>>()
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..WRITERS).map(|_| scope.spawn(run)).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    })
}

fn assert_running(cluster: &Cluster) {
    for node in (0..3).map(|number| cluster.node(number)) {
        assert_eq!(node.ended_by_itself(), None, "{}", node.name);
    }
}

/// Writes until a write is rejected, and returns the stored keys.
fn fill(cluster: &Cluster) -> Vec<usize> {
    in_parallel(5000, |key| {
        let mut rejected_since = None;
        let value = value(key);
        wait_until("a write is stored or refused", PATIENCE, || {
            assert_running(cluster);
            let answer = cluster.http.put(&cluster.node(key % 3).http, &format!("/kv/{key}"), &value)?;
            match answer.status {
                201 | 204 => Ok(true),
                507 if rejected_since.get_or_insert_with(Instant::now).elapsed() > REFUSED_FOR => Ok(false),
                _ => Err(answer.text()),
            }
        })
    })
}

/// The mount disappears with the test's namespace.
fn mount_small_disk(dir: &Path) {
    std::fs::create_dir_all(dir).unwrap();
    let mounted =
        Command::new("mount").args(["-t", "tmpfs", "-o", "size=120000000", "tmpfs"]).arg(dir).status();
    assert!(mounted.unwrap().success());
}

fn fills_restarts_and_resumes(mut cluster: Cluster, resource: &str, stored_min: usize) {
    start(&mut cluster);
    let keys = fill(&cluster);
    eprintln!("  {} MB were stored until the {resource} was full", keys.len() * LEN / 1_000_000);
    assert!(keys.len() * LEN >= stored_min);
    let doctor = operator(&cluster, &["doctor"]).output().unwrap();
    assert!(
        String::from_utf8_lossy(&doctor.stdout).contains(&format!("the {resource} of node-")),
        "{doctor:?}"
    );
    let status = operator(&cluster, &["status"]).output().unwrap();
    assert!(String::from_utf8_lossy(&status.stdout).contains(&format!("{resource} FULL")), "{status:?}");

    (0..3).for_each(|number| cluster.kill9(number));
    cluster.start_all();
    cluster.wait_until_settled();
    in_parallel(keys.len(), |at| {
        let node = &cluster.node(at % 3).http;
        let path = format!("/kv/{}", keys[at]);
        wait_until("a value is read", PATIENCE, || {
            let answer = cluster.http.get(node, &path)?;
            check(answer.body == value(keys[at]), || answer.status.to_string())
        });
        wait_until("a value is deleted", PATIENCE, || {
            let answer = cluster.http.delete(node, &path)?;
            check(matches!(answer.status, 204 | 404), || answer.text())
        });
        true
    });
    wait_until("the nodes have room", PATIENCE, || {
        let health = cluster.http.get(&cluster.node(0).http, "/health/cluster")?.text();
        check(!health.contains("_full") && !health.contains("_low"), || health)
    });
    let again = fill(&cluster).len();
    eprintln!("  {} MB were stored after the deletions", again * LEN / 1_000_000);
    assert!(again * LEN >= stored_min);
    assert_running(&cluster);
}

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn filled_disks_end_no_node() {
    if hosts::has_passed() {
        return;
    }
    let cluster = Cluster::prepare(3, options());
    (0..3).for_each(|number| mount_small_disk(&cluster.node(number).data_dir()));
    fills_restarts_and_resumes(cluster, "disk", 60_000_000);
}

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn deletions_free_a_disk_that_another_program_has_filled() {
    deletions_free_the_last_of(1);
}

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn deletions_free_such_a_disk_on_one_of_three_nodes() {
    deletions_free_the_last_of(3);
}

fn deletions_free_the_last_of(count: usize) {
    if hosts::has_passed() {
        return;
    }
    let mut cluster =
        Cluster::prepare(count, options().flags(&["--partitions", "4", "--replication", &count.to_string()]));
    let tight = count - 1;
    let dir = cluster.node(tight).data_dir();
    mount_small_disk(&dir);
    start(&mut cluster);
    let node = &cluster.node(0).http;
    let put = |key| cluster.http.put(node, &format!("/kv/{key}"), value(key)).unwrap().status;
    (0..200).for_each(|key| assert_eq!(put(key), 201));
    let wait_for = |what, holds: fn(u64, u64) -> bool| {
        wait_until(what, PATIENCE, || {
            let shown = &cluster.try_get(0, "/cluster/storage")?["nodes"][&cluster.node(tight).name];
            let figures = shown["file_bytes"].as_u64().zip(shown["log_bytes"].as_u64());
            check(figures.is_some_and(|(files, logs)| holds(files, logs)), || shown.to_string())
        });
    };
    wait_for("the values are in files", |files, _| files >= 40_000_000);

    let other = dir.join("other program");
    std::fs::create_dir(&other).unwrap();
    // The node trims its logs in the meantime, and the other program takes that space too.
    for round in 0..3 {
        let disk = rustix::fs::statvfs(&dir).unwrap();
        let taken = (disk.f_bavail * disk.f_frsize).saturating_sub(6_000_000);
        std::fs::write(other.join(round.to_string()), vec![1; taken as usize]).unwrap();
        wait_for("the logs are cut", |_, logs| logs < LEN as u64);
    }
    wait_until("the disk is full", PATIENCE, || {
        check(super::has_reason(&cluster, &[0], "disk_full"), String::new)
    });
    (200..220).for_each(|key| assert_eq!(put(key), if count == 1 { 507 } else { 201 }));
    for key in (0..200).step_by(2) {
        assert_eq!(cluster.http.delete(node, &format!("/kv/{key}")).unwrap().status, 204);
    }
    wait_for("the files shrink", |files, _| files < 26_000_000);
    assert_eq!(cluster.node(tight).ended_by_itself(), None);
}
