//! Runs the real program against an HTTP server that returns responses with the real types.

use std::convert::Infallible;
use std::fs;
use std::net::SocketAddr;
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::sse::{Event as Sse, Sse as Stream};
use axum::routing::{get, post};
use axum::{Json, Router};
use serde_json::json;
use tumen::__cli::shapes::*;

type Answer<T> = Result<Json<T>, (StatusCode, Json<ErrorBody>)>;

/// Starts a server that describes a cluster of three nodes. Its state counts the event streams opened so far.
fn server(routes: Router<Arc<AtomicU32>>) -> SocketAddr {
    let (sender, address) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            sender.send(listener.local_addr().unwrap()).unwrap();
            axum::serve(listener, routes.with_state(Arc::default())).await.unwrap();
        });
    });
    address.recv().unwrap()
}

fn healthy() -> Router<Arc<AtomicU32>> {
    without_readiness().route("/ready", get(async || Json(Ready { ready: true })))
}

/// The further routes that `status` and `doctor` read, each with nothing to report.
fn uneventful() -> Router<Arc<AtomicU32>> {
    let tally = json!({ "status": "healthy", "total": 3, "healthy": 3, "degraded": 0, "critical": 0 });
    let health = json!({
        "status": "healthy", "reasons": [], "version": 12, "looked_ms_ago": 0, "interval_ms": 10_000,
        "nodes": tally, "partitions": tally, "replicas": ReplicaHealth::default(),
        "lag": { "status": "healthy", "entries": 0, "partition": null, "waiting": 0, "limit": 16_384 },
        "balance": {
            "status": "healthy", "judged": true, "primary_moves": 0, "copy_moves": 0,
            "imbalance_primaries": 0, "imbalance_copies": 0, "zone_violations": 0,
        },
    });
    let responses = [
        ("/balance/children", json!({ "nodes": {}, "to_move": 0, "moved": 0 })),
        ("/cluster/arbiter", json!({ "parts_refused": null })),
        ("/cluster/effects/hold", json!({ "all": false, "held": false, "projections_released": false })),
        ("/cluster/format", json!({ "format": 3, "newest": 3, "older_nodes": [], "advice": null })),
        ("/cluster/indexes", json!({ "indexes": [] })),
        (
            "/cluster/limits",
            json!({ "limits": [], "shedding": true, "shedding_off_for": [], "undeclared": [] }),
        ),
        ("/cluster/seeds", json!({ "unreached": [], "count": 0 })),
        ("/cluster/set-aside", json!({ "entries": [], "unanswered": [] })),
        ("/cluster/settings", json!({ "version": 12, "settings": [] })),
        ("/cluster/storage", json!({ "nodes": {} })),
        ("/cluster/views", json!({ "views": Vec::from_iter(cluster().nodes.iter().map(view)) })),
        ("/health/cluster", health),
        ("/moves", json!({ "catching_up": [] })),
        ("/restore", json!({ "unfinished": null })),
    ];

    let mut routes = Router::new();
    for (path, response) in responses {
        routes = routes.route(path, get(Json(response)));
    }
    // The commands leave out what these routes don't know yet.
    for path in ["/balance/load", "/cluster/lease", "/cluster/margin", "/cluster/projections"] {
        let rejection =
            (StatusCode::SERVICE_UNAVAILABLE, Json(ErrorBody::unchanged("not_ready", "not known yet")));
        routes = routes.route(path, get(rejection));
    }
    routes
}

fn view(node: &Node) -> NodeView {
    let Cluster { id, version, leader, nodes, .. } = cluster();
    let mut view = NodeView::default();
    view.name.clone_from(&node.name);
    view.boot.clone_from(&node.boot);
    view.cluster_id = id;
    view.version = version;
    view.leader = leader;
    view.connected = nodes.into_iter().map(|other| other.name).filter(|name| *name != node.name).collect();
    view
}

fn without_readiness() -> Router<Arc<AtomicU32>> {
    uneventful()
        .route("/cluster", get(async || Json(cluster())))
        .route("/invariants", get(async || Json(Invariants::default())))
        .route(
            "/config",
            get(async || {
                Json(json!({
                    "name": "node-1", "partitions": 16, "replication": 3, "min_nodes": 1, "create": "auto",
                }))
            }),
        )
        .route("/partitions", get(partitions))
        .route("/partitions/stats", get(async || Json(stats())))
        .route("/partitions/key", get(by_key))
        .route("/partitions/rebalance", post(rebalance))
        .route("/nodes/{name}/partitions", get(of_node))
        .route("/nodes/{name}/drain", post(drain))
        .route("/plan", get(plan))
        .route("/events", get(events))
}

fn cluster() -> Cluster {
    let node = |name: &str, zone: Option<&str>| Node {
        name: name.into(),
        state: "up".into(),
        votes: name != "node-3",
        boot: "18f2a".into(),
        address: "127.0.0.1:7101".into(),
        http: None,
        zone: zone.map(str::to_owned),
        weight: 100,
        services: vec!["kv".into()],
    };
    Cluster {
        name: "shop".into(),
        id: Some("00000000000000ff".into()),
        version: 12,
        term: 3,
        leader: Some("node-2".into()),
        mode: "sync".into(),
        nodes: vec![node("node-1", Some("hall-a")), node("node-2", None), node("node-3", None)],
    }
}

fn partition(index: u32) -> Partition {
    Partition {
        id: format!("partition-{index}"),
        primary_node: (index == 0).then(|| "node-1".into()),
        replica_nodes: vec!["node-2".into(), "node-3".into()],
        epoch: 4,
        lost: false,
    }
}

fn stats() -> PartitionStats {
    let per = |counts: [u32; 3]| (1..).zip(counts).map(|(at, count)| (format!("node-{at}"), count)).collect();
    PartitionStats {
        total_partitions: 16,
        partitions_per_node: per([5, 6, 5]),
        replicas_per_node: per([11, 10, 11]),
    }
}

async fn partitions(Query(query): Query<PartitionsQuery>) -> Json<Partitions> {
    Json(Partitions::new(if query.lost { Vec::new() } else { vec![partition(0), partition(1)] }))
}

async fn by_key(Query(KeyQuery { key }): Query<KeyQuery>) -> Answer<Partition> {
    // The replica's name shows the test which key arrived.
    Ok(Json(Partition { replica_nodes: vec![key.unwrap_or_default()], ..partition(0) }))
}

async fn of_node(Path(name): Path<String>) -> Answer<Partitions> {
    if name == "node-1" {
        return Ok(Json(Partitions::new(vec![partition(0)])));
    }
    let body = ErrorBody::unchanged("not_found", format!("no node is named {name:?}; see GET /cluster"));
    Err((StatusCode::NOT_FOUND, Json(body)))
}

async fn rebalance() -> Json<Rebalanced> {
    Json(Rebalanced { version: 13, moved: 4, lower_bound: 4, changed: true })
}

fn drained() -> serde_json::Value {
    json!({
        "version": 14, "node": "node-3", "state": "left", "done": true, "leave": true, "primaries": 0, "replicas": 0,
        "staying": 0, "moved": 11, "bytes_done": 0, "bytes_total": 0,
    })
}

async fn drain(Path(name): Path<String>, Json(Drain { leave }): Json<Drain>) -> Answer<serde_json::Value> {
    if leave {
        return Ok(Json(drained()));
    }
    let error =
        Error { code: "timeout".into(), message: format!("{name} is slow; ask again"), changed: None };
    Err((StatusCode::GATEWAY_TIMEOUT, Json(ErrorBody { error })))
}

async fn plan(Query(PlanQuery { add, remove }): Query<PlanQuery>) -> Json<Plan> {
    let partition = "partition-0".to_owned();
    let moves =
        vec![Move { partition, from: vec![remove.unwrap_or_default()], to: vec![format!("{add:?}")] }];
    Json(Plan { moves, moved: 1, lower_bound: 1 })
}

async fn events(
    State(opened): State<Arc<AtomicU32>>,
) -> Stream<impl tokio_stream::Stream<Item = Result<Sse, Infallible>>> {
    let opened = opened.fetch_add(1, Ordering::SeqCst);
    let event = |event: &Event| Ok(Sse::default().event(event.name()).json_data(event).unwrap());
    // Each connection sends one snapshot event and a few others, then breaks. To receive more, the client must reconnect.
    Stream::new(tokio_stream::iter([
        Ok(Sse::default().comment("hello")),
        event(&Event::Snapshot { version: opened.into(), term: 3, leader: "node-2".into() }),
        event(&Event::PartitionMoved {
            partition: "partition-7".into(),
            from: Some("node-1".into()),
            to: None,
            epoch: 5,
            version: opened.into(),
            copies_from: vec![],
            reason: String::new(),
        }),
        Ok(Sse::default().event("newer").data(r#"{"event":"newer"}"#)),
    ]))
}

fn tumen(args: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tumen"));
    command.args(args.split_whitespace()).stdin(Stdio::null()).current_dir(std::env::temp_dir());
    for (name, _) in std::env::vars() {
        if name.starts_with("TUMEN_")
            || ["NODE_ID", "HTTP_ADDR", "KNOWN_NODES", "RUST_LOG"].contains(&name.as_str())
        {
            command.env_remove(name);
        }
    }
    command
}

/// Runs the program against the server. Returns exit code, stdout and stderr.
fn asked(server: SocketAddr, args: &str) -> (i32, String, String) {
    outcome(tumen(args).env("TUMEN_HTTP", format!("http://{server}")).output().unwrap())
}

fn outcome(Output { status, stdout, stderr }: Output) -> (i32, String, String) {
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (status.code().unwrap(), text(stdout), text(stderr))
}

/// The words of each line, so that the column widths do not matter.
fn words(text: &str) -> Vec<Vec<&str>> {
    text.lines().map(|line| line.split_whitespace().collect()).collect()
}

/// The `tumen` commands in the code blocks of a page, without comments and prompts.
fn commands_of(page: &str) -> impl Iterator<Item = &str> {
    let blocks = page.split("```").skip(1).step_by(2).filter(|block| !block.starts_with("toml"));
    let lines = blocks.flat_map(str::lines);
    let commands = lines.filter_map(|line| line.strip_prefix("$ ").unwrap_or(line).strip_prefix("tumen "));
    commands.map(|line| line.split(['#', '>']).next().unwrap().trim_end().trim_end_matches(" &"))
}

/// The root of the repository.
fn root() -> &'static std::path::Path {
    std::path::Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
}

/// The README and the pages of the manual.
fn pages() -> Vec<std::path::PathBuf> {
    let mut pages = vec![root().join("README.md")];
    let mut unread = vec![root().join("docs")];
    while let Some(path) = unread.pop() {
        if path.is_dir() {
            unread.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|extension| extension == "md") {
            pages.push(path);
        }
    }
    pages
}

/// Cargo automatically discovers only the tests in a package's own folder.
#[test]
fn no_test_file_stands_outside_a_program() {
    for file in fs::read_dir(root().join("tests")).unwrap() {
        let path = file.unwrap().path();
        assert!(path.is_dir(), "{} never runs: move it into one of the folders", path.display());
    }
}

#[test]
fn every_test_module_belongs_to_its_program() {
    for folder in [
        "tests/api",
        "tests/applications",
        "tests/load",
        "tests/processes",
        "tests/promises",
        "tests/slow",
        "actors/tests/faults",
        "actors/tests/runtime",
        "core/tests/logic",
        "core/tests/models",
    ] {
        let main = fs::read_to_string(root().join(folder).join("main.rs")).unwrap();
        for file in fs::read_dir(root().join(folder)).unwrap() {
            let path = file.unwrap().path();
            let name = path.file_stem().unwrap().to_str().unwrap();
            let is_data = path.extension().is_some_and(|extension| extension != "rs");
            let is_listed = is_data || name == "main" || main.contains(&format!("mod {name};"));
            assert!(is_listed, "{} never runs: add it to main.rs", path.display());
        }
    }
}

#[test]
fn every_command_in_the_readme_and_the_docs_is_valid() {
    let mut count = 0;
    for page in pages() {
        let text = fs::read_to_string(&page).unwrap();
        for command in commands_of(&text) {
            let mut tumen = Command::new(env!("CARGO_BIN_EXE_tumen"));
            let output = tumen.args(command.split_whitespace()).arg("--help").output().unwrap();
            let errors = String::from_utf8_lossy(&output.stderr);
            assert!(output.status.success(), "{}: tumen {command}: {errors}", page.display());
            count += 1;
        }
    }
    assert!(count >= 40, "{count} commands");
}

#[test]
fn answers_are_tables_for_people() {
    let server = server(healthy());
    let table = |args: &str| {
        let (code, out, err) = asked(server, args);
        assert_eq!((code, err.as_str()), (0, ""), "{args}");
        out
    };
    assert_eq!(
        table("status"),
        "cluster     shop (00000000000000ff), mode sync\nsnapshot    version 12, term 3\nleader      node-2\n\
         nodes       3 up\nvoters      2 (node-1, node-2)\npartitions  16 of 16 served\nthis node   ready\n\
         format      3\n"
    );
    let nodes = table("nodes");
    let nodes = words(&nodes);
    assert_eq!(nodes[0][..4], ["NODE", "STATE", "VOTES", "PRIMARIES"]);
    assert_eq!(
        nodes[1],
        ["node-1", "up", "yes", "5", "11", "127.0.0.1:7101", "-", "hall-a", "100", "kv", "18f2a"]
    );
    assert_eq!(nodes[2][..4], ["node-2", "up,", "leader", "yes"]);
    assert_eq!(
        words(&table("partitions")),
        [
            vec!["PARTITION", "PRIMARY", "REPLICAS", "EPOCH"],
            vec!["partition-0", "node-1", "node-2,", "node-3", "4"],
            vec!["partition-1", "-", "node-2,", "node-3", "4"],
        ]
    );
    assert_eq!(words(&table("partitions --node node-1")).len(), 2);
    let stats = table("stats");
    assert_eq!(words(&stats)[2], ["node-2", "6", "10", "16"]);
    assert!(stats.ends_with("16 partitions\n"));
    assert_eq!(words(&table("plan --add 2 --remove node-3"))[1], ["partition-0", "node-3", "Some(2)"]);
    assert!(
        table("plan")
            .ends_with("1 replicas would move; an equally balanced distribution needs at least 1 moves\n")
    );
    assert_eq!(
        table("rebalance"),
        "version 13: 4 replicas move; an equally balanced distribution needs at least 4 moves\n"
    );
    assert_eq!(
        table("drain node-3 --leave"),
        "version 14: node-3 has left the cluster; 11 primaries and replicas moved; stop its process\n"
    );
    assert_eq!(table("doctor"), "no problems found\n");
}

#[test]
fn answers_are_json_for_programs_exactly_as_the_node_wrote_them() {
    let server = server(healthy());
    let json = |args: &str| asked(server, &format!("{args} --json")).1;
    let line = |value: serde_json::Result<String>| value.unwrap() + "\n";
    assert_eq!(
        json("partitions"),
        line(serde_json::to_string(&Partitions::new(vec![partition(0), partition(1)])))
    );
    assert_eq!(json("stats"), line(serde_json::to_string(&stats())));
    assert_eq!(
        json("rebalance"),
        concat!(
            r#"{"version":13,"moved":4,"lower_bound":4,"changed":true,"#,
            r#""children":{"nodes":{},"to_move":0,"moved":0}}"#,
            "\n"
        )
    );
    assert_eq!(json("drain node-3 --leave"), format!("{}\n", drained()));
    assert_eq!(json("doctor"), "{\"findings\":[]}\n");
    let status: serde_json::Value = serde_json::from_str(&json("status")).unwrap();
    assert_eq!((&status["version"], &status["ready"]), (&12.into(), &true.into()));
    let nodes: serde_json::Value = serde_json::from_str(&json("nodes")).unwrap();
    assert_eq!((&nodes["count"], &nodes["nodes"][1]["name"]), (&3.into(), &"node-2".into()));
}

#[test]
fn a_key_arrives_as_it_was_written() {
    let server = server(healthy());
    for key in ["user:1001", "a b/c?d=e&f#g%25+h", "ключ", ""] {
        let output =
            tumen("route --json").arg("--http").arg(server.to_string()).arg("--").arg(key).output().unwrap();
        let (code, out, err) = outcome(output);
        assert_eq!((code, err.as_str()), (0, ""));
        assert_eq!(serde_json::from_str::<Partition>(&out).unwrap().replica_nodes, [key]);
    }
}

#[test]
fn an_error_is_one_line_on_stderr() {
    let up = server(healthy());
    let refused = |args: &str| {
        let (code, out, err) = asked(up, args);
        assert_eq!((code, out.as_str(), err.lines().count()), (1, "", 1), "{err}");
        err
    };
    assert_eq!(
        refused("partitions --node node-9"),
        "tumen: not_found: no node is named \"node-9\"; see GET /cluster (nothing was changed)\n"
    );
    assert_eq!(
        refused("drain node-1"),
        "tumen: timeout: node-1 is slow; ask again (it is unknown whether anything was changed)\n"
    );

    // A port that was free a moment ago.
    let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let (code, _, err) = asked(free, "status");
    let wanted = format!(
        "tumen: cannot reach http://{free}: connection refused, no process listens on this port; choose another node with --http or TUMEN_HTTP\n"
    );
    assert_eq!((code, err), (1, wanted));

    // A port that accepts connections and never responds.
    let mute = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = mute.local_addr().unwrap();
    let (code, _, err) = asked(address, "rebalance --timeout 200ms");
    assert_eq!(code, 1);
    let wanted = format!(
        "tumen: no complete response from http://{address}: timeout after 200ms; it is unknown whether anything was changed, \
         so check before you retry\n"
    );
    assert_eq!(err, wanted);

    // A web server that is not a node.
    let other = server(Router::new().route("/cluster", get(async || "<html>")));
    let (code, _, err) = asked(other, "nodes");
    assert_eq!((code, err.lines().count()), (1, 1));
    assert!(err.contains("which may run another version or another program: 200 OK expected value"), "{err}");
    assert!(asked(other, "stats").2.contains("404 Not Found without an error message"));
}

#[test]
fn a_node_that_is_not_ready_says_why() {
    let body = || ErrorBody::unchanged("not_ready", "no quorum");
    let routes = without_readiness()
        .route("/ready", get(async move || (StatusCode::SERVICE_UNAVAILABLE, Json(body()))));
    let server = server(routes);
    let (code, out, _) = asked(server, "status");
    assert!(code == 0 && out.contains("this node   not ready: no quorum\n"), "{out}");
    let (_, out, _) = asked(server, "status --json");
    assert!(out.contains("\"ready\":false,\"not_ready_because\":\"no quorum\""), "{out}");
}

#[test]
fn the_token_is_shown_to_the_node_and_to_nobody_else() {
    let routes = Router::new().route(
        "/partitions/stats",
        get(async |headers: HeaderMap| match headers.get("authorization").map(|value| value.as_bytes()) {
            Some(b"Bearer open-sesame") => Ok(Json(stats())),
            _ => Err((StatusCode::UNAUTHORIZED, Json(ErrorBody::unchanged("unauthorized", "show a token")))),
        }),
    );
    let server = server(routes);
    let http = format!("http://{server}");
    assert!(asked(server, "stats").2.starts_with("tumen: unauthorized: show a token"));
    let by_env =
        tumen("stats").env("TUMEN_HTTP", &http).env("TUMEN_HTTP_TOKEN", "open-sesame").output().unwrap();
    assert_eq!(outcome(by_env).0, 0);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("token");
    fs::write(&file, "# Managed by a tool\nopen-sesame\n").unwrap();
    let by_file = tumen("stats --http-token-file").arg(&file).env("TUMEN_HTTP", &http).output().unwrap();
    assert_eq!(outcome(by_file).0, 0);
    fs::write(&file, "#open-sesame\n").unwrap();
    let commented = tumen("stats --http-token-file").arg(&file).env("TUMEN_HTTP", &http).output().unwrap();
    assert!(outcome(commented).2.contains("contains no secret"));
    let missing = tumen("stats --http-token-file /nowhere/token").env("TUMEN_HTTP", &http).output().unwrap();
    assert!(outcome(missing).2.starts_with("tumen: --http-token-file /nowhere/token cannot be read: "));
}

#[test]
fn watching_goes_on_when_the_connection_breaks() {
    let server = server(healthy());
    let (code, out, err) = asked(server, "watch --count 4");
    assert_eq!(code, 0, "{err}");
    let lines: Vec<&str> = out.lines().map(|line| line.split_once(' ').unwrap().1).collect();
    assert_eq!(
        lines,
        [
            "snapshot          version 0 by node-2 in term 3",
            "partition moved   partition-7 from node-1 to none (epoch 5, version 0)",
            "{\"event\":\"newer\"}",
            "snapshot          version 1 by node-2 in term 3",
        ]
    );
    assert_eq!(err, format!("tumen: http://{server} ended the stream; reconnecting\n"));
    let (_, out, _) = asked(server, "watch --count 1 --json");
    assert_eq!(out, "{\"event\":\"snapshot\",\"version\":2,\"term\":3,\"leader\":\"node-2\"}\n");
}

#[test]
fn wrong_usage_is_exit_code_2() {
    for args in [
        "",
        "nodez",
        "nodes --jsn",
        "route",
        "nodes --http ftp://x:1",
        "nodes --timeout 5",
        "plan --add many",
        "demo --nodes 0",
        "demo --partitions 0",
        "node --lease",
        "node --cookie secret",
    ] {
        let (code, out, err) = outcome(tumen(args).output().unwrap());
        assert_eq!((code, out.as_str()), (2, ""), "{args}: {err}");
        assert!(!err.is_empty());
    }
    let (code, out, _) = outcome(tumen("--help").output().unwrap());
    assert!(code == 0 && ["node", "demo", "bench", "plan", "watch"].iter().all(|word| out.contains(word)));
}

/// Needs `cargo build --workspace --bins`.
#[test]
fn bench_passes_its_arguments_to_the_benchmarks() {
    let (code, out, err) = outcome(tumen("bench speed").output().unwrap());
    assert_eq!((code, out.as_str()), (2, ""), "{err}");
    assert!(err.contains("speed"), "{err}");

    let (code, out, err) = outcome(tumen("bench --help").output().unwrap());
    assert_eq!(code, 0, "{err}");
    assert!(out.contains("--rounds"), "{out}");
}

#[test]
fn bench_says_how_to_get_the_benchmarks() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let alone = dir.path().join("tumen");
    fs::hard_link(env!("CARGO_BIN_EXE_tumen"), &alone).unwrap();

    let (code, out, err) = outcome(Command::new(alone).args(["bench", "route"]).output().unwrap());
    assert_eq!((code, out.as_str()), (1, ""), "{err}");
    assert!(err.contains("cargo install --path bench"), "{err}");
}

#[test]
fn a_node_lists_all_invalid_settings() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tumen.toml");
    fs::write(&file, "lease = \"0.4s\"\nreplicaton = 3\n").unwrap();
    let output = tumen("node --name a/b --partitions 0 --weight -1 --config")
        .arg(&file)
        .env("HTTP_ADDR", "x")
        .output();
    let (code, out, err) = outcome(output.unwrap());
    assert_eq!((code, out.as_str()), (2, ""));
    let file = file.display();
    assert_eq!(
        err.lines().collect::<Vec<_>>(),
        [
            "tumen: the configuration has 6 problems; nothing was started:",
            &format!("  {file} line 2: there is no setting replicaton; did you mean replication?"),
            "  HTTP_ADDR=x is not an address; write HOST:PORT, such as 127.0.0.1:7100 or [::1]:7100",
            "  --name a/b is invalid: a node name consists of letters, digits, '.', '_', '-', '@' and ':', \
             not '/'",
            "  --weight -1 is not a whole number",
            "  --partitions 0 must be from 1 to 65536",
            &format!(
                "  {file} line 1: lease = 0.4s must be at least twice election_timeout_max (300ms, the default)"
            ),
        ]
    );
}

#[test]
fn the_help_of_a_node_lists_every_setting_with_its_variable_and_default() {
    let (code, help, _) = outcome(tumen("node --help").output().unwrap());
    assert_eq!(code, 0);
    let help = help.split_whitespace().collect::<Vec<_>>().join(" ");
    for setting in tumen::config::SETTINGS.iter().filter(|setting| !setting.secret) {
        let optional = if setting.shape == "true|false" { "[" } else { "" };
        assert!(
            help.contains(&format!("{} {optional}<{}>", setting.flag(), setting.shape)),
            "{}",
            setting.name
        );
        assert!(help.contains(&format!("[env: {}", setting.variable())), "{}", setting.name);
    }
    assert!(help.contains("[env: TUMEN_HEARTBEAT] [default: 50ms] [1ms to 10s]"));
    assert!(help.contains("[env: TUMEN_LEASE] [20ms to 60s]"));
    assert!(!help.contains("--cookie <"), "a secret has no flag: everybody on a machine sees the flags");
}

#[test]
fn the_reader_may_leave_early() {
    use std::io::{BufRead, BufReader};
    let many = async || Json(Partitions::new((0..20_000).map(partition).collect()));
    let routes = Router::new().route("/partitions", get(many));
    let server = server(routes);
    let mut command = tumen("partitions");
    let mut child = command
        .env("TUMEN_HTTP", server.to_string())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut first = String::new();
    BufReader::new(child.stdout.take().unwrap()).read_line(&mut first).unwrap();
    assert!(first.starts_with("PARTITION"));
    let (code, _, err) = outcome(child.wait_with_output().unwrap());
    assert_eq!((code, err.as_str()), (0, ""));
}
