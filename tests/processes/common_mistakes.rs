//! Common mistakes of beginners: unreachable addresses, requests with another meaning than intended, and files as saved by
//! editors on Windows. Each one works, or is rejected with a sentence that names the remedy.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::Value as Json;
use tumen_harness::node::bare;
use tumen_harness::{Cluster, Options, PATIENCE, check, ports, wait_until};

/// A local address that does not respond to connection attempts, like one behind a firewall: its accept queue is full.
struct Dark {
    address: SocketAddr,
    _listener: TcpListener,
    _queued: Vec<TcpStream>,
}

impl Dark {
    fn new() -> Self {
        let listener = ports::listen();
        let address = listener.local_addr().unwrap();
        rustix::net::listen(&listener, 0).unwrap();
        let queued =
            std::iter::from_fn(|| TcpStream::connect_timeout(&address, Duration::from_millis(200)).ok());
        Self { address, _queued: queued.take(8).collect(), _listener: listener }
    }
}

/// Runs a command of `tumen`. Returns whether it succeeded, and its output.
fn tumen(words: &[&str]) -> (bool, String) {
    let output = bare().args(words).output().unwrap();
    let printed = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&printed).into_owned())
}

/// The log lines of a node's last run for this address, at these levels.
fn lines(cluster: &Cluster, number: usize, levels: &[&str], address: &str) -> Vec<Json> {
    let log = cluster.node(number).log();
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Json>(line).ok());
    let about = |line: &Json| {
        levels.contains(&line["level"].as_str().unwrap_or_default()) && line["address"] == address
    };
    lines.filter(about).collect()
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: a full listen queue has to stay silent")]
fn an_address_that_leads_to_no_node_is_named_with_its_cause_until_one_answers() {
    let mut cluster = Cluster::prepare(1, Options::default().alone());
    let bootstrapper = cluster.node(0).listen.clone();
    let dark = Dark::new();
    let silent = ports::listen();
    let web = ports::listen();
    let silent_at = silent.local_addr().unwrap().to_string();
    let web_at = web.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        // The thread exits with the test process.
        for mut stream in web.incoming().flatten() {
            drop(stream.write_all(b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n"));
        }
    });
    // A name with an empty label cannot be encoded in a DNS query, so no name server is contacted.
    let unknown = "no..such-host:7100".to_owned();
    let joiner = cluster.add(&[0]);
    for seed in [&dark.address.to_string(), &silent_at, &web_at, &unknown] {
        cluster.node_mut(joiner).flag(&["--join", seed]);
    }
    cluster.launch(joiner);

    let causes = [
        (bootstrapper.clone(), "connection refused"),
        (dark.address.to_string(), "no answer within 1s"),
        (silent_at, "nothing is sent"),
        (web_at, "not a cluster port"),
        (unknown, "the host name has no address"),
    ];
    for (address, cause) in &causes {
        wait_until(&format!("{address} is named in the log"), PATIENCE, || {
            let lines = lines(&cluster, joiner, &["WARN"], address);
            let named = |line: &Json| {
                line["cause"].as_str().unwrap_or_default().contains(cause) && line["next_try"].is_string()
            };
            check(lines.iter().any(named), || format!("{lines:?}"))
        });
    }
    let http = cluster.node(joiner).http.clone();
    let ready = cluster.http.get(&http, "/ready").unwrap();
    assert_eq!((ready.status, ready.code().as_str()), (503, "not_ready"));
    let (healthy, doctor) = tumen(&["doctor", "--http", &http]);
    assert!(!healthy && !doctor.contains("voters"), "{doctor}");
    for (address, cause) in &causes {
        assert!(ready.text().contains(address) && ready.text().contains(cause), "{}", ready.text());
        assert!(doctor.contains(&format!("{address}: ")) && doctor.contains(cause), "{doctor}");
    }
    // In this time the node tried to connect several times per second.
    assert_eq!(lines(&cluster, joiner, &["WARN"], &bootstrapper).len(), 1, "one line for many tries");

    cluster.launch(0);
    wait_until("both nodes serve", PATIENCE, || {
        cluster.try_get(0, "/ready")?;
        cluster.try_get(joiner, "/ready")
    });
    let reached = lines(&cluster, joiner, &["INFO"], &bootstrapper);
    assert!(reached.iter().any(|line| line["message"] == "node reached at this address"), "{reached:?}");
    let seeds = cluster.get(joiner, "/cluster/seeds");
    let listed =
        |address: &str| seeds["unreached"].as_array().unwrap().iter().any(|seed| seed["address"] == address);
    assert!(!listed(&bootstrapper) && listed(&causes[1].0), "{seeds}");
    drop(silent);
}

#[test]
fn another_clusters_node_is_named_as_such() {
    let mut cluster = Cluster::start(1, Options::default().alone());
    let port = cluster.node(0).listen.clone();
    let http = cluster.node(0).http.clone();
    let refused = ports::take();
    let stranger = cluster.add(&[0]);
    let node = cluster.node_mut(stranger);
    node.forget_flags(&["--cluster"]);
    node.flag(&["--cluster", "another", "--join", &refused, "--known-nodes", &http]);
    cluster.launch(stranger);
    for address in [&port, &http] {
        wait_until(&format!("{address} is named in the log"), PATIENCE, || {
            let lines = lines(&cluster, stranger, &["WARN"], address);
            let named = |line: &Json| line["cause"].to_string().contains("this node to another");
            check(lines.iter().any(named), || format!("{lines:?}"))
        });
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: a full listen queue has to stay silent")]
fn silent_known_nodes_hide_no_living_one() {
    let mut cluster = Cluster::start(1, Options::default().alone());
    let dark: Vec<Dark> = (0..15).map(|_| Dark::new()).collect();
    let mut known: Vec<String> = dark.iter().map(|dark| dark.address.to_string()).collect();
    known.push(cluster.node(0).http.clone());
    let joiner = cluster.add(&[]);
    cluster.node_mut(joiner).flag(&["--known-nodes", &known.join(",")]);
    let begun = Instant::now();
    cluster.launch(joiner);
    wait_until("the node joins by the living one", PATIENCE, || cluster.try_get(joiner, "/ready"));
    // If the nodes were contacted one after the other, this would take half a minute.
    assert!(begun.elapsed() < Duration::from_secs(25), "{:?}", begun.elapsed());
    wait_until("each silent one is listed", PATIENCE, || {
        let seeds = cluster.get(joiner, "/cluster/seeds");
        check(seeds["count"] == 15, || seeds.to_string())
    });
}

/// Sends a request over a persistent connection and reads a response without a body.
fn put(stream: &mut TcpStream, headers: &str) -> String {
    let request =
        format!("PUT /kv/note HTTP/1.1\r\nhost: localhost\r\ncontent-length: 4\r\n{headers}\r\npart");
    stream.write_all(request.as_bytes()).unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte).unwrap();
        head.push(byte[0]);
    }
    String::from_utf8(head).unwrap()
}

#[test]
fn requests_and_state_files_that_mean_something_else() {
    let cluster = Cluster::start(1, Options::default().alone());
    let node = cluster.node(0).http.clone();
    let mut kept = TcpStream::connect(&node).unwrap();
    kept.set_read_timeout(Some(PATIENCE)).unwrap();
    assert!(put(&mut kept, "").starts_with("HTTP/1.1 201"));
    let idle_since = Instant::now();

    for path in ["/kv/note", "/config/note", "/meta/note"] {
        let ask = |name: &str, value: &str| {
            cluster.http.ask_with("PUT", &node, path, (name, value), "\"whole\"").unwrap()
        };
        let part = ask("content-range", "bytes 0-6/100");
        assert_eq!((part.status, part.code().as_str()), (400, "bad_request"), "{path}");
        let packed = ask("content-encoding", "gzip");
        assert_eq!((packed.status, packed.code().as_str()), (415, "unsupported_encoding"), "{path}");
        assert!(
            packed.text().contains("gzip") && packed.text().contains("\"changed\":false"),
            "{}",
            packed.text()
        );
    }
    assert_eq!(cluster.http.get(&node, "/kv/note").unwrap().text(), "part", "nothing was changed");
    let whole =
        cluster.http.ask_with("PUT", &node, "/kv/note", ("content-encoding", "identity"), "whole").unwrap();
    assert_eq!(whole.status, 204);
    let tags = format!("\"0\", {}", whole.etag.unwrap());
    let listed = cluster.http.ask_with("PUT", &node, "/kv/note", ("if-match", &tags), "zoë").unwrap();
    assert_eq!(listed.status, 204, "{}", listed.text());
    let again = cluster.http.ask_with("PUT", &node, "/kv/note", ("if-match", &tags), "late").unwrap();
    assert_eq!(again.status, 412);
    let set = cluster.http.put(&node, "/config/limit", "1").unwrap();
    let tags = format!("\"0\", {}", set.etag.unwrap());
    assert_eq!(
        cluster.http.ask_with("PUT", &node, "/config/limit", ("if-match", &tags), "2").unwrap().status,
        200
    );
    assert_eq!(
        cluster.http.ask_with("DELETE", &node, "/config/limit", ("if-match", &tags), "").unwrap().status,
        412
    );

    state_files(&cluster, &node);

    // A load balancer keeps connections open for a minute, which is longer than the timeout for receiving a request.
    let idle_for = Duration::from_secs(12);
    std::thread::sleep(idle_for.saturating_sub(idle_since.elapsed()));
    assert!(put(&mut kept, "").starts_with("HTTP/1.1 204"), "the connection was kept");
}

/// Imports exports as saved by other programs, and files that are not exports.
fn state_files(cluster: &Cluster, node: &str) {
    let save = |name: &str, bytes: Vec<u8>| {
        let path = cluster.dir().join(name);
        std::fs::write(&path, bytes).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let exported = cluster.dir().join("state.json");
    let (done, printed) = tumen(&["state", "export", "--file", exported.to_str().unwrap(), "--http", node]);
    assert!(done, "{printed}");
    let text = std::fs::read_to_string(&exported).unwrap();
    let marked = save("marked.json", format!("\u{feff}{text}").into());
    let wide = [0xfeff].into_iter().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect();
    for file in [marked, save("wide.json", wide)] {
        cluster.put(0, "note", "changed since");
        let (done, printed) = tumen(&["state", "import", &file, "--overwrite", "--yes", "--http", node]);
        assert!(done && printed.contains("1 keys were written"), "{printed}");
        assert_eq!(cluster.http.get(node, "/kv/note").unwrap().text(), "zoë", "{file}");
    }
    for nothing in ["{}", "{\"answer\": 42}"] {
        let (done, printed) =
            tumen(&["state", "import", &save("nothing.json", nothing.into()), "--http", node]);
        assert!(!done && printed.contains("not an exported state"), "{printed}");
    }
    let (done, printed) =
        tumen(&["state", "export", "--no-data", "--file", exported.to_str().unwrap(), "--http", node]);
    assert!(done, "{printed}");
    let (done, printed) = tumen(&["state", "import", exported.to_str().unwrap(), "--http", node]);
    assert!(done && printed.contains("contains no keys") && printed.contains("without data"), "{printed}");
}

#[test]
fn a_configuration_file_is_checked_without_a_node() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("tumen.toml");
    let file = path.to_str().unwrap();
    let save = |text: &str| std::fs::write(Path::new(file), text).unwrap();
    save("cluster = \"shop\"\npartitions = 128\nreplication = 3\n");
    let (valid, printed) = tumen(&["config", "check", file]);
    assert!(
        valid && printed.contains(&format!("{file} is valid")) && printed.contains("warning: no cookie"),
        "{printed}"
    );

    save("partitons = 128\nlease = \"0.4s\"\nzone = \"a\" \"b\"\nweight = -1\n");
    let (valid, printed) = tumen(&["config", "check", file]);
    for (line, word) in [(1, "did you mean partitions?"), (2, "lease = 0.4s"), (3, ""), (4, "weight = -1")] {
        let start = format!("{file} line {line}: ");
        assert!(
            printed
                .lines()
                .any(|line_printed| line_printed.starts_with(&start) && line_printed.contains(word)),
            "{line}: {printed}"
        );
    }
    assert!(!valid && printed.contains("has 4 problems"), "{printed}");
    let (valid, printed) = tumen(&["config", "check", "--json", file]);
    let report: Json = serde_json::from_str(&printed).unwrap();
    assert_eq!(
        (valid, &report["valid"], report["problems"].as_array().unwrap().len()),
        (false, &false.into(), 4)
    );
    let (valid, printed) = tumen(&["config", "check", "/nowhere/tumen.toml"]);
    assert!(!valid && printed.contains("/nowhere/tumen.toml cannot be read"), "{printed}");
}

#[test]
fn a_comment_opens_nothing_and_quotes_move_no_data() {
    const COMMENT: &str = "# Managed by a tool, do not edit";
    let mut cluster = Cluster::prepare(1, Options::default().alone());
    let file = cluster.dir().join("token");
    std::fs::write(&file, format!("{COMMENT}\r\nthe-token-of-this-year\r\n")).unwrap();
    let data = cluster.dir().join("meant");
    let quoted = |path: &Path| format!("\"{}\"\r", path.display());

    let node = cluster.node_mut(0);
    node.forget_flags(&["--data-dir"]);
    node.flag(&["--http-token-file", &quoted(&file), "--data-dir", &quoted(&data)]);
    cluster.launch(0);
    let http = cluster.node(0).http.clone();
    wait_until("the node is ready", PATIENCE, || {
        let ready = cluster.http.get(&http, "/ready")?;
        check(ready.status == 200, || ready.text())
    });
    assert!(data.join("tumen.redb").exists());

    let header = ("authorization", &*format!("Bearer {COMMENT}"));
    assert_eq!(cluster.http.ask_with("PUT", &http, "/config/k", header, "1").unwrap().status, 401);
    let token_file = quoted(&file);
    let set = ["cluster", "set", "mode", "SYNC\r", "--http", &http, "--http-token-file", &token_file];
    let (done, printed) = tumen(&[&set[..], &["--timeout", "1m30s"]].concat());
    assert!(done && printed.starts_with("mode is "), "{printed}");
}

#[test]
fn shells_are_told_how_to_complete_commands_and_flags() {
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let (done, script) = tumen(&["completions", shell]);
        let words = ["doctor", "completions", "election-timeout-max", "overwrite"];
        assert!(done && words.iter().all(|word| script.contains(word)), "{shell}: {script}");
    }
    let (done, printed) = tumen(&["completions", "tcsh"]);
    assert!(!done && printed.contains("zsh"), "{printed}");
}
