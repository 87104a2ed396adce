//! Collections on real processes: a deploy is taken back, and large ones in files are taken apart.

use serde_json::{Value, json};
use tumen::collections::{List, Map, Queue};
use tumen::prelude::*;
use tumen_harness::http::Http;

use super::{Instant, LineNodes, PATIENCE, run_node};

macro_rules! depot {
    ($name:ident, $parcel:ident { $($note:ident)? }, $key:ty) => {
        #[derive(Serialize, Deserialize)]
        struct $parcel {
            weight: u64,
            $(#[serde(default)] $note: u64,)?
        }

        #[derive(Default, Serialize, Deserialize)]
        pub(super) struct $name {
            waiting: Queue<$parcel>,
            shipped: List<$parcel>,
            shelves: Map<$key, u64>,
        }

        #[tumen::entity("depot")]
        impl $name {
            #[http]
            async fn accept(&mut self, weight: u64) -> Result<()> {
                self.shelves.insert(&<$key>::default(), &weight).await?;
                self.waiting.push(&$parcel { weight, $($note: weight)? })
            }

            #[http]
            async fn ship(&mut self) -> Result<()> {
                let parcel = self.waiting.pop().await?;
                self.shipped.push(&parcel.unwrap())
            }
        }
    };
}

depot!(OldDepot, OldParcel {}, String);
depot!(NewDepot, NewParcel { note }, (u8, u8));

#[derive(Default, Serialize, Deserialize)]
struct Pile {
    map: Map<u64, String>,
    queue: Queue<String>,
    list: List<String>,
}

#[tumen::entity("pile")]
impl Pile {
    #[http]
    async fn fill(&mut self, way: String, count: u64) -> Result<()> {
        let text = "x".repeat(200);
        for _ in 0..count {
            match &*way {
                "queue" => self.queue.push(&text)?,
                "list" => self.list.push(&text)?,
                _ => _ = self.map.insert(&(self.map.len() as u64), &text).await?,
            }
        }
        Ok(())
    }

    /// Returns the microseconds of the first step, which can't profit from the others.
    #[http]
    async fn take(&mut self, way: String, count: u64) -> Result<Option<u128>> {
        let begun = Instant::now();
        let mut first = None;
        for _ in 0..count {
            let is_taken = match &*way {
                "queue" => self.queue.pop().await?.is_some(),
                "list" => self.list.pop().await?.is_some(),
                "front" => self.map.remove(&self.map.range(.., 1).await?[0].0).await?,
                _ => self.map.remove(&self.map.range_rev(.., 1).await?[0].0).await?,
            };
            assert!(is_taken);
            first.get_or_insert_with(|| begun.elapsed().as_micros());
        }
        Ok(first)
    }
}

/// Runs a node that responds to each line of its standard input with its readiness.
#[allow(clippy::print_stdout, reason = "the parent test reads the output")]
pub(super) fn run(depot: fn(tumen::Builder) -> tumen::Builder) {
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        // On a loaded machine a healthy node may be silent for longer than a short lease.
        let node = Node::builder("depot", "nameless").partitions(2).bootstrap_expect(3).set("lease", "5s");
        let node = depot(node.env()).register::<Pile>().start().await.unwrap();
        let asked = node.clone();
        std::thread::spawn(move || {
            for _ in std::io::stdin().lines() {
                println!("=> {}", if asked.not_ready().is_none() { "ready" } else { "not ready" });
            }
            std::process::exit(0);
        });
        node.run_until_signal().await.unwrap();
    });
}

impl LineNodes {
    /// Retries a call while the cluster is unavailable and has changed nothing.
    fn post(&self, path: &str, body: &Value) -> Value {
        tumen_harness::wait_until("a call is served", PATIENCE, || {
            let answer = Http::new().post(&self.places[0].http.to_string(), path, body).unwrap();
            if answer.status == 503 { Err(answer.text()) } else { Ok(answer.json()) }
        })
    }

    fn get(&self, path: &str) -> Value {
        Http::new().get(&self.places[0].http.to_string(), path).unwrap().json()
    }
}

#[test]
fn an_older_version_moves_items_whole_rejects_other_keys_and_shows_both() {
    let shops = LineNodes::start("new depot", run_node);
    assert_eq!(shops.post("/entities/depot/a/accept", &json!({ "weight": 7 })), Value::Null);
    for at in 0..3 {
        shops.stop(at);
        shops.launch(at, "old depot");
        shops.wait_until_ready(at);
    }
    assert_eq!(shops.post("/entities/depot/a/ship", &json!({})), Value::Null);
    let refusal = shops.post("/entities/depot/a/accept", &json!({ "weight": 8 })).to_string();
    assert!(refusal.contains("a key of the map does not have the type"), "{refusal}");
    let state = json!({ "waiting": [], "shipped": [{ "weight": 7, "note": 7 }], "shelves": { "[0,0]": 7 } });
    assert_eq!(shops.get("/entities/depot/a"), state);
}

#[test]
#[ignore = "writes and takes 400,000 items"]
fn a_step_costs_the_same_however_many_of_100_000_items_are_taken() {
    let shops = LineNodes::start("new depot", run_node);
    for way in ["front", "back", "queue", "list"] {
        let call = |method: &str, count: u64| {
            shops.post(&format!("/entities/pile/{way}/{method}"), &json!({ "way": way, "count": count }))
        };
        (0..100).for_each(|_| assert_eq!(call("fill", 1000), Value::Null));
        tumen_harness::wait_until("the items are in files", PATIENCE, || {
            let storage = shops.get("/cluster/storage");
            if storage["nodes"]["node-1"]["file_bytes"].as_u64() > Some(0) {
                Ok(())
            } else {
                Err(storage.to_string())
            }
        });
        let time_of_take = |_| {
            let reply = call("take", 100);
            reply.as_u64().unwrap_or_else(|| panic!("taking from the {way} failed: {reply}"))
        };
        let median_of_tenth = |_| {
            let mut times: Vec<_> = (0..100).map(time_of_take).collect();
            times.sort_unstable();
            times[50]
        };
        let medians: Vec<_> = (0..10).map(median_of_tenth).collect();
        eprintln!("{way}: {medians:?} µs");
        // The first items may come from memory, and later ones from files.
        assert!(medians.iter().all(|median| *median < 5 * medians[0].max(1000)), "{way}: {medians:?}");
    }
}
