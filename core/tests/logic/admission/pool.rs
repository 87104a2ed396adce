//! Idle actors whose handlers share a pool, on virtual time in milliseconds.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use tumen_core::admission::{COUNTED_FROM, Crowd, Handled, Work};

use super::at;
use super::queue::{Call, End, Rule};

/// Returns how each call ends. They must be in the order of their arrival. Each method, from 0 to 3, has its own crowd.
pub(super) fn serve(calls: &[Call], connections: usize, rule: Rule) -> Vec<End> {
    let mut crowds: [Crowd; 4] = Default::default();
    let mut free_at = BinaryHeap::from(vec![Reverse(0); connections.min(calls.len())]);
    let mut running = BinaryHeap::new();
    let mut ends = Vec::new();

    for (number, call) in calls.iter().enumerate() {
        while let Some(&Reverse((end, ended, is_counted))) = running.peek()
            && end <= call.at
        {
            running.pop();
            let ended: Call = calls[ended];
            finish(&mut crowds[ended.method.0 as usize], ended, end, is_counted);
        }

        let crowd = &mut crowds[call.method.0 as usize];
        let is_counted = rule == Rule::Admission && crowd.is_needed();
        if is_counted && !crowd.handle_turn(at(call.at), Duration::from_millis(call.within), Work::New) {
            ends.push(End::Refused);
            continue;
        }

        let end = free_at.pop().unwrap().0.max(call.at) + call.takes;
        free_at.push(Reverse(end));
        running.push(Reverse((end, number, is_counted)));
        ends.push(match end - call.at {
            took if took * 5 <= call.within * 4 => End::Early,
            took if took < call.within => End::JustInTime,
            _ => End::Late,
        });
    }
    ends
}

fn finish(crowd: &mut Crowd, call: Call, now: u64, is_counted: bool) {
    let took = Duration::from_millis(now - call.at);
    if is_counted || took >= COUNTED_FROM {
        crowd.handle_measured(
            at(now),
            Handled { took, within: Duration::from_millis(call.within), is_cut_short: false },
        );
    }
    if is_counted {
        crowd.handle_left();
    }
}
