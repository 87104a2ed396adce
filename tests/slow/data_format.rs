//! The data format of a new cluster.

use tumen::admin::Format;
use tumen::testing::TestCluster;

use crate::http_client::HttpClient;

#[tokio::test]
async fn a_new_cluster_has_the_newest_format_and_needs_no_upgrade() {
    let cluster = TestCluster::new(3).seed(1).start(|node| node).await;
    for number in 0..3 {
        assert_eq!(cluster.node(number).admin().data_format(), Some(Format::Tables), "node-{number}");
    }

    let http = HttpClient::of(&cluster);
    for (request, expected) in [
        ("POST /cluster/upgrade", r#""changed":false"#),
        (
            "GET /cluster/format",
            r#"{"format":3,"newest":3,"older_nodes":[],"advice":null,"cluster_version":"0.3.0"}"#,
        ),
        ("GET /metrics", "\ntumen_data_format 3\n"),
    ] {
        let (status, body) = http.send(request, "").await;
        assert!(status == 200 && body.contains(expected), "{request}: {status} {body}");
    }
}
