//! A reminder in a message between nodes. That form has no field for a plan, and 0.2.0 reads it too.

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};

use super::Reminder;
use super::plan::Plan;
use crate::time::UnixMillis;

/// A plan precedes the name, in hexadecimal digits after this many spaces. No name is that long.
const PADDING_LEN: usize = 256;

#[derive(Serialize, Deserialize)]
#[serde(rename = "Reminder")]
pub(super) struct SentReminder {
    name: String,
    due: UnixMillis,
    period_ms: u64,
    failures: u8,
}

impl From<Reminder> for SentReminder {
    fn from(Reminder { mut name, due, period_ms, failures, plan }: Reminder) -> Self {
        if let Some(plan) = plan {
            let mut encoded = Vec::new();
            plan.encode(&mut encoded);
            name = format!("{}{} {name}", " ".repeat(PADDING_LEN), HEXLOWER.encode(&encoded));
        }
        Self { name, due, period_ms, failures }
    }
}

impl From<SentReminder> for Reminder {
    fn from(SentReminder { name, due, period_ms, failures }: SentReminder) -> Self {
        let split = || {
            let (digits, name) = name.get(PADDING_LEN..)?.split_once(' ')?;
            Some((name.to_owned(), Plan::decode(&HEXLOWER.decode(digits.as_bytes()).ok()?)?))
        };
        match split() {
            Some((name, plan)) => Self { name, due, period_ms, failures, plan: Some(Box::new(plan)) },
            None => Self { name, due, period_ms, failures, plan: None },
        }
    }
}
