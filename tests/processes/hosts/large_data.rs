//! Data far beyond memory. `TUMEN_LARGE_MB` (default 5000) is the amount that the nodes store under a cap of 500 MB.

use std::io::{ErrorKind, Read};
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, setrlimit};
use tumen_harness::{Cluster, Options, PATIENCE, check, hosts, wait_until};

use super::{env_number, is_whole, operator, options, start, time_until};
use crate::table_files::value;

const LEN: usize = 100_000;
const MB: u64 = 1_000_000;
const THREADS: usize = 32;
/// Timeout of the steps that copy or compare all data.
const LONG: Duration = Duration::from_secs(900);

/// Clients with kept connections. A failed request is repeated at the next node.
struct Clients {
    agent: ureq::Agent,
    nodes: Vec<String>,
}

impl Clients {
    fn of(cluster: &Cluster) -> Self {
        let config = ureq::Agent::config_builder()
            .http_status_as_error(false)
            .proxy(None)
            .timeout_global(Some(Duration::from_secs(30)))
            .max_idle_connections(4 * THREADS)
            .max_idle_connections_per_host(THREADS)
            .build();
        let nodes = cluster.awake().into_iter().map(|number| cluster.node(number).http.clone()).collect();
        Self { agent: ureq::Agent::new_with_config(config), nodes }
    }

    /// The body of the first response with one of these statuses.
    fn ask(&self, method: &str, key: usize, body: &[u8], statuses: &[u16]) -> Vec<u8> {
        let mut nodes = self.nodes.iter().cycle().skip(key % self.nodes.len());
        wait_until(&format!("{method} of {key} succeeds"), PATIENCE, || {
            let uri = format!("http://{}/kv/{key}", nodes.next().unwrap());
            let mut request = ureq::http::Request::builder().method(method).uri(uri);
            if let Some(token) = hosts::authorization() {
                request = request.header("authorization", token);
            }
            let response = match body {
                [] => self.agent.run(request.body(()).unwrap()),
                _ => self.agent.run(request.body(body).unwrap()),
            };
            let mut response = response.map_err(|err| err.to_string())?;
            let body = response.body_mut().read_to_vec().map_err(|err| err.to_string())?;
            let status = response.status().as_u16();
            check(statuses.contains(&status), || format!("{status} {}", String::from_utf8_lossy(&body)))?;
            Ok::<_, String>(body)
        })
    }

    fn put(&self, key: usize, value: &[u8]) {
        self.ask("PUT", key, value, &[201, 204]);
    }

    fn check(&self, key: usize) {
        let read = self.ask("GET", key, &[], &[200, 404]);
        assert!(read == value(key, LEN), "key {key} has {} wrong bytes", read.len());
    }

    fn fill(&self, count: usize, len: usize) {
        in_parallel(&format!("writes of {len} B"), count, |key| self.put(key, &value(key, len)));
    }
}

/// Runs `act` with each number below `count`, and prints the rate.
fn in_parallel(what: &str, count: usize, act: impl Fn(usize) + Sync) {
    let next = AtomicUsize::new(0);
    let begun = Instant::now();
    let run = || {
        let numbers = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        numbers.take_while(|number| *number < count).for_each(&act);
    };
    thread::scope(|scope| (0..THREADS).for_each(|_| drop(scope.spawn(run))));
    let took = begun.elapsed();
    eprintln!("  {count} {what} in {took:.1?}: {:.0} per second", count as f64 / took.as_secs_f64());
}

/// `VmRSS` or its peak `VmHWM` of each running node, in MB.
fn memory(cluster: &Cluster, field: &str) -> Vec<u64> {
    let of = |number| {
        let node = cluster.node(number);
        assert_eq!(node.ended_by_itself(), None, "{}", node.name);
        let status = std::fs::read_to_string(format!("/proc/{}/status", node.id().unwrap())).unwrap();
        let line = status.lines().find(|line| line.starts_with(field)).unwrap();
        line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() * 1024 / MB
    };
    cluster.awake().into_iter().map(of).collect()
}

/// The data directory of each running node, in MB.
fn disk(cluster: &Cluster) -> Vec<u64> {
    fn used(path: &Path) -> u64 {
        let inside = std::fs::read_dir(path).into_iter().flatten().flatten().map(|entry| used(&entry.path()));
        path.metadata().map_or(0, |file| file.blocks() * 512) + inside.sum::<u64>()
    }
    cluster.awake().into_iter().map(|number| used(&cluster.node(number).data_dir()) / MB).collect()
}

fn print_sizes(cluster: &Cluster, when: &str) {
    let now = memory(cluster, "VmRSS");
    let peak = memory(cluster, "VmHWM");
    let disk = disk(cluster);
    eprintln!("  {when}: memory {now:?} MB, peak {peak:?} MB, disk {disk:?} MB");
}

/// Waits until all replicas are in place and the primaries are balanced.
fn wait_for_copies(cluster: &Cluster) {
    cluster.wait_until_settled_within(LONG);
    wait_until("all replicas are in place", LONG, || {
        let stats = cluster.try_get(0, "/partitions/stats")?;
        let of = |number| stats["partitions_per_node"][&cluster.node(number).name].as_u64().unwrap_or(0);
        let counts: Vec<u64> = (0..cluster.len()).map(of).collect();
        check(counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 1, || format!("{counts:?}"))?;
        is_whole(cluster, 0)
    });
    cluster.wait_until_settled_within(LONG);
}

/// Three nodes on loopback, because a test can create hosts only once.
fn fresh_cluster() -> Cluster {
    // The longer wait after a repeated join would hide the time of a restart.
    let flags = ["--mode", "sync", "--join-window-busy", "100ms"];
    let mut cluster = Cluster::prepare(3, Options::default().disks().flags(&flags));
    for number in 0..3 {
        cluster.node_mut(number).forget_flags(&["--log-filter"]);
        cluster.node_mut(number).flag(&["--log-filter", "warn,tumen=info,tumen_actors=info"]);
    }
    start(&mut cluster);
    cluster
}

fn large_count() -> usize {
    (env_number("TUMEN_LARGE_MB", 5000) * MB) as usize / LEN
}

/// Sets the flag also if the test fails.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn capped_nodes_store_ten_times_their_memory_survive_a_kill_and_add_a_node() {
    if hosts::has_passed() {
        return;
    }
    // The nodes inherit it.
    setrlimit(Resource::Data, Rlimit { current: Some(500 * MB), maximum: None }).unwrap();
    let mut cluster = Cluster::prepare(3, options());
    start(&mut cluster);
    let clients = Clients::of(&cluster);
    let count = large_count();
    clients.fill(count, LEN);
    print_sizes(&cluster, "written");
    in_parallel("checked reads", count, |key| clients.check(key));
    print_sizes(&cluster, "read");

    cluster.kill9(1);
    let survivors = Clients::of(&cluster);
    in_parallel("checked reads without a node", count.min(1000), |key| survivors.check(key));
    let begun = Instant::now();
    cluster.launch(1);
    wait_for_copies(&cluster);
    print_sizes(&cluster, &format!("restarted in {:.1?}", begun.elapsed()));

    let is_done = AtomicBool::new(false);
    let added = AtomicUsize::new(0);
    let begun = Instant::now();
    let load = || {
        while !is_done.load(Ordering::Relaxed) {
            let nth = added.fetch_add(1, Ordering::Relaxed);
            clients.put(count + nth, &value(count + nth, LEN));
            clients.check(nth * 7919 % count);
            thread::sleep(Duration::from_millis(100));
        }
    };
    thread::scope(|scope| {
        let _ending = SetOnDrop(&is_done);
        (0..4).for_each(|_| drop(scope.spawn(load)));
        let fourth = cluster.add(&[0]);
        cluster.launch(fourth);
        wait_for_copies(&cluster);
    });
    let added = added.into_inner();
    print_sizes(&cluster, &format!("a node joined in {:.1?} during {added} writes", begun.elapsed()));

    let begun = Instant::now();
    wait_until("all replicas are equal", Duration::from_secs(300), || {
        let output = operator(&cluster, &["partitions", "--verify"]).output().unwrap();
        let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        let verdict = printed.lines().last().unwrap_or_default();
        eprintln!("  verify after {:.1?}: {verdict}", begun.elapsed());
        assert!(!printed.contains("DIFFER"), "{printed}");
        check(output.status.success(), || printed)
    });
    let clients = Clients::of(&cluster);
    in_parallel("checked reads at four nodes", count + added, |key| clients.check(key));
    print_sizes(&cluster, "at the end");
}

/// Returns whether each node of a new cluster is within these MB at most a minute after `load`.
fn shrinks_to(what: &str, memory_max: u64, disk_max: u64, load: impl FnOnce(&Clients)) -> bool {
    let cluster = fresh_cluster();
    load(&Clients::of(&cluster));
    print_sizes(&cluster, what);
    let time = time_until(Instant::now(), Duration::from_secs(60), || {
        memory(&cluster, "VmRSS").iter().all(|used| *used <= memory_max)
            && disk(&cluster).iter().all(|used| *used <= disk_max)
    });
    print_sizes(&cluster, &format!("{what}, within the limits {}", super::show(time)));
    time.is_some()
}

#[test]
#[ignore = "needs the machine for itself: .ci/full hosts"]
fn small_keys_take_little_memory() {
    assert!(shrinks_to("a million keys", 250, u64::MAX, |clients| clients.fill(1_000_000, 100)));
}

#[test]
#[ignore = "needs the machine for itself: .ci/full hosts"]
fn overwrites_and_deletions_leave_little_memory_and_disk() {
    let overwritten = shrinks_to("64 keys overwritten", 130, 130, |clients| {
        in_parallel("overwrites", 8000, |nth| clients.put(nth % 64, &value(nth, LEN)));
    });
    let deleted = shrinks_to("200 MB deleted", 100, 100, |clients| {
        clients.fill(20_000, 10_000);
        in_parallel("deletions", 20_000, |key| drop(clients.ask("DELETE", key, &[], &[204, 404])));
    });
    assert_eq!([overwritten, deleted], [true; 2]);
}

/// Kills a node, and returns the time at which its sockets closed. The system first frees the process's memory, which takes
/// longer with more of it, and until then no other node can know.
fn kill_until_closed(cluster: &mut Cluster, victim: usize) -> Instant {
    let mut connection = TcpStream::connect(&cluster.node(victim).http).unwrap();
    connection.set_read_timeout(Some(PATIENCE)).unwrap();
    let closing = thread::spawn(move || {
        let read = connection.read(&mut [0]).map_err(|error| error.kind());
        assert!(matches!(read, Ok(0) | Err(ErrorKind::ConnectionReset)), "{read:?}");
        Instant::now()
    });
    cluster.kill9(victim);
    closing.join().unwrap()
}

/// The times of five kills after a fill.
#[derive(Debug)]
struct Recoveries {
    /// The median time from the end of a follower's sockets to a write of its key.
    failover: Duration,
    /// The least time from its start until all nodes serve. A cost of the stored data would show in each restart.
    shortest_restart: Duration,
    /// The first restarts also read the logs of the fill.
    median_restart: Duration,
}

fn failover_and_restart(count: usize) -> Recoveries {
    let mut cluster = fresh_cluster();
    Clients::of(&cluster).fill(count, LEN);
    let mut failovers = Vec::new();
    let mut restarts = Vec::new();
    for round in 0..5 {
        wait_for_copies(&cluster);
        let victim = (cluster.leader(0) + 1 + round % 2) % 3;
        let key = cluster.key_of(victim);
        let begun = kill_until_closed(&mut cluster, victim);
        cluster.put((victim + 1) % 3, &key, "written");
        failovers.push(begun.elapsed());
        let begun = Instant::now();
        cluster.launch(victim);
        cluster.wait_until_settled_within(LONG);
        restarts.push(begun.elapsed());
    }
    eprintln!("  {} MB: failovers {failovers:.2?}, restarts {restarts:.2?}", (count * LEN) as u64 / MB);
    failovers.sort_unstable();
    restarts.sort_unstable();
    Recoveries { failover: failovers[2], shortest_restart: restarts[0], median_restart: restarts[2] }
}

/// `docs/guarantees.md` states the bounds for restarts.
#[test]
#[ignore = "needs the machine for itself: .ci/full hosts"]
fn failover_and_restart_take_little_longer_with_ten_times_the_data() {
    let [small, large] = [100, 10].map(|part| failover_and_restart(large_count() / part));
    eprintln!("  {small:.2?}, with ten times the data {large:.2?}");

    assert!(large.failover <= small.failover.mul_f64(1.5));
    assert!(large.shortest_restart <= small.shortest_restart.mul_f64(1.5));
    for times in [small, large] {
        assert!(times.median_restart <= times.shortest_restart + Duration::from_secs(2), "{times:.2?}");
    }
}
