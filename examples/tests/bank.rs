use std::time::Duration;

use tokio::time::sleep;
use tumen::testing::explore;

use super::*;

const PAUSE: Duration = Duration::from_millis(100);

#[tokio::test]
async fn money_is_neither_created_nor_lost() {
    explore(application, async |cluster| {
        let client = cluster.client();
        for key in ["ann", "ben"] {
            let account = client.entity::<Account>(key);
            while account.once_for("open").unwrap().open(100).await.is_err() {
                sleep(PAUSE).await;
            }
        }

        // It doesn't matter which transfers fail.
        for (from, to) in [("ann", "ben"), ("ben", "ann"), ("ann", "nobody")].repeat(4) {
            let _ = client.entity::<Account>(from).transfer(to.into(), 7).await;
            sleep(PAUSE).await;
        }

        cluster.end_faults().await;
        assert_eq!(total(client).await.unwrap().0, json!({ "total": 200, "deposits_under_way": 0 }));
    })
    .await;
}
