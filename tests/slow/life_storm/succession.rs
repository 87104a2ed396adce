//! The steps in which pods with an arbiter succeed each other.

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};
use tumen::testing::Operation;

use super::Life;
use super::application::{Part, WINDOW};
use super::model::{Model, model};
use super::rest::within;
use super::steps::Fault;
use crate::SECOND;
use crate::backup_client::Operator;

impl Life {
    pub(super) async fn succession(&self) {
        self.wait_for_copy().await;
        let mut others = self.cluster.numbers();
        let size = others.len();
        let leader = self.cluster.number_of(&self.cluster.any_node().runtime().leader().unwrap());
        others.sort_by_key(|pod| *pod != leader);
        let absent: Vec<usize> = others.drain(..self.pick(&[1, 1, 1, size.div_ceil(2), size])).collect();
        let others_die = self.pick(&[true, false]);

        if self.pick(&[true, false]) {
            self.inflict(Fault::DisturbArbiter, &[]).await;
        }
        self.inflict(self.pick(&[Fault::Freeze, Fault::Isolate, Fault::Isolate]), &absent).await;
        if others_die {
            self.inflict(Fault::Kill, &others).await;
        }
        let writing = join_all(absent.iter().map(|pod| self.write_through(*pod)));
        tokio::join!(biased; timeout(WINDOW, writing), self.run_successors(&absent)).0.unwrap_err();

        self.repair(absent.len()).await;
        self.repair(size).await;
        if !self.orders().has_job {
            self.cluster.settle().await;
            sleep(WINDOW).await;
            assert!(
                self.cluster.any_node().lookup("job").unwrap().is_none(),
                "a terminated child has returned"
            );
        }
    }

    /// Lets up to two generations of successors work. The last one may stay.
    async fn run_successors(&self, absent: &[usize]) {
        let successors = || self.cluster.numbers().into_iter().filter(|pod| !absent.contains(pod));
        for is_last in self.pick::<&[bool]>(&[&[true], &[true], &[false, true]]) {
            if successors().next().is_none() {
                let pod = self.cluster.add_node().await;
                // It finds the absent pods in the record, and must not reach them.
                self.cluster.split(absent);
                eprintln!("{pod} succeeds {absent:?}");
            }
            sleep(2 * WINDOW).await;
            self.sleep_up_to(2 * WINDOW).await;
            let serving =
                successors().map(|pod| self.cluster.node(pod)).find(|node| node.not_ready().is_none());
            if let Some(node) = serving
                && self.orders().has_job
            {
                self.terminate_job(&node).await;
            }

            if *is_last && self.cluster.random(4) == 0 {
                return;
            }
            self.inflict(Fault::Kill, &successors().collect::<Vec<_>>()).await;
        }
        self.sleep_up_to(WINDOW).await;
    }

    /// A client that is on the same side as an absent pod.
    async fn write_through(&self, pod: usize) {
        let node = self.cluster.node(pod);
        loop {
            let name = self.pick(&["import", "import/read", "import/write"]);
            let child = node.child::<Part>(name).within(SECOND / 2);
            // The model counts only a save that succeeds.
            drop(child.write(name.to_owned(), model(Model::next_stamp)).await);
            sleep(SECOND / 10).await;
        }
    }

    pub(super) async fn back_up_in_bootstrap(&self) {
        let expected = Operator::of(&self.cluster).back_up().await.subject_keys();
        self.wait_for_copy().await;
        let pods = self.cluster.numbers();
        self.inflict(Fault::Kill, &pods).await;
        let pod = self.cluster.add_node().await;

        let deadline = Instant::now() + 4 * WINDOW;
        let backup = loop {
            assert!(Instant::now() < deadline, "no backup: {:?}", self.health());
            if self.cluster.node(pod).snapshot().is_some()
                && let Ok(backup) = Operator::of(&self.cluster).try_backup().await
            {
                break backup;
            }
            sleep(SECOND / 500).await;
        };

        let found = backup.subject_keys();
        let missing = expected.iter().filter(|key| !found.contains(key)).count();
        assert_eq!(missing, 0, "a complete backup is missing some of {} records", expected.len());
        self.repair(pods.len()).await;
    }

    pub(super) async fn restart_in_pause(&self) {
        self.cluster.any_node().admin().hold_all_work().await.unwrap();
        if self.pick(&[true, false]) {
            self.cluster.operate(Operation::RecreateDeploy).await;
        } else {
            self.wait_for_copy().await;
            let pods = self.cluster.numbers();
            self.inflict(Fault::Kill, &pods).await;
            self.repair(pods.len()).await;
        }

        let is_paused = async || {
            let node = self.cluster.any_node();
            let pause = node.runtime().lease_guard().restore_pause();
            let is_paused = pause.holds_work() && pause.effects_hold().is_some();
            if is_paused { Ok(()) } else { Err("the restart has ended the pause".to_owned()) }
        };
        within(SECOND, is_paused).await.unwrap();
        self.cluster.any_node().admin().release_effects().await.unwrap();
    }
}
