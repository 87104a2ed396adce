use tokio::time::sleep;
use tumen::testing::explore;

use super::*;

const PAUSE: Duration = Duration::from_millis(100);

#[tokio::test]
async fn each_player_is_the_opponent_of_their_opponent() {
    explore(application, async |cluster| {
        // All are within reach of each other, and their names are their ratings.
        let players = ["1400", "1480", "1530", "1650", "1700", "1710"];
        let pool = |player: &str| cluster.client().worker::<Pool>(player);
        for player in players {
            while pool(player).join(player.into()).await.is_err() {
                sleep(PAUSE).await;
            }
        }

        sleep(10 * PAUSE).await;
        cluster.end_faults().await;
        sleep(50 * PAUSE).await;
        for player in players {
            let opponent = pool(player).opponent(player.into()).await.unwrap().expect("a match");
            assert_eq!(pool(&opponent).opponent(opponent.clone()).await.unwrap().as_deref(), Some(player));
        }
    })
    .await;
}
