//! `?` on the errors of other libraries means the same in methods, helpers and tasks.

use std::fmt::Debug;
use std::io;
use std::task::Poll;

use anyhow::Context as _;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::{SECOND, assert_fails};

#[tumen::typed_error]
enum FeedError {
    #[error("the feed is closed")]
    Closed,
}

fn read_feed() -> io::Result<u32> {
    Err(io::Error::other("the disk is gone"))
}

#[tumen::fallible]
fn with_io() -> Result<u32> {
    Ok(read_feed()? + 1)
}

#[tumen::fallible]
async fn with_anyhow() -> Result<impl Debug> {
    Ok(read_feed().context("cannot import")? + 1)
}

#[tumen::fallible]
fn with_own(plain: Result<u32>, typed: Result<u32, FeedError>) -> Result<u32> {
    Ok(plain? + typed?)
}

/// Has a method with the name and the arguments of a context's.
struct Pool;

impl Pool {
    async fn spawn(&self, _: &str, task: impl Future<Output = Option<u32>>) -> Option<u32> {
        task.await
    }
}

#[derive(Default)]
struct Importer {
    imported: u32,
}

#[tumen::child("importer")]
impl Importer {
    fn in_method(&self) -> Result<u32> {
        Ok(read_feed()? + 1)
    }

    fn in_helper(&self) -> Result<u32> {
        with_io()
    }

    fn in_task(&mut self, cx: &mut ChildContext<Self>, text: String) -> Result<()> {
        let importer = cx.myself();
        let polled: Poll<Result<()>> = Poll::Pending;
        cx.spawn("import", async move {
            let polled = polled?;
            assert!(polled.is_pending());

            importer.store(text.parse::<u32>()?).await
        })
    }

    async fn in_other_pool(&mut self, cx: &mut ChildContext<Self>, n: u32) -> Option<u32> {
        assert!(!cx.has_task("other"));
        let cx = Pool;
        cx.spawn("other", async move { Some(n.checked_sub(1)? * 2) }).await
    }

    fn store(&mut self, count: u32) {
        self.imported = count;
    }

    fn imported(&self) -> u32 {
        self.imported
    }
}

async fn start() -> TestCluster {
    let cluster = TestCluster::new(1).seed(1).start(|node| node.register::<Importer>()).await;
    cluster.node(0).start_child::<Importer>("one", ()).await.unwrap();
    cluster
}

#[tokio::test]
async fn a_helper_fails_as_a_method_does() {
    let cluster = start().await;
    let importer = cluster.node(0).child::<Importer>("one");

    let of_method = importer.in_method().await.unwrap_err();
    let of_helper = importer.in_helper().await.unwrap_err();
    assert_eq!(of_helper.code(), "worker_failed");
    assert_eq!(of_helper.to_string(), of_method.to_string());

    assert_fails(with_anyhow().await, "cannot import: the disk is gone");
}

#[test]
fn rejections_and_rejections_keep_their_meaning() {
    assert_eq!(with_own(Ok(1), Ok(2)).unwrap(), 3);
    assert_eq!(with_own(Err(Error::rejected("no")), Ok(2)).unwrap_err().code(), "rejected");
    assert!(matches!(with_own(Err(Error::NoLeader), Ok(2)), Err(Error::NoLeader)));

    let typed = with_own(Ok(1), Err(FeedError::Closed)).unwrap_err();
    assert!(matches!(FeedError::from(typed), FeedError::Closed));
}

#[tokio::test]
async fn a_foreign_error_in_a_task_restarts_its_owner() {
    let cluster = start().await;
    let importer = cluster.node(0).child::<Importer>("one");

    importer.in_task("7".into()).await.unwrap();
    tokio::time::sleep(SECOND).await;
    assert_eq!(importer.imported().await.unwrap(), 7);

    importer.in_task("seven".into()).await.unwrap();
    tokio::time::sleep(5 * SECOND).await;
    assert_eq!(importer.imported().await.unwrap(), 0);
}

#[tokio::test]
async fn another_spawn_keeps_the_question_mark_of_rust() {
    let cluster = start().await;
    let importer = cluster.node(0).child::<Importer>("one");

    assert_eq!(importer.in_other_pool(3).await.unwrap(), Some(4));
    assert_eq!(importer.in_other_pool(0).await.unwrap(), None);
}
