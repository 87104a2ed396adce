//! The resources that a node gives its entities, workers and children.

use tumen::Builder;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::assert_fails;

struct Pool(String);

#[derive(Default, Serialize, Deserialize)]
struct User;

messages! { Whose -> (String, String); }

#[tumen::entity("user")]
impl User {
    fn whose(&mut self, cx: &EntityContext<Self>) -> Result<(String, String)> {
        Ok((cx.get::<Pool>()?.0.clone(), cx.node().to_string()))
    }
}

impl Worker for User {
    const KIND: &'static str = "user";
}

impl Handle<Whose> for User {
    async fn handle(&mut self, _: Whose, cx: &mut Context<Self>) -> Result<(String, String)> {
        Ok((cx.get::<Pool>()?.0.clone(), cx.node().to_string()))
    }
}

struct Job(String);

impl Child for Job {
    const KIND: &'static str = "job";
    type Args = ();

    async fn start((): (), cx: &mut ChildContext<Self>) -> Result<Self> {
        Ok(Self(cx.get::<Pool>()?.0.clone()))
    }
}

impl Receive<Whose> for Job {
    async fn receive(&mut self, _: Whose, cx: &mut ChildContext<Self>) -> Result<(String, String)> {
        Ok((self.0.clone(), cx.node().to_string()))
    }
}

fn application(node: Builder) -> Builder {
    node.register::<User>().worker::<User>(|w| w.handles::<Whose>()).child::<Job>(|c| c.receives::<Whose>())
}

#[tokio::test]
async fn each_actor_gets_the_last_resource_of_its_own_node() -> Result<()> {
    let setup =
        |node| application(node).provide(Pool("real".into())).provide_with(|name| Pool(name.to_string()));
    let cluster = TestCluster::new(3).seed(1).start(setup).await;
    let node = cluster.node(0);
    assert_eq!(node.resource::<Pool>()?.0, "node-0");
    for key in ["a", "b", "c", "d", "e", "f"] {
        let job = node.start_child::<Job>(key, ()).await?;
        let entity = node.entity::<User>(key).whose().await?;
        for (pool, node) in [entity, node.call(key, Whose).await?, job.call(&node, Whose).await?] {
            assert_eq!(pool, node);
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_missing_resource_is_named() {
    let cluster = TestCluster::new(1).seed(1).start(|node| application(node).provide(7_u32)).await;
    let result = cluster.node(0).entity::<User>("a").whose().await;
    assert_fails(result, "resources::Pool; pass one to Builder::provide");
}
