//! The stream of events, as an `EventSource` reads it.

use futures_util::StreamExt;
use tumen::testing::TestCluster;

use crate::http_client::HttpClient;

async fn first_id(http: &HttpClient, request: &str, headers: &[(&str, &str)]) -> String {
    let mut events = http.open(request, headers, "").await.into_body().into_data_stream();
    let event = events.next().await.unwrap().unwrap();
    String::from_utf8_lossy(&event).lines().find_map(|line| line.strip_prefix("id: ")).unwrap().to_owned()
}

#[tokio::test]
async fn a_client_that_reconnects_continues_after_its_last_event_whatever_its_url_says() {
    let cluster = TestCluster::new(1).seed(1).start(|node| node).await;
    cluster.add_node().await;
    cluster.settle().await;
    let http = HttpClient::of(&cluster);
    let first = first_id(&http, "GET /events?from=1", &[]).await;
    let boot = first.strip_suffix("-1").unwrap();
    for request in ["GET /events", "GET /events?from=1", "GET /events?from=1f-7"] {
        assert_eq!(first_id(&http, request, &[("last-event-id", &first)]).await, format!("{boot}-2"));
    }
    let of_previous_boot = [("last-event-id", "1f-7")];
    assert_eq!(first_id(&http, "GET /events?from=1", &of_previous_boot).await, first);
}
