//! Children on real processes: an outage of what they depend on, a slow handler at a stop, a frozen node, and an upgrade.

use std::fs::Permissions;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value as Json, json};
use tumen::axum::{Router, extract, routing};
use tumen::prelude::*;
use tumen_harness::node::bare;
use tumen_harness::{Cluster, Http, Options, PATIENCE, check, own_process, wait_until};

/// Set in a process that is a node.
const ROLE: &str = "SUPERVISED_CHILDREN_NODE";
/// While this file exists, no job starts.
const OUTAGE: &str = "outage";
/// Each step of a handler adds a byte to this file.
const STEPS: &str = "steps";

/// Counts its finished messages, and hands the count over.
struct Job(u8);

#[derive(Serialize, Deserialize)]
struct Work {
    steps: u32,
}

impl Message for Work {
    type Reply = u8;
}

impl Child for Job {
    const KIND: &'static str = "job";
    type Args = ();

    async fn start((): (), cx: &mut ChildContext<Self>) -> Result<Self> {
        if Path::new(OUTAGE).exists() {
            return Err(Error::rejected("the database is away"));
        }
        Ok(Self(cx.handed().map_or(0, |bytes| bytes[0])))
    }

    async fn on_handover(&mut self, _: &mut ChildContext<Self>) -> Option<Bytes> {
        Some(vec![self.0].into())
    }
}

impl Receive<Work> for Job {
    async fn receive(&mut self, work: Work, _: &mut ChildContext<Self>) -> Result<u8> {
        for _ in 0..work.steps {
            std::fs::File::options().create(true).append(true).open(STEPS).unwrap().write_all(b".").unwrap();
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        self.0 += 1;
        Ok(self.0)
    }
}

fn run_node(_: &str) {
    async fn count(node: Node) -> Result<String> {
        Ok(node.call_name("job", Work { steps: 0 }).await?.to_string())
    }
    async fn begin(node: Node, extract::Path(steps): extract::Path<u32>) -> Result<()> {
        node.cast_name("job", Work { steps })
    }
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .with_ansi(false)
        .with_env_filter("warn,tumen=info")
        .init();
    std::thread::spawn(|| {
        // The end of stdin means that the test is over.
        drop(std::io::stdin().read_line(&mut String::new()));
        std::process::exit(0);
    });
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let routes =
            Router::new().route("/count", routing::get(count)).route("/begin/{steps}", routing::get(begin));
        let node = Node::builder("jobs", "nameless").partitions(4).bootstrap_expect(3).env().routes(routes);
        // On a loaded machine a healthy node may be silent for longer than a short lease.
        let node = node.set("lease", "3s");
        let node = node.child::<Job>(|c| c.receives::<Work>()).singleton::<Job>("job", ());
        node.start().await.unwrap().run_until_signal().await.unwrap();
    });
}

/// Writes a program that runs this command line.
fn script(path: PathBuf, words: &[&str]) -> PathBuf {
    std::fs::write(&path, format!("#!/bin/sh\nexec '{}'\n", words.join("' '"))).unwrap();
    std::fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
    path
}

/// Starts three processes that run `run_node`, which sets their lease.
pub(crate) fn start_application(run_node: fn(&str)) -> Cluster {
    start_application_with(run_node, Options { lease: None, ..Options::default() })
}

/// As [`start_application`], with a lease or with proxies.
pub(crate) fn start_application_with(run_node: fn(&str), options: Options) -> Cluster {
    own_process::play_role(ROLE, run_node);
    let mut cluster = Cluster::prepare(3, options);
    let program = write_program(cluster.dir());
    use_program(&mut cluster, &program);
    cluster.start_all();
    cluster.wait_until_settled();
    cluster
}

/// In a process that is a node, runs `run_node` and exits. Otherwise writes a program that starts such a process.
pub(crate) fn application_program(run_node: fn(&str)) -> (tempfile::TempDir, PathBuf) {
    own_process::play_role(ROLE, run_node);
    let dir = tempfile::tempdir().unwrap();
    let program = write_program(dir.path());
    (dir, program)
}

fn write_program(dir: &Path) -> PathBuf {
    let command = own_process::command();
    let words = [command.get_program()].into_iter().chain(command.get_args());
    let words: Vec<&str> = words.map(|word| word.to_str().unwrap()).collect();
    script(dir.join("jobs"), &words)
}

/// Lets all nodes run this program, with each other as seeds.
pub(crate) fn use_program(cluster: &mut Cluster, program: &Path) {
    let count = cluster.len();
    for number in 0..count {
        let others = (1..count).map(|next| cluster.node((number + next) % count).advertise.clone());
        let seeds = others.collect::<Vec<_>>().join(",");
        let node = cluster.node_mut(number);
        node.program = Some(program.to_owned());
        let envs = [
            (ROLE, "1"),
            ("NODE_ID", &node.name),
            ("TUMEN_JOIN", &seeds),
            ("TUMEN_LISTEN", &node.listen),
            ("TUMEN_ADVERTISE", &node.advertise),
            ("HTTP_ADDR", &node.http),
        ];
        node.envs = envs.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    }
}

/// Waits until a child runs on a node that is awake, and returns that node.
fn host_of(cluster: &Cluster, name: &str) -> usize {
    wait_until("the child runs", PATIENCE, || {
        let child = cluster.try_get(cluster.awake()[0], &format!("/children/{name}"))?;
        check(child["state"] == "running", || child.to_string())?;
        let host = cluster.number_of(child["node"].as_str().unwrap());
        check(cluster.node(host).is_awake(), || child.to_string()).map(|()| host)
    })
}

fn steps(cluster: &Cluster) -> usize {
    std::fs::read(cluster.dir().join(STEPS)).map_or(0, |bytes| bytes.len())
}

fn begin(cluster: &Cluster, asked: usize, count: u32) {
    let before = steps(cluster);
    assert_eq!(cluster.http.get(&cluster.node(asked).http, &format!("/begin/{count}")).unwrap().status, 200);
    wait_until("the handler runs", PATIENCE, || check(steps(cluster) > before, || "no step".to_owned()));
}

pub(crate) fn tumen(cluster: &Cluster, asked: usize, words: &[&str]) -> std::process::Output {
    bare().args(words).args(["--http", &format!("http://{}", cluster.node(asked).http)]).output().unwrap()
}

#[test]
fn a_singleton_keeps_its_state_through_a_drain_in_an_outage_and_a_stop_in_a_handler() {
    let mut cluster = start_application(run_node);
    let first = host_of(&cluster, "job");
    let name = cluster.node(first).name.clone();
    assert_eq!(cluster.get(first, "/count"), 1);
    std::fs::write(cluster.dir().join(OUTAGE), "").unwrap();
    wait_until("the drain says why it waits", PATIENCE, || {
        let drain = tumen(&cluster, first, &["drain", &name, "--wait", "2s"]);
        assert!(!drain.status.success(), "{drain:?}");
        check(String::from_utf8_lossy(&drain.stderr).contains("the database is away"), || {
            format!("{drain:?}")
        })
    });
    std::fs::remove_file(cluster.dir().join(OUTAGE)).unwrap();
    assert!(tumen(&cluster, first, &["drain", &name, "--wait", "60s"]).status.success());
    assert_eq!(cluster.get(first, "/count"), 2);

    let second = host_of(&cluster, "job");
    begin(&cluster, first, 12);
    cluster.terminate(second);
    assert_eq!(cluster.get(host_of(&cluster, "job"), "/count"), 4);
}

#[test]
fn a_handler_of_a_replaced_singleton_does_not_continue_after_a_thaw() {
    let mut cluster = start_application(run_node);
    let first = host_of(&cluster, "job");
    begin(&cluster, first, 1000);
    cluster.freeze(first);
    let second = host_of(&cluster, "job");
    let before = steps(&cluster);
    cluster.thaw(first);
    cluster.wait_until_settled();
    assert_eq!(cluster.get(second, "/count"), 1);
    assert_eq!(steps(&cluster), before);
}

/// Stops the client, even if the test fails.
struct RaiseOnDrop<'a>(&'a AtomicBool);

impl Drop for RaiseOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

#[test]
#[ignore = "needs an earlier release: .ci/upgrades runs it"]
fn children_answer_and_keep_their_state_throughout_a_rolling_upgrade() {
    const CHILDREN: u64 = 32;
    let mut cluster =
        Cluster::prepare(3, Options::default().disks().flags(&["--partitions", "8", "--lease", "5s"]));
    for number in 0..3 {
        cluster.node_mut(number).other_version = Some(tumen_harness::old_program());
    }
    cluster.start_all();
    cluster.wait_until_settled();
    let addresses = [0, 1, 2].map(|number| cluster.node(number).http.clone());
    let http = Http::new();
    let start = |asked: usize, name: &str, restarts_max: Option<u32>| {
        let body = json!({ "name": name, "kind": "echo", "args": "", "restarts_max": restarts_max });
        let answer = http.post(&addresses[asked], "/children", &body).unwrap();
        assert!(matches!(answer.status, 200 | 201), "{name}: {}", answer.text());
    };
    let start_all =
        |asked| (0..CHILDREN).for_each(|nth| start(asked, &format!("c{nth}"), (nth % 2 == 1).then_some(5)));
    let echo = |asked: usize, name: &str, text: &str| -> Json {
        http.post_text(&addresses[asked], &format!("/children/{name}/echo"), text).unwrap().json()
    };
    start_all(0);
    start(0, "limited", Some(1));

    let asked = AtomicUsize::new(0);
    let rounds = AtomicU64::new(0);
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _end = RaiseOnDrop(&is_over);
        let client = scope.spawn(|| {
            while !is_over.load(Ordering::SeqCst) {
                let round = rounds.fetch_add(1, Ordering::SeqCst) + 1;
                for nth in 0..CHILDREN {
                    let answer = echo(asked.load(Ordering::SeqCst), &format!("c{nth}"), "");
                    assert_eq!(answer["count"], round, "c{nth}: {answer}");
                }
            }
        });
        for number in 0..3 {
            asked.store((number + 1) % 3, Ordering::SeqCst);
            let round = rounds.load(Ordering::SeqCst);
            wait_until("the client uses another node", PATIENCE, || {
                assert!(!client.is_finished(), "a call has failed");
                check(rounds.load(Ordering::SeqCst) > round + 1, || "not yet".to_owned())
            });
            cluster.terminate(number);
            cluster.node_mut(number).other_version = None;
            cluster.launch(number);
            cluster.wait_until_balanced();
            (0..3).for_each(start_all);
            // Older replicas store the records of given-up children too.
            for nth in 0..16 {
                let name = format!("fragile-{number}-{nth}");
                start(number, &name, Some(0));
                echo(number, &name, "crash");
            }
            cluster.wait_until_replicas_are_equal();
        }
    });
    eprintln!("{} calls, none failed", rounds.into_inner() * CHILDREN);

    // The specifications that the earlier version has stored.
    for (name, crashes) in [("c0", 7), ("limited", 2)] {
        for _ in 0..crashes {
            assert_eq!(echo(0, name, "")["name"], name);
            echo(0, name, "crash");
        }
    }
    assert_eq!(echo(0, "c0", "")["count"], 1);
    wait_until("the limited child is given up", PATIENCE, || {
        check(cluster.try_get(0, "/children/limited").is_err(), || "it exists".to_owned())
    });
    assert!(tumen(&cluster, 0, &["children", "stop", "limited", "--yes"]).status.success());
}
