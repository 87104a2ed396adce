//! The example applications as three processes, started as the tutorial does. A client keeps using them over HTTP while
//! nodes are killed, frozen and restarted one by one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use serde_json::{Value as Json, json};

use tumen_harness::node::bare;
use tumen_harness::{Cluster, Http, Options, PATIENCE, check, example, wait_until};

pub(crate) fn start(name: &str, count: usize, disks: bool, envs: &[(&str, &str)]) -> (Cluster, Client) {
    start_with(name, count, Options { disks, ..Options::default() }, envs)
}

pub(crate) fn start_with(
    name: &str,
    count: usize,
    options: Options,
    envs: &[(&str, &str)],
) -> (Cluster, Client) {
    let disks = options.disks;
    let proxies = options.proxies;
    let mut cluster = Cluster::prepare(count, options.alone());
    let first = cluster.node(0).advertise.clone();
    for number in 0..count {
        let node = cluster.node_mut(number);
        let data_dir = node.data_dir();
        let mut all =
            vec![("NODE_ID", &*node.name), ("TUMEN_LISTEN", &node.listen), ("HTTP_ADDR", &node.http)];
        all.extend((number > 0).then_some(("TUMEN_JOIN", &*first)));
        all.extend(proxies.then_some(("TUMEN_ADVERTISE", &*node.advertise)));
        all.extend(disks.then(|| ("TUMEN_DATA_DIR", data_dir.to_str().unwrap())));
        node.envs = all.iter().chain(envs).map(|(name, value)| ((*name).into(), (*value).into())).collect();
        node.program = Some(example(name));
    }
    cluster.start_all();
    wait_until_whole(&cluster);
    let nodes = (0..count).map(|number| cluster.node(number).http.clone()).collect();
    (cluster, Client { http: Http::new(), nodes, sent: AtomicUsize::new(0) })
}

pub(crate) const FEW_PARTITIONS: &[(&str, &str)] = &[("TUMEN_PARTITIONS", "12")];

pub(crate) fn wait_until_whole(cluster: &Cluster) {
    cluster.wait_until_settled();
    wait_until("the cluster is healthy", PATIENCE, || {
        let health = cluster.try_get(0, "/health/cluster")?;
        check(health["status"] == "healthy" || cluster.len() == 1, || health.to_string())
    });
}

pub(crate) struct Client {
    http: Http,
    nodes: Vec<String>,
    sent: AtomicUsize,
}

impl Client {
    fn next_node(&self) -> &str {
        &self.nodes[self.sent.fetch_add(1, Ordering::Relaxed) % self.nodes.len()]
    }

    /// Sends a message until it has taken effect once. An unknown outcome is retried with the same idempotency key. After
    /// an error of the handler, which is rolled back, the next try is a new request.
    pub(crate) fn send(&self, path: &str, message: &Json) -> Json {
        let mut key = None;
        wait_until(path, PATIENCE, || {
            let node = self.next_node();
            let current = key.get_or_insert_with(|| self.sent.load(Ordering::Relaxed).to_string());
            let answer =
                self.http.ask_with("POST", node, path, ("idempotency-key", current), &message.to_string())?;
            key.take_if(|_| matches!(answer.status, 422 | 500));
            check(answer.status == 200, || answer.text()).map(|()| answer.json())
        })
    }

    /// Sends a message that may take effect several times.
    fn ask(&self, path: &str, message: &Json) -> Json {
        wait_until(path, PATIENCE, || {
            let answer = self.http.post(self.next_node(), path, message)?;
            check(answer.status == 200, || answer.text()).map(|()| answer.json())
        })
    }
}

/// Runs `step` with rising numbers during all faults, and returns how often it ran. `victim` is killed, and then frozen.
fn during_faults(cluster: &mut Cluster, victim: fn(&Cluster) -> usize, mut step: impl FnMut(u64)) -> u64 {
    std::thread::scope(|scope| {
        let faults = scope.spawn(|| {
            std::thread::sleep(Duration::from_millis(300));
            let killed = victim(cluster);
            cluster.kill9(killed);
            cluster.wait_until_settled();
            cluster.launch(killed);
            wait_until_whole(cluster);
            let frozen = victim(cluster);
            cluster.freeze(frozen);
            cluster.wait_until_settled();
            cluster.thaw(frozen);
            wait_until_whole(cluster);
            for number in 0..cluster.len() {
                cluster.terminate(number);
                cluster.launch(number);
                wait_until_whole(cluster);
            }
        });
        let mut steps = 0;
        while !faults.is_finished() || steps < 10 {
            step(steps);
            steps += 1;
            std::thread::sleep(Duration::from_millis(10));
        }
        steps
    })
}

fn leader(cluster: &Cluster) -> usize {
    cluster.leader(0)
}

pub(crate) fn eventually(what: &str, expected: &Json, read: impl Fn() -> Json) {
    wait_until(what, PATIENCE, || {
        let found = read();
        check(found == *expected, || format!("{found}, not {expected}"))
    });
}

#[test]
fn carts_count_each_item_once_and_their_reminders_survive_a_full_restart() {
    let (mut cluster, client) = start("cart", 3, true, FEW_PARTITIONS);
    client.send("/entities/stock/tea/supply", &json!({ "count": 100_000 }));
    let added = during_faults(&mut cluster, leader, |step| {
        client.send(&format!("/entities/cart/user:{}/add", step % 10), &json!({ "item": "tea", "count": 1 }));
    });
    let has_tea = |cluster: &Cluster, user: &str, count: u64| {
        let path = format!("/entities/cart/{user}");
        eventually(&path, &json!({ "items": { "tea": count } }), || cluster.get(0, &path));
    };
    (0..10).for_each(|user| has_tea(&cluster, &format!("user:{user}"), (added + 9 - user) / 10));
    let available = || client.ask("/entities/stock/tea/available", &json!({}));
    assert_eq!(available(), 100_000 - added);
    client.send("/entities/cart/ann/add", &json!({ "item": "tea", "count": 5, "hold_seconds": 5 }));
    has_tea(&cluster, "ann", 5);
    (0..3).for_each(|number| cluster.kill9(number));
    cluster.start_all();
    let counts = json!({ "kinds": [{ "kind": "cart", "count": 10 }, { "kind": "stock", "count": 1 }] });
    eventually("the abandoned cart is deleted", &counts, || cluster.get(1, "/entities"));
    eventually("its items are back", &json!(100_000 - added), available);
}

#[test]
fn entities_are_read_over_http_and_restored_into_other_partitions() {
    let (cluster, client) = start("cart", 1, false, FEW_PARTITIONS);
    let node = &*cluster.node(0).http;
    client.send("/entities/stock/tea/supply", &json!({ "count": 10 }));
    for user in ["a%2Fb", "%22%0A%D0%BA", "c"] {
        client.send(&format!("/entities/cart/{user}/add"), &json!({ "item": "tea", "count": 1 }));
    }
    eventually("the stock has given three", &json!({ "left": 7 }), || cluster.get(0, "/entities/stock/tea"));
    let long_key = format!("/entities/cart/{}/add", "k".repeat(1025));
    for (path, body, status, text) in [
        ("/entities/cart/c/add", r#"{"item": "tea", "count": 99}"#, 422, "only 7 of tea"),
        ("/entities/cart/c/add", "\u{feff}{\"item\": \"tea\", \"count\": 1}\r\n", 200, "null"),
        ("/entities/cart/c/add", "", 400, "missing field"),
        ("/entities/stock/tea/take", "{}", 404, "supply"),
        ("/entities/cart/%ff/add", "{}", 400, "UTF-8"),
        (&long_key, r#"{"item": "tea", "count": 1}"#, 400, "bad_key"),
    ] {
        let answer = client.http.post_text(node, path, body).unwrap();
        assert!(answer.status == status && answer.text().contains(text), "{path}: {}", answer.text());
    }
    for (path, status) in [("/entities/cart/x", 404), ("/entities/x", 404), ("/entities/cart?limit=0", 400)] {
        assert_eq!(client.http.get(node, path).unwrap().status, status, "{path}");
    }
    assert_eq!(cluster.get(0, "/entities/cart?limit=2"), json!({ "keys": ["\"\nк", "a/b"], "more": true }));
    for (user, count) in [("a%2Fb", 1), ("%22%0A%D0%BA", 1), ("c", 2)] {
        let items = json!({ "items": { "tea": count } });
        eventually(user, &items, || cluster.get(0, &format!("/entities/cart/{user}")));
    }
    assert!(client.http.get(node, "/metrics").unwrap().text().contains("tumen_entities{kind=\"cart\"} 3\n"));
    let add = &cluster.get(0, "/openapi.json")["paths"]["/entities/cart/{key}/add"]["post"];
    assert_eq!(
        add["requestBody"]["content"]["application/json"]["schema"]["properties"]["item"]["type"],
        "string"
    );

    let tumen = |node: &str, args: &[&str]| {
        let output = bare().args(args).args(["--http", &format!("http://{node}")]).output().unwrap();
        assert!(output.status.success(), "{args:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    assert!(tumen(node, &["names", "workers", "partition-3"]).contains("tumen.entities"));
    assert!(tumen(node, &["names", "workers", "partition-3", "--epoch", "99"]).contains("no such worker"));
    let folder = cluster.dir().join("backup");
    tumen(node, &["backup", folder.to_str().unwrap()]);
    let (other, _) = start("cart", 1, false, &[("TUMEN_PARTITIONS", "5")]);
    tumen(&other.node(0).http, &["restore", folder.to_str().unwrap()]);
    let export = |node: &str| -> BTreeSet<String> {
        let lines = client.http.get(node, "/state/entities/cart").unwrap().text();
        lines.lines().map(|line| line.parse::<Json>().unwrap().to_string()).collect()
    };
    assert!(export(node).contains(r#"{"end":3}"#));
    assert_eq!(export(&other.node(0).http), export(node));
    assert_eq!(other.get(0, "/entities/cart/a%2Fb"), json!({ "items": { "tea": 1 } }));
}

#[test]
fn each_task_is_completed_once_or_becomes_a_dead_letter() {
    let (mut cluster, client) = start("task_queue", 3, false, FEW_PARTITIONS);
    client.send("/entities/queue/bad/enqueue", &json!({ "payload": "poison" }));
    let mut attempts = Vec::new();
    let mut abandon = || {
        attempts
            .extend(client.send("/entities/queue/bad/lease", &json!({ "millis": 700 }))["attempt"].as_u64());
    };
    let completed = during_faults(&mut cluster, leader, |step| {
        let send = |what: &str, message: &Json| {
            client.send(&format!("/entities/queue/q{}/{what}", step % 5), message)
        };
        assert_eq!(send("enqueue", &json!({ "payload": step.to_string() })), step / 5 + 1);
        let task = send("lease", &json!({ "millis": 600_000 }));
        assert_eq!(task, json!({ "id": step / 5 + 1, "payload": step.to_string(), "attempt": 1 }));
        let then = json!({ "queue": format!("next{}", step % 5), "payload": step.to_string() });
        send("complete", &json!({ "id": task["id"], "attempt": 1, "then": then }));
        abandon();
    });
    for queue in 0..5 {
        let task = |step: u64| json!({ "id": step / 5 + 1, "payload": step.to_string(), "attempt": 0 });
        eventually(
            "each successor is there once",
            &(queue..completed).step_by(5).map(task).collect(),
            || cluster.get(0, &format!("/entities/queue/next{queue}"))["ready"].take(),
        );
    }
    let dead = wait_until("the task is a dead letter", PATIENCE, || {
        abandon();
        Some(client.send("/entities/queue/bad/take-dead", &Json::Null))
            .filter(|dead| dead[0].is_object())
            .ok_or("none")
    });
    assert_eq!((dead, attempts), (json!([{ "id": 1, "payload": "poison", "attempt": 3 }]), vec![1, 2, 3]));
}

#[test]
fn no_player_has_two_opponents() {
    let (mut cluster, client) = start("matchmaking", 3, false, &[]);
    let join = |name: &str, rating: u64| {
        client.send(&format!("/workers/pool/{rating}/join"), &json!({ "name": name }));
    };
    let opponent = |name: &str, rating: u64| {
        client.ask(&format!("/workers/pool/{rating}/opponent"), &json!({ "name": name }))
    };
    join("low", 1420);
    join("high", 1580);
    eventually("the search has reached the neighbour", &json!("low"), || opponent("high", 1580));
    let mut ratings = BTreeMap::new();
    during_faults(&mut cluster, leader, |step| {
        ratings.insert(format!("p{step}"), step * 617 % 3000);
        join(&format!("p{step}"), step * 617 % 3000);
    });
    wait_until("each match is known on both sides, and few players wait", PATIENCE, || {
        let opponents: BTreeMap<&str, Json> =
            ratings.iter().map(|(name, rating)| (&**name, opponent(name, *rating))).collect();
        let mutual = opponents
            .iter()
            .all(|(name, other)| other.as_str().is_none_or(|other| opponents[other] == *name));
        check(mutual && opponents.values().filter(|other| other.is_null()).count() <= 6, || {
            format!("{opponents:?}")
        })
    });
}

#[test]
fn a_singleton_answers_over_http_through_faults() {
    let (mut cluster, client) = start("singleton", 3, false, FEW_PARTITIONS);
    let mut last = Vec::new();
    during_faults(&mut cluster, leader, |_| {
        let ticket = client.ask("/children/tickets/tickets/draw", &json!({}));
        let words = ticket.as_str().unwrap().split([' ', '.', ',']);
        let fence_and_number: Vec<u64> = words.filter_map(|word| word.parse().ok()).collect();
        assert!(fence_and_number > last, "{ticket} after {last:?}");
        last = fence_and_number;
    });
}

#[test]
fn databases_move_with_all_their_rows() {
    let (mut cluster, client) = start("sharded_db", 3, false, &[]);
    let insert = |customer: u64| {
        client.send(&format!("/workers/orders/c{customer}/insert"), &json!({ "cents": 3 }));
    };
    let inserted = during_faults(&mut cluster, leader, |step| insert(step % 10));
    let total = |customer| client.ask(&format!("/workers/orders/c{customer}/total"), &json!({}));
    assert_eq!((0..10).map(|customer| total(customer).as_u64().unwrap()).sum::<u64>(), 3 * inserted);
}

#[test]
fn the_scheduler_continues_on_other_nodes() {
    let (mut cluster, _) = start("scheduler", 3, false, FEW_PARTITIONS);
    /// Waits for a run of the present instance, and returns its node.
    fn running_on(cluster: &Cluster) -> usize {
        wait_until("the present scheduler has run its job", PATIENCE, || {
            let holder = cluster.try_get(0, "/registry/scheduler")?;
            let last = cluster.http.post(
                &cluster.node(0).http,
                "/children/scheduler/scheduler/last_run",
                &json!({}),
            )?;
            check(last.status == 200 && last.json().is_string(), || last.text())?;
            Ok::<_, String>(cluster.number_of(holder["node"].as_str().unwrap()))
        })
    }
    let fence = |cluster: &Cluster| {
        cluster.get(running_on(cluster), "/registry/scheduler")["fence"].as_u64().unwrap()
    };
    let first = fence(&cluster);
    during_faults(&mut cluster, running_on, |_| {});
    assert!(fence(&cluster) >= first + 2);
}

#[test]
fn ractor_actors_keep_their_names_and_their_process_group_spans_the_nodes() {
    let (mut cluster, client) = start("ractor_app", 3, false, FEW_PARTITIONS);
    let say = |room: &str, line: &str| client.ask(&format!("/children/room/{room}/say"), &json!(line));
    during_faults(&mut cluster, leader, |step| {
        drop(say(["red", "green", "blue"][step as usize % 3], "meanwhile"));
    });
    let holder = |room: &str| cluster.try_get(1, &format!("/registry/{room}"));
    let previous = wait_until("the room runs", PATIENCE, || holder("red"));
    let answer = client.http.post(&client.nodes[0], "/children/room/red/say", &json!("/crash")).unwrap();
    assert!(answer.text().contains("as requested"), "{}", answer.text());
    say("red", "again");
    wait_until("the room has restarted", PATIENCE, || {
        check(holder("red")? != previous, || previous.to_string())
    });
    wait_until("two rooms run on different nodes", PATIENCE, || {
        if holder("red")?["node"] != holder("green")?["node"] {
            return Ok(());
        }
        Err(client.http.post(&client.nodes[0], "/children/red/move", &json!({}))?.text())
    });
    for (from, to) in [("red", "green"), ("green", "blue"), ("blue", "red")] {
        let line = format!("from {from}");
        wait_until("the line reaches another node", PATIENCE, || {
            say(from, &line);
            let lines = client.ask(&format!("/children/room/{to}/history"), &Json::Null);
            check(lines.as_array().unwrap().contains(&json!(line)), || lines.to_string())
        });
    }
}
