//! The steps of a life, and what each may cost.

use tumen::testing::Operation;

use super::application::{Role, SHARDS_MAX};
use super::{Life, Platform};

/// Number of episodes in one life.
const EPISODES: usize = 2;

#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// A release with other arguments, counts and names. Some are rollbacks.
    Deploy(Operation),
    /// A release in which these children can't start, and its rollback.
    BrokenDeploy(&'static [Role]),
    /// Such a release on one node, whose gate stops it.
    Canary,
    /// A node joins, is probed and gets its share, while children are in long calls or can't start.
    OptionalMoves,
    Operate(Operation),
    /// The count 0 pauses the set.
    Resize(u32),
    Purge,
    /// The team terminates the job, or starts it again.
    ToggleJob,
    /// This child fails until its owner does.
    Escalate(&'static str),
    /// One node fails, and returns.
    Fault,
    /// A node is killed or isolated in the middle of a resize.
    FaultInResize(u32),
    /// Faults of any number of nodes, and of the arbiter, overlap.
    Turmoil,
    /// All disks but one are lost.
    Recover,
    BackUp,
    Restore,
    DumpDatabase,
    /// All pods but one die while the arbiter's database is away. It returns with its dump.
    RestoreDatabase,
    /// Some pods are frozen or isolated while others continue. They return at any time, also after their successors have died.
    Succession,
    /// All pods die, and the team takes a backup while the next ones bootstrap.
    BackUpInBootstrap,
    /// The team pauses all background work, and replaces all pods.
    RestartInPause,
}

/// What a step may cost.
#[derive(Clone, Copy, Debug)]
pub(super) struct Terms {
    pub(super) service: Service,
    pub(super) loss: Loss,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Service {
    /// Each call succeeds, and each cast arrives.
    Full,
    /// The same, but the set is paused for some of the time.
    WithoutSet,
    /// Any message may fail.
    Interrupted,
    /// The team stops its clients.
    Closed,
}

/// What may be lost, provided that the cluster reports it or an operator has accepted it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    Nothing,
    /// The state of the child whose specification requests a clean start.
    Draft,
    /// Entities and replicated state, which pods keep only in memory.
    Memory,
    /// The changes since the step began. Pods may also lose their memory.
    LastChanges,
}

impl Step {
    pub(super) fn terms(self, platform: Platform, nodes: usize) -> Terms {
        let is_pods = platform == Platform::Pods;
        let stops_all = match self {
            Self::Deploy(Operation::RecreateDeploy) => true,
            Self::Deploy(Operation::RollingDeploy) => nodes == 1,
            _ => false,
        };
        let (service, loss) = match self {
            _ if stops_all && is_pods => (Service::Interrupted, Loss::Memory),
            _ if stops_all => (Service::Interrupted, Loss::Nothing),
            Self::Operate(Operation::PauseSet) | Self::Resize(0) => (Service::WithoutSet, Loss::Nothing),
            Self::Deploy(_) | Self::Operate(_) | Self::Resize(_) => (Service::Full, Loss::Nothing),
            Self::Canary | Self::OptionalMoves | Self::Purge | Self::ToggleJob | Self::DumpDatabase => {
                (Service::Full, Loss::Nothing)
            }
            Self::BrokenDeploy(_) | Self::Escalate(_) => (Service::Interrupted, Loss::Draft),
            Self::Fault | Self::FaultInResize(_) if nodes < 3 => (Service::Interrupted, Loss::LastChanges),
            Self::Turmoil if is_pods => (Service::Interrupted, Loss::LastChanges),
            Self::Fault | Self::FaultInResize(_) | Self::Turmoil => (Service::Interrupted, Loss::Nothing),
            Self::Recover | Self::RestoreDatabase => (Service::Interrupted, Loss::LastChanges),
            Self::Succession => (Service::Interrupted, Loss::LastChanges),
            Self::BackUpInBootstrap => (Service::Closed, Loss::LastChanges),
            Self::RestartInPause => (Service::Closed, Loss::Memory),
            Self::BackUp | Self::Restore => (Service::Closed, Loss::Nothing),
        };
        Terms { service, loss }
    }
}

impl Life {
    /// Interleaves some episodes, so that any step can happen while a set is paused, or between a backup and its restore.
    pub(super) fn draw_plan(&self) -> Vec<Step> {
        let mut plan = Vec::new();
        let mut episodes = self.episodes();
        for _ in 0..EPISODES {
            let mut earliest = 0;
            for step in episodes.swap_remove(self.cluster.random(episodes.len())) {
                let place = earliest + self.cluster.random(plan.len() - earliest + 1);
                plan.insert(place, step);
                earliest = place + 1;
            }
        }
        if self.platform == Platform::Pods {
            for step in [Step::Succession, self.pick(&[Step::BackUpInBootstrap, Step::RestartInPause])] {
                plan.insert(self.cluster.random(plan.len() + 1), step);
            }
        }
        if self.cluster.seed() % 4 < 2 {
            plan.push(Step::OptionalMoves);
        }
        // The removed shards show what they have kept.
        plan.push(Step::Resize(SHARDS_MAX));
        plan
    }

    fn episodes(&self) -> Vec<Vec<Step>> {
        use Operation::{Drain, PauseSet, RecreateDeploy, RollingDeploy, ScaleDown, ScaleUp, SurgeDeploy};

        let count = || 1 + self.cluster.random(SHARDS_MAX as usize) as u32;
        let broken = self.pick::<&[Role]>(&[
            &[Role::Step],
            &[Role::Step, Role::Helper],
            &[Role::Office, Role::Import, Role::Job, Role::Shard],
        ]);
        let mut episodes = vec![
            vec![Step::Deploy(RollingDeploy)],
            vec![Step::Deploy(SurgeDeploy)],
            vec![Step::Deploy(RecreateDeploy)],
            vec![Step::BrokenDeploy(broken)],
            vec![Step::Canary],
            vec![Step::Operate(ScaleUp), Step::Operate(Drain), Step::Operate(ScaleDown)],
            vec![Step::Operate(PauseSet), Step::Resize(count()), Step::Purge],
            vec![Step::Resize(0), Step::Resize(count())],
            vec![Step::Escalate(self.pick(&["import/read", "job/draft"])), Step::ToggleJob, Step::ToggleJob],
            vec![Step::Fault],
            vec![Step::FaultInResize(count())],
            vec![Step::Turmoil],
            vec![Step::BackUp, Step::Resize(count()), Step::Restore],
        ];
        match self.platform {
            Platform::Disks => episodes.push(vec![Step::Recover]),
            Platform::Pods => episodes.extend([
                vec![Step::Turmoil],
                vec![
                    Step::DumpDatabase,
                    Step::Deploy(RecreateDeploy),
                    Step::ToggleJob,
                    Step::RestoreDatabase,
                ],
            ]),
        }
        episodes
    }
}
