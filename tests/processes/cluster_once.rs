//! A retried request takes effect once and gets the same reply, whether a client or a node retries it.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use tumen_harness::{Cluster, Options, wait_until};
use ureq::Agent;

fn agent() -> Agent {
    let config = Agent::config_builder().http_status_as_error(false).proxy(None).max_idle_connections(0);
    Agent::new_with_config(config.timeout_global(Some(Duration::from_secs(20))).build())
}

/// Sends a `PUT` with this body, or a `DELETE` without one. Returns the status and the error code.
fn change(agent: &Agent, node: &str, path: &str, body: Option<&str>, key: Option<&str>) -> (u16, String) {
    let url = format!("http://{node}{path}");
    let answer = match body {
        Some(body) => {
            let request = agent.put(url);
            key.into_iter().fold(request, |request, key| request.header("idempotency-key", key)).send(body)
        }
        None => {
            let request = agent.delete(url);
            key.into_iter().fold(request, |request, key| request.header("idempotency-key", key)).call()
        }
    };
    let mut answer = answer.unwrap();
    let text = answer.body_mut().read_to_string().unwrap();
    let body: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
    (answer.status().as_u16(), body["error"]["code"].as_str().unwrap_or_default().to_owned())
}

fn options() -> Options {
    Options::default().flags(&["--partitions", "16", "--replication", "3", "--mode", "sync"])
}

#[test]
fn a_key_is_known_through_any_node() {
    let mut cluster = Cluster::start(3, options());
    let agent = agent();
    let at = |node: usize| cluster.node(node).http.clone();
    let first = at(0);
    let second = at(1);
    let third = at(2);
    let put = |node: &str, body: &str, key: Option<&str>| change(&agent, node, "/kv/order", Some(body), key);
    let delete = |node: &str, key: Option<&str>| change(&agent, node, "/kv/order", None, key);
    assert_eq!(put(&first, "one", Some("a")).0, 201);
    assert_eq!(put(&second, "one", Some("a")).0, 201, "the first one's answer");
    assert_eq!(put(&third, "two", None).0, 204);
    assert_eq!(put(&third, "one", Some("a")).0, 201, "and it is not carried out again");
    assert_eq!(cluster.http.get(&first, "/kv/order").unwrap().text(), "two");
    for (refused, body) in
        [(put(&second, "three", Some("a")), "another body"), (delete(&first, Some("a")), "another order")]
    {
        assert_eq!(refused, (422, "rejected".to_owned()), "{body}");
    }
    assert_eq!(delete(&second, Some("b")).0, 204);
    assert_eq!(delete(&third, Some("b")).0, 204);
    assert_eq!(delete(&third, None).0, 404);
    for bad in [String::new(), "k".repeat(256)] {
        assert_eq!(put(&first, "x", Some(&bad)), (400, "bad_request".to_owned()), "{} bytes", bad.len());
    }
    // The replicas know the idempotency keys too.
    cluster.wait_until_settled();
    cluster.kill9(0);
    assert_eq!(put(&second, "one", Some("a")).0, 201);
    assert_eq!(delete(&third, Some("b")).0, 204);
    assert_eq!(cluster.http.get(&second, "/kv/order").unwrap().status, 404);
}

/// Creates and deletes each key in turn. A reply with the wrong status means that a request took effect twice.
#[test]
fn a_request_that_a_node_repeats_by_itself_takes_effect_once() {
    let mut cluster = Cluster::start(4, options());
    cluster.wait_until_settled();
    let node = cluster.node(0).http.clone();
    let done = AtomicUsize::new(0);
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for writer in 0..16 {
            let node = node.clone();
            let done = &done;
            let stop = &stop;
            scope.spawn(move || {
                let agent = agent();
                for n in 0.. {
                    if stop.load(Ordering::Relaxed) {
                        return;
                    }
                    let path = format!("/kv/{writer}-{n}");
                    assert_eq!(change(&agent, &node, &path, Some("x"), None).0, 201, "{path}");
                    assert_eq!(change(&agent, &node, &path, None, None).0, 204, "{path}");
                    done.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        let more = |count: usize| {
            let wanted = done.load(Ordering::Relaxed) + count;
            wait_until("more is written", tumen_harness::PATIENCE, || {
                tumen_harness::check(done.load(Ordering::Relaxed) >= wanted, || {
                    format!("{done:?} of {wanted}")
                })
            });
        };
        more(200);
        cluster.kill9(2);
        more(200);
        stop.store(true, Ordering::Relaxed);
    });
    // The request statistics must balance as well: every accepted request has completed exactly once.
    for node in cluster.awake() {
        let rest = wait_until("the ledger is closed", tumen_harness::PATIENCE, || {
            let ledger = cluster.get(node, "/ledger");
            tumen_harness::check(ledger["closed"] == true, || ledger["total"].to_string()).map(|()| ledger)
        });
        let total = &rest["total"];
        let sum = |of: &serde_json::Value| of.as_u64().unwrap();
        let rejected: u64 = total["rejected"].as_object().unwrap().values().map(sum).sum();
        let ended = sum(&total["answered"]) + rejected + sum(&total["expired"]);
        assert_eq!((sum(&total["sent"]), sum(&total["open"])), (ended, 0), "{total}");
        assert!(sum(&total["answered"]) > 0, "{total}");
    }
}
