//! The data directories, backups and arbiter records of all releases open whole. `tests/stored/README.md` describes them.

mod nodes;
mod sets;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tumen_harness::PATIENCE;

use self::nodes::Nodes;
use self::sets::{SETS, Set, UNRAISED};

/// Runs `test` for each of these sets, three at a time. The threads have the names of the sets, so a panic shows its set.
fn for_each(is_chosen: fn(&Set) -> bool, test: fn(&'static Set)) {
    let sets: Vec<&Set> = SETS.iter().filter(|set| is_chosen(set)).collect();
    assert!(!sets.is_empty());
    let next = AtomicUsize::new(0);
    let run_sets = || {
        let mut failed = Vec::new();
        while let Some(&set) = sets.get(next.fetch_add(1, Ordering::SeqCst)) {
            let thread = std::thread::Builder::new().name(format!("stored_data::{}", set.name));
            if thread.spawn(move || test(set)).unwrap().join().is_err() {
                failed.push(set.name);
            }
        }
        failed
    };
    let failed = std::thread::scope(|scope| {
        [(); 3].map(|()| scope.spawn(run_sets)).map(|thread| thread.join().unwrap()).concat()
    });
    assert_eq!(failed, Vec::<&str>::new());
}

#[test]
fn each_archive_is_in_the_table() {
    let files = std::fs::read_dir(sets::folder()).unwrap();
    for file in files.map(|entry| entry.unwrap().file_name().into_string().unwrap()) {
        assert!(SETS.iter().any(|set| file == format!("{}.tar.gz", set.name)), "{file}");
    }
}

#[test]
fn each_set_opens_takes_a_write_and_opens_again() {
    for_each(
        |_| true,
        |set| {
            let mut nodes = Nodes::unpack(set);
            nodes.start();
            set.assert_values(&nodes);
            let written = set.write(&nodes);

            nodes.stop();
            nodes.start();
            set.assert_values(&nodes);
            set.assert_written(&nodes, written);
        },
    );
}

#[test]
fn each_backup_restores() {
    for_each(
        |set| set.has_backup,
        |set| {
            let nodes = Nodes::restore(set);
            set.assert_values(&nodes);
        },
    );
}

#[test]
fn an_unraised_cluster_becomes_strong_unless_a_member_chooses_async() {
    let set = SETS.iter().find(|set| set.name == UNRAISED).unwrap();
    for (chosen, expected) in [(None, "strong"), (Some("async"), "async")] {
        let mut nodes = Nodes::unpack(set);
        if let Some(mode) = chosen {
            nodes.set_variable(2, "TUMEN_MODE", mode);
        }
        nodes.start();
        assert_eq!(nodes.get("/cluster").json()["mode"], expected);
    }
}

/// Starts the nodes, and kills them once they have logged this many lines. Returns `true` if they were upgraded before that.
fn kill_after(nodes: &mut Nodes, lines: usize) -> bool {
    nodes.launch();
    let launched = Instant::now();
    let mut polls = 0;
    let mut is_upgraded = false;
    while !is_upgraded && nodes.log_lines() < lines {
        assert!(launched.elapsed() < PATIENCE, "the nodes neither log nor upgrade their data");
        std::thread::sleep(Duration::from_millis(4));
        polls += 1;
        // A request costs far more than a look at the logs.
        is_upgraded = polls % 50 == 0 && nodes.is_upgraded();
    }
    nodes.kill9();
    is_upgraded
}

/// Each start gets further than the previous one. Its progress is measured in log lines, so a busy machine skips no step.
#[test]
fn kills_during_the_conversion_of_formats_1_and_2_lose_nothing() {
    for_each(
        |set| set.format < 3,
        |set| {
            let mut nodes = Nodes::unpack(set);
            let mut lines = 1;
            while !kill_after(&mut nodes, lines) {
                lines += 1 + lines / 2;
            }

            nodes.start();
            set.assert_values(&nodes);
        },
    );
}
