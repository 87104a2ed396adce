//! Effects through deploys and restores.

use super::*;
use crate::sending::backups::{back_up, restore};

/// It has renamed `charge`, its parameter and `charged`, and has no `mail`.
#[derive(Default, Serialize, Deserialize)]
struct Next {
    results: Vec<String>,
}

#[tumen::entity("order")]
impl Next {
    #[was(charge)]
    #[effect(then = paid)]
    async fn pay(cx: &EffectContext, #[was(card)] _means: Card, #[default(5)] tip: u32) -> Result<String> {
        Ok(format!("tip {tip} in attempt {}", cx.get::<Bank>()?.note(cx.id())))
    }

    fn paid(&mut self, means: Card, receipt: Result<String>) -> Result<()> {
        self.results.push(format!("{means:?} {}", receipt?));
        Ok(())
    }

    fn results(&self) -> Vec<String> {
        self.results.clone()
    }
}

#[tokio::test]
async fn a_renamed_effect_continues_and_an_unknown_one_waits_for_its_version() {
    let bank = Bank::default();
    let cluster = TestCluster::new(1).seed(1).disks().start(bank.shop()).await;
    order(&cluster, 1).write(1).await.unwrap();
    order(&cluster, 1).place(vec![Card::Hangs]).await.unwrap();
    sleep(SECOND).await;
    let provided = bank.clone();
    cluster.deploy(move |node| node.provide(provided.clone()).register::<Next>().removed("order.ids"));
    cluster.rolling_restart().await;
    cluster.advance(7200 * SECOND).await;
    assert_eq!(order(&cluster, 1).results().await.unwrap(), ["Hangs tip 5 in attempt 2"]);
    let failing = cluster.node(0).admin().failing_messages("", 9).await.unwrap();
    assert!(failing[0].error.contains("no effect order.mail"), "{failing:?}");
    cluster.deploy(bank.shop());
    cluster.rolling_restart().await;
    drain(&cluster).await;
    assert_eq!([bank.attempts(), bank.ids().len()], [4, 2]);
}

#[tokio::test]
async fn after_a_restore_unfinished_effects_keep_their_ids_and_new_ones_get_others() {
    let bank = Bank::default();
    let cluster = TestCluster::new(3).seed(1).start(bank.shop()).await;
    order(&cluster, 1).place(vec![Card::Takes(3)]).await.unwrap();
    let backup = back_up(&cluster).await;
    drain(&cluster).await;
    order(&cluster, 1).place(vec![Card::Takes(2)]).await.unwrap();
    sleep(SECOND / 10).await;
    restore(&cluster, &backup).await;
    order(&cluster, 1).place(vec![Card::Takes(2)]).await.unwrap();
    drain(&cluster).await;
    let results = order(&cluster, 1).results().await.unwrap();
    assert_eq!(results, ["Takes(2) paid in attempt 1", "Takes(3) paid in attempt 2"]);
    assert_eq!(bank.ids().len(), 3);
    drop(cluster);

    let shop = bank.shop();
    let cluster = TestCluster::new(1).seed(1).start(move |node| shop(node).partitions(5)).await;
    restore(&cluster, &backup).await;
    sleep(4 * SECOND).await;
    assert_eq!(order(&cluster, 1).results().await.unwrap(), ["Takes(3) paid in attempt 3"]);
}
