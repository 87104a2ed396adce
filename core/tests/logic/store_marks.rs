//! The marks of stores that a node keeps and greets with, while many other nodes come and go.

use tumen_core::cluster::consensus::lease;
use tumen_core::cluster::membership::greeting::Greeting;
use tumen_core::cluster::recovery::store_rollback::KnownStores;
use tumen_core::ids::{Boot, NodeBoot, StoreId};
use tumen_core::storage::StoreMark;

use crate::clusters::{name, snapshot};

/// More nodes than fit into a greeting and into the table of known stores.
const VISITS: u64 = 600;

/// Records the two stores of a boot. Their ids follow from `disk`.
fn announce(memory: &mut KnownStores, node: usize, boot: u64, disk: u64) -> [StoreMark; 2] {
    let from = NodeBoot::new(name(node), Boot(boot));
    let marks =
        [0, 1].map(|store| StoreMark { store_id: StoreId(2 * disk + store), boot: from.boot, writes: 7 });
    for mark in marks {
        memory.record(&from, mark);
    }
    marks
}

/// Returns the memory of a cluster of three, and the marks of its nodes 1 and 2.
fn three_members() -> (KnownStores, Vec<StoreMark>) {
    let mut memory = KnownStores::default();
    let marks = [announce(&mut memory, 1, 1, 1), announce(&mut memory, 2, 1, 2)].concat();
    memory.handle_snapshot(&snapshot("---", 3));
    (memory, marks)
}

fn let_nodes_come_and_go(memory: &mut KnownStores) {
    for visit in 10..10 + VISITS {
        announce(memory, visit as usize, visit, visit);
    }
}

#[track_caller]
fn assert_greets_with(memory: &KnownStores, marks: &[StoreMark]) {
    let cluster = snapshot("-", 1);
    let greeting = Greeting {
        protocol: 1,
        cluster: cluster.name,
        member_of: None,
        info: cluster.members[0].info.clone(),
        groups: Vec::new(),
        modes: Vec::new(),
        lease: lease::Config::default(),
        consistency: Default::default(),
        admission: None,
    };

    let sent: Vec<StoreMark> = greeting.with_store_marks(memory).store_marks().collect();
    assert_eq!(sent.len(), 400);
    for mark in marks {
        assert!(sent.contains(mark), "{mark:?}");
    }
}

#[test]
fn departed_nodes_push_out_no_mark_of_a_member() {
    let (mut memory, marks) = three_members();
    let_nodes_come_and_go(&mut memory);
    assert_greets_with(&memory, &marks);
}

#[test]
fn a_restarted_node_knows_the_members_stores_without_a_snapshot() {
    let (memory, marks) = three_members();
    let mut memory = KnownStores::restored(memory.marks(), memory.needed_stores());
    let_nodes_come_and_go(&mut memory);
    assert_greets_with(&memory, &marks);
}

#[test]
fn the_previous_disks_of_a_member_push_out_no_mark_of_another() {
    let (mut memory, marks) = three_members();
    for visit in 10..10 + VISITS {
        announce(&mut memory, 2, visit, visit);
    }
    assert_greets_with(&memory, &marks[..2]);
}

#[test]
fn a_removed_node_keeps_its_marks_while_its_replicas_count() {
    let (mut memory, marks) = three_members();
    let mut without_third = snapshot("---", 3);
    without_third.members.pop();
    memory.handle_snapshot(&without_third);
    let_nodes_come_and_go(&mut memory);
    assert_greets_with(&memory, &marks);
}
