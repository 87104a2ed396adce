//! The supervision trees that `Admin::tree` and `GET /cluster/tree` return.

use std::future::pending;
use std::time::Duration;

use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::time::{Instant, sleep};
use tumen::prelude::*;
use tumen::supervision::{ClusterTree, Supervision, TreeRole, Trouble};
use tumen::testing::TestCluster;
use tumen::{Builder, ChildSpec};

use crate::http_client::http;

const SECOND: Duration = Duration::from_secs(1);

/// Links this many levels of actors below itself.
struct Chain;

impl Actor for Chain {
    type Msg = ();
    type State = ();
    type Arguments = u8;

    async fn pre_start(&self, myself: ActorRef<()>, levels: u8) -> Result<(), ActorProcessingErr> {
        if levels > 0 {
            ractor::ActorRuntime::spawn_linked_instant(None, Self, levels - 1, myself.get_cell())?;
        }
        Ok(())
    }
}

#[derive(Default)]
struct Job;

#[tumen::child("job")]
impl Job {
    const SUPERVISION: Supervision = Supervision::new().stuck_after(SECOND);

    async fn hang(&mut self) {
        pending::<()>().await;
    }

    fn crash(&mut self) {
        panic!("the input is broken");
    }

    async fn grow(&mut self, cx: &mut ChildContext<Self>) -> Result<()> {
        cx.spawn("feed", pending())?;
        cx.spawn_actor("chain", Chain, 1).await?;
        cx.start_child::<Self>("helper", ()).await.map(drop)
    }
}

#[derive(Default)]
struct Reader;

#[tumen::worker("reader")]
impl Reader {
    fn fail(&mut self, cx: &mut Context<Self>) -> Result<()> {
        cx.spawn("follow", async { Err(Error::failed("the queue is gone")) })
    }
}

fn jobs(node: Builder) -> Builder {
    node.partitions(4).register::<Job>().register::<Reader>()
}

async fn tree(cluster: &TestCluster, query: &str) -> ClusterTree {
    serde_json::from_str(&http(cluster, 0, &format!("GET /cluster/tree?{query}"), &[], "").await.1).unwrap()
}

#[tokio::test]
async fn the_tree_puts_a_stuck_child_first_and_shows_what_is_linked_below_it() {
    let cluster = TestCluster::new(3).seed(1).start(jobs).await;
    let node = cluster.node(0);
    for number in 0..30 {
        node.start_child::<Job>(format!("job-{number}"), ()).await.unwrap();
    }
    let job = node.child::<Job>("job-29");
    job.grow().await.unwrap();
    for _ in 0..4 {
        job.cast().hang().unwrap();
    }
    sleep(3 * SECOND).await;
    let all = tree(&cluster, "limit=2").await;
    let stuck = all.find("job-29").unwrap();
    assert_eq!(stuck.trouble, Some(Trouble::Stuck));
    assert!(stuck.handling.as_ref().unwrap().contains("hang") && stuck.handling_ms > Some(2500), "{stuck:?}");
    assert!(matches!(stuck.mailbox, Some(3 | 4)), "{stuck:?}");
    assert_eq!(stuck.find("feed").unwrap().role, TreeRole::Task);
    assert_eq!(stuck.below.iter().find(|it| it.role == TreeRole::Linked).unwrap().below.len(), 1);
    let mut children = 0;
    for root in all.nodes.iter().map(|node| node.root.as_ref().unwrap()) {
        for name in ["Membership", "AssignmentCoordinator", "PartitionManager", "Router"] {
            assert!(root.find(name).unwrap().mailbox.is_some(), "{name}");
        }
        let groups = &root.find("DistributedSupervisor").unwrap().below;
        assert_eq!(root.troubled == 1, groups[0].below[0] == *stuck);
        children += groups.iter().map(|it| it.below.len() as u64 + it.omitted).sum::<u64>();
    }
    assert_eq!(children, 31);
    let owned = tree(&cluster, "name=job-29").await;
    assert_eq!(owned.find("helper").unwrap().owner.as_deref(), Some("job-29"));
    assert_eq!(owned.find("job-0"), None);
    for owners in [all.owners.unwrap(), owned.owners.unwrap()] {
        let owner = &owners.below[0];
        assert_eq!((&*owner.name, owner.trouble), ("job-29", Some(Trouble::Stuck)));
        assert_eq!(owner.below[0].name, "helper");
        assert_eq!(owner.below[0].node, Some(node.lookup("helper").unwrap().unwrap().node.node.to_string()));
    }
}

#[tokio::test]
async fn restarts_and_errors_outlive_an_instance_and_a_silent_node_hides_no_other() {
    let cluster = TestCluster::new(3).seed(2).start(jobs).await;
    let node = cluster.node(0);
    node.start_child::<Job>("é", ()).await.unwrap();
    node.start_child_with::<Job>("frail", (), ChildSpec::new().restarts_max(0)).await.unwrap();
    for name in ["é", "frail"] {
        node.child::<Job>(name).crash().await.unwrap_err();
    }
    node.worker::<Reader>("a").fail().await.unwrap();
    sleep(2 * SECOND).await;
    node.admin().move_child("é").await.unwrap();
    sleep(2 * SECOND).await;
    let all = tree(&cluster, "").await;
    let moved = all.find("é").unwrap();
    assert!(moved.restarts == 1 && moved.last_error.as_ref().unwrap().contains("is broken"), "{moved:?}");
    assert_eq!(all.find("frail").unwrap().trouble, Some(Trouble::GivenUp));
    let host = cluster.node(cluster.primary_of("a"));
    let readers = tree(&cluster, &format!("kind=reader&node={}", host.name())).await;
    let reader = &readers.find("PartitionManager").unwrap().below[0].below[0];
    assert!(reader.restarts == 1 && reader.last_error.as_ref().unwrap().contains("is gone"), "{reader:?}");
    assert_eq!(http(&cluster, 0, "GET /cluster/tree?node=nobody", &[], "").await.0, 404);

    cluster.freeze(2);
    let begun = Instant::now();
    let answered: Vec<_> = tree(&cluster, "").await.nodes.iter().map(|it| it.error.is_none()).collect();
    assert!(begun.elapsed() < SECOND);
    assert_eq!(answered, [true, true, false]);
}
