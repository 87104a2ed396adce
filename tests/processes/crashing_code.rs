//! Application code that crashes its process is found after a few crashes, and is not run again until an operator
//! allows it.

mod app;
mod office;

use serde_json::json;
use tumen_harness::check;

use self::office::{Office, Storage};

const RESTART: &str = "/cluster/actors/restart";

fn bury_and_retry(mut office: Office) {
    office.spoil("poison", "overflow");
    office.call_once("boss", "post", &json!({"to": "bob", "jobs": ["a", "b", "c"]}));
    office.call_once("boss", "post", &json!({"to": "ann", "jobs": ["before", "poison", "after"]}));
    office.wait_until_blamed(&["desk", "ann", "work"]);
    office.wait_until_done("ann", &["before", "after"]);
    office.wait_until_done("bob", &["a", "b", "c"]);
    let dead = office.wait("the dead letters are listed", |office| {
        let page = office.get("/cluster/messages/dead")?;
        page["messages"].as_array().cloned().ok_or_else(|| page.to_string())
    });
    assert_eq!(dead.len(), 1, "{dead:?}");
    assert!(dead[0]["error"].as_str().unwrap().contains("crashed the process"), "{dead:?}");
    let logs = office.logs();
    assert!(logs.contains("overflowed its stack"));
    assert!(logs.lines().any(|it| it.contains("crashed in the application's code")
        && it.contains("ann")
        && it.contains("work")));

    office.remove_file("poison");
    office.order(&format!("/cluster/messages/{}/retry", dead[0]["id"].as_str().unwrap()), &json!({}));
    office.wait_until_done("ann", &["before", "after", "poison"]);
    office.wait_until_untroubled();
    assert!(office.crashes <= 5, "{} crashes", office.crashes);
}

#[test]
fn a_message_that_overflows_the_stack_becomes_a_dead_letter() {
    bury_and_retry(Office::start(3, Storage::Disk));
}

#[test]
#[ignore = "crashes nodes repeatedly: .ci/full runs it"]
fn it_becomes_one_on_a_single_node() {
    bury_and_retry(Office::start(1, Storage::Disk));
}

#[test]
#[ignore = "crashes nodes repeatedly: .ci/full runs it"]
fn it_becomes_one_without_data_directories() {
    bury_and_retry(Office::start(3, Storage::Memory));
}

#[test]
#[ignore = "crashes nodes repeatedly: .ci/full runs it"]
fn it_becomes_one_in_pods_with_a_read_only_root() {
    bury_and_retry(Office::start(3, Storage::Pod));
}

#[test]
#[ignore = "crashes nodes repeatedly: .ci/full runs it"]
fn a_reminder_and_an_activation_wait_for_an_operator() {
    let mut office = Office::start(1, Storage::Disk);
    office.spoil("poison", "abort");
    office.call_once("ann", "plan", &json!({"job": "poison"}));
    office.wait_until_blamed(&["ann", "a reminder"]);
    office.call_once("ann", "work", &json!({"job": "sound"}));
    office.remove_file("poison");
    office.order(RESTART, &json!({"role": "entity", "kind": "desk", "name": "ann"}));
    office.wait_until_done("ann", &["sound", "poison"]);

    office.spoil("activate-bob", "exit");
    office.call_once("boss", "post", &json!({"to": "bob", "jobs": ["innocent"]}));
    office.wait_until_blamed(&["bob", "its start"]);
    office.remove_file("activate-bob");
    office.order(RESTART, &json!({"role": "entity", "kind": "desk", "name": "bob"}));
    office.wait_until_done("bob", &["innocent"]);
    assert_eq!(office.crashes, 5);
}

#[test]
#[ignore = "crashes nodes repeatedly: .ci/full runs it"]
fn a_call_that_is_repeated_is_rejected_in_the_end() {
    let mut office = Office::start(3, Storage::Disk);
    office.spoil("poison", "overflow");
    office.wait("the call is refused", |office| {
        let reason = office.call("ann", "work", &json!({"job": "poison"})).unwrap_err();
        check(reason.contains("crashed the process"), || reason)
    });
    office.wait_until_blamed(&["ann", "work"]);
    office.order("/entities/desk/ann/work", &json!({"job": "sound"}));
}

fn block_and_restart_singleton(mut office: Office, place: &str, named: &str) {
    office.spoil(place, "exit");
    office.kill_and_restart_all();
    office.wait_until_blamed(&["clerk", named]);
    office.order("/entities/desk/ann/work", &json!({"job": "sound"}));
    office.remove_file("ticked");
    office.remove_file(place);
    office.order(RESTART, &json!({"role": "singleton", "name": "clerk"}));
    office.wait_for_file("ticked");
    office.wait_until_untroubled();
}

#[test]
fn the_start_of_a_singleton_is_blocked_on_a_node_that_stores_nothing() {
    block_and_restart_singleton(Office::start(1, Storage::Memory), "clerk-start", "its start");
}

#[test]
#[ignore = "crashes nodes repeatedly: .ci/full runs it"]
fn the_start_of_a_singleton_is_blocked_on_three_nodes() {
    block_and_restart_singleton(Office::start(3, Storage::Disk), "clerk-start", "its start");
}

#[test]
#[ignore = "crashes nodes repeatedly: .ci/full runs it"]
fn the_timer_of_a_singleton_is_blocked() {
    block_and_restart_singleton(Office::start(3, Storage::Disk), "clerk-timer", "a timer");
}

#[test]
#[ignore = "crashes nodes repeatedly: .ci/full runs it"]
fn a_worker_that_crashes_in_every_partition_is_blocked_in_all() {
    let mut office = Office::start(1, Storage::Disk);
    office.spoil("porter-start", "overflow");
    office.kill_and_restart_all();
    office.wait_until_blamed(&["porter", "the same code"]);
    office.order("/entities/desk/ann/work", &json!({"job": "sound"}));
}

#[test]
#[ignore = "five restarts"]
fn kills_that_hit_the_same_message_again_and_again_do_not_bury_it() {
    let mut office = Office::start(1, Storage::Disk);
    office.spoil("slow", "linger");
    for round in 1..=5 {
        office.call_once("boss", "post", &json!({"to": "ann", "jobs": ["slow"]}));
        office.wait_for_file("lingers");
        office.kill_and_restart_all();
        office.wait_until_done("ann", &vec!["slow"; round]);
        office.remove_file("lingers");
    }
    assert!(office.logs().contains("no longer suspected"));
    assert!(!office.logs().contains("crashed the process"));
}
