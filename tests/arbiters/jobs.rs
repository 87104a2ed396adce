//! One job named `job`, in the form that the variable `FORM` selects. Each invocation appends its start and its end to the file
//! `EVENTS`.
//!
//! A scheduled run reads its behaviour from the file `BEHAVIOUR`: `fail`, `sleep SECONDS` or `block SECONDS`. Those seconds also
//! delay the stop of an endless job.

use std::io::Write;
use std::time::{Duration, UNIX_EPOCH};

use tumen::config::LogFormat;
use tumen::prelude::*;
use tumen::shards::Shard;
use tumen::tasks::{ScheduledRun, TaskContext};

fn note(event: &str, work: &str) -> anyhow::Result<()> {
    let mut file = std::fs::File::options().create(true).append(true).open(std::env::var("EVENTS")?)?;
    Ok(file.write_all(format!("{event} {work}\n").as_bytes())?)
}

async fn behave() -> anyhow::Result<()> {
    let text = std::fs::read_to_string(std::env::var("BEHAVIOUR")?).unwrap_or_default();
    match text.split_once(' ') {
        Some(("sleep", seconds)) => tokio::time::sleep(Duration::from_secs(seconds.parse()?)).await,
        Some(("block", seconds)) => std::thread::sleep(Duration::from_secs(seconds.parse()?)),
        _ if text == "fail" => {
            return Err(anyhow::anyhow!("password authentication failed").context("db error"));
        }
        _ => {}
    }
    Ok(())
}

async fn run_endless<T>(cx: TaskContext<T>, work: String) -> anyhow::Result<()> {
    let starts: u32 = cx.saved()?.unwrap_or(0);
    note("start", &format!("{work} {starts}"))?;
    let _guard = scopeguard::guard((), |()| drop(note("end", &work)));
    cx.save(&(starts + 1)).await?;
    cx.stopping().await;
    behave().await
}

async fn run_once(cx: TaskContext<ScheduledRun>) -> anyhow::Result<()> {
    let due = cx.scheduled_run().due().duration_since(UNIX_EPOCH)?.as_millis();
    note("start", &format!("run {due}"))?;
    let _guard = scopeguard::guard((), |()| drop(note("end", "run")));
    behave().await
}

#[tokio::main(worker_threads = 4)]
async fn main() -> Result<()> {
    tumen::logs::init(LogFormat::Text, "warn,tumen=info,openraft=off")?;

    let node = Node::fleet("jobs").env();
    let node = match std::env::var("FORM").unwrap_or_default().as_str() {
        "singleton" => node.singleton_task("job", |cx| run_endless(cx, "singleton".to_owned())),
        "sharded" => node.sharded_task("job", 4, |cx: TaskContext<Shard>| {
            let work = format!("shard-{}", cx.shard().index());
            run_endless(cx, work)
        }),
        "scheduled" => node.scheduled_task("job", Duration::from_secs(3600), run_once),
        _ => node,
    };
    node.start().await?.run_until_signal().await
}
