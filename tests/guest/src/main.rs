//! A program that has made its own choices before it added tumen. `guest write` stores data in the current folder, and
//! `guest read` finds it there.

mod actors;

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ractor::Actor;
use rustls::crypto::CryptoProvider;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tumen::logs::LogError;
use tumen::{Mode, Node};

use self::actors::{Calculator, Doubler, Notes, Reading, Sensor, double_text};

/// Only serde_json's two features keep the order of these keys and the digits of these numbers.
const DETAILS: &str = r#"{"z":1.10,"a":[-7,0.25,null,123456789012345678901234567890123456789012345]}"#;
const PATIENCE: Duration = Duration::from_secs(120);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().with_ansi(false).init();
    let writes = std::env::args().nth(1).context("say `write` or `read`")? == "write";

    if writes {
        // A node neither needs nor installs the provider of the process.
        run(writes).await?;
        use_own_tls();
    } else {
        use_own_tls();
        run(writes).await?;
    }
    Ok(())
}

fn use_own_tls() {
    assert!(CryptoProvider::get_default().is_none());
    let _ = rustls::crypto::ring::default_provider().install_default();

    let roots = rustls::RootCertStore::empty();
    let config = rustls::ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
    assert_eq!(format!("{:?}", config.crypto_provider().key_provider), "Ring");
}

async fn run(writes: bool) -> Result<()> {
    let (own_actor, _) = Actor::spawn(Some("own".into()), Doubler, ()).await?;
    let node = start().await?;
    assert_eq!(tumen::logs::filter(), Err(LogError::NotOurs));

    let reading = Reading { celsius: 0.1 + 0.2, serial: u64::MAX, details: DETAILS.parse()? };
    if writes {
        write(&node, &reading).await?;
    }
    read(&node, &reading).await?;
    call_singleton(&node).await?;

    node.stop().await;
    assert_eq!(double_text(&own_actor, "4").await?, 8);
    Ok(())
}

async fn start() -> Result<Node> {
    let node = Node::builder("guest", "node-1")
        .listen("127.0.0.1:0")
        .http("127.0.0.1:0")
        .set("http_open", "true")
        .data_dir("data")
        .partitions(4)
        .mode(Mode::Sync)
        .set("lease", "5s")
        .set("call_deadline", "30s")
        .register::<Sensor>()
        .register::<Notes>()
        .register::<Calculator>()
        .singleton::<Calculator>("calculator", ())
        .start()
        .await?;

    tokio::time::timeout(PATIENCE, node.ready()).await??;
    Ok(node)
}

async fn write(node: &Node, reading: &Reading) -> Result<()> {
    assert_eq!(node.entity::<Sensor>("rust").record(reading.clone()).await?, 1);
    node.worker::<Notes>("one").add(reading.details.clone()).await?;
    http(node, "PUT /config/details", "", DETAILS).await?;

    // The same content in another order is a repetition.
    let mut body = json!({ "reading": reading });
    let key = "idempotency-key: first\r\n";
    assert_eq!(http(node, "POST /entities/sensor/http/record", key, &body.to_string()).await?, "1");
    body.sort_all_objects();
    assert_eq!(http(node, "POST /entities/sensor/http/record", key, &body.to_string()).await?, "1");
    Ok(())
}

async fn read(node: &Node, reading: &Reading) -> Result<()> {
    let expected = serde_json::to_string(reading)?;
    assert!(expected.contains(DETAILS), "{expected}");

    for key in ["rust", "http"] {
        assert_eq!(node.entity::<Sensor>(key).last().await?, *reading);
        assert_eq!(http(node, &format!("POST /entities/sensor/{key}/last"), "", "").await?, expected);

        // With the entity's type, and without it.
        for root in ["entities", "state/entities"] {
            let shown = http(node, &format!("GET /{root}/sensor/{key}"), "", "").await?;
            assert!(shown.contains(&expected), "{shown}");
        }
    }

    assert_eq!(node.worker::<Notes>("one").all().await?, std::slice::from_ref(&reading.details));
    let shown = http(node, "GET /config/details", "", "").await?;
    assert!(shown.contains(DETAILS), "{shown}");

    for path in ["cluster", "cluster/storage", "cluster/tree", "cluster/views", "config", "openapi.json"] {
        let shown = http(node, &format!("GET /{path}"), "", "").await?;
        assert!(shown.parse::<Value>()?.is_object() && !shown.contains("$serde_json"), "{shown}");
    }
    Ok(())
}

async fn call_singleton(node: &Node) -> Result<()> {
    let calculator = node.child::<Calculator>("calculator");
    assert_eq!(calculator.double("21".into()).await?, 42);

    let error = calculator.double("many".into()).await.unwrap_err();
    assert_eq!(error.code(), "worker_failed");
    assert!(error.to_string().contains("no number: invalid digit"), "{error}");
    Ok(())
}

/// Returns the body of a successful response. In HTTP/1.0 it has no chunks, and ends with the connection.
async fn http(node: &Node, request: &str, headers: &str, body: &str) -> Result<String> {
    let address = node.http_address().context("the node has no HTTP port")?;
    let len = body.len();
    let text =
        format!("{request} HTTP/1.0\r\nhost: {address}\r\ncontent-length: {len}\r\n{headers}\r\n{body}");

    let mut connection = TcpStream::connect(address).await?;
    connection.write_all(text.as_bytes()).await?;
    let mut response = String::new();
    tokio::time::timeout(PATIENCE, connection.read_to_string(&mut response)).await??;

    let (head, body) = response.split_once("\r\n\r\n").context("the response has no body")?;
    let status = head.split(' ').nth(1).unwrap_or_default();
    ensure!(status.starts_with('2'), "{request}: {response}");
    Ok(body.trim().to_owned())
}
