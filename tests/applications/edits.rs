//! Each ordinary edit of a type, in each place that stores or sends a value, is deployed one node at a time under writes,
//! rolled back, and deployed again. Every read is right, or something fails loudly and its remedy makes the deploy pass.

mod data;
mod declarations;
mod leftovers;
mod parameters;
mod places;
mod releases;

use std::panic::AssertUnwindSafe;

use futures_util::FutureExt;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};
use tumen::Builder;
use tumen::testing::TestCluster;

use self::data::{EDITED_VARIANT, Field, Numbers, OTHER_VARIANT, TYPES, Type};
use self::places::{Place, Step, VERSIONS};
use crate::SECOND;

const FIRST: usize = 0;
const EDITED: usize = 1;
const REPAIRED: usize = 2;
/// Ends the key of a value that was written while any node ran the edited version.
const DURING_EDIT: &str = "-during-edit";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Edit {
    AddField,
    AddRequiredField,
    RemoveField,
    RenameField,
    RenameWithAlias,
    MoveField,
    AddVariant,
    RemoveVariant,
    RenameVariant,
}

const EDITS: [Edit; 9] = [
    Edit::AddField,
    Edit::AddRequiredField,
    Edit::RemoveField,
    Edit::RenameField,
    Edit::RenameWithAlias,
    Edit::MoveField,
    Edit::AddVariant,
    Edit::RemoveVariant,
    Edit::RenameVariant,
];

#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Right,
    /// Something failed, and the remedy has made the deploy pass.
    Repaired,
    SilentlyWrong(String),
    /// Something fails, and its error has no remedy that helps.
    Stuck(String),
}

impl Edit {
    /// Returns the type before or after this edit.
    fn type_of(self, is_edited: bool, is_nested: bool) -> Type {
        let mut balance = Some(Field::new("balance", Type::Number));
        let mut added = None;
        let mut limits = vec![Field::new("daily", Type::Number)];
        let mut variants = vec!["Open", "Other", "Blocked"];
        match self {
            Self::AddVariant if !is_edited => variants.truncate(2),
            _ if !is_edited => {}
            Self::AddField => added = Some(Field::new("coupon", Type::Number)),
            Self::AddRequiredField => {
                added = Some(Field { is_required: true, ..Field::new("coupon", Type::Number) });
            }
            Self::RemoveField => balance = None,
            Self::RenameField => balance = balance.map(|field| Field { name: "cents", ..field }),
            Self::RenameWithAlias => {
                balance = balance.map(|field| Field { name: "cents", alias: Some("balance"), ..field });
            }
            Self::MoveField => limits.extend(balance.take()),
            Self::AddVariant => {}
            Self::RemoveVariant => variants.truncate(2),
            Self::RenameVariant => variants[2] = "Frozen",
        }

        let mut fields = vec![
            Field::new("limits", Type::with_fields(limits)),
            Field::new("status", Type::Enum(variants.leak())),
        ];
        fields.extend(balance.into_iter().chain(added));
        if is_nested {
            fields = vec![Field::new("inner", Type::with_fields(fields))];
        }
        fields.push(Field::new("touches", Type::Number));
        Type::with_fields(fields)
    }

    /// Follows the error's advice for what the developer meant. Returns the new type, and the names to declare as removed.
    fn remedy(self, error: &str, is_nested: bool) -> Option<(Type, Vec<String>)> {
        match self {
            Self::AddField | Self::AddVariant => None,
            Self::AddRequiredField => {
                error.contains("coupon").then(|| (Self::AddField.type_of(true, is_nested), Vec::new()))
            }
            Self::RemoveField | Self::RemoveVariant => {
                let removed = removals_in(error);
                (!removed.is_empty()).then(|| (self.type_of(true, is_nested), removed))
            }
            Self::RenameField | Self::RenameWithAlias | Self::MoveField | Self::RenameVariant => {
                error.contains("#[serde(rename").then(|| (self.type_of(false, is_nested), Vec::new()))
            }
        }
    }
}

/// Returns the names in each `.removed("…")` of an error.
pub(crate) fn removals_in(error: &str) -> Vec<String> {
    error.split(".removed(\"").skip(1).map(|rest| rest.split('"').next().unwrap().to_owned()).collect()
}

fn declaring(node: Builder, removed: &[String]) -> Builder {
    if removed.is_empty() { node } else { node.set("removed", removed.join(",")) }
}

/// Restarts a node. Returns why it doesn't start, or doesn't join.
pub(crate) async fn try_restart(cluster: &TestCluster, number: usize) -> Result<(), String> {
    if let Err(panic) = AssertUnwindSafe(cluster.restart(number)).catch_unwind().await {
        return Err(*panic.downcast::<String>().unwrap());
    }
    if let Ok(Err(error)) = timeout(30 * SECOND, cluster.node(number).ready()).await {
        cluster.stop(number).await;
        return Err(error.to_string());
    }
    Ok(())
}

struct Trial {
    cluster: TestCluster,
    place: Place,
    edit: Edit,
    /// The version on each node.
    versions: [usize; 3],
    removed: Vec<String>,
    /// The acknowledged values with their keys.
    written: Vec<(String, Numbers)>,
    steps: u64,
    wrong: Option<String>,
}

impl Trial {
    async fn run(place: Place, edit: Edit, is_nested: bool) -> Outcome {
        let edited = edit.type_of(true, is_nested);
        TYPES.set([edit.type_of(false, is_nested), edited, edited]);
        // Nodes without disks learn everything from their peers.
        let builder = if is_nested { TestCluster::new(3).arbiter() } else { TestCluster::new(3).disks() };
        let cluster = builder.seed(1).start(move |node| (VERSIONS[FIRST].register)(place, node)).await;
        let versions = [FIRST; 3];
        let mut trial =
            Self { cluster, place, edit, versions, removed: vec![], written: vec![], steps: 0, wrong: None };
        trial.write().await;

        let mut outcome = Outcome::Right;
        if let Err(error) = trial.forward_back_forward(EDITED).await {
            outcome = match edit.remedy(&error, is_nested) {
                None => Outcome::Stuck(error),
                Some((ty, removed)) => {
                    TYPES.with_borrow_mut(|types| types[REPAIRED] = ty);
                    trial.removed = removed;
                    let deployed = trial.forward_back_forward(REPAIRED).await;
                    deployed.map_or_else(Outcome::Stuck, |()| Outcome::Repaired)
                }
            };
        }
        trial.wrong.map_or(outcome, Outcome::SilentlyWrong)
    }

    /// Returns the first error of a start, or of a read after a complete deploy.
    async fn forward_back_forward(&mut self, version: usize) -> Result<(), String> {
        for next in [version, FIRST, version] {
            self.deploy(next).await?;
            if next == version {
                self.read().await?;
            }
        }
        Ok(())
    }

    async fn deploy(&mut self, version: usize) -> Result<(), String> {
        let place = self.place;
        let removed = if version == REPAIRED { self.removed.clone() } else { Vec::new() };
        self.cluster.deploy(move |node| declaring((VERSIONS[version].register)(place, node), &removed));
        for number in 0..3 {
            try_restart(&self.cluster, number).await?;
            self.versions[number] = version;
            if AssertUnwindSafe(self.cluster.settle()).catch_unwind().await.is_err() {
                return Err(format!("{:?}", self.cluster.node(number).not_ready()));
            }
            self.write().await;
            // While the versions differ, a read may fail.
            _ = self.read().await;
        }
        Ok(())
    }

    async fn step(&self, number: usize, key: &str, step: Step) -> tumen::Result<Option<Numbers>> {
        let number = number % 3;
        (VERSIONS[self.versions[number]].run)(self.place, self.cluster.node(number), key.into(), step).await
    }

    /// Changes each value, and writes a new one through each node. A write may be rejected.
    async fn write(&mut self) {
        self.steps += 1;
        join_all(self.written.iter().enumerate().map(|(at, (key, _))| self.step(at, key, Step::Touch))).await;
        for number in 0..3 {
            let mark = if self.versions.contains(&EDITED) { DURING_EDIT } else { "" };
            let key = format!("{}-{number}{mark}", self.steps);
            if let Ok(Some(numbers)) =
                self.step(number, &key, Step::Write(10 * self.steps + number as u64)).await
            {
                self.written.push((key, numbers));
            }
        }
        sleep(SECOND / 10).await;
    }

    async fn read(&mut self) -> Result<(), String> {
        let reads = self.written.iter().enumerate().map(|(at, (key, _))| self.step(at, key, Step::Read));
        let results = join_all(reads).await;
        let mut failure = Ok(());
        for ((key, written), read) in self.written.iter().zip(results) {
            match read {
                Ok(Some(read)) if !self.is_right(written, &read) => {
                    self.wrong.get_or_insert_with(|| format!("{key} was {written:?}, and reads {read:?}"));
                }
                Ok(_) => {}
                // A saved state is checked when it is read, so the mistaken version may have saved new ones.
                Err(_) if self.place == Place::Saved && key.ends_with(DURING_EDIT) => {}
                Err(error) => failure = Err(error.to_string()),
            }
        }
        failure
    }

    fn is_right(&self, written: &Numbers, read: &Numbers) -> bool {
        // A handler that drops a part of its message has lost it for good. A reader only doesn't see it.
        let is_consumed = matches!(self.place, Place::Parameter | Place::SentMessage | Place::Effect);
        let may_lack_variant = matches!(self.edit, Edit::AddVariant | Edit::RemoveVariant);
        written.iter().all(|(meaning, number)| match read.get(meaning) {
            _ if meaning == "touches" => true,
            None => !is_consumed || self.edit == Edit::RemoveField,
            Some(&OTHER_VARIANT) if *number == EDITED_VARIANT => may_lack_variant,
            Some(read) => read == number,
        })
    }
}

#[expect(clippy::print_stdout, reason = "`--nocapture` shows each outcome")]
fn report(case: &str, outcome: &Outcome, failures: &mut Vec<String>) {
    println!("edit: {case}: {outcome:?}");
    if !matches!(outcome, Outcome::Right | Outcome::Repaired) {
        failures.push(format!("{case}: {outcome:?}"));
    }
}

async fn try_edits(place: Place, edits: &[Edit]) {
    let mut failures = Vec::new();
    for edit in edits {
        for is_nested in [false, true] {
            let outcome = Trial::run(place, *edit, is_nested).await;
            report(&format!("{place:?} {edit:?} nested={is_nested}"), &outcome, &mut failures);
        }
    }
    assert_eq!(failures, [""; 0]);
}

#[tokio::test]
async fn a_renamed_field_never_reads_as_its_default() {
    try_edits(Place::State, &[Edit::RenameField]).await;
}

macro_rules! places {
    ($($name:ident: $place:ident,)*) => {$(
        #[tokio::test]
        #[ignore = "takes minutes: .ci/full nodes runs it"]
        async fn $name() {
            try_edits(Place::$place, &EDITS).await;
        }
    )*};
}

places! {
    in_a_state: State,
    in_an_item: Item,
    in_a_replicated_worker: Worker,
    in_an_event: Event,
    in_a_call: Parameter,
    in_a_sent_message: SentMessage,
    in_an_effect: Effect,
    in_the_arguments_of_a_child: Start,
    in_a_saved_state: Saved,
}
