//! The guide's recipe for unique values.

use std::cell::Cell;

use futures_util::TryStreamExt;
use futures_util::future::join_all;
use tokio::time::sleep;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::{SECOND, assert_fails};

/// Its key is an address.
#[derive(Default, Serialize, Deserialize)]
struct Email {
    owner: Option<String>,
}

#[tumen::entity("email")]
impl Email {
    fn claim(&mut self, cx: &mut EntityContext<Self>, user: String) -> Result<()> {
        if self.owner.is_some() {
            return Err(Error::rejected("the address is taken"));
        }
        self.owner = Some(user.clone());
        cx.send_to::<User>(user).granted()
    }

    fn release(&mut self, cx: &mut EntityContext<Self>) {
        cx.delete();
    }
}

#[derive(Default, Serialize, Deserialize)]
struct User {
    email: Option<String>,
    wanted: Option<String>,
}

#[tumen::entity("user")]
impl User {
    #[index]
    fn email(&self) -> Option<&str> {
        self.email.as_deref()
    }

    fn change_email(&mut self, cx: &mut EntityContext<Self>, address: String) -> Result<()> {
        if self.wanted.is_some() {
            return Err(Error::rejected("another change is under way"));
        }
        let address = self.wanted.insert(address.to_lowercase());
        // `granted` must not fail, so reject here what a key or the index can't take.
        if !(1..=254).contains(&address.len()) {
            return Err(Error::rejected("an address has 1 to 254 bytes"));
        }
        let user = cx.key().to_owned();
        cx.send_to::<Email>(address.as_str()).claim(user)
    }

    fn granted(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        if let Some(former) = &self.email {
            cx.send_to::<Email>(former).release()?;
        }
        self.email = self.wanted.take();
        Ok(())
    }

    #[returned(Email::claim)]
    fn denied(&mut self) {
        self.wanted = None;
    }
}

#[test]
fn the_guide_has_this_recipe() {
    let source = include_str!("unique_values.rs");
    let recipe = &source[source.find("/// Its key").unwrap()..source.find("\n#[test]").unwrap()];
    assert!(include_str!("../../docs/guide/indexes.md").contains(recipe));
}

#[tokio::test]
async fn an_address_that_the_index_would_reject_fails_at_the_first_step() {
    let setup = |node: tumen::Builder| node.partitions(2).register::<Email>().register::<User>();
    let cluster = TestCluster::new(1).seed(1).start(setup).await;
    let node = cluster.node(0);
    let user = node.entity::<User>("ann");

    // The second one grows in lower case.
    for address in ["x".repeat(600), "İ".repeat(127), String::new()] {
        assert_fails(user.change_email(address).await, "1 to 254 bytes");
    }
    assert_eq!(node.entities::<Email>().count("").await.unwrap(), 0);

    // A zero takes two bytes in an index, so no address needs more space there.
    let longest = "\0".repeat(254);
    user.change_email(longest.clone()).await.unwrap();
    sleep(SECOND).await;
    assert_eq!(node.find::<User>().by_email(longest).count().await.unwrap(), 1);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn users_who_compete_during_faults_share_no_address_and_leak_none() {
    let setup = |node: tumen::Builder| node.partitions(4).register::<Email>().register::<User>();
    let cluster = &TestCluster::new(3).seed(1).handlers_twice().start(setup).await;
    let has_ended = &Cell::new(false);

    let users = (0..6).map(|user| async move {
        let mut requested = 0;
        while !has_ended.get() {
            let address = format!("User-{}@example.org", cluster.random(8));
            let user = cluster.any_node().entity::<User>(user.to_string());
            requested += usize::from(user.change_email(address).await.is_ok());
            sleep(SECOND / 4).await;
        }
        requested
    });
    let (requested, ()) = tokio::join!(join_all(users), async {
        for _ in 0..3 {
            cluster.random_fault().await;
        }
        has_ended.set(true);
    });
    assert!(requested.iter().sum::<usize>() > 12, "{requested:?}");
    sleep(10 * SECOND).await;

    let node = cluster.node(0);
    let users: Vec<_> = node.entities::<User>().export("").try_collect().await.unwrap();
    let mut owners = 0;
    for (key, user) in users {
        assert_eq!(user.wanted, None, "user {key}");
        let Some(address) = user.email else { continue };
        assert_eq!(node.entities::<Email>().get(&address).await.unwrap().unwrap().owner, Some(key));
        owners += 1;
    }
    assert!(owners > 0);
    assert_eq!(node.entities::<Email>().count("").await.unwrap(), owners);
}
