//! A node joins while the workers' database is away. The nodes are processes of this test binary.

use std::path::Path;
use std::process::{Child, Stdio};

use serde_json::json;
use tempfile::TempDir;
use tumen::prelude::*;
use tumen_harness::node::bare;
use tumen_harness::{Http, PATIENCE, check, own_process, ports, wait_until};

const ROLE: &str = "PARTITION_MOVES_NODE";
/// The variable with the path of a file. The database is away while that file exists.
const OUTAGE: &str = "PARTITION_MOVES_OUTAGE";
const PARTITIONS: usize = 8;

#[derive(Default)]
struct Desk;

#[tumen::worker("desk")]
impl Desk {
    fn on_start(&mut self) -> Result<()> {
        let is_away = Path::new(&std::env::var(OUTAGE).unwrap()).exists();
        if is_away { Err(Error::failed("the database is away")) } else { Ok(()) }
    }

    #[http]
    fn node(&mut self, cx: &mut Context<Self>) -> String {
        cx.node().to_string()
    }
}

fn run_node(name: &str) {
    std::thread::spawn(|| {
        // The end of stdin means that the test is over.
        std::io::stdin().lines().for_each(drop);
        std::process::exit(1);
    });
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let node = Node::builder("desks", name).partitions(PARTITIONS as u32).set("lease", "5s").env();
        node.register::<Desk>().start().await.unwrap().run_until_signal().await.unwrap();
    });
}

/// Returns one key of each partition.
fn keys(address: &str) -> Result<Vec<String>, String> {
    let mut keys = std::collections::BTreeMap::new();
    for key in 0..100 {
        let answer = Http::new().get(address, &format!("/partitions/key?key={key}"))?;
        check(answer.status == 200, || answer.text())?;
        let partition: serde_json::Value = serde_json::from_str(&answer.text()).unwrap();
        keys.insert(partition["id"].to_string(), key.to_string());
    }
    assert_eq!(keys.len(), PARTITIONS);
    Ok(keys.into_values().collect())
}

/// Calls each key, and checks the number of responses that contain a text.
fn check_answers(address: &str, keys: &[String], text: &str, wanted: usize) -> Result<(), String> {
    let mut answers = Vec::new();
    for key in keys {
        answers.push(Http::new().post(address, &format!("/workers/desk/{key}/node"), &json!({}))?.text());
    }
    check(answers.iter().filter(|it| it.contains(text)).count() == wanted, || format!("{answers:?}"))
}

#[test]
fn a_join_during_an_outage_stops_one_partition() {
    own_process::play_role(ROLE, run_node);
    let dir = TempDir::new().unwrap();
    let outage = dir.path().join("outage");
    let listen = [(); 2].map(|()| ports::take());
    let http = [(); 2].map(|()| ports::take());
    let launch = |number: usize| -> Child {
        let mut command = own_process::command();
        command.env(ROLE, format!("node-{number}")).env(OUTAGE, &outage).env("TUMEN_STATE_DIR", dir.path());
        command.env("TUMEN_LISTEN", &listen[number]).env("HTTP_ADDR", &http[number]);
        if number > 0 {
            command.env("TUMEN_JOIN", &listen[0]);
        }
        command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap()
    };

    let address = &http[0];
    let mut first = launch(0);
    let keys = wait_until("the partitions exist", PATIENCE, || keys(address));
    wait_until("the workers run", PATIENCE, || check_answers(address, &keys, r#""node-0""#, PARTITIONS));

    std::fs::write(&outage, "").unwrap();
    let mut second = launch(1);
    wait_until("one worker is down", PATIENCE, || check_answers(address, &keys, "the database is away", 1));

    wait_until("the command says that partitions stay", PATIENCE, || {
        let output = bare().args(["rebalance", "--http", address]).output().unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(!printed.contains("is balanced"), "{printed}");
        check(printed.contains("not balanced yet"), || printed.clone())
    });

    std::fs::remove_file(&outage).unwrap();
    wait_until("the others follow", PATIENCE, || {
        check_answers(address, &keys, r#""node-1""#, PARTITIONS / 2)
    });

    // This closes their stdin.
    first.wait().unwrap();
    second.wait().unwrap();
}
