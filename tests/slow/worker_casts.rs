//! The slow tests of casts to workers.

#[path = "../applications/worker_casts/application.rs"]
mod application;

use tokio::time::sleep;

use self::application::*;
use crate::SECOND;

#[tokio::test]
async fn a_batch_keeps_its_order_whenever_its_sender_or_its_primary_is_cut_off() {
    for cuts_sender in [true, false] {
        for millis in [1, 4] {
            let (cluster, sender) = start().await;
            let node = cluster.node(sender);
            // The first cast opens the session that a batch needs.
            node.cast("k", Append(0)).unwrap();
            node.call("k", Lines).await.unwrap();
            for number in 1..20 {
                node.cast("k", Expect(number)).unwrap();
                node.cast("k", Append(number)).unwrap();
            }

            sleep(millis * SECOND / 1000).await;
            cluster.split(&[if cuts_sender { sender } else { cluster.primary_of("k") }]);
            sleep(6 * SECOND).await;
            cluster.heal();
            cluster.settle().await;
            assert_eq!(node.call("k", Lines).await.unwrap(), lines(20), "sender: {cuts_sender}, {millis} ms");
        }
    }
}

#[tokio::test]
async fn a_sender_that_is_cut_off_for_longer_than_the_deadline_of_a_cast_loses_none() {
    let (cluster, sender) = start().await;
    let node = cluster.node(sender);
    node.cast("k", Append(0)).unwrap();
    node.call("k", Lines).await.unwrap();

    cluster.split(&[sender]);
    (1..600).for_each(|number| node.cast("k", Append(number)).unwrap());
    sleep(5 * SECOND).await;
    cluster.advance(70 * 60 * SECOND).await;
    assert_all_arrive(&cluster, sender).await;
}

#[tokio::test]
#[ignore = "slow: .ci/full runs it"]
async fn a_sender_that_is_cut_off_until_its_session_rests_loses_no_cast() {
    let (cluster, sender) = cut_off_within_a_batch().await;
    // `advance` would stop the clock of the sessions.
    sleep(11 * 60 * SECOND).await;
    assert_all_arrive(&cluster, sender).await;
}
