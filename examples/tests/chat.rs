use tumen::testing::explore;

use super::*;

const PAUSE: Duration = Duration::from_millis(100);

#[tokio::test]
async fn each_line_arrives_once_and_in_order() {
    explore(application, async |cluster| {
        let room = cluster.client().entity::<Room>("lobby");
        let say_all = async {
            for number in 0..10 {
                let said = || Said { key: number.to_string(), name: "ann".into(), text: number.to_string() };
                while answer(&room, said()).await.is_none() {
                    sleep(PAUSE).await;
                }
                sleep(PAUSE).await;
            }
        };

        // After an error a page continues behind its last line.
        let read_all = async {
            let mut after = "0".parse().unwrap();
            let mut texts = Vec::new();
            while texts.len() < 10 {
                if let Some(Ok(Watched::Event { id, event })) = room.watch(after).next().await {
                    after = id;
                    texts.push(event.text);
                }
                sleep(PAUSE).await;
            }
            texts
        };

        let ((), texts) = futures_util::future::join(say_all, read_all).await;
        assert_eq!(texts.concat(), "0123456789");
    })
    .await;
}
