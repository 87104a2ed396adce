//! Model of sent messages between two partitions, with failovers that lose entries, batches that are late or
//! duplicated, and a backup's consistent snapshot. No message is lost, duplicated or reordered. Breaking any one rule
//! loses or duplicates a message.

#![allow(clippy::unwrap_used, reason = "a failed step ends the test")]
#![allow(unreachable_pub, reason = "a test is its own crate")]

mod world;

use stateright::{Checker, HasDiscoveries, Model};
use world::{Budget, CUT_AGREES, Mutant, NOT_DOUBLED, NOT_LOST, World};

const NONE: Budget = Budget { sends: 1, failovers: 0, timeouts: 0, cuts: 0 };

#[test]
fn every_message_counts_once_and_in_order() {
    for budget in [
        Budget { sends: 2, failovers: 2, timeouts: 1, cuts: 0 },
        Budget { sends: 3, failovers: 1, timeouts: 1, cuts: 0 },
        Budget { sends: 2, failovers: 1, timeouts: 0, cuts: 1 },
    ] {
        let checked = World { budget, mutant: None }.checker().spawn_bfs().join();
        eprintln!("{budget:?}: {} states", checked.unique_state_count());
        checked.assert_properties();
    }
}

#[test]
fn a_message_is_in_the_entry_of_its_senders_change() {
    catches(Mutant::SendsInAnotherEntry, NOT_DOUBLED, Budget { failovers: 1, ..NONE });
}

#[test]
fn a_message_leaves_once_a_write_quorum_has_it() {
    catches(Mutant::SendsBeforeTheQuorum, NOT_DOUBLED, Budget { failovers: 1, ..NONE });
}

#[test]
fn numbers_rise_through_failovers() {
    catches(Mutant::CountsAnewInEachEpoch, NOT_LOST, Budget { sends: 2, failovers: 1, ..NONE });
}

#[test]
fn a_batch_begins_with_the_first_unconfirmed_message() {
    catches(Mutant::SendsTheNextBatchEarly, NOT_LOST, Budget { sends: 2, ..NONE });
}

#[test]
fn a_receiver_skips_what_its_mark_covers() {
    catches(Mutant::IgnoresItsMark, NOT_DOUBLED, Budget { timeouts: 1, ..NONE });
}

#[test]
fn the_mark_is_in_the_entry_of_the_accepted_messages() {
    catches(Mutant::MarksInAnotherEntry, NOT_DOUBLED, Budget { failovers: 1, timeouts: 1, ..NONE });
}

#[test]
fn a_receipt_leaves_once_a_write_quorum_has_the_batch() {
    catches(Mutant::ConfirmsBeforeTheQuorum, NOT_LOST, Budget { failovers: 1, ..NONE });
}

#[test]
fn a_message_stays_in_the_outbox_until_its_receipt() {
    catches(Mutant::DeletesWithoutAReceipt, NOT_LOST, Budget { timeouts: 1, ..NONE });
}

#[test]
fn a_message_leaves_the_inbox_in_the_entry_of_its_handler() {
    catches(Mutant::RemovesInAnotherEntry, NOT_DOUBLED, Budget { failovers: 1, ..NONE });
}

#[test]
fn no_partition_accepts_a_message_during_a_cut() {
    catches(Mutant::AcceptsDuringACut, CUT_AGREES, Budget { cuts: 1, ..NONE });
}

#[test]
fn a_cut_omits_the_accepted_messages_of_an_outbox() {
    catches(Mutant::CopiesAcceptedLetters, CUT_AGREES, Budget { cuts: 1, ..NONE });
}

#[test]
fn a_failover_ends_a_cut() {
    catches(Mutant::KeepsACutThroughAFailover, CUT_AGREES, Budget { cuts: 1, failovers: 1, ..NONE });
}

fn catches(mutant: Mutant, property: &'static str, budget: Budget) {
    World { budget, mutant: None }.checker().spawn_bfs().join().assert_properties();
    let stop = HasDiscoveries::AllOf([property].into());
    let broken = World { budget, mutant: Some(mutant) }.checker().finish_when(stop).spawn_bfs().join();
    assert!(broken.discoveries().contains_key(property), "{mutant:?} was not caught by {property:?}");
}
