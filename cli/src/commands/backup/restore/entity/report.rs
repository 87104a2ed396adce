//! Prints what the restore of one entity does with its messages, effects and schedules.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use tumen_core::entities::backup::one_entity::Fate;

use crate::commands::backup::archive::Archive;
use crate::commands::backup::restore::RestoreArgs;
use crate::commands::client::CliError;
use crate::commands::output::{print_line, table};
use crate::migrations::KEYS_WITHOUT_MESSAGES;

/// The response to `POST /backup/entity`.
#[derive(Default, Deserialize)]
pub(super) struct EntityRestoreReport {
    overdue: Vec<String>,
    schedules: Vec<Schedule>,
    pending: Vec<Pending>,
    unknown: Vec<Pending>,
    unanswered: Vec<String>,
    has_unknown_keys: bool,
}

#[derive(Serialize, Deserialize)]
struct Schedule {
    name: String,
    fate: String,
}

#[derive(Serialize, Deserialize)]
struct Pending {
    what: String,
    name: String,
    from: String,
    to: String,
    fate: Fate,
    found_in: String,
    is_returned: bool,
    message: Value,
    #[serde(flatten)]
    others: Map<String, Value>,
}

impl EntityRestoreReport {
    /// Returns whether messages may be waiting whose causes the restore rolls back.
    pub(super) fn needs_choice(&self) -> bool {
        let mut waiting = self.pending.iter().chain(&self.unknown).filter(|it| it.found_in == "cluster");
        waiting.any(|it| it.fate.needs_choice()) || !self.unanswered.is_empty()
    }

    /// Returns whether an overdue schedule would never run.
    pub(super) fn drops_schedule(&self) -> bool {
        self.schedules.iter().any(|it| it.fate == "never_runs")
    }

    pub(super) fn print(&self, archive: &Archive, id: &str, args: &RestoreArgs) -> Result<(), CliError> {
        let Self { overdue, schedules, pending, unknown, unanswered, has_unknown_keys } = self;
        if *has_unknown_keys {
            eprintln!("warning: {KEYS_WITHOUT_MESSAGES}");
        }
        if args.common.json {
            let (left_out, waiting): (Vec<_>, Vec<_>) =
                pending.iter().partition(|it| it.fate == Fate::NotSentAgain);
            return Ok(print_line(json!({
                "entity": id, "dry_run": args.dry_run, "left_out": left_out, "waiting": waiting, "unknown": unknown,
                "unanswered": unanswered, "has_unknown_keys": has_unknown_keys,
                "overdue_schedules": overdue.len(), "overdue": overdue, "schedules": schedules,
            }))?);
        }

        print_line(archive.manifest.description())?;
        if !pending.is_empty() || !unknown.is_empty() {
            let rows = pending.iter().chain(unknown).map(|it| it.row(id, args));
            print_line(table(["WHAT", "NAME", "FROM", "TO", "MESSAGE", "OUTCOME"], rows))?;
        }
        if !unanswered.is_empty() {
            print_line(format_args!(
                "further messages may wait in these partitions, which did not respond or have too many to list: {}",
                unanswered.join(", ")
            ))?;
        }
        for Schedule { name, fate } in schedules {
            print_line(format_args!("the schedule {name} is overdue, and {}", schedule_text(fate)))?;
        }
        print_line(
            "messages that were both sent and handled since the backup are not listed, and keep their effects",
        )?;
        let outcome = if !args.dry_run {
            "is restored"
        } else if self.needs_choice() && !args.drop_messages && !args.keep_messages {
            "can be restored with --drop-messages or --keep-messages; nothing was changed"
        } else if self.drops_schedule() && !args.skip_overdue {
            "can be restored with --run-overdue or --skip-overdue; nothing was changed"
        } else {
            "can be restored; nothing was changed"
        };
        Ok(print_line(format_args!("{id} {outcome}"))?)
    }
}

impl Pending {
    fn row(&self, id: &str, args: &RestoreArgs) -> [String; 6] {
        let outcome = match self.fate {
            Fate::NotSentAgain if self.to == id => {
                "only in the backup, not sent again; the entity LOSES its change"
            }
            Fate::NotSentAgain => "only in the backup, not sent again",
            Fate::Kept => "waits, and stays",
            Fate::RolledBack if args.dry_run && args.drop_messages => {
                "its cause is rolled back; would be dropped"
            }
            Fate::RolledBack if self.what == "dead letter" => {
                "its cause is rolled back, so DON'T RETRY it; --drop-messages drops it"
            }
            Fate::RolledBack => "GOES OUT although its cause is rolled back; --drop-messages drops it",
            Fate::InFlight => {
                "GOES OUT although its cause is rolled back; already in flight, and returns if it is rejected"
            }
            Fate::Dropped => "dropped",
            Fate::DroppedAfterAttempt => "dropped, but an attempt MAY HAVE RUN",
            Fate::MaybeDropped => "UNKNOWN whether it was dropped; --dry-run shows whether it still waits",
            Fate::Unknown if self.found_in == "backup" => "in the backup; UNKNOWN whether it still waits",
            Fate::Unknown => "waits, and stays; UNKNOWN whether its cause is rolled back",
        };
        let what = if self.is_returned { format!("returned {}", self.what) } else { self.what.clone() };
        let message = if self.message.is_null() { String::new() } else { self.message.to_string() };
        [&*what, &self.name, &self.from, &self.to, &message, outcome].map(str::to_owned)
    }
}

fn schedule_text(fate: &str) -> &str {
    match fate {
        "runs_again" => "runs again",
        "continues" => "continues at its next time; --run-overdue also runs it now",
        "present_kept" => "is skipped; the entity keeps its present schedule of that name",
        "never_runs" => "WILL NOT RUN AGAIN; --run-overdue runs it now",
        other => other,
    }
}
