//! `tumen messages check`: compares outboxes and inboxes. Commands that give up data end with it too.
//!
//! The node queries each partition three times, because messages keep flowing during the check: what it has received,
//! what it has sent, and again what it has received. With a single count, a message in flight would look lost or
//! without a cause. See `Admin::check_messages`.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use tumen::admin::{MessageCheck, MessageGap};

use crate::commands::client::{CliError, Client};
use crate::commands::output::{print_error, print_line, show, table};

const PATH: &str = "/cluster/messages/check";
/// Time for which the partitions may take to open after a loss, and the pause between two tries.
const OPEN_WITHIN: Duration = Duration::from_secs(10);
const RETRY_AFTER: Duration = Duration::from_millis(250);
/// Maximum number of pairs listed for people.
const LISTED_MAX: usize = 20;

pub(crate) fn run(client: &Client, json: bool) -> Result<ExitCode, CliError> {
    let check = client.get::<MessageCheck>(PATH)?;
    show(&check, json, check_text)?;
    let is_clean = check.value.gaps.is_empty() && check.value.unanswered.is_empty();
    Ok(if is_clean { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Prints the comparison if the cluster has sent messages: with `json` to stderr. The command that gave up the data has
/// succeeded, so a comparison that fails is only mentioned.
pub(crate) fn report_after_loss(client: &Client, json: bool) -> Result<(), CliError> {
    match check_once_open(client) {
        Ok(check) if check == MessageCheck::default() => {}
        Ok(check) if json => print_error(&check_text(&check)),
        Ok(check) => print_line(check_text(&check))?,
        Err(err) => {
            print_error(&format!("sent messages were not compared: {err}; run `tumen messages check` later"));
        }
    }
    Ok(())
}

fn check_once_open(client: &Client) -> Result<MessageCheck, CliError> {
    let deadline = Instant::now() + OPEN_WITHIN;
    loop {
        let check = client.get::<MessageCheck>(PATH).map(|response| response.value);
        let is_opening = match &check {
            Ok(check) => !check.unanswered.is_empty(),
            Err(CliError::Rejected(reason)) => reason.code == "no_plan",
            Err(_) => false,
        };
        if !is_opening || Instant::now() >= deadline {
            return check;
        }
        std::thread::sleep(RETRY_AFTER);
    }
}

fn check_text(check: &MessageCheck) -> String {
    let MessageCheck { gaps, compared, uncounted, unanswered, .. } = check;
    let mut lines = if gaps.is_empty() {
        vec![format!("outboxes and inboxes agree in the {compared} pairs of partitions that were compared")]
    } else {
        gap_lines(gaps)
    };
    if *uncounted > 0 {
        lines.push(format!("not compared: {uncounted} pairs whose last message was stored without a count"));
    }
    if let Some(first) = unanswered.first() {
        lines.push(format!(
            "not compared: {} partitions, such as {first}, that did not respond; run \
             `tumen messages check` later",
            unanswered.len()
        ));
    }
    lines.join("\n")
}

fn gap_lines(gaps: &[MessageGap]) -> Vec<String> {
    let without_cause: u64 = gaps.iter().map(|gap| gap.without_cause).sum();
    let missing: u64 = gaps.iter().map(|gap| gap.missing).sum();
    let row = |gap: &MessageGap| {
        [gap.from.clone(), gap.to.clone(), gap.without_cause.to_string(), gap.missing.to_string()]
    };
    let mut lines = vec![
        format!(
            "outboxes and inboxes differ: {without_cause} messages arrived without their cause, and {missing} went missing"
        ),
        table(["FROM", "TO", "WITHOUT CAUSE", "MISSING"], gaps.iter().take(LISTED_MAX).map(row)),
    ];
    if gaps.len() > LISTED_MAX {
        lines.push(format!("and {} more; `tumen messages check --json` lists all", gaps.len() - LISTED_MAX));
    }
    lines.push(
        "the numbers include earlier losses since the last restore; correct the entities of these partitions, or restore a backup"
            .into(),
    );
    lines
}
