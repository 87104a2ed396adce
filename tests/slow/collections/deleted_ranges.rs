//! Scans leave out the ranges of a map in files that were deleted, and find what is put there later.

use std::collections::BTreeSet;

use super::*;

const KEYS: usize = 3000;

#[derive(Default, Serialize, Deserialize)]
struct Heap(Map<usize, String>);

#[tumen::entity("heap")]
impl Heap {
    async fn put(&mut self, keys: Vec<usize>) -> Result<()> {
        for key in keys {
            self.0.insert(&key, &"x".repeat(1000)).await?;
        }
        Ok(())
    }

    /// Takes 40 keys one by one, and puts the first one back halfway.
    async fn take(&mut self, from: usize, is_descending: bool) -> Result<Vec<usize>> {
        let mut taken = Vec::new();
        while taken.len() < 40 {
            let next = if is_descending {
                self.0.range_rev(..=from, 1).await
            } else {
                self.0.range(from.., 1).await
            };
            let Some((key, text)) = next?.pop() else { break };
            self.0.remove(&key).await?;
            taken.push(key);
            if taken.len() == 20 {
                self.0.insert(&taken[0], &text).await?;
            }
        }
        Ok(taken)
    }

    async fn keys(&self) -> Result<BTreeSet<usize>> {
        Ok(self.0.range(.., usize::MAX).await?.into_iter().map(|(key, _)| key).collect())
    }
}

#[tokio::test]
#[ignore = "takes half a minute; the model in tumen-storage has the short form"]
async fn a_map_in_files_that_is_taken_from_anywhere_agrees_with_a_model() -> Result<()> {
    let setup = |node: Builder| node.partitions(1).memory_budget(1_500_000).register::<Heap>();
    let cluster = TestCluster::new(1).seed(1).disks().start(setup).await;
    let heap = cluster.node(0).entity::<Heap>("a");
    let mut model = BTreeSet::new();
    for round in 0..130 {
        let keys: Vec<_> = match round {
            ..30 => (100 * round..).take(100).collect(),
            _ => (cluster.random(KEYS)..).step_by(3).take(40).collect(),
        };
        model.extend(keys.clone());
        heap.put(keys).await?;
        sleep(SECOND / 4).await;
        let from = cluster.random(4) * KEYS / 3;
        let is_descending = cluster.random(2) == 0;
        let mut expected: Vec<_> = match is_descending {
            true => model.range(..=from).rev().take(39).copied().collect(),
            false => model.range(from..).take(39).copied().collect(),
        };
        model.retain(|key| !expected.contains(key));
        if expected.len() >= 20 {
            expected.insert(20, expected[0]);
        }
        assert_eq!(heap.take(from, is_descending).await?, expected, "round {round}");
        if round % 10 == 9 {
            assert_eq!(heap.keys().await?, model, "round {round}");
        }
    }
    let (_, storage) = crate::http_client::http(&cluster, 0, "GET /cluster/storage", &[], "").await;
    assert!(storage.contains("file_bytes") && !storage.contains(r#""file_bytes":0"#), "{storage}");
    Ok(())
}
