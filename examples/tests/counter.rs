use tokio::time::sleep;
use tumen::testing::explore;

use super::*;

const PAUSE: Duration = Duration::from_millis(100);

#[tokio::test]
async fn no_total_is_returned_twice() {
    explore(application, async |cluster| {
        let mut totals = Vec::new();
        for _ in 0..15 {
            totals.extend(cluster.client().entity::<Counter>("visits").add(1).await);
            sleep(PAUSE).await;
        }
        assert!(totals.is_sorted_by(|earlier, later| earlier < later), "{totals:?}");
    })
    .await;
}
