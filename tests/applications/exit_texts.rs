//! A child's own text never passes for an end that counts against no limit.

use std::time::Duration;

use tokio::time::sleep;
use tumen::ChildSpec;
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen_core::names::registry::claim::Blameless;

struct Parrot;

#[tumen::child("parrot")]
impl Parrot {
    fn start() -> Result<Self> {
        Ok(Self)
    }

    fn crash(&mut self, text: String) {
        panic!("{text}");
    }
}

#[tokio::test]
async fn a_crash_with_the_text_of_a_lost_lease_counts() {
    let cluster = TestCluster::new(1).seed(1).start(|node| node.register::<Parrot>()).await;
    let node = cluster.node(0);
    node.start_child_with::<Parrot>("parrot", (), ChildSpec::new().restarts_max(0)).await.unwrap();

    node.child::<Parrot>("parrot").crash(Blameless::LeaseLost.to_string()).await.unwrap_err();
    sleep(Duration::from_secs(2)).await;
    assert_eq!(node.which_children("parrot", 1).unwrap(), []);
}
