//! Two followers cannot reach each other, and both reach the leader.

use std::time::{Duration, Instant};

use super::{has_reason, show, time_until, with_checked_history, writer};
use tumen_harness::{Cluster, PATIENCE, hosts};

const RECOVERS_WITHIN: Duration = Duration::from_secs(10);
const CUT_FOR: Duration = Duration::from_secs(20);

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn requests_succeed_again_and_health_names_the_cut() {
    if hosts::has_passed() {
        return;
    }
    let mut cluster = Cluster::prepare(3, super::options());
    super::start(&mut cluster);
    let leader = cluster.leader(0);
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    let keys = writer::each_partition(&cluster);
    let (mut writes, (cut, named, forgotten)) = with_checked_history(&mut cluster, |cluster| {
        writer::write_during(cluster, &[0, 1, 2], keys, |cluster| {
            cluster.hosts().cut(followers[0], followers[1]);
            let cut = Instant::now();
            let named = time_until(cut, CUT_FOR, || has_reason(cluster, &followers, "link_cut"));
            std::thread::sleep(CUT_FOR.saturating_sub(cut.elapsed()));
            cluster.hosts().heal();
            let is_forgotten = || !has_reason(cluster, &[0, 1, 2], "link_cut");
            (cut, named, time_until(Instant::now(), PATIENCE, is_forgotten))
        })
    });
    let last_failure =
        writer::failed(&writes).iter().map(|write| write.ended - cut).max().unwrap_or_default();
    writer::print(&writes);
    eprintln!("  no write failed later than {last_failure:.2?} after the cut");
    eprintln!(
        "  health had `link_cut` {}, and dropped it {} once the link was back",
        show(named),
        show(forgotten)
    );
    assert!(last_failure <= RECOVERS_WITHIN, "{:?}", writer::failed(&writes).last());
    // Writes that only wait for the link to be restored would not fail either.
    writes.retain(|write| write.sent > cut + RECOVERS_WITHIN && write.ended < cut + CUT_FOR);
    assert!(writes.len() >= 3 * 64, "only {} writes succeeded in the second half of the cut", writes.len());
    assert!(named.is_some() && forgotten.is_some(), "health must name the cut for as long as it lasts");
}
