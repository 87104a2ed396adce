//! Express batches and barriers.

use super::*;

#[test]
fn a_full_lane_delays_an_express_batch_without_a_new_stream() {
    let mut world = World::new(2, &Config::default());
    world.subscribe(1, "a");
    world.subscribe(1, "b");
    assert_eq!(world.in_flight.len(), 2);

    world.step(1, 1);
    world.subscribe(1, "c");
    world.run_until_idle();
    assert_eq!(world.nodes[0].1.topics().count(), 3);
    assert_eq!(world.nodes[1].1.counts().restarts, 0);
}

#[test]
fn a_barrier_follows_the_announcements_beyond_the_limit_of_express_batches() {
    let mut world = World::new(2, &Config { batch_len: 1000, ..Config::default() });
    for number in 0..5000 {
        world.subscribe(1, &number.to_string());
    }
    let (barrier, actions) = world.nodes[1].1.handle_barrier();
    world.run(1, actions);
    assert_eq!(world.in_flight.len(), 1 + 4096);

    while !world.nodes[1].1.has_passed(&id(0, 1), barrier) {
        assert!(!world.in_flight.is_empty());
        world.step(0, 0);
    }
    assert_eq!(world.nodes[0].1.topics().count(), 5000);
}

#[test]
fn the_first_messages_of_a_publisher_count_as_missed_too() {
    let mut world = World::new(2, &Config::default());
    let listener = world.subscribe(1, "a");
    world.run_until_idle();

    world.down(0, 1);
    world.publish(0, "a", false, 1);
    world.up(0, 1);
    world.run_until_idle();
    assert_eq!(world.received(1, listener), [missed(0, 1)]);
}

#[test]
fn a_repeated_batch_with_the_position_before_a_first_message_delivers_it_once() {
    let mut world = World::new(2, &Config::default());
    let listener = world.subscribe(1, "a");
    // The position and the message wait behind this announcement, so they share a batch.
    world.subscribe(0, "b");
    world.step(0, 0);
    world.publish(0, "a", false, 1);
    world.step(0, 0);

    world.step(1, 2);
    assert_eq!(world.received(1, listener), [message(0, 1)]);
    world.run_until_idle();
    assert_eq!(world.nodes[0].1.counts().restarts, 1);
    assert_eq!(world.received(1, listener), [message(0, 1)]);
}
