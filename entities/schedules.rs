//! Schedules, reminders and timers of entities. A schedule is a reminder that calls a method.
//!
//! A reminder goes through these steps:
//!
//! 1. A handler sets it, and it becomes part of the entity's record. The table orders the records by their first reminder.
//! 2. If the record is only in files, `stored` fetches it shortly before it is due.
//! 3. `due` finds the reminders and timers that may begin, and the time at which the host has to wake.
//! 4. `host/dispatch` runs the handler, whose log entry also removes or renews the reminder.
//! 5. `host/schedules` postpones a reminder that can't run, and corrects reminders that were set by a wrong clock.

pub(crate) mod due;
pub(crate) mod stored;
