//! A durable schedule on real processes with default settings. Also casts to a worker, and its later replies.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::json;
use tumen::ReplyTo;
use tumen::axum::{Router, routing};
use tumen::config::LogFormat;
use tumen::prelude::*;
use tumen_harness::{Cluster, PATIENCE, check, wait_until};

use crate::supervised_children::{start_application, tumen};

/// Each beginning and each end of a run adds a line to this file.
const STEPS: &str = "steps";
const PERIOD: Duration = Duration::from_secs(5);

struct Job;

#[derive(Debug, Serialize, Deserialize)]
struct Step {
    id: String,
    due: SystemTime,
    is_end: bool,
}

#[tumen::child("job")]
impl Job {
    fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        cx.schedule("work", PERIOD).work()?;
        Ok(Self)
    }

    async fn work(&mut self, cx: &mut ChildContext<Self>) {
        let run = cx.scheduled_run().unwrap();
        let record = |is_end| {
            let line = format!("{}\n", json!(Step { id: run.id().into(), due: run.due(), is_end }));
            std::fs::File::options()
                .create(true)
                .append(true)
                .open(STEPS)
                .unwrap()
                .write_all(line.as_bytes())
                .unwrap();
        };
        record(false);
        tokio::time::sleep(Duration::from_millis(700)).await;
        record(true);
    }
}

#[derive(Default)]
struct Door(Vec<ReplyTo<String>>);

#[tumen::worker("door")]
impl Door {
    #[http]
    fn wait(&mut self, reply: ReplyTo<String>) {
        self.0.push(reply);
    }

    fn open(&mut self, cx: &mut Context<Self>) -> Result<()> {
        for reply in self.0.drain(..) {
            reply.send(cx.key()?.to_owned());
        }
        Ok(())
    }
}

fn run_node(_: &str) {
    async fn open(node: Node) -> Result<()> {
        node.worker::<Door>("front").cast().open()
    }
    tumen::logs::init(LogFormat::Text, "warn,tumen=info").unwrap();
    std::thread::spawn(|| {
        // The end of stdin means that the test is over.
        drop(std::io::stdin().read_line(&mut String::new()));
        std::process::exit(0);
    });
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let node = Node::builder("jobs", "nameless")
            .set("lease", tumen_harness::LEASE)
            .partitions(4)
            .bootstrap_expect(3)
            .env();
        let node = node.data_dir(format!("data-{}", std::env::var("NODE_ID").unwrap()));
        let node = node.register::<Door>().routes(Router::new().route("/open", routing::get(open)));
        let node = node.register::<Job>().singleton::<Job>("job", ());
        node.start().await.unwrap().run_until_signal().await.unwrap();
    });
}

fn steps(cluster: &Cluster) -> Vec<Step> {
    let text = std::fs::read_to_string(cluster.dir().join(STEPS)).unwrap_or_default();
    text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
}

fn wait_for_step(cluster: &Cluster, is_wanted: impl Fn(&Step) -> bool) -> Step {
    wait_until("the run has come so far", PATIENCE, || {
        steps(cluster).into_iter().find(&is_wanted).ok_or_else(|| format!("{:?}", steps(cluster)))
    })
}

/// Returns the node that reports that it runs the singleton.
fn host(cluster: &Cluster) -> usize {
    let runs_it = |number: &usize| {
        // A node that has just restarted still has its previous table.
        cluster.try_get(*number, "/ready").is_ok()
            && cluster.try_get(*number, "/children/job").is_ok_and(|child| {
                child["state"] == "running" && child["node"] == *cluster.node(*number).name
            })
    };
    wait_until("the singleton runs", PATIENCE, || cluster.awake().into_iter().find(runs_it).ok_or("nowhere"))
}

#[test]
fn a_cast_releases_kept_replies_and_a_killed_run_is_repeated_with_its_id() {
    let mut cluster = start_application(run_node);
    for number in 0..3 {
        std::thread::scope(|scope| {
            let call = scope.spawn(|| {
                cluster.http.post(&cluster.node(number).http, "/workers/door/front/wait", &json!({}))
            });
            wait_until("the call has its reply", PATIENCE, || {
                let opened = cluster.http.get(&cluster.node((number + 1) % 3).http, "/open")?;
                check(call.is_finished(), || opened.text())
            });
            assert_eq!(call.join().unwrap().unwrap().json(), "front");
        });
    }
    let victim = host(&cluster);
    let now = SystemTime::now();
    let begun = wait_for_step(&cluster, |step| step.due > now);
    cluster.kill9(victim);
    assert_eq!(wait_for_step(&cluster, |step| step.is_end && step.due > now).id, begun.id);
}

#[test]
#[ignore = "takes more than a minute"]
fn no_run_is_missing_if_the_singleton_is_moved_or_killed_every_two_seconds() {
    let mut cluster = start_application(run_node);
    let first = wait_for_step(&cluster, |_| true).due;
    for nth in 0..30 {
        // Each fifth fault falls into a run.
        let at = first + Duration::from_millis(300 + 2000 * nth);
        std::thread::sleep(at.duration_since(SystemTime::now()).unwrap_or_default());
        let host = host(&cluster);
        if nth % 2 == 0 {
            cluster.kill9(host);
            cluster.launch(host);
        } else {
            let moved =
                cluster.http.post(&cluster.node(host).http, "/singletons/job/move", &json!({})).unwrap();
            assert!(moved.status < 300, "{}", moved.text());
        }
        eprintln!("fault {nth} on node {host} after {:?}", first.elapsed().unwrap());
    }
    wait_for_step(&cluster, |step| step.is_end && step.due >= first + 12 * PERIOD);
    let steps = steps(&cluster);
    let mut ids: BTreeMap<SystemTime, Vec<&str>> = BTreeMap::new();
    steps.iter().filter(|step| !step.is_end).for_each(|step| ids.entry(step.due).or_default().push(&step.id));
    eprintln!("attempts of each run: {:?}", ids.values().map(Vec::len).collect::<Vec<_>>());
    for nth in 0..=12 {
        assert!(
            steps.iter().any(|step| step.is_end && step.due == first + nth * PERIOD),
            "run {nth}: {steps:?}"
        );
    }
    assert!(ids.values().any(|attempts| attempts.len() > 1));
    assert!(ids.values().all(|attempts| attempts.iter().all(|id| *id == attempts[0])), "{ids:?}");
    assert_eq!(ids.values().flatten().collect::<BTreeSet<_>>().len(), ids.len());
}

#[test]
#[ignore = "starts two clusters, and waits for several runs"]
fn a_restored_schedule_keeps_its_phase() {
    let phase = |step: &Step| step.due.duration_since(UNIX_EPOCH).unwrap().as_millis() % PERIOD.as_millis();
    let dir = tempfile::tempdir().unwrap();
    let backup = dir.path().join("backup");
    let backup = backup.to_str().unwrap();
    let original = start_application(run_node);
    let first = wait_for_step(&original, |step| step.is_end);
    let output = tumen(&original, 0, &["backup", backup]);
    assert!(output.status.success(), "{output:?}");
    let id = original.get(0, "/backup")["id"].as_str().unwrap().to_owned();
    drop(original);
    let cluster = start_application(run_node);
    wait_for_step(&cluster, |step| step.is_end);
    for words in [&["restore", backup][..], &["restore", backup, "--replace", "--yes"]] {
        for command in [&[words, &["--from-cluster", &id]].concat()[..], &["effects", "release"]] {
            let output = tumen(&cluster, 0, command);
            assert!(output.status.success(), "{output:?}");
        }
        let now = SystemTime::now();
        assert_eq!(phase(&wait_for_step(&cluster, |step| step.due > now)), phase(&first), "{words:?}");
    }
}
