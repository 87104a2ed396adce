//! Partitions with missing replicas. Writes continue without one of them. If too many are missing, requests fail and
//! never see an empty partition. A node that returns without its memory does not count as its previous replicas.
//!
//! `TUMEN_AMNESIA` sets how many times a node returns without its memory.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use crate::history::wire::Wire;
use tumen_harness::{Cluster, Options, PATIENCE, check, wait_until};

/// Longer than the nodes' own timeouts.
const WITHIN: Duration = Duration::from_secs(30);

/// Starts five nodes. With two of them down the voters keep a majority, so only replicas are missing. They are not rebuilt
/// elsewhere during the test.
fn start(copies: &str) -> Cluster {
    let flags = ["--mode", "sync", "--partitions", "10", "--replication", copies, "--rebuild-after", "10m"];
    Cluster::start(5, Options::default().flags(&flags))
}

/// Reads a key through a node. Returns the value, or an error response as text.
///
/// # Panics
/// The key is reported as missing, or has an unexpected value.
fn look(cluster: &Cluster, asked: usize, key: &str, values: &[&str]) -> Result<String, String> {
    let mut wire = Wire::new(&cluster.node(asked).http);
    let answer = wire.ask(WITHIN, "GET", &format!("/kv/{key}"), "", b"").map_err(|err| format!("{err:?}"))?;
    let text = String::from_utf8_lossy(&answer.body).into_owned();
    match answer.status {
        200 => {
            assert!(values.contains(&&*text), "{key} is {text:?}, not one of {values:?}");
            Ok(text)
        }
        503 | 504 => Err(text),
        // A missing replica must never make an acknowledged value look as if it had never existed.
        status => panic!("{key} was written, and is answered {status} {text}"),
    }
}

/// Writes every key and retries until it succeeds. Returns the total time.
fn write_all(cluster: &Cluster, asked: usize, keys: &BTreeMap<String, Vec<usize>>, value: &str) -> Duration {
    let begun = Instant::now();
    keys.keys().for_each(|key| cluster.put(asked, key, value));
    begun.elapsed()
}

/// Returns whether too few of these replicas remain to accept a write or to determine what was written.
fn is_lost(copies: &[usize], gone: &[usize; 2]) -> bool {
    let left = copies.iter().filter(|copy| !gone.contains(copy)).count();
    left < if copies.len() == 2 { 1 } else { copies.len() / 2 + 1 }
}

/// Writes a key with too few remaining replicas and describes the result. The write must not be acknowledged.
fn write_in_vain(cluster: &Cluster, asked: usize, key: &str) -> String {
    let begun = Instant::now();
    let mut wire = Wire::new(&cluster.node(asked).http);
    let answer = wire.ask(WITHIN, "PUT", &format!("/kv/{key}"), "", b"vain").unwrap();
    let body: serde_json::Value = serde_json::from_slice(&answer.body).unwrap_or_default();
    let code = body["error"]["code"].as_str().unwrap_or_default().to_owned();
    assert!(["not_ready", "no_quorum", "lost", "timeout"].contains(&&*code), "{} {body}", answer.status);
    format!("{code} (changed: {}) after {:?}", body["error"]["changed"], begun.elapsed())
}

fn two_gone(copies: &str) {
    let mut cluster = start(copies);
    let keys = cluster.key_of_each(0);
    write_all(&cluster, 0, &keys, "1");

    // With one node down everything continues.
    cluster.kill9(1);
    let pause = write_all(&cluster, 0, &keys, "2");
    eprintln!("R={copies}: all partitions were written to again {pause:?} after a copy was gone");
    // Waiting for a replica that does not return would take half a minute.
    assert!(pause < Duration::from_secs(20), "writes stopped for {pause:?}");
    cluster.launch(1);
    cluster.wait_until_settled();

    // Two nodes are killed together. Partitions with too few remaining replicas must return errors until the end.
    let now = cluster.key_of_each(0);
    let pairs = (0..5).flat_map(|one| (0..one).map(move |other| [other, one]));
    let lost_by = |gone: &[usize; 2]| now.values().filter(|copies| is_lost(copies, gone)).count();
    let gone = pairs.max_by_key(lost_by).unwrap();
    let asked = (0..5).find(|number| !gone.contains(number)).unwrap();
    let (lost, rest): (BTreeMap<_, _>, BTreeMap<_, _>) =
        now.into_iter().partition(|(_, copies)| is_lost(copies, &gone));
    assert!(!lost.is_empty() && !rest.is_empty(), "the test shows nothing: {lost:?}, {rest:?}");
    gone.into_iter().for_each(|number| cluster.freeze(number));
    gone.into_iter().for_each(|number| cluster.kill9(number));
    let pause = write_all(&cluster, asked, &rest, "3");
    let goes = rest.len();
    let cannot = lost.len();
    eprintln!("R={copies}: {goes} partitions go on {pause:?} after two nodes were gone, {cannot} cannot");
    at_once(&lost, |key, copies| {
        // A remaining primary may still return the committed value.
        let read = look(&cluster, asked, key, &["2"]);
        if let Some(left) = copies.iter().find(|copy| !gone.contains(copy)) {
            let path = format!("/kv/{key}?read=replica");
            let old = cluster.http.get(&cluster.node(*left).http, &path).unwrap();
            assert_eq!(
                (old.status, old.text().as_str()),
                (200, "2"),
                "what a copy has it tells, with its age"
            );
            assert!(old.own.contains_key("x-tumen-age-ms"));
        }
        let written = write_in_vain(&cluster, asked, key);
        eprintln!("  {key} of {copies:?} without {gone:?}: {read:?}; {written}");
    });

    // The two nodes return without their memory.
    gone.into_iter().for_each(|number| cluster.launch(number));
    wait_until("they are members again", PATIENCE, || {
        let shown = cluster.try_get(asked, "/cluster")?;
        check(tumen_harness::up(&shown).len() == 5, || shown.to_string())
    });
    for key in rest.keys() {
        wait_until("what was acknowledged is there", PATIENCE, || look(&cluster, asked, key, &["3"]));
    }
    at_once(&lost, |key, copies| {
        // A remaining primary also has the unacknowledged write and may have committed it by now.
        let read = look(&cluster, asked, key, &["2", "vain"]);
        let none_left = copies.iter().all(|copy| gone.contains(copy));
        assert!(read.is_err() || !none_left, "{key} has no copy left, and is {read:?}");
        eprintln!("  {key} is {read:?} after they came back");
    });
}

/// Runs `look` for all keys in parallel, because each may take as long as a node's timeout.
fn at_once(keys: &BTreeMap<String, Vec<usize>>, look: impl Fn(&str, &[usize]) + Sync) {
    thread::scope(|scope| {
        for (key, copies) in keys {
            let look = &look;
            scope.spawn(move || look(key, copies));
        }
    });
}

#[test]
fn of_three_replicas_one_may_be_lost_and_two_are_too_many() {
    two_gone("3");
}

#[test]
#[ignore = "another mode: .ci/full runs it"]
fn of_two_replicas_one_may_be_lost_and_two_are_too_many() {
    two_gone("2");
}

#[test]
fn of_two_replicas_the_one_that_lags_is_never_promoted() {
    let mut cluster = start("2");
    let asked = 4;
    let keys = cluster.key_of_each(asked);
    let (key, copies) = keys.iter().find(|(_, copies)| !copies.contains(&asked)).unwrap();
    let primary = copies[0];
    let replica = copies[1];
    cluster.put(asked, key, "old");
    cluster.freeze(replica);
    // The frozen replica is no longer valid and therefore does not delay writes.
    cluster.put(asked, key, "new");
    cluster.kill9(primary);
    cluster.thaw(replica);
    wait_until("the other one is back", PATIENCE, || {
        let shown = cluster.try_get(asked, "/cluster")?;
        check(tumen_harness::up(&shown).len() == 4, || shown.to_string())
    });
    look(&cluster, asked, key, &["new"]).expect_err("it has the old value only");
    // The return of the other node without its memory does not help.
    cluster.launch(primary);
    wait_until("all are members again", PATIENCE, || {
        let shown = cluster.try_get(asked, "/cluster")?;
        check(tumen_harness::up(&shown).len() == 5, || shown.to_string())
    });
    look(&cluster, asked, key, &["new"]).expect_err("nobody has the new value");
}

#[test]
#[ignore = "a repetition: .ci/full runs it"]
fn a_replica_that_lost_its_store_does_not_count() {
    let times: u32 = std::env::var("TUMEN_AMNESIA").map_or(1, |text| text.parse().unwrap());
    let mut cluster = start("3");
    let mut refused = 0;
    for time in 0..times {
        // The requests go through a node without a replica of the partition.
        let asked = (time % 5) as usize;
        let keys = cluster.key_of_each(asked);
        let Some((key, copies)) = keys.iter().find(|(_, copies)| !copies.contains(&asked)) else {
            panic!("{asked} has a copy of everything: {keys:?}")
        };
        let [primary, forgets, lags] = copies[..] else { panic!("{copies:?}") };
        let old = format!("old-{time}");
        let new = format!("new-{time}");
        cluster.put(asked, key, &old);
        // Two of three replicas have the new value. One of their nodes is then frozen, and the other one loses its memory.
        cluster.freeze(lags);
        cluster.put(asked, key, &new);
        cluster.freeze(primary);
        cluster.restart(forgets);
        cluster.thaw(lags);
        wait_until("both are members again", PATIENCE, || {
            let shown = cluster.try_get(asked, "/cluster")?;
            check(tumen_harness::up(&shown).len() == 4, || shown.to_string())
        });
        // The remaining replicas are one that lags and one without data.
        match look(&cluster, asked, key, &[&new]) {
            Ok(_) => {}
            Err(_) => refused += 1,
        }
        cluster.thaw(primary);
        let begun = Instant::now();
        wait_until("the value is there again", PATIENCE, || look(&cluster, asked, key, &[&new]));
        eprintln!("{time}: it was there again {:?} after the last one that had it was back", begun.elapsed());
        cluster.wait_until_settled();
    }
    assert_eq!(refused, times, "somebody who had it was asked: the test shows nothing");
}
