//! A version moves items whose fields and variants it knows only in part.

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::*;

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct OldJob {
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    size: u64,
    stage: OldStage,
}

#[derive(Clone, Default, Serialize, Deserialize)]
enum OldStage {
    #[default]
    Open,
    #[serde(other)]
    Unknown,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct NewJob {
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    size: u64,
    stage: NewStage,
    note: String,
}

#[derive(Clone, Default, Serialize, Deserialize)]
enum NewStage {
    #[default]
    Open,
    Held(u64),
}

trait Job: Clone + Default + Serialize + DeserializeOwned + Send + Sync + 'static {}
impl Job for OldJob {}
impl Job for NewJob {}

#[derive(Default, Serialize, Deserialize)]
#[serde(bound = "T: Job")]
struct Yard<T> {
    queue: Queue<T>,
    list: List<T>,
    map: Map<u64, T>,
    pairs: List<(u8, T)>,
    vec: Vec<T>,
    field: Option<T>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
enum At {
    Queue,
    List,
    Index(usize),
    Key(u64),
    Pairs,
    Vec,
    Field,
}

/// A handler holds jobs in its hand, and puts down the one that it has taken first.
#[derive(Clone, Debug, Serialize, Deserialize)]
enum Move {
    Create(Value),
    Take(At),
    Copy(u64),
    Grow,
    Put(At),
}
use Move::{Create, Grow, Put, Take};

messages! { Play(Vec<Move>) -> (); }

impl<T: Job> Entity for Yard<T> {
    const KIND: &'static str = "yard";
}

impl<T: Job> EntityHandler<Play> for Yard<T> {
    async fn handle(&mut self, Play(moves): Play, _: &mut EntityContext<Self>) -> Result<()> {
        self.play(moves).await
    }
}

impl<T: Job> Yard<T> {
    async fn play(&mut self, moves: Vec<Move>) -> Result<()> {
        let mut hand = VecDeque::<T>::new();
        for step in moves {
            match step {
                Create(job) => hand.push_back(serde_json::from_value(job).unwrap()),
                Take(at) => hand.extend(self.take(at).await?),
                Move::Copy(key) => hand.extend(self.map.get(&key).await?),
                Grow => {
                    let mut job = json!(hand[0]);
                    job["size"] = json!(job["size"].as_u64().unwrap() + 1);
                    hand[0] = serde_json::from_value(job).unwrap();
                }
                Put(at) => self.put(at, hand.pop_front().unwrap()).await?,
            }
        }
        Ok(())
    }

    async fn take(&mut self, at: At) -> Result<Option<T>> {
        match at {
            At::Queue => self.queue.pop().await,
            At::List => self.list.pop().await,
            At::Index(index) => self.list.get(index).await,
            At::Key(key) => {
                let job = self.map.get(&key).await?;
                self.map.remove(&key).await.map(|_| job)
            }
            At::Pairs => Ok(self.pairs.pop().await?.map(|(_, job)| job)),
            At::Vec => Ok(self.vec.pop()),
            At::Field => Ok(self.field.take()),
        }
    }

    async fn put(&mut self, at: At, job: T) -> Result<()> {
        match at {
            At::Queue => self.queue.push(&job),
            At::List => self.list.push(&job),
            At::Index(index) => self.list.set(index, &job).await,
            At::Key(key) => self.map.insert(&key, &job).await.map(drop),
            At::Pairs => self.pairs.push(&(0, job)),
            At::Vec => Ok(self.vec.push(job)),
            At::Field => Ok(self.field = Some(job)),
        }
    }
}

const SLOTS: [At; 7] = [At::Queue, At::List, At::Key(1), At::Key(2), At::Pairs, At::Vec, At::Field];

#[derive(Debug)]
struct Case {
    /// The places of the jobs that the new version creates.
    filled: Vec<At>,
    /// The handlers of the old version.
    calls: Vec<Vec<Move>>,
}

fn case(filled: &[At], moves: &[Move]) -> Case {
    Case { filled: filled.to_vec(), calls: vec![moves.to_vec()] }
}

fn pairs_of_places() -> impl Iterator<Item = (At, At)> {
    SLOTS.into_iter().flat_map(|from| SLOTS.map(|to| (from, to)))
}

fn version<T: Job>(node: Builder) -> Builder {
    node.partitions(1).entity::<Yard<T>>(|e| e.handles::<Play>())
}

/// The old version must leave what the new one would, or reject the case. Returns the cases that it has rejected.
async fn refused_of(cases: impl Iterator<Item = Case>, job: fn(u64) -> Value) -> Vec<String> {
    let cluster = TestCluster::new(1).seed(1).disks().start(version::<NewJob>).await;
    let call = async |key: usize, moves: &[Move]| {
        cluster.node(0).entity::<Yard<NewJob>>(&key.to_string()).call(Play(moves.to_vec())).await
    };
    let mut all: Vec<_> = cases.map(|case| (case, Yard::<NewJob>::default())).enumerate().collect();
    for (key, (case, model)) in &mut all {
        let create = |(nth, at): (u64, &At)| {
            let mut job = job(nth);
            job["note"] = json!(format!("note {nth}"));
            job["stage"] = json!({ "Held": nth });
            [Create(job), Put(*at)]
        };
        let moves: Vec<_> = (1..).zip(&case.filled).flat_map(create).collect();
        call(*key, &moves).await.unwrap();
        model.play(moves).await.unwrap();
    }
    // The cluster has never had this older version.
    redeploy(&cluster, |node| version::<OldJob>(node).without_recorded_types()).await;
    let mut refused = Vec::new();
    for (key, (case, model)) in &mut all {
        for moves in &case.calls {
            if let Err(err) = call(*key, moves).await {
                assert_fails::<()>(Err(err), "unclear");
                refused.push(format!("{case:?}"));
                break;
            }
            model.play(moves.clone()).await.unwrap();
        }
    }
    redeploy(&cluster, version::<NewJob>).await;
    let mut wrong = Vec::new();
    for (key, (case, model)) in all {
        let found = cluster.node(0).entities::<Yard<NewJob>>().get(&key.to_string()).await;
        let found = json!(
            found
                .map_err(|err| err.to_string())
                .and_then(|it| serde_json::to_value(it).map_err(|err| err.to_string()))
        );
        wrong.extend((found["Ok"] != json!(model)).then(|| format!("{case:?}: {found}")));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    refused
}

fn with_id(nth: u64) -> Value {
    json!({ "id": nth })
}

fn with_name(nth: u64) -> Value {
    json!({ "name": format!("job {nth}") })
}

fn bare(nth: u64) -> Value {
    json!({ "size": nth })
}

const NONE: [&str; 0] = [];

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn unknown_data_follows_a_job_between_any_two_places() {
    for job in [with_id, with_name, bare] {
        let cases = pairs_of_places().map(|(from, to)| Case {
            filled: vec![from],
            calls: vec![vec![Take(from), Put(to)], vec![], vec![Take(to), Put(At::Key(9))]],
        });
        let copies = SLOTS.map(|to| case(&[At::Key(9)], &[Move::Copy(9), Put(to)]));
        assert_eq!(refused_of(cases.chain(copies), job).await, NONE);
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_job_that_changes_on_its_way_is_recognised_or_rejected() {
    let cases = || pairs_of_places().map(|(from, to)| case(&[from], &[Take(from), Grow, Put(to)]));
    assert_eq!(refused_of(cases(), with_id).await, NONE);
    // A job without an id could be a new one, even if it returns to the key from which it was removed.
    for job in [with_name, bare] {
        assert_eq!(refused_of(cases(), job).await.len(), cases().count());
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_job_that_takes_the_place_of_another_one_keeps_its_own_data() {
    let cases = || {
        let indexes = [Take(At::Index(0)), Take(At::Index(1)), Put(At::Index(1)), Put(At::Index(0))];
        let different = pairs_of_places().filter(|(from, to)| from != to);
        let cases = different.flat_map(|(from, to)| {
            [
                case(&[from, to], &[Take(from), Put(to)]),
                case(&[from, to], &[Take(from), Take(to), Put(to), Put(from)]),
            ]
        });
        cases.chain([case(&[At::List; 2], &indexes)])
    };
    assert_eq!(refused_of(cases(), with_id).await, NONE);
    refused_of(cases(), with_name).await;
}

#[tokio::test]
async fn jobs_that_differ_only_in_unknown_data_move_together_or_not_at_all() {
    let pass = [Take(At::Queue), Put(At::List)];
    let one_by_one = Case { filled: vec![At::Queue; 10], calls: vec![pass.to_vec(); 10] };
    let together = case(&[At::Queue; 10], &one_by_one.calls.concat());
    let one_of_two = case(&[At::Queue; 2], &[Take(At::Queue), Take(At::Queue), Put(At::List)]);
    let refused = [format!("{one_of_two:?}")];
    assert_eq!(refused_of([one_by_one, together, one_of_two].into_iter(), |_| json!({})).await, refused);
}

#[tokio::test]
async fn a_job_inherits_nothing_from_one_that_it_only_resembles() {
    let ring =
        |job: fn(u64) -> Value| case(&[At::Queue; 2], &[Create(job(7)), Put(At::Queue), Take(At::Queue)]);
    let grow = |key| [Move::Copy(key), Grow, Put(At::Key(key))];
    let counters = || case(&[At::Key(1), At::Key(2)], &[grow(1), grow(2)].concat());

    assert_eq!(refused_of([ring(with_id), counters()].into_iter(), with_id).await, NONE);
    // Without an id, the new job of the ring could be the removed one after an edit.
    let rejected = refused_of([ring(with_name), counters()].into_iter(), with_name).await;
    assert_eq!(rejected, [format!("{:?}", ring(with_name))]);
    // The first counter becomes what the second one was, as if that had moved.
    assert_eq!(refused_of([ring(bare), counters()].into_iter(), bare).await.len(), 2);
}
