//! Entities whose messages are methods: calls, hooks and routes.

mod children;
mod entity_schedules;
mod errors;
mod forwarding;
mod resources;
mod sending;
mod workers;

use std::time::Duration;

use serde_json::{Value, json};
use tumen::collections::List;
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{CallOptions, IdempotencyKey};

use self::rooms::Room;
use crate::http_client::http;
use crate::{SECOND, assert_fails};

/// The calls need no import besides the entity's type.
mod rooms {
    use super::{Deserialize, Duration, List, SECOND, Serialize};

    #[derive(Default, Serialize, Deserialize)]
    pub(super) struct Room {
        name: String,
        lines: List<Line>,
        pub(super) hooks: Vec<String>,
    }

    #[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub(super) struct Line(pub(super) String);

    type Count = tumen::Result<usize>;

    #[tumen::entity("room")]
    impl Room {
        const IDLE_AFTER: Duration = Duration::from_secs(5);
        const LINE_LEN_MAX: usize = 10;

        /// Adds a line
        /// to the room.
        ///
        /// Returns the number of lines.
        #[http]
        #[http("send")]
        pub(super) fn line(
            &mut self,
            /// At most 10 bytes.
            line: Line,
            #[default(1)] times: u32,
        ) -> Count {
            for _ in 0..times {
                self.lines.push(&line)?;
            }
            if line.0.len() > Self::LINE_LEN_MAX {
                return Err(tumen::Error::rejected("too long"));
            }
            Ok(self.lines.len())
        }

        #[http]
        pub(super) async fn latest(&self, mut count: usize) -> tumen::Result<Vec<Line>> {
            count = count.min(self.lines.len());
            self.lines.range(self.lines.len() - count..).await
        }

        #[http]
        pub(super) fn name(&self) -> Option<String> {
            Some(self.name.strip_prefix("room-")?.to_owned())
        }

        #[http]
        pub(super) fn r#type(&self, r#in: u8, _unused: u8) -> u8 {
            r#in
        }

        pub(super) async fn pause(&mut self, time: Duration) {
            tokio::time::sleep(time).await;
        }

        pub(super) fn start_timers(&mut self, cx: &mut tumen::EntityContext<Self>) -> tumen::Result<()> {
            cx.remind("bell", 2 * SECOND)?;
            cx.timer("echo").after(SECOND).note("timer".into())
        }

        fn note(&mut self, text: String) {
            self.hooks.push(text);
        }

        #[cfg(not(test))]
        fn absent(&mut self, _value: NoSuchType) {}

        fn create(key: &str) -> Self {
            Self { name: format!("room-{key}"), ..Self::default() }
        }

        async fn on_activate(&mut self, cx: &mut tumen::EntityContext<Self>) -> tumen::Result<()> {
            self.note(format!("activate {}", cx.key()));
            Ok(())
        }

        fn on_reminder(&mut self, name: &str) {
            self.note(name.into());
        }

        fn on_deactivate(&mut self) {
            self.note("deactivate".into());
        }
    }
}

async fn start() -> TestCluster {
    TestCluster::new(3).seed(1).start(tumen::Builder::register::<Room>).await
}

fn line(text: &str) -> rooms::Line {
    rooms::Line(text.into())
}

#[tokio::test]
async fn methods_are_handlers_and_queries() -> Result<()> {
    let cluster = start().await;
    let room = cluster.node(0).entity::<Room>("a");
    assert_eq!(room.name().await?.as_deref(), Some("a"));
    assert_eq!(cluster.node(0).entities::<Room>().count("").await?, 0, "a query creates nothing");
    assert_eq!(room.line(line("one"), 2).await?, 2);
    assert_fails(room.line(line("far too long"), 1).await, "too long");

    let other = cluster.node(1).entity::<Room>("a");
    assert_eq!(tokio::spawn(async move { other.line(line("two"), 1).await }).await.unwrap()?, 3);
    cluster.crash(cluster.primary_of("a")).await;
    assert_eq!(cluster.any_node().entity::<Room>("a").latest(2).await?, [line("one"), line("two")]);
    Ok(())
}

#[tokio::test]
async fn calls_take_options_and_read_replicas() -> Result<()> {
    let cluster = start().await;
    let room = cluster.node(0).entity::<Room>("a");
    let key = IdempotencyKey::new("first").unwrap();
    let keyed = room.with_idempotency_key(key);
    assert_eq!((keyed.line(line("one"), 1).await?, keyed.line(line("one"), 1).await?), (1, 1));
    assert_eq!(keyed.latest(5).await?, [line("one")]);
    assert_fails(keyed.line(line("two"), 1).await, "key");

    let hurried = room.with_options(CallOptions { within: SECOND, ..CallOptions::default() });
    assert_eq!(hurried.pause(2 * SECOND).await.unwrap_err().code(), "timeout");
    room.pause(2 * SECOND).await?;
    assert_eq!(room.replica(SECOND).latest(5).await?.value, [line("one")]);
    Ok(())
}

#[tokio::test]
async fn hooks_constants_and_timers_have_their_place() -> Result<()> {
    let cluster = start().await;
    cluster.node(0).entity::<Room>("a").start_timers().await?;
    tokio::time::sleep(20 * SECOND).await;
    let room = cluster.node(0).entities::<Room>().get("a").await?.unwrap();
    assert_eq!(room.hooks, ["activate a", "timer", "bell", "deactivate"]);
    Ok(())
}

#[tokio::test]
async fn only_marked_methods_have_routes_and_their_comments_describe_them() {
    let cluster = start().await;
    let post = async |name: &str, body: &str| {
        http(&cluster, 0, &format!("POST /entities/room/a/{name}"), &[], body).await
    };
    assert_eq!(post("line", r#"{"line": "one"}"#).await, (200, "1".into()));
    assert_eq!(post("send", r#"{"line": "two", "times": 2}"#).await, (200, "3".into()));
    assert_eq!(post("latest", r#"{"count": 1}"#).await, (200, r#"["two"]"#.into()));
    assert_eq!(post("name", "").await, (200, r#""a""#.into()));
    assert_eq!(post("type", r#"{"in": 7, "unused": 0}"#).await, (200, "7".into()));
    assert_eq!(post("start_timers", "").await.0, 404);
    let (status, text) = post("line", "{}").await;
    assert!(status == 400 && text.contains("missing field `line`"), "{status} {text}");

    let api: Value = serde_json::from_str(&http(&cluster, 0, "GET /openapi.json", &[], "").await.1).unwrap();
    for route in ["line", "send"] {
        let operation = &api["paths"][format!("/entities/room/{{key}}/{route}")]["post"];
        assert_eq!(operation["summary"], "Adds a line to the room.");
        assert_eq!(operation["description"], "Adds a line\nto the room.\n\nReturns the number of lines.");
        assert_eq!(
            operation["requestBody"]["content"]["application/json"]["schema"]["properties"],
            json!({
                "line": { "type": "string", "description": "At most 10 bytes." },
                "times": { "type": "integer", "minimum": 0 },
            })
        );
    }
}

#[test]
fn the_macro_rejects_the_name_of_each_method_of_a_reference() {
    let reserved = include_str!("../../macros/block/actor.rs");
    let mut folders = vec![std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("src")];
    let mut names = Vec::new();
    while let Some(folder) = folders.pop() {
        for path in folder.read_dir().unwrap().map(|entry| entry.unwrap().path()) {
            if path.is_dir() {
                folders.push(path);
                continue;
            }
            let source = std::fs::read_to_string(path).unwrap();
            let mut is_inside = false;
            for line in source.lines() {
                is_inside = ["> EntityRef<E> {", "> ChildClient<C> {", "> WorkerRef<W> {"]
                    .iter()
                    .any(|end| line.ends_with(end))
                    && line.starts_with("impl")
                    || is_inside && line != "}";
                let name = line
                    .strip_prefix("    pub ")
                    .and_then(|rest| rest.split_once("fn "))
                    .filter(|_| is_inside);
                names.extend(name.and_then(|(_, rest)| rest.split(['(', '<']).next()).map(str::to_owned));
            }
        }
    }
    assert!(names.len() >= 8, "{names:?}");
    names.retain(|name| !reserved.contains(&format!("\"{name}\"")));
    assert!(
        names.is_empty(),
        "add {names:?} to the reserved names; a new one breaks actors with such a method"
    );
}
