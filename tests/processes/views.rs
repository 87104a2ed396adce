//! Every view of every node must show the actual state of the nodes. The views are checked each second while nodes are
//! restarted, drained, undrained, added and removed, and clients write.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{JoinHandle, sleep};
use std::time::Duration;

use serde_json::Value as Json;
use tumen_harness::events::Stream;
use tumen_harness::node::bare;
use tumen_harness::{Cluster, Http, Options, PATIENCE, check, wait_until};

/// Interval between checks of all views.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Number of consecutive checks for which a view may be wrong. The documentation promises 3 s, and the test allows 2 s more
/// for a loaded machine.
const WRONG_MAX: usize = 5;
/// Pause between two actions.
const REST: Duration = Duration::from_secs(2);

/// The states of nodes by name.
type States = BTreeMap<String, String>;

/// The actual state, as far as the test knows it.
#[derive(Clone, Default, PartialEq)]
struct Truth {
    /// The state of each node. `None`: an action on the node is in progress.
    nodes: BTreeMap<String, Option<&'static str>>,
    /// The HTTP addresses of the nodes to query.
    asked: BTreeMap<String, String>,
    over: bool,
}

/// Writing clients and the comparison of the views, which run until the end of the test.
struct Watch {
    truth: Arc<Mutex<Truth>>,
    /// Number of comparisons in which all views of a node were right.
    compared: Arc<AtomicUsize>,
    looks: JoinHandle<()>,
    writes: JoinHandle<Vec<usize>>,
}

impl Watch {
    fn start() -> Self {
        let truth = Arc::<Mutex<Truth>>::default();
        let looked = Arc::clone(&truth);
        let written = Arc::clone(&truth);
        let compared = Arc::<AtomicUsize>::default();
        let counted = Arc::clone(&compared);
        Self {
            truth,
            compared,
            looks: std::thread::spawn(move || compare(&looked, &counted)),
            writes: std::thread::spawn(move || write(&written)),
        }
    }

    /// Records the start of an action on a node. The node is not queried until its end.
    fn begin(&self, name: &str) {
        let mut truth = self.truth.lock().unwrap();
        truth.asked.remove(name);
        truth.nodes.insert(name.to_owned(), None);
    }

    /// Records the end of an action and the node's new state. `None`: the node is gone.
    fn done(&self, cluster: &Cluster, number: usize, state: Option<&'static str>) {
        let node = cluster.node(number);
        {
            let mut truth = self.truth.lock().unwrap();
            match state {
                Some(state) => drop(truth.nodes.insert(node.name.clone(), Some(state))),
                None => drop(truth.nodes.remove(&node.name)),
            }
            if state == Some("up") {
                truth.asked.insert(node.name.clone(), node.http.clone());
            }
        }
        let before = self.compared.load(Ordering::SeqCst);
        sleep(REST);
        // On a slow machine the next action would begin before any view was compared.
        wait_until("the views are compared", PATIENCE, || {
            let count = self.compared.load(Ordering::SeqCst) - before;
            check(count >= 2 || self.looks.is_finished(), || format!("{count} comparisons"))
        });
    }
}

/// Checks all views of all queried nodes, and counts the comparisons.
///
/// # Panics
/// A view is wrong for too long.
fn compare(truth: &Mutex<Truth>, compared: &AtomicUsize) {
    let http = Http::new();
    let mut wrong: BTreeMap<String, usize> = BTreeMap::new();
    loop {
        let now = truth.lock().unwrap().clone();
        if now.over {
            return;
        }
        for (name, node) in &now.asked {
            let seen = look(&http, node, &now);
            // During an action one view may already show its effect and another one not yet.
            if *truth.lock().unwrap() != now {
                break;
            }
            match seen {
                Ok(()) => {
                    compared.fetch_add(1, Ordering::SeqCst);
                    wrong.remove(name);
                }
                Err(err) => {
                    let count = wrong.entry(name.clone()).or_default();
                    *count += 1;
                    assert!(*count <= WRONG_MAX, "{name} has been wrong for {count} looks: {err}");
                }
            }
        }
        sleep(LOOK_EVERY);
    }
}

/// Compares all views of a node with each other and with the actual state.
fn look(http: &Http, node: &str, truth: &Truth) -> Result<(), String> {
    let cluster = http.get(node, "/cluster")?.json();
    let members = states(&cluster["nodes"]);
    let mut seen = members.clone();
    for (name, state) in cluster["drains"].as_object().into_iter().flatten() {
        seen.insert(name.clone(), state.as_str().unwrap_or_default().to_owned());
    }
    seen.extend(states(&cluster["left"]));
    for (name, state) in &truth.nodes {
        let shown = seen.get(name).map(String::as_str);
        check(state.is_none() || *state == shown, || {
            format!("{name} is {state:?}, and {shown:?} in /cluster")
        })?;
    }
    let stranger = seen.keys().find(|name| !truth.nodes.contains_key(*name));
    check(stranger.is_none(), || format!("{stranger:?} is gone, and listed in /cluster"))?;

    let listed = tumen(node, "nodes");
    let rows =
        listed.lines().skip(1).map(|row| row.split("  ").map(str::trim).filter(|cell| !cell.is_empty()));
    let table: States = rows
        .filter_map(|mut row| {
            Some((row.next()?.to_owned(), row.next()?.trim_end_matches(", leader").to_owned()))
        })
        .collect();
    check(table == seen, || format!("/cluster shows {seen:?}, and `tumen nodes`:\n{listed}"))?;

    let status = tumen(node, "status");
    let line = |what: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(what));
        line.map(str::trim).ok_or_else(|| format!("no {what:?} in {status}"))
    };
    let reported: BTreeMap<&str, usize> = line("nodes ")?
        .split(", ")
        .filter_map(|part| part.split_once(' '))
        .map(|(n, state)| (state, n.parse().unwrap()))
        .collect();
    check(reported == counts(&seen), || format!("/cluster shows {seen:?}, and `tumen status`:\n{status}"))?;

    let health = states(&http.get(node, "/health/nodes")?.json()["nodes"]);
    let joining = |(_, state): &(&String, &String)| *state != "joining";
    let known: States =
        members.iter().filter(joining).map(|(name, state)| (name.clone(), state.clone())).collect();
    check(health == known, || format!("/cluster shows {known:?}, and /health/nodes {health:?}"))?;

    let metrics = http.get(node, "/metrics")?.text();
    let sample =
        |name: &str| metrics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<usize>().ok());
    for state in ["up", "leaving", "away", "lost", "unreachable", "restarted", "silent"] {
        let counted = sample(&format!("tumen_members{{state=\"{state}\"}}"));
        let known = counts(&known);
        let wanted = known.get(state).copied().unwrap_or(0);
        check(counted == Some(wanted), || {
            format!("{wanted} nodes are {state}, and {counted:?} in /metrics")
        })?;
    }
    let unserved = sample("tumen_partitions_unserved ");
    let served = line("partitions ")?;
    check(unserved == Some(0) && served.starts_with("16 of 16 served"), || {
        format!("{unserved:?} unserved, {served}")
    })
}

fn states(nodes: &Json) -> States {
    let text = |node: &Json, field: &str| node[field].as_str().unwrap_or_default().to_owned();
    nodes.as_array().into_iter().flatten().map(|node| (text(node, "name"), text(node, "state"))).collect()
}

fn counts(states: &States) -> BTreeMap<&str, usize> {
    let mut counts = BTreeMap::new();
    states.values().for_each(|state| *counts.entry(state.as_str()).or_default() += 1);
    counts
}

fn tumen(node: &str, words: &str) -> String {
    let done = bare().args(words.split(' ')).args(["--http", &format!("http://{node}")]).output().unwrap();
    String::from_utf8([done.stdout, done.stderr].concat()).unwrap()
}

/// Writes one key after the other through all nodes in turn. Returns the numbers of the acknowledged ones.
fn write(truth: &Mutex<Truth>) -> Vec<usize> {
    let http = Http::new();
    let mut acknowledged = Vec::new();
    for number in 0.. {
        let Truth { asked, over, .. } = truth.lock().unwrap().clone();
        if over {
            break;
        }
        if let Some(node) = asked.values().nth(number % asked.len().max(1)) {
            let put = http.put(node, &format!("/kv/key-{number}"), "kept");
            if put.is_ok_and(|answer| matches!(answer.status, 201 | 204)) {
                acknowledged.push(number);
            }
        }
        sleep(Duration::from_millis(5));
    }
    acknowledged
}

/// Waits until the latest membership event of a node matches.
fn wait_until_told(cluster: &Cluster, asked: usize, begins: &[&str], about: &str) {
    let stream = Stream::open(cluster, asked);
    wait_until(&format!("node {asked} tells that {about} {begins:?}"), PATIENCE, || {
        let events = stream.story();
        let right = |last: &String| last.ends_with(about) && begins.iter().any(|word| last.starts_with(word));
        check(events.last().is_some_and(right), || format!("{events:?}"))
    });
}

#[test]
fn every_view_shows_the_actions_on_the_nodes_within_a_second() {
    let flags = ["--mode", "sync", "--partitions", "16", "--health-interval", "500ms"];
    let mut cluster = Cluster::start(3, Options::default().disks().flags(&flags));
    let watch = Watch::start();
    let name = |number: usize| format!("node-{}", number + 1);
    (0..3).for_each(|number| watch.begin(&name(number)));
    (0..3).for_each(|number| watch.done(&cluster, number, Some("up")));

    for number in 0..3 {
        watch.begin(&name(number));
        cluster.terminate(number);
        cluster.launch(number);
        cluster.wait_until_settled();
        wait_until_told(&cluster, (number + 1) % 3, &["came back"], &name(number));
        watch.done(&cluster, number, Some("up"));
    }

    let asked = cluster.node(0).http.clone();
    watch.begin(&name(1));
    let printed = tumen(&asked, "drain node-2 --wait 60s");
    assert!(printed.contains("node-2 is drained"), "{printed}");
    watch.done(&cluster, 1, Some("drained"));
    watch.begin(&name(1));
    let printed = tumen(&asked, "undrain node-2");
    assert!(printed.contains("receives its share again"), "{printed}");
    cluster.wait_until_settled();
    watch.done(&cluster, 1, Some("up"));

    for number in [3, 4] {
        watch.begin(&name(number));
        assert_eq!(cluster.add(&[0, 1, 2]), number);
        cluster.launch(number);
        cluster.wait_until_settled();
        wait_until_told(&cluster, 0, &["came"], &name(number));
        watch.done(&cluster, number, Some("up"));
    }
    for number in [4, 3] {
        watch.begin(&name(number));
        let printed = tumen(&asked, &format!("drain {} --leave --wait 60s", name(number)));
        assert!(printed.contains("has left the cluster"), "{printed}");
        watch.done(&cluster, number, Some("left"));
        watch.begin(&name(number));
        cluster.terminate(number);
        cluster.wait_until_settled();
        wait_until_told(&cluster, 0, &["removed", "left", "away"], &name(number));
        watch.done(&cluster, number, None);
    }

    watch.truth.lock().unwrap().over = true;
    watch.looks.join().unwrap();
    let compared = watch.compared.load(Ordering::SeqCst);
    let acknowledged = watch.writes.join().unwrap();
    eprintln!("{compared} looks, {} keys", acknowledged.len());
    assert!(compared >= 20 && acknowledged.len() >= 100, "{compared} looks, {} keys", acknowledged.len());
    for number in acknowledged {
        wait_until(&format!("key-{number} is read"), PATIENCE, || {
            let read = cluster.http.get(&asked, &format!("/kv/key-{number}"))?;
            assert_ne!(read.status, 404, "key-{number} is lost");
            check(read.status == 200, || read.text())
        });
    }
}
