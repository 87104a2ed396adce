//! Disks whose fsync does not return, in the mode `sync`.

use std::thread;
use std::time::{Duration, Instant};

use super::{has_reason, show, time_until, with_checked_history, writer};
use tumen_harness::hosts::{self, Disk};
use tumen_harness::{Cluster, PATIENCE, check, wait_until};

/// The bound of docs/guarantees.md: the longest time for which `sync` acknowledges writes that no disk has.
const UNSYNCED_MAX: Duration = Duration::from_millis(1100);
/// Allowance for a reply's way to the client, and for a write that the disk writer has not begun yet.
const MARGIN: Duration = Duration::from_millis(250);
const NOTICED_WITHIN: Duration = Duration::from_secs(10);

fn start() -> (Cluster, Vec<Disk>) {
    let mut cluster = Cluster::prepare(3, super::options());
    let disks = (0..3).map(|number| Disk::attach(cluster.node_mut(number))).collect();
    super::start(&mut cluster);
    (cluster, disks)
}

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn a_follower_with_a_hung_disk_is_named_and_its_partitions_move() {
    if !hosts::has_passed() {
        hang_one(1);
    }
}

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn a_leader_with_a_hung_disk_is_named_and_its_partitions_move() {
    if !hosts::has_passed() {
        hang_one(0);
    }
}

/// Hangs the disk of the node whose number is `offset` after the leader's.
fn hang_one(offset: usize) {
    let (mut cluster, disks) = start();
    let hung = (cluster.leader(0) + offset) % 3;
    let others = [(hung + 1) % 3, (hung + 2) % 3];
    let keys = writer::each_partition(&cluster);
    let name = cluster.node(hung).name.clone();
    let (writes, (named, moved, after_move)) = with_checked_history(&mut cluster, |cluster| {
        let outcome = writer::write_during(cluster, &others, keys, |cluster| {
            disks[hung].hang();
            let begun = Instant::now();
            let named = time_until(begun, NOTICED_WITHIN, || has_reason(cluster, &others, "disk_stalled"));
            let moved = time_until(begun, 2 * NOTICED_WITHIN, || {
                let shown = cluster.get(others[0], "/partitions/stats");
                shown["partitions_per_node"][&name].as_u64().unwrap_or(0) == 0
            });
            let after_move = Instant::now();
            thread::sleep(Duration::from_secs(3));
            (named, moved, after_move)
        });
        disks[hung].resume();
        super::wait_until_whole(cluster);
        outcome
    });
    writer::print(&writes);
    eprintln!(
        "  health at the others had `disk_stalled` {}; the partitions had moved {}",
        show(named),
        show(moved)
    );
    assert!(named.is_some() && moved.is_some(), "the hung disk must be named, and its node relieved");
    let later: Vec<_> = writes.iter().filter(|write| write.sent > after_move).collect();
    assert!(later.len() >= 20 && later.iter().all(|write| write.failure.is_none()), "{later:?}");
}

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn if_all_disks_hang_acknowledgements_stop_and_a_power_cut_loses_only_the_last_ones() {
    if hosts::has_passed() {
        return;
    }
    let (mut cluster, disks) = start();
    // A power failure may lose acknowledged writes in `sync`, so the checked history has a hang without one.
    with_checked_history(&mut cluster, |cluster| {
        disks.iter().for_each(Disk::hang);
        thread::sleep(Duration::from_secs(4));
        disks.iter().for_each(Disk::resume);
        super::wait_until_whole(cluster);
    });
    let new_key = |node, number| format!("once-{node}-{number}");
    let (mut writes, (hung, named)) = writer::write_during(&mut cluster, &[0, 1, 2], new_key, |cluster| {
        thread::sleep(Duration::from_secs(2));
        disks.iter().for_each(Disk::hang);
        let hung = Instant::now();
        disks.iter().for_each(Disk::note_content);
        let named = time_until(hung, NOTICED_WITHIN, || has_reason(cluster, &[0, 1, 2], "disk_stalled"));
        thread::sleep(NOTICED_WITHIN.saturating_sub(hung.elapsed()));
        (0..3).for_each(|number| cluster.kill9(number));
        (hung, named)
    });
    disks.iter().for_each(Disk::lose_power);
    disks.iter().for_each(Disk::resume);
    super::start(&mut cluster);

    writes.retain(|write| write.failure.is_none());
    let lost: Vec<Instant> =
        writes.iter().filter(|it| is_lost(&cluster, &it.key)).map(|it| it.ended).collect();
    let last = writes.iter().map(|write| write.ended).max().unwrap();
    let lost_span = lost.iter().min().map_or(Duration::ZERO, |first| last - *first);
    eprintln!(
        "  health had `disk_stalled` {}; the last acknowledgement came after {:.2?}",
        show(named),
        last - hung
    );
    eprintln!(
        "  {} of {} acknowledged writes are lost, all in the last {lost_span:.2?}",
        lost.len(),
        writes.len()
    );
    assert!(last - hung <= UNSYNCED_MAX + MARGIN, "acknowledgements must stop within {UNSYNCED_MAX:?}");
    assert!(lost_span <= UNSYNCED_MAX + MARGIN, "older writes are lost");
    assert!(lost.len() < writes.len() && named.is_some());
}

fn is_lost(cluster: &Cluster, key: &str) -> bool {
    wait_until("a key is read", PATIENCE, || {
        let read = cluster.http.get(&cluster.node(0).http, &format!("/kv/{key}"))?;
        check(read.status == 404 || read.text() == key, || read.text()).map(|()| read.status == 404)
    })
}
