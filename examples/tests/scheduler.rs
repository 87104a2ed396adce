use std::time::Duration;

use tokio::time::sleep;
use tumen::testing::explore;

use super::*;

const PAUSE: Duration = Duration::from_millis(100);

#[tokio::test]
async fn runs_continue_after_faults() {
    explore(application, async |cluster| {
        sleep(30 * PAUSE).await;
        cluster.end_faults().await;

        let scheduler = cluster.client().child::<Scheduler>("scheduler");
        let before = scheduler.last_run().await.unwrap();
        sleep(30 * PAUSE).await;
        let after = scheduler.last_run().await.unwrap();
        assert!(after.is_some() && after != before, "{before:?}, and then {after:?}");
    })
    .await;
}
