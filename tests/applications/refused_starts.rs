//! A start that fails because tumen itself rejected a request doesn't use up the child's restarts.

use std::cell::Cell;

use tokio::time::sleep;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;

thread_local! {
    static REFUSALS: Cell<u32> = const { Cell::new(0) };
    static IS_BROKEN: Cell<bool> = const { Cell::new(false) };
}

#[derive(Default, Serialize, Deserialize)]
struct Catalogue;

#[tumen::entity("catalogue")]
impl Catalogue {
    async fn load(&mut self) -> Result<()> {
        sleep(SECOND / 10).await;
        if IS_BROKEN.get() { Err(Error::rejected(CallError::Overloaded.to_string())) } else { Ok(()) }
    }
}

struct Job;

#[tumen::child("job")]
impl Job {
    async fn start((): (), cx: &mut ChildContext<Self>) -> Result<Self> {
        let loaded = cx.node_handle().entity::<Catalogue>("all").load().await;
        if loaded.as_ref().is_err_and(|why| why.code() == "overloaded") {
            REFUSALS.set(REFUSALS.get() + 1);
        }
        loaded.map(|()| Self)
    }

    fn crash(&mut self, cx: &mut ChildContext<Self>) {
        cx.fail("as requested");
    }

    fn ping(&mut self) {}
}

/// Lets this many children crash together. Returns the number of those that fail permanently.
async fn given_up_of(count: usize, is_broken: bool) -> usize {
    let cluster =
        TestCluster::new(1).seed(1).start(|node| node.register::<Catalogue>().register::<Job>()).await;
    let node = cluster.node(0);
    let mut jobs = Vec::new();
    for number in 0..count {
        let spec = tumen::ChildSpec::new().restarts_max(5);
        jobs.push(node.spawn_child_with::<Job>(format!("job-{number}"), (), spec).await.unwrap());
    }

    IS_BROKEN.set(is_broken);
    jobs.iter().for_each(|job| job.cast().crash().unwrap());
    sleep(60 * SECOND).await;

    let mut given_up = 0;
    for job in jobs {
        given_up += usize::from(job.ping().await.is_err());
    }
    given_up
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn children_that_overload_an_entity_in_their_starts_all_return() {
    assert_eq!(given_up_of(120, false).await, 0);
    assert!(REFUSALS.get() > 0);
}

#[tokio::test]
async fn a_rejection_with_the_same_text_counts() {
    assert_eq!(given_up_of(2, true).await, 2);
}
