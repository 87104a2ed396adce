//! Children that own children, on real processes.

use std::time::Instant;

use serde_json::json;
use tumen::axum::{Json, Router, routing};
use tumen::prelude::*;
use tumen::{ChildSpec, Down};
use tumen_harness::{Cluster, PATIENCE, check, wait_until};

use crate::supervised_children::{start_application, tumen};

struct Team {
    downs: u32,
}

#[tumen::child("team")]
impl Team {
    async fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        for name in ["left", "right"] {
            cx.start_child_with::<Player>(name, (), ChildSpec::new().all_for_one()).await?;
            cx.monitor(name, |down| Self::MESSAGES.ended(down))?;
        }
        cx.start_child_with::<Player>("keeper", (), ChildSpec::new().escalate()).await?;
        Ok(Self { downs: 0 })
    }

    fn ended(&mut self, down: Down) {
        self.downs += u32::from(down.will_restart);
    }

    #[http]
    fn downs(&self) -> u32 {
        self.downs
    }

    #[http]
    async fn hire(&mut self, cx: &mut ChildContext<Self>, from: usize, to: usize) -> Result<()> {
        let starts: Vec<_> =
            (from..to).map(|nth| cx.start_child::<Player>(format!("extra-{nth}"), ())).collect();
        futures_util::future::try_join_all(starts).await.map(drop)
    }
}

struct Player;

#[tumen::child("player")]
impl Player {
    fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        cx.join("players")?;
        Ok(Self)
    }

    #[http]
    fn crash(&mut self, cx: &mut ChildContext<Self>) {
        cx.fail("it broke");
    }
}

fn run_node(_: &str) {
    async fn begin(node: Node) -> Result<()> {
        node.start_child::<Team>("team", ()).await.map(drop)
    }
    /// Each instance of a player is a member of the group, whether a directory knows it or not.
    async fn players(node: Node) -> Json<[usize; 3]> {
        let members = node.admin().groups().iter().map(|group| group.all).sum();
        let has_team = node.lookup("team").is_ok_and(|found| found.is_some());
        let running =
            node.count_children().map_or(0, |counts| counts.running).saturating_sub(usize::from(has_team));
        Json([members, running, node.children_of("team").len()])
    }
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).with_env_filter("warn").init();
    std::thread::spawn(|| {
        // The end of stdin means that the test is over.
        drop(std::io::stdin().read_line(&mut String::new()));
        std::process::exit(0);
    });
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let routes =
            Router::new().route("/begin", routing::post(begin)).route("/players", routing::get(players));
        let node = Node::builder("teams", "nameless").partitions(4).bootstrap_expect(3).env().routes(routes);
        // On a loaded machine a healthy node may be silent for longer than a short lease.
        let node = node.set("lease", "3s").kv().register::<Team>().register::<Player>();
        node.start().await.unwrap().run_until_signal().await.unwrap();
    });
}

fn post(cluster: &Cluster, path: &str, body: &serde_json::Value) -> Result<String, String> {
    let answer = cluster.http.post(&cluster.node(cluster.awake()[0]).http, path, body)?;
    check(answer.status < 300, || answer.text()).map(|()| answer.text())
}

fn call(cluster: &Cluster, path: &str) -> Result<String, String> {
    post(cluster, path, &json!({}))
}

fn hire(cluster: &Cluster, from: usize, to: usize) -> Result<String, String> {
    post(cluster, "/children/team/team/hire", &json!({ "from": from, "to": to }))
}

fn run(cluster: &Cluster, words: &[&str]) {
    let output = tumen(cluster, cluster.awake()[0], words);
    assert!(output.status.success(), "{output:?}");
}

fn wait_for_players(cluster: &Cluster, count: usize) {
    wait_until(&format!("{count} players run"), PATIENCE, || {
        let counts = cluster.try_get(cluster.awake()[0], "/players")?;
        check(counts == json!([count, count, count]), || counts.to_string())
    });
}

#[test]
fn a_tree_restarts_together_outlasts_a_kill_and_returns_from_a_backup() {
    let mut cluster = start_application(run_node);
    call(&cluster, "/begin").unwrap();
    hire(&cluster, 0, 20).unwrap();
    call(&cluster, "/children/player/left/crash").unwrap();
    wait_until("both siblings have ended", PATIENCE, || {
        let downs = call(&cluster, "/children/team/team/downs")?;
        check(downs.trim() == "2", || downs.clone())
    });
    wait_for_players(&cluster, 23);
    let backup = cluster.dir().join("backup").display().to_string();
    run(&cluster, &["backup", &backup]);
    call(&cluster, "/children/player/keeper/crash").unwrap();
    wait_for_players(&cluster, 3);
    run(&cluster, &["restore", &backup, "--replace", "--yes"]);
    wait_for_players(&cluster, 23);

    let host = cluster.number_of(cluster.get(0, "/children/team")["node"].as_str().unwrap());
    cluster.kill9(host);
    wait_until("the owner runs again", PATIENCE, || hire(&cluster, 20, 21));
    wait_for_players(&cluster, 24);
    run(&cluster, &["children", "stop", "team", "--yes"]);
    wait_for_players(&cluster, 0);
}

#[test]
#[ignore = "starts many children: .ci/full runs it"]
fn a_large_tree_ends_with_its_owner() {
    let count = std::env::var("TUMEN_TREE_CHILDREN").map_or(10_000, |it| it.parse().unwrap());
    let cluster = start_application(run_node);
    call(&cluster, "/begin").unwrap();
    let begun = Instant::now();
    for from in (0..count).step_by(50) {
        hire(&cluster, from, count.min(from + 50)).unwrap();
    }
    wait_for_players(&cluster, count + 3);
    let started_in = begun.elapsed();
    run(&cluster, &["children", "stop", "team", "--yes"]);
    wait_for_players(&cluster, 0);
    eprintln!("{count} children started in {started_in:?}, and ended in {:?}", begun.elapsed() - started_in);
}
