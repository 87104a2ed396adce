//! Values come back as they were acknowledged, or not at all.

use std::collections::BTreeMap;

use tumen::prelude::*;

use crate::line_nodes::{LineNodes, serve};

macro_rules! release {
    ($module:ident, $($role:ident),*) => {
        mod $module {
            use tumen::prelude::*;

            #[derive(Debug, Serialize, Deserialize)]
            pub(super) enum Role { $($role),* }

            pub(super) struct Member(Role);

            #[tumen::child("member")]
            impl Member {
                fn start(role: Role) -> Self {
                    Self(role)
                }

                pub(super) fn role(&self) -> String {
                    format!("{:?}", self.0)
                }
            }

            pub(super) async fn respond(node: &Node, words: &[&str]) -> Result<String> {
                if let ["start", role] = words {
                    let role: Role = serde_json::from_value((*role).into()).unwrap();
                    node.spawn_child::<Member>("ann", role).await?;
                }
                node.child::<Member>("ann").role().await
            }
        }
    };
}

release!(first, Viewer, Admin);
release!(second, Viewer, Editor, Admin);

#[derive(Default, Serialize, Deserialize)]
struct Row {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    tags: Vec<u8>,
}

#[derive(Default, Serialize, Deserialize)]
struct Table {
    rows: BTreeMap<u32, Row>,
    padding: bytes::Bytes,
}

#[tumen::worker("table", replicated)]
impl Table {
    fn put(&mut self, cx: &mut Context<Self>, key: u32, tags: usize) -> Result<()> {
        // So that state snapshots become due.
        cx.commit(self, (key, tags, vec![0; 1 << 20].into()))
    }

    fn rows(&self) -> usize {
        self.rows.len()
    }

    fn apply(&mut self, (key, tags, padding): (u32, usize, bytes::Bytes)) {
        self.rows.insert(key, Row { tags: vec![1; tags] });
        self.padding = padding;
    }
}

async fn use_table(node: &Node, words: &[&str]) -> Result<String> {
    let table = node.worker::<Table>("t");
    if let ["put", key, tags] = words {
        table.put(key.parse().unwrap(), tags.parse().unwrap()).await?;
    }
    Ok(table.rows().await?.to_string())
}

fn run_node(version: &str) {
    match version {
        // The test rolls back to this version, which its cluster has never had.
        "first" => serve(|node| node.register::<first::Member>().without_recorded_types(), first::respond),
        "second" => serve(|node| node.register::<second::Member>(), second::respond),
        _ => serve(|node| node.partitions(1).register::<Table>(), use_table),
    }
}

fn deploy(nodes: &LineNodes, version: &str) {
    for at in 0..3 {
        nodes.stop(at);
        nodes.launch(at, version);
        nodes.wait_until_ready(at);
    }
}

#[test]
fn a_child_whose_argument_a_rollback_does_not_know_never_runs_with_another() {
    let nodes = LineNodes::start("second", run_node);
    assert_eq!(nodes.ask(0, "start Editor").unwrap(), "Editor");

    deploy(&nodes, "first");
    nodes.wait_until("health names the parameter", 0, "health", |health| health.contains("`role`"));
    assert!(nodes.ask(0, "role").unwrap().starts_with("error"));

    deploy(&nodes, "second");
    nodes.wait_until("the child runs again", 0, "role", |role| role == "Editor");
}

#[test]
fn a_state_that_would_not_read_back_survives_restarts_and_is_reported_until_it_is_repaired() {
    let nodes = LineNodes::start("table", run_node);
    for key in 0..11 {
        let tags = usize::from(key != 5);
        nodes.wait_until("a row is stored", 0, &format!("put {key} {tags}"), |rows| {
            !rows.starts_with("error")
        });
    }
    nodes.wait_until("health names the field", 1, "health", |health| health.contains("missing field `tags`"));

    deploy(&nodes, "table");
    nodes.wait_until("all rows are readable", 2, "rows", |rows| rows == "11");

    nodes.wait_until("the row is repaired", 0, "put 5 1", |rows| rows == "11");
    nodes.wait_until("the report clears", 1, "health", |health| !health.contains("snapshots_failing"));
}
