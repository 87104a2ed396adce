use tokio::time::sleep;
use tumen::testing::explore;

use super::*;

const PAUSE: Duration = Duration::from_millis(100);

#[tokio::test]
async fn abandoned_carts_return_all_stock() {
    explore(application, async |cluster| {
        let client = cluster.client();
        let stock = client.entity::<Stock>("tea");
        while stock.once_for("first").unwrap().supply(20).await.is_err() {
            sleep(PAUSE).await;
        }

        // The carts compete for the last pieces, and some carts are abandoned along the way.
        for user in ["ann", "ben", "cho"].repeat(6) {
            let _ = client.entity::<Cart>(user).add("tea".into(), 3, cluster.random(2) as u32).await;
            sleep(PAUSE).await;
        }

        cluster.end_faults().await;
        cluster.advance(Duration::from_secs(10)).await;
        assert_eq!(stock.available().await.unwrap(), 20);
        assert_eq!(client.entities::<Cart>().count("").await.unwrap(), 0);
    })
    .await;
}
