//! The JSON bodies of tumen's routes: misspelt fields, unknown ones, and byte-order marks.

use serde_json::{Value, json};
use tumen::testing::TestCluster;

use crate::http_client::HttpClient;

async fn start() -> (TestCluster, HttpClient) {
    let cluster = TestCluster::new(1).seed(1).start(|node| node.partitions(1).kv()).await;
    let http = HttpClient::of(&cluster);
    (cluster, http)
}

async fn assert_refused(http: &HttpClient, request: &str, body: &Value, advice: &str) {
    let (status, response) = http.send(request, body.to_string()).await;
    assert!(status == 400 && response.contains(advice), "{request} {body}: {status} {response}");
}

#[tokio::test]
async fn a_misspelt_dry_run_overwrites_nothing_and_unknown_fields_pass() {
    let (_cluster, http) = start().await;
    http.send("PUT /kv/a", "old").await;
    let entry = json!({ "key": "a", "value": "new", "content_type": "text/plain", "keys": 1, "ttl": 2 });
    let import =
        json!({ "entries": [entry], "overwrite": true, "comment": { "dryRun": true }, "exact": true });

    for name in ["dryRun", "dry-run", "DRY_RUN", "dryrun", "dry_rnu", "ry_run", "dry_run "] {
        let mut body = import.clone();
        body[name] = true.into();
        assert_refused(&http, "POST /state", &body, "use dry_run").await;
    }
    let both = json!({ "entries": [entry], "overwrite": true, "dry_run": false, "dryRun": true });
    assert_refused(&http, "POST /state", &both, "use dry_run").await;
    assert_eq!(http.send("GET /kv/a", "").await.1, "old");

    assert_eq!(http.send("POST /state", import.to_string()).await.0, 200);
    assert_eq!(http.send("GET /kv/a", "").await.1, "new");
}

#[tokio::test]
async fn each_described_field_of_each_route_is_checked() {
    let (cluster, http) = start().await;
    let api: Value = serde_json::from_str(&http.send("GET /openapi.json", "").await.1).unwrap();
    let mut checked = 0;
    for (path, methods) in api["paths"].as_object().unwrap() {
        // The fields of this route depend on the role, and each is required.
        if path == "/cluster/actors/restart" {
            continue;
        }
        let path = path.replace("{name}", cluster.node(0).name().as_str());
        let path = path.replace("{kind}", "kv").replace("{partition}", "partition-0");
        for (method, operation) in methods.as_object().unwrap() {
            let fields = &operation["requestBody"]["content"]["application/json"]["schema"]["properties"];
            for name in fields.as_object().into_iter().flat_map(|fields| fields.keys()) {
                let request = format!("{} {path}", method.to_uppercase());
                let body = json!({ name.to_uppercase(): true });
                assert_refused(&http, &request, &body, &format!("use {name}")).await;
                checked += 1;
            }
        }
    }
    assert!(checked >= 29, "{checked}");
}

#[tokio::test]
async fn nested_and_misplaced_names_get_their_right_spelling() {
    let (_cluster, http) = start().await;
    for (request, body, advice) in [
        ("POST /state", json!({ "entries": [{}, { "contentType": "a" }] }), "in entries, there is no field"),
        ("POST /backup/children", json!({ "owner": { "rules": { "allForOne": true } } }), "use all_for_one"),
        ("POST /children", json!({ "max_restarts": 1 }), "use restarts_max"),
        ("POST /children", json!({ "window_secs": 1 }), "use window_ms, in milliseconds"),
        ("POST /cluster/actors/restart", json!({ "role": "child", "Name": "a" }), "`name`"),
        ("POST /cluster/purge", json!({ "allReplies": true }), "use the query parameter all_replies"),
        ("DELETE /kv/a", json!({ "if_match": "1" }), "use the header If-Match"),
        ("POST /cluster/purge?all_replies", json!({}), "must be true or false"),
        ("POST /restore?overwrite=true", json!({ "backup": "a" }), "has no parameter"),
        ("POST /children?restart=temporary", json!({}), "has no parameter"),
    ] {
        assert_refused(&http, request, &body, advice).await;
    }
    assert_eq!(http.send("POST /cluster/purge", r#"{"reason":"audit"}"#).await.0, 200);
}

#[tokio::test]
async fn a_byte_order_mark_is_no_part_of_the_json() {
    let (cluster, http) = start().await;
    let weight = format!("PUT /nodes/{}/weight", cluster.node(0).name());
    for (request, json) in [
        ("PUT /config/a", r#""zoë""#),
        ("PUT /meta/a", r#""zoë""#),
        ("POST /topics/a", "7"),
        ("POST /state", r#"{"entries":[]}"#),
        ("POST /backup/config", r#"{"key":"b","value":"1"}"#),
        (&weight, r#"{"weight":50}"#),
    ] {
        let marked = format!("\u{feff}{json}");
        let utf_16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for body in [marked.into_bytes(), utf_16] {
            let (status, response) = http.send(request, body).await;
            assert_eq!(status, 200, "{request}: {response}");
        }
    }
    assert_eq!(http.send("GET /config/a", "").await.1, r#""zoë""#);

    http.send("PUT /kv/a", "\u{feff}1").await;
    assert_eq!(http.send("GET /kv/a", "").await.1, "\u{feff}1", "a value of kv is bytes");
}

#[tokio::test]
async fn each_route_ignores_the_parameter_that_defeats_a_cache() {
    let (_cluster, http) = start().await;
    let api: Value = serde_json::from_str(&http.send("GET /openapi.json", "").await.1).unwrap();
    let mut answered = 0;
    for (path, _) in api["paths"].as_object().unwrap().iter().filter(|(_, it)| it["get"].is_object()) {
        let path = path.replace("{kind}", "kv").replace("{partition}", "partition-0").replace(['{', '}'], "");
        let status = http.open(&format!("GET {path}"), &[], "").await.status();
        assert_eq!(http.open(&format!("GET {path}?_=1"), &[], "").await.status(), status, "{path}");
        answered += usize::from(status.is_success());
    }
    assert!(answered > 30, "{answered}");
}
