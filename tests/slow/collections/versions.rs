//! Collections through deploys: a `Vec` becomes a `List`, items get a field, and a version is missing a whole
//! collection.

use super::*;

#[derive(Default, Serialize, Deserialize)]
struct Plain {
    lines: Vec<Line>,
    members: BTreeMap<String, Line>,
    flags: Vec<u8>,
}

#[derive(Default, Serialize, Deserialize)]
struct First {
    lines: List<Line>,
    members: Map<String, Line>,
    flags: Queue<u8>,
}

#[derive(Default, Serialize, Deserialize)]
struct Second {
    lines: List<ColouredLine>,
    members: Map<String, ColouredLine>,
    flags: Queue<u8>,
    #[serde(default)]
    pins: List<String>,
}

#[derive(Serialize, Deserialize)]
struct Line {
    text: String,
}

#[derive(Serialize, Deserialize)]
struct ColouredLine {
    text: String,
    #[serde(default)]
    colour: String,
}

messages! {
    Say(String) -> ();
    Show -> String;
}

macro_rules! rooms {
    ($($room:ty),*) => {$(
        impl Entity for $room {
            const KIND: &'static str = "room";
        }
    )*};
}

rooms!(Plain, First, Second);

impl EntityHandler<Say> for Plain {
    async fn handle(&mut self, Say(text): Say, _: &mut EntityContext<Self>) -> Result<()> {
        self.members.insert("ann".into(), Line { text: text.clone() });
        self.lines.push(Line { text });
        self.flags.push(7);
        Ok(())
    }
}

impl EntityHandler<Say> for First {
    async fn handle(&mut self, Say(text): Say, _: &mut EntityContext<Self>) -> Result<()> {
        self.members.insert("ann", &Line { text: text.clone() }).await?;
        self.lines.push(&Line { text })
    }
}

impl EntityHandler<Say> for Second {
    async fn handle(&mut self, Say(text): Say, _: &mut EntityContext<Self>) -> Result<()> {
        self.pins.push(&text)?;
        let line = ColouredLine { text, colour: "red".into() };
        self.members.insert("ann", &line).await?;
        self.lines.push(&line)
    }
}

impl EntityAsyncQuery<Show> for Second {
    async fn answer(&self, _: Show) -> Result<String> {
        let lines = self.lines.range(..).await?.into_iter().chain(self.members.get("ann").await?);
        let lines: Vec<_> = lines.map(|line| line.text + &line.colour).collect();
        Ok(format!("{lines:?} {:?} {:?}", self.pins.range(..).await?, self.flags.range(..).await?))
    }
}

#[tokio::test]
async fn a_vec_becomes_a_list_and_an_older_version_keeps_what_it_does_not_know() {
    let cluster =
        TestCluster::new(2).seed(1).start(|node| node.entity::<Plain>(|e| e.handles::<Say>())).await;
    // The cluster has never had this older version.
    let first = |node: Builder| node.entity::<First>(|e| e.handles::<Say>()).without_recorded_types();
    let second = |node: Builder| node.entity::<Second>(|e| e.handles::<Say>().queries::<Show>());
    cluster.node(0).entity::<Plain>("a").call(Say("1".into())).await.unwrap();
    cluster.add_node().await;
    cluster.settle().await;
    cluster.deploy(second);
    cluster.rolling_restart().await;
    let show = async || cluster.node(0).entity::<Second>("a").query(Show).await.unwrap();
    assert_eq!(show().await, r#"["1", "1"] [] [7]"#);
    cluster.node(0).entity::<Second>("a").call(Say("2".into())).await.unwrap();
    cluster.deploy(first);
    cluster.rolling_restart().await;
    for text in ["3", "4"] {
        cluster.node(0).entity::<First>("a").call(Say(text.into())).await.unwrap();
    }
    cluster.deploy(second);
    cluster.rolling_restart().await;
    assert_eq!(show().await, r#"["1", "2red", "3", "4", "4red"] ["2"] [7]"#);
}
