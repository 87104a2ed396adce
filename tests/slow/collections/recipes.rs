//! The recipes of the guide "New versions of your application" that no other module follows.

use std::collections::HashMap;

use serde_json::json;

use super::*;

const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

#[derive(Default, Serialize, Deserialize)]
struct VecRoom {
    lines: Vec<String>,
}

#[tumen::entity("room")]
impl VecRoom {
    /// The later versions have removed `loud`.
    fn say(&mut self, line: String, #[default] loud: bool) {
        self.lines.push(if loud { line.to_uppercase() } else { line });
    }

    fn all(&self) -> Vec<String> {
        self.lines.clone()
    }
}

macro_rules! room {
    ($name:ident, $moves:literal) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $name {
            #[serde(default)]
            log: List<String>,
            lines: Vec<String>,
        }

        #[tumen::entity("room")]
        impl $name {
            fn say(&mut self, line: String) -> Result<()> {
                self.lines.push(line);
                let count = if $moves { self.lines.len().min(3) } else { 0 };
                self.lines.drain(..count).try_for_each(|line| self.log.push(&line))
            }

            async fn all(&self) -> Result<Vec<String>> {
                Ok([self.log.range(..).await?, self.lines.clone()].concat())
            }
        }
    };
}

room!(ReadingRoom, false);
room!(MovingRoom, true);

#[tokio::test]
async fn a_vec_becomes_a_list_in_two_deploys_that_can_be_taken_back() -> Result<()> {
    let plain: fn(Builder) -> Builder = Builder::register::<VecRoom>;
    let reading = Builder::register::<ReadingRoom>;
    let moving = Builder::register::<MovingRoom>;
    let cluster = TestCluster::new(3).seed(1).start(move |node| plain(node.partitions(3))).await;
    let mut said = Vec::<String>::new();
    for version in [reading, plain, reading, moving, reading, moving] {
        cluster.deploy(move |node| version(node.partitions(3)).removed("room.say.loud"));
        for number in 0..3 {
            cluster.restart(number).await;
            cluster.settle().await;
            for key in KEYS {
                let room = cluster.any_node().entity::<MovingRoom>(key);
                assert_eq!(room.all().await?, said, "before any handler of this deploy");
                room.say(said.len().to_string()).await?;
            }
            said.push(said.len().to_string());
        }
    }
    assert!(cluster.node(0).entities::<MovingRoom>().get("a").await?.unwrap().log.len() >= 6);
    Ok(())
}

#[derive(Default, Serialize, Deserialize)]
struct OldScores {
    by_number: Map<u64, u64>,
}

#[tumen::entity("scores")]
impl OldScores {
    async fn set(&mut self, player: u64, score: u64) -> Result<bool> {
        self.by_number.insert(&player, &score).await
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Scores {
    by_number: Map<u64, u64>,
    #[serde(default)]
    by_name: Map<String, u64>,
}

#[tumen::entity("scores")]
impl Scores {
    async fn score(&self, player: String) -> Result<Option<u64>> {
        match (self.by_name.get(&player).await?, player.parse::<u64>()) {
            (None, Ok(number)) => self.by_number.get(&number).await,
            (score, _) => Ok(score),
        }
    }

    async fn raise(&mut self, player: String) -> Result<bool> {
        let score = self.score(player.clone()).await?.unwrap_or(0);
        if let Ok(number) = player.parse::<u64>() {
            self.by_number.remove(&number).await?;
        }
        self.by_name.insert(&player, &(score + 1)).await
    }
}

#[tokio::test]
async fn keys_of_a_new_type_go_into_a_new_field() -> Result<()> {
    let cluster = TestCluster::new(1).seed(1).disks().start(Builder::register::<OldScores>).await;
    cluster.node(0).entity::<OldScores>("a").set(7, 100).await?;
    redeploy(&cluster, Builder::register::<Scores>).await;
    let scores = cluster.node(0).entity::<Scores>("a");
    assert_eq!(scores.score("7".into()).await?, Some(100));
    scores.raise("7".into()).await?;
    assert_eq!(scores.score("7".into()).await?, Some(101));
    Ok(())
}

#[derive(Serialize, Deserialize)]
struct Whole {
    n: u8,
    #[serde(default)]
    kept: u8,
    #[serde(default)]
    dropped: u8,
}

#[derive(Serialize, Deserialize)]
struct Slim {
    n: u8,
    #[serde(default, skip_serializing, rename = "dropped")]
    _dropped: u8,
}

#[derive(Default, Serialize, Deserialize)]
struct OldBin {
    deque: VecDeque<Whole>,
    hashed: HashMap<u8, Whole>,
    list: List<Whole>,
}

#[tumen::entity("bin")]
impl OldBin {
    #[http]
    fn fill(&mut self) -> Result<()> {
        let whole = |n| Whole { n, kept: n, dropped: n };
        self.deque.push_back(whole(1));
        self.hashed.insert(0, whole(2));
        self.list.push(&whole(3))
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Bin {
    deque: Queue<Slim>,
    hashed: Map<u8, Slim>,
    list: Queue<Slim>,
}

#[tumen::entity("bin")]
impl Bin {
    #[was(fill)]
    #[http("fill")]
    async fn rotate(&mut self) -> Result<()> {
        let first = self.list.pop().await?;
        self.list.push(&first.unwrap())
    }
}

#[tokio::test]
async fn converted_items_keep_unknown_fields_and_lose_those_that_are_declared_as_skipped() {
    let cluster = TestCluster::new(1).seed(1).disks().start(Builder::register::<OldBin>).await;
    let ask = async |request: &str| crate::http_client::http(&cluster, 0, request, &[], "").await;
    let filled = ask("POST /entities/bin/a/fill").await;
    redeploy(&cluster, |node| {
        node.register::<Bin>().set("removed", "bin.deque.kept,bin.hashed.kept,bin.list.kept")
    })
    .await;
    assert_eq!(ask("POST /entities/bin/a/fill").await, filled, "a renamed method keeps its route");
    let shown: serde_json::Value = serde_json::from_str(&ask("GET /state/entities/bin/a").await.1).unwrap();
    let item = |n: u8| json!({ "n": n, "kept": n });
    assert_eq!(shown["state"], json!({ "deque": [item(1)], "hashed": { "0": item(2) }, "list": [item(3)] }));
}
