//! The slow tests of sent messages.

#[path = "../applications/sending/application.rs"]
mod application;
pub(crate) mod backups;
mod bank;

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tumen::Builder;
use tumen::entity::Returned;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use self::application::*;
use crate::SECOND;
use crate::http_client::http;

#[tokio::test]
async fn a_rejected_message_returns_once_and_is_then_a_dead_letter_for_an_operator() {
    let cluster = TestCluster::new(3).seed(3).start(desks).await;
    let ann = desk(&cluster, "ann");
    let ben = desk(&cluster, "ben");
    ben.call(Set(false, true)).await.unwrap();
    ann.call(pass("ben", ["1"])).await.unwrap();
    assert_eq!(notes(&cluster, "ann").await, ["1 from desk/ben: no thanks"]);

    ann.call(Set(false, true)).await.unwrap();
    ann.call(pass("ben", ["2"])).await.unwrap();
    ben.send(Note("3".into())).await.unwrap();
    ben.send(Note("4".into())).await.unwrap();
    assert!(health(&cluster).await.contains("no handler accepted 3 messages"));
    cluster.crash(cluster.primary_of("ben")).await;
    cluster.rolling_restart().await;
    let node = cluster.node(1);
    let mut dead = Vec::<tumen::admin::UndeliveredMessage>::new();
    while let Some(next) =
        node.admin().dead_letters(dead.last().map_or("", |last| &last.id), 1).await.unwrap().pop()
    {
        dead.push(next);
    }
    dead.sort_by_key(|letter| letter.message.to_string());
    let [second, third, fourth] = &dead[..] else { panic!("{dead:?}") };
    assert_eq!(
        (&*second.to, second.returned.as_deref(), &*second.error),
        ("desk/ann", Some("no thanks"), "not mine")
    );
    assert_eq!((&third.from, third.message.as_str(), &*third.error), (&None, Some("3"), "no thanks"));

    desk(&cluster, "ann").call(Set(false, false)).await.unwrap();
    desk(&cluster, "ben").call(Set(false, false)).await.unwrap();
    node.admin().retry_message(&second.id).await.unwrap();
    assert_eq!(
        http(&cluster, 0, &format!("POST /cluster/messages/{}/retry", third.id), &[], "").await.0,
        204
    );
    assert_eq!(http(&cluster, 0, &format!("DELETE /cluster/messages/{}", fourth.id), &[], "").await.0, 204);
    for id in [&*third.id, "9999-1", "x"] {
        assert_eq!(node.admin().retry_message(id).await.unwrap_err().code(), "not_found");
    }
    assert_eq!(notes(&cluster, "ann").await[1..], ["2 from desk/ben: no thanks"]);
    assert_eq!(notes(&cluster, "ben").await, ["3"]);
    assert!(!health(&cluster).await.contains("dead_letters"));
}
