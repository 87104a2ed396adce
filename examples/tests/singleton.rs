use std::time::Duration;

use tokio::time::sleep;
use tumen::testing::explore;

use super::*;

const PAUSE: Duration = Duration::from_millis(100);

#[tokio::test]
async fn no_ticket_is_issued_twice() {
    let application = |node: tumen::Builder| node.register::<Tickets>().singleton::<Tickets>("tickets", ());
    explore(application, async |cluster| {
        let mut numbers: Vec<u64> = Vec::new();
        for _ in 0..15 {
            if let Ok(ticket) = cluster.client().child::<Tickets>("tickets").draw().await {
                numbers.push(ticket.split([' ', ',']).nth(1).unwrap().parse().unwrap());
            }
            sleep(PAUSE).await;
        }
        assert!(numbers.is_sorted_by(|earlier, later| earlier < later), "{numbers:?}");
    })
    .await;
}
