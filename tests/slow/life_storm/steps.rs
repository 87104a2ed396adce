//! Takes the steps. Each ends with all nodes running and no fault left.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};
use tumen::Node;
use tumen::testing::Operation;

use super::application::{Part, RESTARTS_MAX, Release, Role, SET, SHARDS_MAX, WINDOW};
use super::model::model;
use super::plan::Step;
use super::{Life, Platform};
use crate::SECOND;

const PODS_MAX: usize = 6;
const FAULTS_IN_TURMOIL: usize = 4;

#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    Kill,
    Stop,
    Freeze,
    /// The nodes still reach the arbiter.
    Split,
    Isolate,
    Heal,
    StopArbiter,
    LoseAnswers,
    /// Single requests to the arbiter fail, or are slow.
    DisturbArbiter,
    HealArbiter,
}

impl Life {
    pub(super) async fn take(&self, step: Step) {
        match step {
            Step::Deploy(how) => self.deploy(how).await,
            Step::BrokenDeploy(broken) => self.deploy_and_roll_back(broken).await,
            Step::Canary => self.try_canary().await,
            Step::Operate(operation) => self.cluster.operate(operation).await,
            Step::Resize(count) => self.resize(count).await,
            Step::OptionalMoves => self.make_optional_moves().await,
            Step::Purge => self.purge().await,
            Step::ToggleJob if self.orders().has_job => self.terminate_job(&self.cluster.any_node()).await,
            Step::ToggleJob => self.start_job().await,
            Step::Escalate(name) => self.escalate(name).await,
            Step::Fault => self.cluster.random_fault().await,
            Step::FaultInResize(count) => self.interrupt_resize(count).await,
            Step::Turmoil => self.turmoil().await,
            Step::Recover => self.recover().await,
            Step::BackUp => self.back_up().await,
            Step::Restore => self.restore().await,
            Step::DumpDatabase => self.dump_database().await,
            Step::RestoreDatabase => self.restore_database().await,
            Step::Succession => self.succession().await,
            Step::BackUpInBootstrap => self.back_up_in_bootstrap().await,
            Step::RestartInPause => self.restart_in_pause().await,
        }
    }

    async fn deploy(&self, how: Operation) {
        let previous = self.orders().release;
        let release = Release {
            edition: self.pick(&[1, 2]),
            shards: self.pick(&[2, 3]),
            office: self.pick(&["office", "bureau"]),
            projection: self.pick(&[None, Some(1), Some(2)]),
            ..previous
        };
        eprintln!("{release:?}");
        self.cluster.deploy(release.setup(self.platform));
        self.cluster.operate(how).await;

        self.orders.borrow_mut().release = release;
        if release.shards != previous.shards {
            self.orders.borrow_mut().shards = release.shards;
        }
        // The clients continue while the new declarations take effect.
        self.wait_for_orders("the deploy").await;
    }

    /// No gate stops this release.
    async fn deploy_and_roll_back(&self, broken: &'static [Role]) {
        let release = self.orders().release;
        let is_alone = self.cluster.numbers().len() == 1;
        let how = match self.platform {
            Platform::Disks => self.pick(&[Operation::RollingDeploy, Operation::RecreateDeploy]),
            Platform::Pods if is_alone => Operation::SurgeDeploy,
            Platform::Pods => Operation::RollingDeploy,
        };

        self.cluster.deploy(Release { broken, ..release }.setup(self.platform));
        self.cluster.operate(how).await;
        self.sleep_up_to(2 * SECOND).await;

        self.cluster.deploy(release.setup(self.platform));
        self.cluster.operate(how).await;
    }

    async fn resize(&self, count: u32) {
        let node = self.pick(&self.cluster.ready_nodes());
        let admin = node.admin();
        let resized = match count {
            0 => admin.pause_shards(SET).await,
            _ if admin.shard_set(SET).unwrap().resumes_with == Some(count) => admin.resume_shards(SET).await,
            _ => admin.resize(SET, count).await,
        };
        assert_eq!(resized.unwrap().count, count);
        self.orders.borrow_mut().shards = count;
    }

    async fn purge(&self) {
        self.cluster.any_node().admin().purge_shards(SET).await.unwrap();
        for index in self.orders().shards..SHARDS_MAX {
            model(|model| model.delete_tree(&format!("{SET}/{index}")));
        }
    }

    pub(super) async fn start_job(&self) {
        self.cluster.any_node().spawn_child::<Part>("job", (Role::Job, 0)).await.unwrap();
        self.orders.borrow_mut().has_job = true;
    }

    pub(super) async fn terminate_job(&self, node: &Node) {
        node.terminate_child("job").await.unwrap();
        self.orders.borrow_mut().has_job = false;
        model(|model| model.delete_tree("job"));
    }

    async fn escalate(&self, name: &str) {
        for _ in 0..=RESTARTS_MAX {
            // Earlier failures count too, so the child may have failed permanently already.
            drop(self.cluster.any_node().child::<Part>(name).crash().await);
            sleep(SECOND / 10).await;
        }
    }

    async fn interrupt_resize(&self, count: u32) {
        let numbers = self.cluster.numbers();
        let node = self.cluster.node(self.pick(&numbers));

        // The count is stored by then, and the shards are still stopping or starting.
        let patience = Duration::from_millis(20 + self.cluster.random(60) as u64);
        drop(timeout(patience, node.admin().resize(SET, count)).await);
        self.orders.borrow_mut().shards = count;

        self.inflict(self.pick(&[Fault::Kill, Fault::Split]), &[self.pick(&numbers)]).await;
        self.sleep_up_to(3 * SECOND).await;
        self.repair(numbers.len()).await;
        // The only pod may have taken the order with it.
        if numbers.len() == 1 {
            self.resize(count).await;
        }
    }

    async fn turmoil(&self) {
        let size = self.cluster.numbers().len();
        let mut faults =
            vec![Fault::Kill, Fault::Kill, Fault::Stop, Fault::Freeze, Fault::Split, Fault::Heal];
        let mut pause_max = 2 * SECOND;
        if self.platform == Platform::Pods {
            faults.extend([
                Fault::Isolate,
                Fault::StopArbiter,
                Fault::LoseAnswers,
                Fault::DisturbArbiter,
                Fault::HealArbiter,
            ]);
            pause_max = 2 * WINDOW;
        }

        for _ in 0..FAULTS_IN_TURMOIL {
            let mut victims = self.cluster.numbers();
            for _ in 0..self.cluster.random(victims.len()) {
                victims.remove(self.cluster.random(victims.len()));
            }
            self.inflict(self.pick(&faults), &victims).await;
            self.maybe_start_node().await;
            self.sleep_up_to(pause_max).await;
        }
        self.repair(size).await;
    }

    async fn maybe_start_node(&self) {
        let numbers = self.cluster.numbers();
        if !numbers.is_empty() && self.pick(&[true, false]) {
            return;
        }
        match self.platform {
            Platform::Disks => self.cluster.restart(self.pick(&numbers)).await,
            Platform::Pods if numbers.len() < PODS_MAX => drop(self.cluster.add_node().await),
            Platform::Pods => {}
        }
    }

    pub(super) async fn inflict(&self, fault: Fault, victims: &[usize]) {
        let cluster = &self.cluster;
        eprintln!("at {:.3?}: {fault:?} of {victims:?}", self.begun.elapsed());
        match fault {
            Fault::Kill => drop(join_all(victims.iter().map(|number| cluster.kill(*number))).await),
            Fault::Stop => drop(join_all(victims.iter().map(|number| cluster.stop(*number))).await),
            Fault::Freeze => {
                for number in victims {
                    cluster.freeze(*number);
                    model(|model| model.events.frozen.push(cluster.node(*number).name().to_string()));
                }
            }
            Fault::Split | Fault::Isolate => cluster.split(victims),
            Fault::Heal => cluster.heal(),
            Fault::StopArbiter => cluster.arbiter().stop(),
            Fault::LoseAnswers => cluster.arbiter().lose_answers(),
            Fault::DisturbArbiter => cluster.arbiter().disturb_one_in(self.pick(&[3, 10])),
            Fault::HealArbiter => cluster.arbiter().heal(),
        }
        if self.platform == Platform::Disks {
            return;
        }

        for pod in victims {
            match fault {
                Fault::Kill | Fault::Stop => cluster.remove_node(*pod).await,
                Fault::Freeze | Fault::Isolate => cluster.arbiter().cut_off(*pod),
                _ => {}
            }
        }
    }

    /// Heals all faults, and starts nodes until at least `size` run.
    pub(super) async fn repair(&self, size: usize) {
        self.cluster.heal();
        if self.platform == Platform::Pods {
            self.cluster.arbiter().heal();
        }
        for _ in self.cluster.numbers().len()..size {
            self.cluster.add_node().await;
        }
        self.cluster.restart_all().await;
    }

    async fn recover(&self) {
        // The survivor has received the previous steps by then.
        sleep(SECOND / 4).await;
        let mut lost = self.cluster.numbers();
        let size = lost.len();
        let survivor = self.cluster.node(lost.remove(self.cluster.random(size)));
        // It must have a replica of each partition.
        for number in lost.split_off(2) {
            self.cluster.remove_node(number).await;
            self.cluster.settle().await;
        }
        for number in lost {
            self.cluster.lose_disk(number).await;
        }
        sleep(4 * SECOND).await;

        let survey = survivor.admin().survey_recovery().await.unwrap();
        survivor.admin().recover_cluster(&survey.missing, false).await.unwrap();
        self.repair(size).await;
    }

    async fn restore_database(&self) {
        self.wait_for_copy().await;
        let mut victims = self.cluster.numbers();
        let size = victims.len();
        // A leader that survives would replace the old copy before any takeover reads it.
        let leader = self.cluster.number_of(&self.cluster.any_node().runtime().leader().unwrap());
        victims.sort_by_key(|pod| *pod != leader);
        victims.pop();

        let arbiter = self.cluster.arbiter();
        arbiter.stop();
        self.inflict(Fault::Kill, &victims).await;
        self.sleep_up_to(2 * WINDOW).await;

        self.dump.take().unwrap().restore(arbiter);
        arbiter.heal();
        self.sleep_up_to(WINDOW).await;
        self.repair(size).await;
    }

    /// Lets the arbiter's copy receive the changes for which no caller has waited.
    pub(super) async fn wait_for_copy(&self) {
        if self.platform == Platform::Pods {
            sleep(WINDOW / 2).await;
        }
    }

    pub(super) async fn sleep_up_to(&self, longest: Duration) {
        sleep(longest * self.cluster.random(100) as u32 / 100).await;
    }
}
