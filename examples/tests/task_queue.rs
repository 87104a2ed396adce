use tokio::time::sleep;
use tumen::testing::explore;

use super::*;

const PAUSE: Duration = Duration::from_millis(100);

#[tokio::test]
async fn each_task_is_dead_or_has_one_successor() {
    explore(application, async |cluster| {
        let client = cluster.client();
        let users = client.entity::<Queue>("users");
        for user in ["ann", "ben", "cho", "dev"] {
            while users.once_for(user).unwrap().enqueue(user.into()).await.is_err() {
                sleep(PAUSE).await;
            }
        }

        let read = async |key| client.entities::<Queue>().get(key).await;
        while !read("users")
            .await
            .ok()
            .flatten()
            .is_some_and(|it| it.ready.is_empty() && it.leased.is_empty())
        {
            if let Ok(Some(Task { id, attempt, payload })) = users.lease(500).await {
                let _ = users.complete(id, attempt, Some(Successor { queue: "mail".into(), payload })).await;
            }
            sleep(PAUSE).await;
        }

        cluster.end_faults().await;
        let dead = read("users").await.unwrap().unwrap().dead;
        let successors = read("mail").await.unwrap().unwrap_or_default().ready;
        let mut payloads: Vec<String> = dead.into_iter().chain(successors).map(|task| task.payload).collect();
        payloads.sort();
        assert_eq!(payloads, ["ann", "ben", "cho", "dev"]);
    })
    .await;
}
