//! tumen changes nothing in the application's own ractor actors, whose names exist in each process.

use std::time::Duration;

use tumen::axum::{Router, routing};
use tumen::prelude::*;
use tumen::ractor::{Actor, ActorProcessingErr, ActorRef, pg, registry};
use tumen_harness::{Cluster, Options, PATIENCE, check, wait_until};

use crate::supervised_children::start_application_with;

/// Its message is serialisable, so ractor_cluster announces it.
struct Cache;

impl Actor for Cache {
    type Msg = String;
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<String>, (): ()) -> Result<(), ActorProcessingErr> {
        Ok(())
    }
}

async fn describe() -> String {
    let is_registered = |name: &str| registry::where_is(name).is_some();
    let members = pg::get_members(&"indexes".to_owned()).len();
    format!("cache: {}, index: {}, members: {members}", is_registered("cache"), is_registered("index"))
}

async fn stop_index() {
    registry::where_is("index").unwrap().stop_and_wait(None, Some(Duration::from_secs(30))).await.unwrap();
}

#[tokio::main]
async fn run_node(_: &str) {
    // The end of stdin means that the test is over.
    std::thread::spawn(|| std::process::exit(std::io::stdin().lines().count() as i32));

    Actor::spawn(Some("cache".into()), Cache, ()).await.unwrap();
    let (index, _) = Actor::spawn(Some("index".into()), Cache, ()).await.unwrap();
    pg::join("indexes".into(), vec![index.get_cell()]);

    let routes =
        Router::new().route("/actors", routing::get(describe)).route("/stop-index", routing::get(stop_index));
    let node = Node::builder("names", "nameless").partitions(4).bootstrap_expect(3).env().routes(routes);
    node.start().await.unwrap().run_until_signal().await.unwrap();
}

fn wait_for(cluster: &Cluster, number: usize, expected: &str) {
    wait_until(expected, PATIENCE, || {
        let text = cluster.http.get(&cluster.node(number).http, "/actors")?.text();
        check(text == expected, || text.clone())
    });
}

#[test]
fn a_remote_actor_that_stops_leaves_the_local_name_alone() {
    let mut cluster = start_application_with(run_node, Options::default().long_lease());
    wait_for(&cluster, 0, "cache: true, index: true, members: 3");

    cluster.http.get(&cluster.node(1).http, "/stop-index").unwrap();
    wait_for(&cluster, 0, "cache: true, index: true, members: 2");

    cluster.terminate(2);
    wait_for(&cluster, 0, "cache: true, index: true, members: 1");
    wait_for(&cluster, 1, "cache: true, index: false, members: 1");
}
