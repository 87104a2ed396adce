//! Deploys that move or rename the types of messages.

use std::time::Duration;

use futures_util::future::join_all;
use tumen::prelude::*;
use tumen::ractor::{self, Actor, ActorProcessingErr, ActorRef, RpcReplyPort};
use tumen::testing::TestCluster;
use tumen::{Builder, CallOptions, IdempotencyKey, TopicEvent};

use crate::http_client::HttpClient;
use crate::{SECOND, assert_fails};

/// Defines the application with its messages in the present module.
macro_rules! release {
    ($add:ident $(, $name:literal)?) => {
        #[derive(Serialize, Deserialize)]
        pub(crate) struct $add(pub(crate) u64);

        impl Message for $add {
            type Reply = u64;

            $(fn name() -> &'static str { $name })?
        }

        #[derive(Serialize, Deserialize)]
        pub(crate) struct Item(pub(crate) u64);

        #[derive(Serialize, Deserialize)]
        pub(crate) struct Read<T>(pub(crate) Vec<T>);

        impl<T: Serialize + serde::de::DeserializeOwned + Send + 'static> Message for Read<T> {
            type Reply = u64;
        }

        impl EntityHandler<$add> for Sum {
            async fn handle(&mut self, add: $add, _: &mut EntityContext<Self>) -> Result<u64> {
                self.0 += add.0;
                Ok(self.0)
            }
        }

        impl EntityQuery<Read<Item>> for Sum {
            fn query(&self, _: Read<Item>) -> Result<u64> {
                Ok(self.0)
            }
        }

        impl Handle<$add> for Sum {
            async fn handle(&mut self, add: $add, cx: &mut Context<Self>) -> Result<u64> {
                cx.commit(self, add.0).map(|()| self.0)
            }
        }

        impl Query<Read<Item>> for Sum {
            fn query(&self, _: Read<Item>) -> Result<u64> {
                Ok(self.0)
            }
        }

        impl Receive<$add> for Echo {
            async fn receive(&mut self, add: $add, _: &mut ChildContext<Self>) -> Result<u64> {
                Ok(add.0)
            }
        }

        pub(crate) fn register(node: Builder) -> Builder {
            node.partitions(3)
                .entity::<Sum>(|e| e.handles_http::<$add>("add").queries::<Read<Item>>())
                .replicated::<Sum>(|w| w.handles_http::<$add>("add").queries::<Read<Item>>())
                .child::<Echo>(|c| c.receives::<$add>())
        }

        pub(crate) async fn join_group(node: &Node) {
            let (actor, _) = Actor::spawn(None, Echo, ()).await.unwrap();
            let hosted = node.host(&actor, |add: $add, reply| EchoMsg(add.0, reply));
            node.group::<$add>("all").unwrap().join(&hosted).unwrap();
        }

        /// Sends each kind of message to each partition, child and member, and repeats the calls with idempotency keys.
        pub(crate) async fn call_all(node: &Node, keys: &[String]) {
            let read = || Read(vec![Item(1)]);
            let age = Duration::from_secs(60);
            let call = async |key: &String| {
                let entity = node.entity::<Sum>(key);
                let options = once(node, key);
                assert_eq!(entity.call_with($add(1), options).await.unwrap(), 1, "keyed entity {key}");
                assert_eq!(node.call_with(key, $add(1), options).await.unwrap(), 1, "keyed worker {key}");
                assert_eq!(entity.call($add(0)).await.unwrap(), 1);
                assert_eq!(node.call(key, $add(0)).await.unwrap(), 1);
                assert_eq!(entity.query(read()).await.unwrap(), 1);
                assert_eq!(node.call(key, read()).await.unwrap(), 1);
                assert!(entity.query_replica(read(), age).await.unwrap().value <= 1);
                assert!(node.read_replica(key, read(), age).await.unwrap().value <= 1);
            };
            join_all(keys.iter().map(call)).await;
            for child in 0..CHILDREN {
                assert_eq!(node.call_name(format!("echo-{child}"), $add(7)).await.unwrap(), 7);
            }
            let group = node.group::<$add>("all").unwrap();
            assert_eq!(group.ask($add(8)).await.unwrap().replies.len(), 3);
            for member in group.members() {
                assert_eq!(member.call(node, $add(9)).await.unwrap(), 9);
            }
        }
    };
}

const CHILDREN: usize = 6;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Sum(u64);

impl Entity for Sum {
    const KIND: &'static str = "sum";
}

impl Worker for Sum {
    const KIND: &'static str = "sums";
}

impl Replicated for Sum {
    type Change = u64;

    fn apply(&mut self, amount: u64) {
        self.0 += amount;
    }
}

pub(crate) struct Echo;

impl Child for Echo {
    const KIND: &'static str = "echo";
    type Args = ();

    async fn start((): (), _: &mut ChildContext<Self>) -> Result<Self> {
        Ok(Self)
    }
}

pub(crate) struct EchoMsg(u64, RpcReplyPort<u64>);

impl ractor::Message for EchoMsg {}

impl Actor for Echo {
    type Msg = EchoMsg;
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<EchoMsg>, (): ()) -> Result<(), ActorProcessingErr> {
        Ok(())
    }

    async fn handle(
        &self,
        _: ActorRef<EchoMsg>,
        EchoMsg(number, reply): EchoMsg,
        (): &mut (),
    ) -> Result<(), ActorProcessingErr> {
        Ok(reply.send(number)?)
    }
}

fn once(node: &Node, key: &str) -> CallOptions {
    CallOptions { idempotency_key: Some(IdempotencyKey::new(key).unwrap()), ..node.call_options() }
}

mod first {
    use super::*;
    release!(Add);

    pub(crate) mod inner {
        use super::super::*;
        release!(Add);
    }
}

mod elsewhere {
    use super::*;
    release!(Deposit, "other_crate::Add");
}

/// Runs `$old` on node 0 and `$new` on the others, and then `$new` on all. Each node calls each other one.
macro_rules! deploy {
    ($old:path => $new:path) => {{
        use {$new as new, $old as old};
        let cluster = TestCluster::new(3).seed(4).start(old::register).await;
        cluster.deploy(new::register);
        for number in [1, 2] {
            cluster.restart(number).await;
            cluster.settle().await;
            new::join_group(&cluster.node(number)).await;
        }
        old::join_group(&cluster.node(0)).await;
        for child in 0..CHILDREN {
            cluster.node(0).get_or_start_child::<Echo>(format!("echo-{child}"), ()).await.unwrap();
        }
        tokio::time::sleep(SECOND).await;
        let key_at =
            |number| (0..99).map(|key| key.to_string()).find(|key| cluster.primary_of(key) == number);
        let keys = [0, 1, 2].map(|number| key_at(number).unwrap());
        new::call_all(&cluster.node(1), &keys).await;
        old::call_all(&cluster.node(0), &keys).await;
        new::call_all(&cluster.node(2), &keys).await;

        let mut prices = cluster.node(0).topic::<old::Item>("prices").unwrap().subscribe();
        cluster.node(1).topic("prices").unwrap().publish_retained(&new::Item(5)).await.unwrap();
        assert!(matches!(prices.next().await, Some(TopicEvent::Said { value: old::Item(5), .. })));
        for (key, root) in keys.iter().flat_map(|key| [(key, "entities/sum"), (key, "workers/sums")]) {
            let response = HttpClient::of(&cluster).send(&format!("POST /{root}/{key}/add"), "0").await;
            assert_eq!(response, (200, "1".into()));
        }

        cluster.restart(0).await;
        cluster.settle().await;
        new::join_group(&cluster.node(0)).await;
        tokio::time::sleep(SECOND).await;
        new::call_all(&cluster.node(0), &keys).await;
    }};
}

#[tokio::test]
async fn types_move_to_another_module() {
    deploy!(first::inner => first);
}

#[tokio::test]
async fn a_renamed_type_keeps_its_former_name() {
    deploy!(first => elsewhere);
}

#[tokio::test]
async fn the_rejection_of_an_unknown_type_names_the_message() {
    let cluster = TestCluster::new(2).seed(5).start(first::register).await;
    cluster.deploy(|node| node.entity::<Sum>(|e| e).replicated::<Sum>(|w| w).partitions(3));
    cluster.restart(1).await;
    cluster.settle().await;
    let key = (0..99).map(|key| key.to_string()).find(|key| cluster.primary_of(key) == 1).unwrap();
    let named = "messages of type slow::message_names::first::Add";
    assert_fails(cluster.node(0).call(&key, first::Add(1)).await, named);
    assert_fails(cluster.node(0).entity::<Sum>(&key).call(first::Add(1)).await, named);
    let (status, body) = HttpClient::of(&cluster).send(&format!("POST /entities/sum/{key}/add"), "1").await;
    assert!(status == 422 && body.contains(named) && body.contains("Message::name"), "{body}");
}

mod twins {
    use super::*;

    #[derive(Serialize, Deserialize)]
    pub(crate) struct Add(pub(crate) u64);

    impl Message for Add {
        type Reply = u64;
    }

    #[derive(Serialize, Deserialize)]
    pub(crate) struct Named(u64);

    impl Message for Named {
        type Reply = u64;

        fn name() -> &'static str {
            "Add"
        }
    }

    #[derive(Default)]
    pub(crate) struct Doubler;

    impl Worker for Doubler {
        const KIND: &'static str = "doubler";
    }

    impl Handle<Add> for Doubler {
        async fn handle(&mut self, add: Add, _: &mut Context<Self>) -> Result<u64> {
            Ok(2 * add.0)
        }
    }

    impl Handle<Named> for Doubler {
        async fn handle(&mut self, add: Named, _: &mut Context<Self>) -> Result<u64> {
            Ok(2 * add.0)
        }
    }
}

#[tokio::test]
async fn types_that_differ_only_in_their_modules_are_never_confused() {
    // With a second replica, all primaries would move to the node that has both kinds.
    let setup = |node| first::register(node).replication(1);
    let cluster = TestCluster::new(2).seed(6).disks().start(setup).await;
    cluster.deploy(move |node| setup(node).worker::<twins::Doubler>(|w| w.handles::<twins::Add>()));
    cluster.restart(1).await;
    cluster.settle().await;
    let key_at = |number| (0..99).map(|key| key.to_string()).find(|key| cluster.primary_of(key) == number);
    let old = key_at(0).unwrap();
    let new = key_at(1).unwrap();
    assert_fails(cluster.node(1).call(&old, twins::Add(5)).await, "twins::Add");
    assert_eq!(cluster.node(1).call(&new, twins::Add(5)).await.unwrap(), 10);
    assert_eq!(cluster.node(1).call(&old, first::Add(1)).await.unwrap(), 1);
    assert_eq!(cluster.node(0).call(&new, first::Add(1)).await.unwrap(), 1);
}

#[tokio::test]
async fn two_types_with_one_name_are_rejected_at_start() {
    let node =
        first::register(Node::builder("a", "b")).worker::<twins::Doubler>(|w| w.handles::<twins::Named>());
    assert_fails(node.start().await, "all have the name \"Add\"");
}
