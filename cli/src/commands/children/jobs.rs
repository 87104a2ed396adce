//! `tumen jobs`: lists, runs, pauses and removes jobs.

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use indicatif::HumanDuration;
use serde_json::json;
use tumen::__cli::shapes::{JobRequested, Jobs};
use tumen::tasks::{Job, JobForm, JobRun, JobState, RunOutcome};

use crate::commands::client::{CliError, Client, CommonArgs, encoded};
use crate::commands::confirmation;
use crate::commands::output::{print_line, show, table, time_text};

const PATH: &str = "/cluster/jobs";
/// Longer than a node waits for a job to stop or start by default, so that its response arrives.
const CHANGE_WITHIN: Duration = Duration::from_secs(40);
const POLL_EVERY: Duration = Duration::from_millis(200);
/// Time for which `--wait` tolerates a node that doesn't respond, as during a failover.
const OUTAGE_MAX: Duration = Duration::from_secs(60);

/// Options of `tumen jobs`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct JobsArgs {
    #[command(subcommand)]
    command: Option<JobsCommand>,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Debug, Subcommand)]
enum JobsCommand {
    /// List the jobs. This is the default if you give no subcommand.
    List(CommonArgs),
    /// Show one job with its last ten runs or restarts.
    Show(JobArgs),
    /// Run a scheduled job now, or as soon as its run in progress has ended. The schedule stays as it is.
    ///
    /// If the last run has failed, this repeats that run with its due time. Otherwise it starts an extra run, which is due
    /// now and is not retried.
    Run {
        #[command(flatten)]
        job: JobArgs,
        /// Wait for the attempt to end, and exit with status 1 unless it succeeds.
        #[arg(long)]
        wait: bool,
    },
    /// Stop a job gracefully, until you resume it. The job keeps its saved state, and stays paused through deploys.
    Pause(JobArgs),
    /// Resume a paused job. A scheduled job catches up on its last missed run.
    Resume(JobArgs),
    /// Permanently delete a job with its history and saved state.
    ///
    /// The command fails while any node still declares the job, so first deploy a version without the job.
    Remove {
        #[command(flatten)]
        job: JobArgs,
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
struct JobArgs {
    /// Name of the job.
    name: String,
    #[command(flatten)]
    common: CommonArgs,
}

impl JobsArgs {
    pub(crate) const fn common(&self) -> &CommonArgs {
        match &self.command {
            None => &self.common,
            Some(JobsCommand::List(common)) => common,
            Some(
                JobsCommand::Show(job)
                | JobsCommand::Pause(job)
                | JobsCommand::Resume(job)
                | JobsCommand::Run { job, .. }
                | JobsCommand::Remove { job, .. },
            ) => &job.common,
        }
    }

    pub(crate) fn run(&self, client: &Client) -> Result<(), CliError> {
        let json = self.common().json;
        match &self.command {
            None | Some(JobsCommand::List(_)) => {
                show(&client.get::<Jobs>(PATH)?, json, |list| jobs_text(&list.jobs))
            }
            Some(JobsCommand::Show(job)) => show(&client.get(&job.path())?, json, history_text),
            Some(JobsCommand::Run { job, wait }) => run(client, job, *wait),
            Some(JobsCommand::Pause(job)) => change(client, job, "pause"),
            Some(JobsCommand::Resume(job)) => change(client, job, "resume"),
            Some(JobsCommand::Remove { job, yes }) => remove(client, job, *yes),
        }
    }
}

impl JobArgs {
    fn path(&self) -> String {
        format!("{PATH}/{}", encoded(&self.name))
    }
}

fn run(client: &Client, job: &JobArgs, waits: bool) -> Result<(), CliError> {
    let name = &job.name;
    let response = client.post::<JobRequested>(&format!("{}/run", job.path()), &json!({}))?;
    if !waits {
        let text = format!("requested a run of {name}; `tumen jobs show {name}` shows its outcome");
        return show(&response, job.common.json, |_| text.clone());
    }

    let run = wait_for_run(client, job, response.value.request)?;
    if job.common.json {
        print_line(json!(run))?;
    } else if run.outcome == RunOutcome::Succeeded {
        print_line(format_args!("the run of {name} succeeded after {}", duration_text(&run)))?;
    }

    if run.outcome != RunOutcome::Succeeded {
        let detail = run.detail.unwrap_or_default();
        return Err(CliError::Job(format!("the run of {name} did not succeed ({}): {detail}", run.outcome)));
    }
    Ok(())
}

fn wait_for_run(client: &Client, args: &JobArgs, request: u64) -> Result<JobRun, CliError> {
    let mut confirmed_at = Instant::now();
    loop {
        // Behind a load balancer, a response may come from a node that doesn't know the request yet.
        let (patience, problem) = match client.get::<Job>(&args.path()).map(|response| response.value) {
            Ok(job) => match job.result_of(request) {
                Some(run) => return Ok(run.clone()),
                None if job.is_serving(request) => {
                    confirmed_at = Instant::now();
                    (Duration::MAX, String::new())
                }
                None => (10 * POLL_EVERY, "a pause or a deploy has cancelled the request".to_owned()),
            },
            Err(error) => (OUTAGE_MAX, error.to_string()),
        };

        if confirmed_at.elapsed() > patience {
            let name = &args.name;
            return Err(CliError::Job(format!(
                "the run of {name} was requested, but its outcome is unknown: {problem}; check `tumen jobs show {name}`"
            )));
        }
        std::thread::sleep(POLL_EVERY);
    }
}

fn change(client: &Client, job: &JobArgs, verb: &str) -> Result<(), CliError> {
    let response =
        client.waiting_at_least(CHANGE_WITHIN).post(&format!("{}/{verb}", job.path()), &json!({}))?;
    show(&response, job.common.json, |job| jobs_text(std::slice::from_ref(job)))
}

fn remove(client: &Client, args: &JobArgs, is_confirmed: bool) -> Result<(), CliError> {
    let name = &args.name;
    if !is_confirmed {
        let job = jobs_text(&[client.get::<Job>(&args.path())?.value]);
        confirmation::ask_for(name, &format!("{job}\nThis deletes the job and all its saved state."))?;
    }

    client.waiting_at_least(CHANGE_WITHIN).delete(&args.path())?;
    if args.common.json {
        return Ok(print_line(json!({ "removed": name }))?);
    }
    Ok(print_line(format_args!("removed {name}"))?)
}

fn jobs_text(jobs: &[Job]) -> String {
    if jobs.is_empty() {
        return "no job is declared".to_owned();
    }
    table(
        ["NAME", "FORM", "STATE", "NODE", "LAST SUCCESS", "NEXT RUN", "LAST ERROR"],
        jobs.iter().map(job_row),
    )
}

fn job_row(job: &Job) -> [String; 7] {
    let form = match (&job.schedule, job.shards) {
        (Some(schedule), _) => schedule.clone(),
        (None, Some(1)) => "1 shard".to_owned(),
        (None, Some(count)) => format!("{count} shards"),
        (None, None) if job.form == JobForm::Sharded => "sharded".to_owned(),
        (None, None) => "singleton".to_owned(),
    };
    let nodes = if job.nodes.len() > 2 { format!("{} nodes", job.nodes.len()) } else { job.nodes.join(", ") };

    let last_success = match job.last_success_ms {
        Some(time) => format!("{} ago", span_text(job.now_ms.saturating_sub(time))),
        None if job.form == JobForm::Scheduled => "none recorded".to_owned(),
        None => String::new(),
    };
    let next_run = match job.next_run_ms {
        Some(_) if job.state == JobState::Stopped => String::new(),
        Some(time) if time > job.now_ms => format!("in {}", span_text(time - job.now_ms)),
        Some(_) => "now".to_owned(),
        None => String::new(),
    };

    let error = job.last_error.clone().unwrap_or_default();
    [job.name.clone(), form, job.state.to_string(), nodes, last_success, next_run, error]
}

fn history_text(job: &Job) -> String {
    let summary = jobs_text(std::slice::from_ref(job));
    if job.history.is_empty() {
        return format!("{summary}\n\nno run is recorded yet");
    }

    let time = |millis: Option<u64>| millis.map(time_text).unwrap_or_default();
    let rows = job.history.iter().rev().map(|run| {
        let first = run.shard.map_or_else(|| time(run.due_ms), |shard| shard.to_string());
        let node = run.node.clone().unwrap_or_default();
        [first, time(run.start_ms), duration_text(run), node, run.attempts.to_string(), outcome_text(run)]
    });
    let first = if job.form == JobForm::Scheduled { "DUE" } else { "SHARD" };
    format!("{summary}\n\n{}", table([first, "START", "DURATION", "NODE", "ATTEMPTS", "OUTCOME"], rows))
}

fn outcome_text(run: &JobRun) -> String {
    let mut text = run.outcome.to_string();
    if run.request.is_some() {
        text.push_str(" (manual)");
    }
    if let Some(time) = run.replaced_by_ms {
        text.push_str(&format!(", with all runs before {}", time_text(time)));
    }
    if let Some(detail) = &run.detail {
        text.push_str(&format!(": {detail}"));
    }
    text
}

fn duration_text(run: &JobRun) -> String {
    run.duration_ms().map(span_text).unwrap_or_default()
}

fn span_text(millis: u64) -> String {
    if millis < 1000 {
        format!("{millis} ms")
    } else {
        HumanDuration(Duration::from_millis(millis)).to_string()
    }
}
