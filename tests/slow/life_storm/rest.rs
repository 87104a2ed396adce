//! After each step the cluster settles on its own: exactly the ordered actors run, and each of them replies.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use tumen::prelude::*;

use super::Life;
use super::application::{Account, DRAFT, PERIOD, Part, Release, SET};
use super::clients::Target;
use super::model::{Model, model};
use super::promises::Verdict;
use crate::SECOND;

const REST_WITHIN: Duration = Duration::from_secs(30);
/// Age from which a new child counts for a rebalance.
const CHILD_LASTS_FROM: Duration = Duration::from_secs(60);

/// A child that must run.
struct Wanted {
    id: String,
    name: String,
    edition: u32,
}

/// Retries a check until it passes, or times out.
pub(super) async fn within(time: Duration, check: impl AsyncFn() -> Verdict) -> Verdict {
    let begun = Instant::now();
    loop {
        let verdict = check().await;
        if verdict.is_ok() || begun.elapsed() >= time {
            return verdict;
        }
        sleep(SECOND / 10).await;
    }
}

impl Life {
    pub(super) async fn come_to_rest(&self, after: &str) {
        self.wait_for_orders(after).await;
        drop(within(CHILD_LASTS_FROM, async || self.check_spread()).await);
        self.wait_for(after, async || self.check_spread()).await;
        self.wait_for(after, async || self.write_to_all().await).await;
        self.wait_for(after, async || self.check_effects().await).await;
    }

    pub(super) async fn wait_for_orders(&self, after: &str) {
        let check = async || {
            self.check_set()?;
            self.check_children().await
        };
        self.wait_for(after, check).await;
    }

    /// Ends a life: each schedule still runs, at its previous times.
    pub(super) async fn wait_for_schedules(&self) {
        let node = self.cluster.any_node();
        let since = node.now();
        self.cluster.advance(PERIOD + SECOND / 4).await;

        for Wanted { id, .. } in self.wanted_children(&node) {
            assert!(model(|model| model.actor(&id).due) >= Some(since), "the schedule of {id} doesn't run");
        }
        let begun_again = model(|model| model.events.new_schedules.clone());
        assert!(begun_again.is_empty(), "the schedules of {begun_again:?} have lost their progress");
    }

    async fn wait_for(&self, after: &str, check: impl AsyncFn() -> Verdict) {
        if let Err(err) = within(REST_WITHIN, check).await {
            let jumps = model(|model| format!("{:?}", model.events.jumps));
            panic!("no rest after {after}: {err}; changed states: {jumps}; health: {:?}", self.health());
        }
    }

    fn check_set(&self) -> Verdict {
        let set = self.cluster.any_node().admin().shard_set(SET).ok_or("the set is missing")?;
        let orders = self.orders();
        if set.count != orders.shards || set.declared != orders.release.shards || !set.is_running() {
            return Err(format!("the set doesn't follow {orders:?}: {set:?}"));
        }

        let numbers = self.cluster.numbers();
        for number in &numbers {
            let name = Some(format!("node-{number}"));
            let load = set.shards.iter().filter(|shard| shard.node == name).count();
            if (load * numbers.len()).abs_diff(set.shards.len()) >= numbers.len() {
                return Err(format!("the set is uneven on {numbers:?}: {set:?}"));
            }
        }
        Ok(())
    }

    async fn check_children(&self) -> Verdict {
        let node = self.cluster.any_node();
        let wanted = self.wanted_children(&node);
        let names: BTreeSet<String> = wanted.iter().map(|child| child.name.clone()).collect();
        let present: BTreeSet<String> =
            node.which_children("", 100).unwrap_or_default().iter().map(|it| it.name.to_string()).collect();
        if present != names {
            return Err(format!(
                "{:?} are missing, and {:?} should not run",
                &names - &present,
                &present - &names
            ));
        }
        join_all(wanted.iter().map(|child| child.check(&node))).await.into_iter().collect()
    }

    async fn write_to_all(&self) -> Verdict {
        let node = self.cluster.any_node();
        for Wanted { id, name, .. } in self.wanted_children(&node) {
            let written = node.child::<Part>(&name).write(id, model(Model::next_stamp)).await;
            written.map_err(|err| format!("{name}: {err}"))?;
        }
        for target in [Target::Account, Target::Ledger, Target::Cache] {
            self.send(&node, target).await.map_err(|err| format!("{target:?}: {err}"))?;
        }
        Ok(())
    }

    async fn check_effects(&self) -> Verdict {
        match self.cluster.any_node().entities::<Account>().get("account").await {
            Ok(Some(account)) if account.open.is_empty() && account.wrong_results == 0 => Ok(()),
            other => Err(format!("not each effect has one result: {other:?}")),
        }
    }

    fn wanted_children(&self, node: &Node) -> Vec<Wanted> {
        let orders = self.orders();
        let edition = orders.release.edition;
        let mut wanted = vec![
            Wanted { name: orders.release.office.to_owned(), ..Wanted::new(Release::FIRST.office, edition) },
            Wanted::new("import", edition),
            Wanted::new("import/read", 0),
            Wanted::new("import/write", 0),
        ];
        if orders.has_job {
            wanted.extend([Wanted::new("job", 0), Wanted::new(DRAFT, 0)]);
        }
        for shard in node.admin().shard_set(SET).into_iter().flat_map(|set| set.shards) {
            let id = format!("{SET}/{}", shard.index);
            wanted.push(Wanted::new(&format!("{id}/helper"), 0));
            wanted.push(Wanted { id, name: shard.name, edition });
        }
        wanted
    }
}

impl Wanted {
    fn new(name: &str, edition: u32) -> Self {
        Self { id: name.to_owned(), name: name.to_owned(), edition }
    }

    async fn check(&self, node: &Node) -> Verdict {
        match node.child::<Part>(&self.name).edition().await {
            Ok(edition) if edition == self.edition => Ok(()),
            Ok(edition) => Err(format!("{} runs with the argument {edition}", self.name)),
            Err(err) => Err(format!("{}: {err}", self.name)),
        }
    }
}
