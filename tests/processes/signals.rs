//! Operations on a node's process: signals, output pipes, secrets, log levels and files.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value as Json, json};
use tumen_harness::node::bare;
use tumen_harness::{Cluster, Http, Options, PATIENCE, check, ports, wait_until};

fn signal(child: &Child, signal: Signal) {
    kill_process(Pid::from_child(child), signal).unwrap();
}

/// Sends a signal to a node of a cluster.
fn signal_node(cluster: &Cluster, number: usize, signal: Signal) {
    let id = i32::try_from(cluster.node(number).id().unwrap()).unwrap();
    kill_process(Pid::from_raw(id).unwrap(), signal).unwrap();
}

/// A node with pipes to the test. It terminates with the test.
struct Alone {
    child: Child,
    http: String,
    client: Http,
}

impl Alone {
    fn start(flags: &[&str], stdout: impl Into<Stdio>, stderr: impl Into<Stdio>) -> Self {
        let http = ports::take();
        let mut command = bare();
        command.args(["node", "--name", "alone", "--listen", &ports::take(), "--http", &http]).args(flags);
        let child = command.arg("--end-with-stdin").stdin(Stdio::piped()).stdout(stdout).stderr(stderr);
        Self { child: child.spawn().unwrap(), http, client: Http::new() }
    }

    fn wait_until_ready(&mut self) {
        wait_until("the node is ready", PATIENCE, || {
            if let Some(status) = self.child.try_wait().unwrap() {
                panic!("it ended with {status}");
            }
            let ready = self.client.get(&self.http, "/ready")?;
            check(ready.status == 200, || ready.text())
        });
    }

    /// Makes the node write a log line.
    fn order(&self) {
        let put = self.client.put(&self.http, "/config/a", "1").unwrap();
        assert_eq!(put.status, 200, "{}", put.text());
    }

    fn stop(&mut self) {
        signal(&self.child, Signal::TERM);
        let status = wait_until("it ended", PATIENCE, || self.child.try_wait().unwrap().ok_or("it runs on"));
        assert!(status.success(), "{status}");
    }
}

impl Drop for Alone {
    fn drop(&mut self) {
        // The node may have exited already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

#[test]
fn a_node_goes_on_without_readers_of_its_output_and_writes_on_once_there_are_some() {
    let dir = tempfile::tempdir().unwrap();
    let fifo = dir.path().join("log");
    assert!(Command::new("mkfifo").arg(&fifo).status().unwrap().success());
    let reader = thread::spawn({
        let fifo = fifo.clone();
        move || {
            // The reader closes the pipe after one line, like `head -1`.
            let mut first = String::new();
            BufReader::new(File::open(fifo).unwrap()).read_line(&mut first).unwrap();
            first
        }
    });
    let pipe = File::options().write(true).open(&fifo).unwrap();
    let (stdout_reader, stdout) = std::io::pipe().unwrap();
    drop(stdout_reader);
    let mut node = Alone::start(&[], stdout, pipe);
    assert!(!reader.join().unwrap().is_empty());
    node.wait_until_ready();
    (0..3).for_each(|_| node.order());
    // A closing terminal sends SIGHUP too.
    signal(&node.child, Signal::HUP);
    node.order();

    let mut lines = BufReader::new(File::open(&fifo).unwrap()).lines();
    let found = thread::spawn(move || lines.any(|line| line.unwrap().contains("log lines dropped")));
    let begun = Instant::now();
    while !found.is_finished() && begun.elapsed() < PATIENCE {
        node.order();
        thread::sleep(Duration::from_millis(50));
    }
    assert!(found.is_finished() && found.join().unwrap(), "the new reader is told of what is missing");
    node.stop();
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: it reads /proc")]
fn a_node_that_receives_sigterm_while_it_starts_stops_in_order() {
    for _ in 0..3 {
        let mut node = Alone::start(&[], Stdio::null(), Stdio::null());
        let status = format!("/proc/{}/status", node.child.id());
        wait_until("it catches SIGTERM", PATIENCE, || {
            let status = std::fs::read_to_string(&status).map_err(|err| err.to_string())?;
            let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap_or_default();
            let caught = u64::from_str_radix(caught.trim(), 16).unwrap_or(0);
            check(caught & (1 << (Signal::TERM.as_raw() - 1)) != 0, || status.clone())
        });
        node.stop();
    }
}

#[test]
fn load_balancers_have_time_to_notice_a_node_that_stops() {
    let mut node = Alone::start(&["--stop-delay", "3s"], Stdio::null(), Stdio::null());
    node.wait_until_ready();
    signal(&node.child, Signal::TERM);
    let begun = Instant::now();
    wait_until("it is not ready", PATIENCE, || {
        let ready = node.client.get(&node.http, "/ready")?;
        check(ready.status == 503 && ready.text().contains("stopping"), || ready.text())
    });
    let mut served = 0;
    while begun.elapsed() < Duration::from_millis(2_500) {
        let put = node.client.put(&node.http, "/kv/a", "1").unwrap();
        assert!(matches!(put.status, 201 | 204), "{}", put.text());
        served += 1;
    }
    assert!(served > 0, "the machine is too busy for this test");
    let status = wait_until("it ended", PATIENCE, || node.child.try_wait().unwrap().ok_or("it runs on"));
    assert!(status.success() && begun.elapsed() >= Duration::from_secs(3), "{status}");
}

/// Writes a file with secrets that only its owner can read.
fn write(path: &Path, text: &str) {
    std::fs::write(path, text).unwrap();
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600)).unwrap();
}

/// Number of occurrences of a text in the logs of all runs of a node.
fn count(cluster: &Cluster, number: usize, text: &str) -> usize {
    let logs = cluster.node(number).logs();
    logs.map(|log| String::from_utf8_lossy(&std::fs::read(log).unwrap()).matches(text).count()).sum()
}

#[test]
fn a_cookie_is_replaced_node_by_node_without_a_lost_session() {
    const OLD: &str = "the-cookie-of-last-year\n";
    const NEW: &str = "the-cookie-of-this-year\n";
    let mut cluster = Cluster::prepare(3, Options::default().flags(&["--partitions", "16"]));
    let files: Vec<_> = (0..3).map(|number| cluster.dir().join(format!("cookie-{number}"))).collect();
    for (number, file) in files.iter().enumerate() {
        write(file, OLD);
        cluster.node_mut(number).flag(&["--cookie-file", file.to_str().unwrap()]);
    }
    cluster.start_all();
    cluster.wait_until_settled();
    let rotate = |cluster: &Cluster, number: usize, text: &str| {
        let reloads = count(cluster, number, "reload secrets");
        write(&files[number], text);
        signal_node(cluster, number, Signal::HUP);
        wait_until("it read its cookies", PATIENCE, || {
            check(count(cluster, number, "reload secrets") > reloads, || "no audit line".to_owned())
        });
    };
    let both = [NEW, OLD].concat();
    rotate(&cluster, 0, &both);
    assert_eq!(count(&cluster, 0, "session closed"), 0);
    // A node with both cookies and a node with only the old one can connect in either direction.
    for restarted in [1, 0] {
        cluster.terminate(restarted);
        cluster.launch(restarted);
        cluster.wait_until_settled();
    }
    let lost: usize = (0..3).map(|number| count(&cluster, number, "session closed")).sum();
    for text in [&both, NEW] {
        (0..3).for_each(|number| rotate(&cluster, number, text));
    }
    cluster.wait_until_settled();
    assert_eq!((0..3).map(|number| count(&cluster, number, "session closed")).sum::<usize>(), lost);

    // An invalid file changes nothing.
    write(&files[2], "\n");
    let (done, printed) = tumen(&cluster, 2, &["reload"]);
    assert!(!done && printed.contains("no secret") && printed.contains("keeps its present"), "{printed}");
    write(&files[2], NEW);
    assert_eq!(
        tumen(&cluster, 2, &["reload"]),
        (true, "unchanged: the node accepts 1 cookie and no HTTP token from a file\n".into())
    );

    // A node with only the old cookie is now rejected.
    write(&files[1], OLD);
    cluster.terminate(1);
    cluster.launch(1);
    wait_until("it is told why", PATIENCE, || {
        check(cluster.node(1).log().contains("wrong cookie"), || "it says nothing".to_owned())
    });
    write(&files[1], NEW);
    cluster.restart(1);
    cluster.wait_until_settled();
}

/// Runs an operator command at a node. Returns whether it succeeded, and its output.
fn tumen(cluster: &Cluster, number: usize, words: &[&str]) -> (bool, String) {
    tumen_at(&cluster.node(number).http, words)
}

fn tumen_at(http: &str, words: &[&str]) -> (bool, String) {
    let output = bare().args(words).args(["--http", &format!("http://{http}")]).output().unwrap();
    let printed = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&printed).into_owned())
}

/// The JSON lines of a log with this target.
fn lines(log: &str, target: &str) -> Vec<Json> {
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Json>(line).ok());
    lines.filter(|line| line["target"].as_str().is_some_and(|found| found.starts_with(target))).collect()
}

#[test]
fn a_token_is_replaced_and_changes_and_rejections_leave_audit_lines() {
    let mut cluster = Cluster::prepare(1, Options::default().alone());
    let file = cluster.dir().join("token");
    write(&file, "the-token-of-last-year");
    cluster.node_mut(0).forget_flags(&["--log-filter"]);
    cluster.node_mut(0).flag(&["--http-token-file", file.to_str().unwrap()]);
    cluster.launch(0);
    let http = cluster.node(0).http.clone();
    wait_until("the node is ready", PATIENCE, || {
        let ready = cluster.http.get(&http, "/ready")?;
        check(ready.status == 200, || ready.text())
    });
    let ask = |token: &str, method: &str, path: &str, body: &str| {
        let header = ("authorization", &*format!("Bearer {token}"));
        cluster.http.ask_with(method, &http, path, header, body).unwrap().status
    };
    let old = "the-token-of-last-year";
    let new = "the-token-of-this-year";
    assert_eq!([ask(new, "GET", "/cluster", ""), ask(old, "GET", "/cluster", "")], [401, 200]);

    // The command line first tries the new token, which the node does not know yet, and then the old one.
    write(&file, &format!("{new}\n{old}\n"));
    let with_file =
        |words: &[&str]| tumen_at(&http, &[words, &["--http-token-file", file.to_str().unwrap()]].concat());
    assert_eq!(
        with_file(&["reload"]),
        (true, "changed: the node accepts no cookie from a file and 2 HTTP tokens\n".into())
    );
    assert_eq!([ask(new, "GET", "/cluster", ""), ask(old, "GET", "/cluster", "")], [200, 200]);
    write(&file, new);
    signal_node(&cluster, 0, Signal::HUP);
    wait_until("the old one does not count", PATIENCE, || {
        check(ask(old, "GET", "/cluster", "") == 401, || "it does".to_owned())
    });

    assert_eq!(ask(new, "PUT", "/config/limit", "7"), 200);
    let (done, printed) =
        with_file(&["singletons", "start", "billing", "--kind", "echo", "--args", "private"]);
    assert!(done, "{printed}");
    let (done, printed) = with_file(&["drain", "nobody"]);
    assert!(!done, "{printed}");
    let log = cluster.node(0).log();
    let audit = lines(&log, "tumen::audit");
    let find = |what: &str, result: &str| {
        let is_it = |line: &&Json| {
            line["what"].as_str().unwrap().starts_with(what)
                && line["result"].as_str().unwrap().starts_with(result)
        };
        audit.iter().find(is_it).unwrap_or_else(|| panic!("{what} {result}: {audit:#?}"))
    };
    let refused = find("GET /cluster", "401 unauthorized");
    assert_eq!((&refused["who"], &refused["from"]), (&json!("unknown"), &json!("127.0.0.1")));
    assert_eq!(find("POST /reload", "200")["who"], "token 1");
    assert_eq!(find("reload secrets", "changed")["who"], "SIGHUP");
    assert_eq!(find("PUT /config/limit", "200")["who"], "token 1");
    find("POST /singletons kind=\"echo\" name=\"billing\"", "201");
    find("POST /nodes/nobody/drain", "404 not_found");
    for secret in [old, new, "private"] {
        assert!(!log.contains(secret), "{secret} is in the log");
    }
}

#[test]
fn levels_change_while_a_node_runs_for_all_modules_or_for_one() {
    let mut cluster = Cluster::prepare(2, Options::default().flags(&["--partitions", "8"]));
    for number in 0..2 {
        cluster.node_mut(number).forget_flags(&["--log-filter"]);
        cluster.node_mut(number).flag(&["--log-filter", "info,openraft=error"]);
    }
    cluster.start_all();
    cluster.wait_until_settled();
    // From now on the remaining node repeatedly tries to connect to the stopped one and logs this at the debug level.
    cluster.kill9(1);
    let node = cluster.node(0);
    let debug = || lines(&node.log(), "tumen").into_iter().filter(|line| line["level"] == "DEBUG").count();
    assert_eq!(tumen(&cluster, 0, &["log-level"]), (true, "info,openraft=error\n".into()));
    assert_eq!(debug(), 0);

    let (done, printed) = tumen(&cluster, 0, &["log-level", "tumen_actors=debug"]);
    assert!(done && printed.starts_with("info,openraft=error,tumen_actors=debug\n"), "{printed}");
    wait_until("there are lines of this level", PATIENCE, || {
        check(debug() > 0, || "there are none".to_owned())
    });
    assert!(lines(&node.log(), "tumen").iter().all(|line| {
        line["level"] != "DEBUG" || line["target"].as_str().unwrap().starts_with("tumen_actors")
    }));

    let (done, printed) = tumen(&cluster, 0, &["log-level", "debgu"]);
    assert!(
        !done && printed.contains("contains no level") && printed.contains("nothing was changed"),
        "{printed}"
    );
    assert_eq!(tumen(&cluster, 0, &["log-level", "--reset"]), (true, "info,openraft=error\n".into()));
    let shown = cluster.get(0, "/log-level");
    assert_eq!(shown, json!({ "filter": "info,openraft=error", "started_with": "info,openraft=error" }));
}

#[test]
#[ignore = "a soak: .ci/full runs it"]
fn a_node_that_dies_fills_no_log() {
    let mut cluster = Cluster::prepare(3, Options::default().flags(&["--partitions", "16"]));
    for number in 0..3 {
        cluster.node_mut(number).forget_flags(&["--log-filter"]);
    }
    cluster.start_all();
    cluster.wait_until_settled();
    let leader = cluster.leader(0);
    let before = cluster.node(leader).log().lines().count();
    cluster.kill9((leader + 1) % 3);
    // The test measures how many lines the leader logs while a follower is missing.
    thread::sleep(Duration::from_secs(10));
    let log = cluster.node(leader).log();
    let after: Vec<&str> = log.lines().skip(before).collect();
    let foreign = after.iter().filter(|line| !line.contains(r#""target":"tumen"#)).count();
    assert!(after.len() < 60 && foreign < 10, "{} lines, {foreign} of them foreign: {after:#?}", after.len());
}

#[test]
fn only_their_user_can_read_what_a_node_stores() {
    let mut cluster = Cluster::start(1, Options::default().alone().disks().flags(&["--mode", "sync"]));
    cluster.put(0, "a", "confidential");
    let directories = [cluster.node(0).data_dir(), cluster.node(0).state_dir().join("tumen")];
    let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
    let mut files = 0;
    for directory in &directories {
        assert_eq!(mode(directory), 0o700, "{}", directory.display());
        for file in std::fs::read_dir(directory).unwrap() {
            let path = file.unwrap().path();
            assert_eq!(mode(&path), 0o600, "{}", path.display());
            files += 1;
        }
    }
    assert!(files >= 3, "{files} files");

    // Existing files keep their mode, because a backup program may depend on it. The node logs a warning.
    cluster.terminate(0);
    std::fs::set_permissions(&directories[0], std::fs::Permissions::from_mode(0o755)).unwrap();
    let store = directories[0].join("tumen.redb");
    std::fs::set_permissions(&store, std::fs::Permissions::from_mode(0o644)).unwrap();
    // The test's own directory is closed to other users, which would hide the problem from the node.
    std::fs::set_permissions(cluster.dir(), std::fs::Permissions::from_mode(0o755)).unwrap();
    cluster.launch(0);
    cluster.wait_until_settled();
    assert_eq!(mode(&store), 0o644);
    assert!(cluster.node(0).log().contains("every user of this machine can read this file"));
}

#[test]
fn a_graceful_stop_fails_no_request_that_it_has_accepted() {
    let mut cluster = Cluster::start(3, Options::default().long_lease());
    cluster.put(0, "key", "value");
    let address = cluster.node(0).http.clone();

    let write_until_closed = |number: usize| {
        let client = Http::new();
        let answers = std::iter::from_fn(|| client.put(&address, &format!("/kv/{number}"), "value").ok());
        answers.filter(|answer| answer.status >= 300).map(|answer| answer.text()).collect::<Vec<_>>()
    };
    let failures: Vec<String> = thread::scope(|scope| {
        let writers: Vec<_> = (0..8).map(|number| scope.spawn(move || write_until_closed(number))).collect();
        wait_until("the writers have begun", PATIENCE, || {
            let answer = cluster.http.get(&address, "/kv/7")?;
            check(answer.status == 200, || answer.text())
        });
        cluster.terminate(0);
        writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect()
    });
    assert_eq!(failures, [""; 0]);
}
