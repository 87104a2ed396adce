use tokio::time::sleep;
use tumen::testing::explore;

use super::*;

const PAUSE: Duration = Duration::from_millis(100);

#[tokio::test]
async fn a_confirmed_item_stays_in_its_cart() {
    explore(shop, async |cluster| {
        let cart = cluster.client().entity::<Cart>("ann");
        let items = ["tea", "jam", "rye", "egg", "fig"];
        for item in items {
            while cart.once_for(item).unwrap().add(item.into()).await.is_err() {
                sleep(PAUSE).await;
            }
            sleep(PAUSE).await;
        }

        cluster.end_faults().await;
        assert_eq!(cart.items().await.unwrap(), items);
    })
    .await;
}
