use proptest::prelude::*;

use super::*;

fn node(n: u32) -> NodeName {
    NodeName::new(&format!("node-{n}")).unwrap()
}

fn handover(partition: u32, from: u32, to: u32) -> Handover {
    Handover { partition: PartitionId::user(partition), from: node(from), to: node(to) }
}

fn at(millis: u64) -> MonotonicTime {
    MonotonicTime::from_millis(millis)
}

fn queue(from_node_max: u32, to_node_max: u32, total_max: u32) -> TransferQueue {
    TransferQueue::new(Limits { from_node_max, to_node_max, total_max })
}

#[test]
fn the_oldest_that_can_run_runs() {
    let mut queue = queue(1, 1, 3);
    assert_eq!(queue.handle_requested(at(1), handover(1, 1, 2)), [handover(1, 1, 2)]);
    assert_eq!(queue.handle_requested(at(2), handover(2, 1, 3)), []);
    assert_eq!(queue.handle_requested(at(2), handover(2, 1, 3)), []);
    assert_eq!(queue.handle_requested(at(3), handover(3, 2, 3)), [handover(3, 2, 3)]);
    assert_eq!(queue.handle_requested(at(4), handover(4, 3, 2)), []);
    assert_eq!((queue.running_len(), queue.waiting_len()), (2, 2));
    // The first one frees node 1 as a sender and node 2 as a receiver, but node 3 is still receiving.
    assert_eq!(queue.handle_ended(at(5), &handover(1, 1, 2)), [handover(4, 3, 2)]);
    assert_eq!(queue.handle_ended(at(6), &handover(3, 2, 3)), [handover(2, 1, 3)]);
}

#[test]
fn a_transfer_that_was_overtaken_often_has_its_turn() {
    let mut queue = queue(1, 1, 10);
    queue.handle_requested(at(0), handover(0, 1, 9));
    queue.handle_requested(at(0), handover(1, 8, 2));
    // This transfer needs node 1 and node 2 at the same time, while others keep requesting one of them each.
    queue.handle_requested(at(1), handover(100, 1, 2));
    let mut left = handover(0, 1, 9);
    let mut right = handover(1, 8, 2);
    for round in 1..=2 * OVERTAKEN_MAX {
        queue.handle_requested(at(1), handover(10 + 2 * round, 1, 9));
        queue.handle_requested(at(1), handover(11 + 2 * round, 8, 2));
        let mut started = queue.handle_ended(at(1), &left);
        started.extend(queue.handle_ended(at(1), &right));
        if started.contains(&handover(100, 1, 2)) {
            return assert!(round >= OVERTAKEN_MAX / 2);
        }
        left = started.iter().find(|h| h.from == node(1)).cloned().unwrap_or(left);
        right = started.iter().find(|h| h.to == node(2)).cloned().unwrap_or(right);
    }
    panic!("it starved");
}

#[test]
fn progress_never_falls() {
    let mut queue = queue(1, 1, 1);
    queue.handle_requested(at(1), handover(1, 1, 2));
    queue.handle_requested(at(2), handover(2, 1, 2));
    queue.handle_progress(&handover(1, 1, 2), 10, Some(40));
    queue.handle_progress(&handover(1, 1, 2), 5, None);
    let progress: Vec<_> = queue.progress().collect();
    assert_eq!(progress[0].bytes_done, 10);
    assert_eq!(progress[0].bytes_total, Some(40));
    assert_eq!(progress[0].started_at, Some(at(1)));
    assert_eq!(progress[1].bytes_total, None);
    assert_eq!(progress[1].started_at, None);
    assert_eq!(progress[1].requested_at, at(2));
}

#[test]
fn each_node_takes_its_share_of_the_clusters_limit() {
    let limits = Limits { from_node_max: 4, to_node_max: 4, total_max: 12 };
    let from = |nodes| limits.share_of(nodes).from_node_max;
    assert_eq!([0, 1, 3, 4, 5, 12, 13, 200].map(from), [4, 4, 4, 3, 2, 1, 1, 1]);
    assert_eq!(limits.share_of(100).to_node_max, 4, "who receives is counted where it receives");
}

#[test]
fn a_bucket_grants_the_bytes_at_the_time_that_it_returned() {
    let mut bucket = TokenBucket::new(at(0), Some(1000), 100);
    assert_eq!(bucket.take(at(0), 80), Allowance::Now(80));
    // Twenty bytes are left, and half a burst is required: thirty more, at one byte per millisecond.
    assert_eq!(bucket.take(at(0), 80), Allowance::At(at(30)));
    assert_eq!(bucket.take(at(30), 80), Allowance::Now(50));
    assert_eq!(bucket.take(at(31), 1), Allowance::Now(1));
    // Unused tokens beyond one burst are lost.
    assert_eq!(bucket.take(at(100_000), 1000), Allowance::Now(100));
    // A clock that appears to go back adds no tokens.
    assert_eq!(bucket.take(at(50), 1), Allowance::At(at(51)));
    let mut bucket = TokenBucket::new(at(100_000), None, 100);
    assert_eq!(bucket.take(at(100_000), 1 << 40), Allowance::Now(1 << 40));
}

#[derive(Clone, Debug)]
enum Step {
    Request(u32, u32, u32),
    End(prop::sample::Index),
}

proptest! {
    #[test]
    fn limits_hold_and_nothing_waits_for_nothing(
        steps in proptest::collection::vec(prop_oneof![
            5 => (0_u32..40, 0_u32..6, 0_u32..6).prop_map(|(p, from, to)| Step::Request(p, from, to)),
            4 => any::<prop::sample::Index>().prop_map(Step::End),
        ], 1..200),
        limits in (1_u32..4, 1_u32..4, 1_u32..8),
    ) {
        let mut queue = queue(limits.0, limits.1, limits.2);
        let mut running: Vec<Handover> = Vec::new();
        for step in steps {
            let started = match step {
                Step::Request(partition, from, to) => queue.handle_requested(at(0), handover(partition, from, to)),
                Step::End(_) if running.is_empty() => continue,
                Step::End(which) => {
                    let ended = running.remove(which.index(running.len()));
                    queue.handle_ended(at(0), &ended)
                }
            };
            running.extend(started);
            prop_assert_eq!(running.len(), queue.running_len());
            prop_assert!(running.len() <= limits.2 as usize);
            for n in 0..6 {
                prop_assert!(running.iter().filter(|h| h.from == node(n)).count() <= limits.0 as usize);
                prop_assert!(running.iter().filter(|h| h.to == node(n)).count() <= limits.1 as usize);
            }
        }
        // Every requested transfer runs in the end.
        while let Some(ended) = running.pop() {
            running.extend(queue.handle_ended(at(0), &ended));
        }
        prop_assert_eq!(queue.waiting_len(), 0);
    }

    #[test]
    fn a_bucket_keeps_its_rate(
        rate in 1_u64..5_000_000_000,
        burst in 1_u64..1_000_000,
        steps in proptest::collection::vec((0_u64..200_000_000, 1_u64..300_000), 1..200),
    ) {
        let mut now = MonotonicTime::from_nanos(5);
        let mut bucket = TokenBucket::new(now, Some(rate), burst);
        let begin = now;
        let mut sent = 0_u128;
        for (wait, wanted) in steps {
            now += Duration::from_nanos(wait);
            match bucket.take(now, wanted) {
                Allowance::Now(bytes) => {
                    prop_assert!(bytes >= 1 && bytes <= wanted);
                    sent += u128::from(bytes);
                }
                Allowance::At(then) => {
                    prop_assert!(then > now);
                    now = then;
                    let Allowance::Now(bytes) = bucket.take(now, wanted) else {
                        return Err(TestCaseError::fail("it was told to come back, and came back too early"));
                    };
                    sent += u128::from(bytes);
                }
            }
            let allowed = u128::from(burst) + now.since(begin).as_nanos() * u128::from(rate) / NANOS;
            prop_assert!(sent <= allowed, "{} of {}", sent, allowed);
        }
    }
}
