use tokio::time::sleep;
use tumen::testing::explore;

use super::*;

const PAUSE: Duration = Duration::from_millis(100);

#[tokio::test]
async fn a_question_gets_one_whole_answer() {
    explore(application, async |cluster| {
        let conversation = cluster.client().entity::<Conversation>("first");
        while conversation.once_for("why").unwrap().ask("Why?".into()).await.is_err() {
            sleep(PAUSE).await;
        }

        sleep(30 * PAUSE).await;
        cluster.end_faults().await;
        let turns = conversation.history().await.unwrap();
        let [turn] = &turns[..] else { panic!("there are {} turns", turns.len()) };
        let answer = turn.answer.as_deref().unwrap_or_default();
        assert!(answer.starts_with("I am a stand-in") && answer.ends_with("begins again."), "{answer}");
    })
    .provide(|| Model::from_env().unwrap())
    .await;
}
