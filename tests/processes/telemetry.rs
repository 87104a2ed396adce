//! Traces at a collector and in logs, and the metrics that the files in `deploy` rely on.

use std::io::Read;
use std::sync::mpsc;

use axum::http::HeaderMap;
use bytes::Bytes;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::Span;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use prost::Message;

use crate::example_applications::start;
use tumen_harness::{Cluster, Http, Options, PATIENCE, ports};

const TRACE_ID: u128 = 0x7e57;
const TRACEPARENT: (&str, &str) = ("traceparent", "00-00000000000000000000000000007e57-0000000000000001-01");

fn attribute<'a>(span: &'a Span, names: &[&str]) -> &'a str {
    let found = span.attributes.iter().find(|attribute| names.contains(&&*attribute.key));
    match found.and_then(|attribute| attribute.value.as_ref()?.value.as_ref()) {
        Some(Value::StringValue(text)) => text,
        _ => panic!("no {names:?} in {span:?}"),
    }
}

/// Starts a collector. Returns its endpoint, and the spans of the trace with whether each arrived compressed.
fn collector() -> (tokio::runtime::Runtime, String, mpsc::Receiver<(Span, bool)>) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let address = ports::take();
    let (sender, exported) = mpsc::channel();
    let collect = move |headers: HeaderMap, mut body: Bytes| async move {
        let is_compressed = headers.get("content-encoding").is_some_and(|coding| coding == "gzip");
        if is_compressed {
            let mut plain = Vec::new();
            flate2::read::GzDecoder::new(&body[..]).read_to_end(&mut plain).unwrap();
            body = plain.into();
        }
        let resources = ExportTraceServiceRequest::decode(body).unwrap().resource_spans.into_iter();
        let spans = resources.flat_map(|resource| resource.scope_spans).flat_map(|scope| scope.spans);
        for span in spans.filter(|span| span.trace_id == TRACE_ID.to_be_bytes()) {
            drop(sender.send((span, is_compressed)));
        }
    };
    let listener = runtime.block_on(tokio::net::TcpListener::bind(&address)).unwrap();
    runtime.spawn(
        axum::serve(listener, axum::Router::new().route("/v1/traces", axum::routing::post(collect)))
            .into_future(),
    );
    (runtime, format!("http://{address}"), exported)
}

/// Sends a traced message with a `tracestate` in two lines, and returns the status.
fn post_traced(node: &str, path: &str, body: &str) -> u16 {
    let agent: ureq::Agent =
        ureq::Agent::config_builder().http_status_as_error(false).proxy(None).build().into();
    let request = agent.post(format!("http://{node}{path}")).header(TRACEPARENT.0, TRACEPARENT.1);
    request.header("tracestate", "a=1").header("tracestate", "b=2, c=3").send(body).unwrap().status().as_u16()
}

#[test]
fn spans_have_kinds_errors_and_the_tracestate_and_arrive_compressed() {
    let (_runtime, endpoint, exported) = collector();
    let variables = [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", &*endpoint),
        ("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip"),
        ("OTEL_BSP_SCHEDULE_DELAY", "100"),
        ("TUMEN_MIN_NODES", "2"),
        ("TUMEN_REPLICATION", "2"),
        ("TUMEN_PARTITIONS", "4"),
    ];
    let (cluster, _) = start("cart", 2, false, &variables);
    let path = format!("/entities/cart/{}/add", cluster.key_of(1));
    assert_eq!(post_traced(&cluster.node(0).http, &path, r#"{"item": "absent", "count": 2}"#), 422);
    let mut spans: Vec<_> = (0..4)
        .map(|_| {
            let (span, is_compressed) = exported.recv_timeout(PATIENCE).unwrap();
            assert!(is_compressed && span.trace_state == "a=1,b=2,c=3", "{span:?}");
            let name = format!("{} {}", span.name, attribute(&span, &["outcome"]));
            (name, span.kind(), span.status.unwrap_or_default().code())
        })
        .collect();
    spans.sort();
    let expected = [
        ("call ok".to_owned(), SpanKind::Client, StatusCode::Unset),
        ("call rejected".to_owned(), SpanKind::Client, StatusCode::Error),
        ("handle rejected".to_owned(), SpanKind::Server, StatusCode::Unset),
        ("http rejected".to_owned(), SpanKind::Server, StatusCode::Unset),
    ];
    assert_eq!(spans, expected);
}

#[test]
fn a_disabled_sdk_exports_nothing() {
    let (_runtime, endpoint, exported) = collector();
    let variables = [("OTEL_EXPORTER_OTLP_ENDPOINT", &*endpoint), ("OTEL_SDK_DISABLED", "TRUE")];
    let (mut cluster, _) = start("cart", 1, false, &variables);
    assert_eq!(post_traced(&cluster.node(0).http, "/entities/stock/tea/supply", r#"{"count": 5}"#), 200);
    // A node that stops sends the spans that wait.
    cluster.terminate(0);
    assert!(exported.try_recv().is_err());
}

#[test]
fn one_call_over_three_nodes_is_one_trace() {
    let (_runtime, endpoint, exported) = collector();
    let variables = [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", &*endpoint),
        ("OTEL_BSP_SCHEDULE_DELAY", "100"),
        ("TUMEN_MIN_NODES", "3"),
        ("TUMEN_PARTITIONS", "12"),
    ];
    let (cluster, client) = start("cart", 3, false, &variables);
    let user = cluster.key_of(1);
    let item = cluster.key_of(2);
    client.send(&format!("/entities/stock/{item}/supply"), &serde_json::json!({ "count": 5 }));
    let path = format!("/entities/cart/{user}/add");
    let body = format!(r#"{{"item": "{item}", "count": 2}}"#);
    assert_eq!(
        Http::new().ask_with("POST", &cluster.node(0).http, &path, TRACEPARENT, &body).unwrap().status,
        200
    );

    let spans: Vec<Span> = (0..6).map(|_| exported.recv_timeout(PATIENCE).unwrap().0).collect();
    let child = |parent: &[u8], node: &str, name: &str| {
        let is_wanted = |span: &&Span| {
            span.parent_span_id == parent && (attribute(span, &["node"]), &*span.name) == (node, name)
        };
        spans.iter().find(is_wanted).unwrap_or_else(|| panic!("no {name} on {node}: {spans:#?}"))
    };
    let mut parent = &1_u64.to_be_bytes()[..];
    let expected = [("node-1", "http"), ("node-1", "call"), ("node-2", "handle"), ("node-2", "call")];
    for (depth, (node, name)) in expected.into_iter().enumerate() {
        let span = child(parent, node, name);
        let ms = (span.end_time_unix_nano - span.start_time_unix_nano) as f64 / 1e6;
        eprintln!(
            "{node} {ms:5.1} ms  {}{name} {}",
            "  ".repeat(depth),
            attribute(span, &["route", "to", "actor"])
        );
        parent = &span.span_id;
        if (node, name) == ("node-2", "handle") {
            // The trace follows the message to the stock, and the stock's message back.
            child(&child(parent, "node-3", "handle").span_id, "node-2", "handle");
        }
    }
}

#[test]
fn calls_are_timed_by_outcome_and_traced_in_the_logs() {
    let cluster = Cluster::start(2, Options::default().disks().flags(&["--partitions", "4"]));
    let http = Http::new();
    cluster.wait_until_balanced();
    for number in 0..2 {
        http.put(&cluster.node(number).http, "/log-level", r#"{"filter": "tumen::trace=trace"}"#).unwrap();
    }
    let send = |method, path: &str, body| {
        http.ask_with(method, &cluster.node(0).http, path, TRACEPARENT, body).unwrap()
    };
    assert!(send("PUT", &format!("/kv/{}", cluster.key_of(1)), "a").status < 300);
    let child = send("POST", "/singletons", r#"{"name": "a", "kind": "echo"}"#).json();
    assert_eq!(send("POST", "/singletons/a/echo", "hello").status, 200);
    assert_eq!(send("GET", "/nothing", "").status, 404);
    for (number, actor) in [(1, "worker kv"), (cluster.number_of(child["node"].as_str().unwrap()), "child a")]
    {
        let log = cluster.node(number).log();
        assert!(log.lines().any(|line| line.contains(actor) && line.contains("00007e57")), "{actor}");
    }
    assert_eq!(cluster.counted(0, "tumen_call_seconds_count{outcome=\"ok\"}"), 2);
    assert_eq!(cluster.counted(0, "tumen_http_request_seconds_count{outcome=\"rejected\"}"), 1);
    assert!(cluster.counted(0, "tumen_fsync_seconds_count") > 0);

    let page = send("GET", "/metrics", "").text();
    let files = concat!(include_str!("../../deploy/alerts.yml"), include_str!("../../deploy/grafana.json"));
    // The rules add a label of this name.
    let words =
        files.split(|c: char| !c.is_ascii_lowercase() && c != '_').filter(|it| *it != "tumen_cluster");
    for name in words.filter(|word| word.starts_with("tumen_") || word.starts_with("process_")) {
        // Only nodes with entities or with TLS have these.
        let is_optional = name.starts_with("tumen_entities") || name.starts_with("tumen_certificate");
        assert!(is_optional || page.split(['\n', ' ', '{']).any(|word| word == name), "{name}");
    }
}
