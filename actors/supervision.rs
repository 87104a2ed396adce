//! Supervises the application's code on one node: catches panics, enforces time limits, pauses code without a lease,
//! and detects stuck handlers.
//!
//! ```text
//!  actor ─ watch ─▶ Watched ─ run(handler) ─▶ Run: lease, time limit, panic, injected fault
//!    │                 └ what runs, since when ─┐
//!    └ report, count ─▶ ActorTracker ◀──────────┘
//!                          └─▶ Watchdog, on the control threads ─▶ log, and the node's report for health
//! ```

mod actor_tracker;
#[cfg(feature = "testing")]
mod explorer;
mod failure;
mod history;
pub mod jobs;
mod ledger;
mod limit_gauges;
mod observed;
pub mod own_starts;
mod part;
mod pause_watch;
mod reported;
mod run;
mod stop_signal;
mod supervised_instance;
mod survey;
mod tree;
mod watchdog;
mod work;

pub use self::actor_tracker::{ActorTracker, Fault, Injector, KindMailboxes};
#[cfg(feature = "testing")]
pub use self::explorer::{Choice, CodeMoment, Explorer, FinalFailure, Loss};
pub use self::failure::{Failure, Panic};
pub use self::ledger::{Count, KindCount};
pub use self::limit_gauges::{ActorLimit, GaugeOwner, LimitGauges};
pub(crate) use self::limit_gauges::{LimitUse, LimitWatch};
pub(crate) use self::observed::{Counted, RuntimeActor, counted_message};
pub use self::part::{NamedCell, Part};
pub(crate) use self::pause_watch::PauseWatch;
pub use self::reported::Reported;
pub use self::run::panic_text;
pub use self::run::{Interrupted, Run, catch_panic};
pub use self::stop_signal::StopSignal;
pub(crate) use self::supervised_instance::KeptCall;
pub use self::supervised_instance::SupervisedInstance;
pub use self::survey::{DEFAULT_LIMIT, ENTRIES_MAX};
pub use self::tree::{TreeEntry, TreeQuery, TreeRole};
pub use self::watchdog::Watchdog;
pub(crate) use self::work::KindUpdate;
pub use self::work::text_of;
pub use self::work::{WorkOutcome, WorkOutcomes, WorkRun, WorkTotals};
