//! Nodes that differ: callers, programs that are missing a kind, and a worker that doesn't start on one node.

use std::collections::BTreeSet;
use std::process::{Child, Stdio};

use tumen::axum::Router;
use tumen::axum::routing::get;
use tumen::prelude::{Context, Deserialize, Error, Handle, Message, Node, Result, Serialize, Worker};
use tumen_harness::http::Http;
use tumen_harness::{Cluster, Options, PATIENCE, check, own_process, ports, wait_until};

/// Environment variable with the name of the node to run, which selects its program.
const ROLE: &str = "PLACEMENT_ROLE";

/// A worker that replies with the name of its node.
struct Pool(String);

#[derive(Serialize, Deserialize)]
struct Locate;

impl Message for Locate {
    type Reply = String;
}

impl Worker for Pool {
    const KIND: &'static str = "pool";
}

impl Handle<Locate> for Pool {
    async fn handle(&mut self, _: Locate, _: &mut Context<Self>) -> Result<String> {
        Ok(self.0.clone())
    }
}

async fn serving_nodes(node: Node) -> Result<String> {
    let mut names = BTreeSet::new();
    for key in 0..60 {
        names.insert(node.call(key.to_string(), Locate).await?);
    }
    Ok(Vec::from_iter(names).join(" "))
}

fn run_node(name: &str) {
    let node = Node::builder("shop", name)
        .set("lease", tumen_harness::LEASE)
        .partitions(12)
        .env()
        .routes(Router::new().route("/serving", get(serving_nodes)));
    let node = match name {
        "bare" | "caller" => node,
        "lacking" => node.kv(),
        _ => node.kv().worker_with(
            |place| async move {
                match place.node.as_str() {
                    "broken" => Err(Error::rejected("no database")),
                    name => Ok(Pool(name.to_owned())),
                }
            },
            |worker| worker.handles::<Locate>(),
        ),
    };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _node = runtime.block_on(node.start()).unwrap();
    // The end of stdin means that the test is over.
    drop(std::io::read_to_string(std::io::stdin()));
    std::process::exit(0);
}

struct Process {
    child: Child,
    listen: String,
    http: String,
}

impl Process {
    fn start(name: &str, join: &str) -> Self {
        let listen = ports::take();
        let http = ports::take();
        let mut command = own_process::command();
        command.envs([
            (ROLE, name),
            ("TUMEN_LISTEN", &*listen),
            ("TUMEN_HTTP_ADDR", &*http),
            ("TUMEN_JOIN", join),
        ]);
        command.env("TUMEN_CALLER", (name == "caller").to_string());
        Self { child: command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap(), listen, http }
    }

    fn wait_for(&self, path: &str, holds: impl Fn(&str) -> bool) {
        let http = Http::new();
        wait_until(path, PATIENCE, || {
            let text = http.get(&self.http, path)?.text();
            check(holds(&text), || text.clone())
        });
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

#[test]
fn all_calls_reach_the_one_node_that_can_run_their_kind() {
    own_process::play_role(ROLE, run_node);
    let sound = Process::start("sound", "");
    sound.wait_for("/serving", |nodes| nodes == "sound");
    let others = ["broken", "lacking", "bare", "caller"].map(|name| Process::start(name, &sound.listen));
    sound.wait_for("/cluster/actors", |text| {
        ["pool", "broken", "no database", "have moved"].iter().all(|it| text.contains(it))
    });
    for other in &others {
        other.wait_for("/serving", |nodes| nodes == "sound");
    }
    others[3].wait_for("/backup", |text| text.contains("another node"));
}

#[test]
fn the_flag_makes_a_caller_and_is_rejected_without_seeds_or_over_data() {
    let mut cluster = Cluster::start(1, Options::default().small().disks());
    let caller = cluster.add(&[0]);
    cluster.node_mut(caller).flag(&["--caller"]);
    cluster.launch(caller);
    wait_until("the caller is ready", PATIENCE, || cluster.try_get(caller, "/ready"));
    cluster.put(caller, "key", "value");
    let shown = cluster.get(0, "/cluster");
    assert_eq!(shown["nodes"][caller]["weight"], 0);
    assert!(shown["nodes"][caller]["services"].to_string().contains("+caller"), "{shown}");
    cluster.kill9(caller);
    cluster.terminate(0);

    let seed = cluster.node(caller).listen.clone();
    let node = cluster.node_mut(0);
    node.forget_flags(&["--join"]);
    for (flags, refusal) in
        [(["--caller", "true"], "never bootstraps"), (["--join", &*seed], "has the data of a node")]
    {
        node.flag(&flags);
        node.launch();
        assert!(!node.wait_for_end(PATIENCE).success());
        assert!(node.log().contains(refusal), "{}", node.log());
    }
}
