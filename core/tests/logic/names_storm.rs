//! Storms over supervised children. Nodes crash, freeze, are removed and return. Primaries of the directory fail and
//! lose uncommitted changes. Messages are lost, duplicated and delayed. At every moment at most one instance of a name
//! can answer. In the end each wanted child runs once, and no others do.

mod world;

use world::{Flaw, Seen, World};

#[test]
fn one_instance_of_each_name_answers_and_finally_one_does() {
    let seeds = crate::storms::seeds(300);
    let storms = seeds.end - seeds.start;
    let mut all = Seen::default();
    for seed in seeds {
        let seen = World::new(seed, Flaw::None).run(600);
        all.add(&seen.unwrap_or_else(|err| panic!("seed {seed}: {err}")));
    }
    eprintln!("{storms} storms: {all:?}");
    let many = (storms / 10) as usize;
    let busy = [
        all.started,
        all.failed,
        all.crashes,
        all.removed,
        all.returned,
        all.failovers,
        all.cut_off,
        all.moved,
    ];
    assert!(busy.iter().all(|count| *count >= many), "a storm in which nothing happens shows nothing");
}

/// A missing rule must lead to a violation in some storm. This shows that the storms would detect it.
fn is_detected(flaw: Flaw) {
    let storms = 1200_u64;
    let broken = (0..storms).find_map(|seed| World::new(seed, flaw).run(600).err());
    assert!(broken.is_some(), "{flaw:?} was not seen in {storms} storms");
    eprintln!("{flaw:?}: {}", broken.unwrap_or_default());
}

#[test]
fn commands_of_a_previous_primary_would_start_a_second_instance() {
    is_detected(Flaw::PositionsIgnored);
}

#[test]
fn commands_need_entries_that_w_replicas_hold() {
    is_detected(Flaw::SentBeforeCommitted);
}

#[test]
fn a_removed_node_that_kept_its_children_would_run_second_instances() {
    is_detected(Flaw::KeepsWhenRemoved);
}
