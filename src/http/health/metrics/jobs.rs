//! Metrics of the scheduled jobs. They come from the stored progress, so every node reports the same values.

use super::page::{Kind, Page};
use crate::tasks::{Job, JobState};

pub(super) fn put(page: &mut Page, jobs: &[Job]) {
    let mut put = |name, help, read: fn(&Job) -> Option<u64>| {
        page.family(name, Kind::Gauge, help);
        for job in jobs.iter().filter(|job| job.state != JobState::Undeclared) {
            // Prometheus uses the label `job` for the scrape job.
            read(job).into_iter().for_each(|millis| page.sample(&[("name", &job.name)], millis / 1000));
        }
    };

    let help = "Due time of the oldest run of a scheduled job that has not ended. A paused job has none.";
    put("tumen_job_due_timestamp_seconds", help, |job| job.due_ms.filter(|_| !job.is_paused));
    let help = "End of the last successful run of a scheduled job.";
    put("tumen_job_last_success_timestamp_seconds", help, |job| job.last_success_ms);
    let help = "Time of the next attempt of a scheduled job.";
    put("tumen_job_next_run_timestamp_seconds", help, |job| job.next_run_ms);
}
