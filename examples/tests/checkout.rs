use tokio::time::sleep;
use tumen::testing::explore;

use super::*;

const PAUSE: Duration = Duration::from_millis(100);

#[tokio::test]
async fn each_order_ends_and_only_shipped_ones_take_stock() {
    explore(application, async |cluster| {
        let client = cluster.client();
        let stock = client.entity::<Stock>("tea");
        while stock.once_for("first").unwrap().supply(3).await.is_err() {
            sleep(PAUSE).await;
        }

        let orders = ["1", "2", "3", "4", "5"].map(|key| client.entity::<Order>(key));
        for order in &orders {
            while order.place("tea".into(), 450).await.is_err() {
                sleep(PAUSE).await;
            }
            if cluster.random(2) == 0 {
                let _ = order.cancel().await;
            }
        }

        cluster.end_faults().await;
        let mut shipped = 0;
        for order in &orders {
            let outcome = order.outcome().await.unwrap().expect("the order has ended");
            shipped += u64::from(outcome == Status::Shipped);
        }
        let left = client.entities::<Stock>().get("tea").await.unwrap().unwrap().left;
        assert_eq!(left + shipped, 3);
    })
    .provide(|| Provider { url: None })
    .await;
}
