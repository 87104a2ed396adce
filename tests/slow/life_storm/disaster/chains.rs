//! Clients that write a rising number through all sorts of state. Each write begins after the one before was acknowledged.

use tokio::time::sleep;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use super::business::{Link, Post, Read, Visitor};
use crate::SECOND;
use crate::http_client::http;

#[derive(Clone, Copy, Debug)]
enum Place {
    Entity,
    Store,
    Worker,
    SavedState,
    Metadata,
    Configuration,
}

pub(crate) struct Chain {
    name: String,
    places: Vec<Place>,
}

impl Chain {
    /// Draws the order of the places.
    pub(crate) async fn new(cluster: &TestCluster, name: &str) -> Self {
        use Place::{Configuration, Entity, Metadata, SavedState, Store, Worker};

        let mut left = vec![Entity, Store, Worker, SavedState, Metadata, Configuration];
        let mut places = Vec::new();
        while !left.is_empty() {
            places.push(left.swap_remove(cluster.random(left.len())));
        }
        cluster.any_node().spawn_child::<Link>(name, ()).await.unwrap();
        Self { name: name.to_owned(), places }
    }

    /// Writes until it is dropped, and passes on each failure.
    pub(crate) async fn run(&self, cluster: &TestCluster, on_failure: impl Fn(String)) {
        for number in 1..=u64::MAX {
            for place in &self.places {
                while let Err(err) = self.write(cluster, *place, number).await {
                    on_failure(format!("{place:?}: {err}"));
                    sleep(SECOND / 10).await;
                }
                sleep(SECOND / 1000 * cluster.random(4) as u32).await;
            }
        }
    }

    async fn write(&self, cluster: &TestCluster, place: Place, number: u64) -> Result<()> {
        let through = cluster.numbers()[0];
        let node = cluster.node(through);
        let name = self.name.as_str();
        match place {
            Place::Entity => node.entity::<Visitor>(name).once_for(format!("{name}:{number}"))?.visit().await,
            Place::Store => {
                match http(cluster, through, &format!("PUT /kv/{name}"), &[], &number.to_string()).await {
                    (200..300, _) => Ok(()),
                    (_, reason) => Err(Error::failed(reason)),
                }
            }
            Place::Worker => node.call(name, Post(name.to_owned(), number)).await,
            Place::SavedState => node.child::<Link>(name).set(number).await,
            Place::Metadata => node.put_meta(name, &number).await.map(drop),
            Place::Configuration => node.cluster_config().set(name, number).await.map(drop),
        }
    }

    /// Checks that the places have the numbers of one moment, and returns the first one's.
    pub(crate) async fn check(&self, cluster: &TestCluster) -> Result<u64, String> {
        let mut numbers = Vec::new();
        for place in &self.places {
            numbers.push(self.read(cluster, *place).await.map_err(|err| format!("{place:?}: {err}"))?);
        }

        let is_falling = numbers.is_sorted_by(|earlier, later| earlier >= later);
        if is_falling && numbers[0] <= numbers[numbers.len() - 1] + 1 {
            return Ok(numbers[0]);
        }
        Err(format!("the chain {:?} has {numbers:?}", self.places))
    }

    async fn read(&self, cluster: &TestCluster, place: Place) -> Result<u64> {
        let through = cluster.numbers()[0];
        let node = cluster.node(through);
        let name = self.name.as_str();
        match place {
            Place::Entity => node.entity::<Visitor>(name).visits().await,
            Place::Store => match http(cluster, through, &format!("GET /kv/{name}"), &[], "").await {
                (200, number) => Ok(number.parse().unwrap()),
                (404, _) => Ok(0),
                (_, reason) => Err(Error::failed(reason)),
            },
            Place::Worker => node.call(name, Read(name.to_owned())).await,
            Place::SavedState => node.child::<Link>(name).number().await,
            Place::Metadata => Ok(node.get_meta(name)?.unwrap_or(0)),
            Place::Configuration => Ok(node.cluster_config().get(name)?.unwrap_or(0)),
        }
    }
}
