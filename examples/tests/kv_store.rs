use std::time::Duration;

use tokio::time::sleep;
use tumen::testing::{Recorder, explore};

use super::*;

const PAUSE: Duration = Duration::from_millis(100);

#[tokio::test]
async fn replies_are_those_of_a_single_copy() {
    explore(application, async |cluster| {
        let store = cluster.client().worker::<Store>("apple");
        let recorder = Recorder::new();
        let read = async || Ok(store.get("apple".into()).await?.map(|value| value.parse().unwrap()));

        for value in 0..15 {
            let put = async { store.put("apple".into(), value.to_string()).await.map(drop) };
            let _ = recorder.write("apple", value, put).await;
            let _ = recorder.read("apple", read()).await;
            sleep(PAUSE).await;
        }

        cluster.end_faults().await;
        recorder.read("apple", read()).await.unwrap();
        recorder.assert_linearizable();
    })
    .await;
}
