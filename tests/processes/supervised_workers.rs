//! A worker panics, and SIGTERM arrives during long handlers. The nodes are processes of this test binary.

use std::fs::File;
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tempfile::TempDir;
use tumen::prelude::*;
use tumen::supervision::Supervision;
use tumen_harness::{Http, check, own_process, ports, wait_until};

const PATIENCE: Duration = Duration::from_secs(120);
const ROLE: &str = "SUPERVISED_WORKERS";

/// Waits this many milliseconds, and counts.
#[derive(Serialize, Deserialize)]
struct Wait(u64);

impl Message for Wait {
    type Reply = u32;
}

/// Panics if true, and hangs otherwise.
#[derive(Serialize, Deserialize)]
struct Break(bool);

impl Message for Break {
    type Reply = ();
}

#[derive(Default)]
struct Sound(u32);

impl Worker for Sound {
    const KIND: &'static str = "sound";

    async fn on_stop(&mut self, _: &mut Context<Self>) {
        eprintln!("stopped at {}", self.0);
    }
}

impl Handle<Wait> for Sound {
    async fn handle(&mut self, Wait(ms): Wait, _: &mut Context<Self>) -> Result<u32> {
        eprintln!("waits {ms} ms");
        tokio::time::sleep(Duration::from_millis(ms)).await;
        self.0 += 1;
        Ok(self.0)
    }
}

#[derive(Default)]
struct Faulty;

impl Worker for Faulty {
    const KIND: &'static str = "faulty";
    const SUPERVISION: Supervision = Supervision::new().stop_within(Duration::from_millis(300));
}

impl Handle<Break> for Faulty {
    async fn handle(&mut self, Break(panics): Break, _: &mut Context<Self>) -> Result<()> {
        assert!(!panics, "as ordered");
        eprintln!("hangs now");
        std::future::pending().await
    }
}

fn run_node(name: &str) {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    std::thread::spawn(|| {
        // The end of stdin means that the test is over.
        std::io::stdin().lines().for_each(drop);
        std::process::exit(1);
    });
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        // On a loaded machine a healthy node may be silent for longer than a short lease.
        let node =
            Node::builder("supervised", name).partitions(6).bootstrap_expect(3).set("lease", "5s").env();
        let node = node.worker::<Sound>(|w| w.handles_http::<Wait>("wait"));
        let node = node.worker::<Faulty>(|w| w.handles_http::<Break>("break"));
        node.start().await.unwrap().run_until_signal().await.unwrap();
    });
}

fn launch(dir: &Path, number: usize, listen: &[String], http: &str) -> Child {
    let mut command = own_process::command();
    command.env(ROLE, format!("node-{number}")).env("TUMEN_JOIN", listen.join(","));
    command
        .env("TUMEN_LISTEN", &listen[number])
        .env("HTTP_ADDR", http)
        .env("TUMEN_STATE_DIR", dir.join("state"));
    let log = File::create(dir.join(number.to_string())).unwrap();
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log).spawn().unwrap()
}

#[test]
fn a_sound_worker_outlives_the_panic_and_the_kill_of_its_neighbour_and_finishes_after_sigterm() {
    own_process::play_role(ROLE, run_node);
    let dir = TempDir::new().unwrap();
    let listen = [(); 3].map(|()| ports::take());
    let http = [(); 3].map(|()| ports::take());
    let mut nodes = [0, 1, 2].map(|number| launch(dir.path(), number, &listen, &http[number]));
    let log = |number: usize| std::fs::read_to_string(dir.path().join(number.to_string())).unwrap();
    let node_with = |text: &str| {
        wait_until(text, PATIENCE, || (0..3).find(|number| log(*number).contains(text)).ok_or("in no log"))
    };
    let post = |number: usize, path: &str, body| Http::new().post(&http[number], path, &body).unwrap().text();
    for (number, address) in http.iter().enumerate() {
        wait_until("the node is ready", PATIENCE, || {
            check(Http::new().get(address, "/ready")?.status == 200, || log(number))
        });
    }

    assert_eq!(post(0, "/workers/sound/k/wait", json!(0)), "1");
    let failure = post(0, "/workers/faulty/k/break", json!(true));
    assert!(failure.contains("as ordered"), "{failure}");
    let primary = node_with("waits 0 ms");
    std::thread::scope(|scope| {
        scope.spawn(|| post((primary + 1) % 3, "/workers/faulty/k/break", json!(false)));
        assert_eq!(node_with("hangs now"), primary);
        let call = scope.spawn(|| post(primary, "/workers/sound/k/wait", json!(2500)));
        assert_eq!(node_with("waits 2500 ms"), primary);
        kill_process(Pid::from_child(&nodes[primary]), Signal::TERM).unwrap();
        assert_eq!(call.join().unwrap(), "2", "{}", log(primary));
    });
    let status =
        wait_until("the node ends", PATIENCE, || nodes[primary].try_wait().unwrap().ok_or("it runs"));
    let written = log(primary);
    assert!(status.success() && written.contains("stopped at 2"), "{written}");
    assert!(written.lines().any(|line| line.contains("killed") && line.contains("faulty")), "{written}");
    assert!(!written.contains("hand-over incomplete"), "{written}");
    assert_eq!(post((primary + 1) % 3, "/workers/sound/k/wait", json!(0)), "1");
    for mut node in nodes {
        // This closes its stdin.
        node.wait().unwrap();
    }
}
