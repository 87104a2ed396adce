//! A set of shards follows 12 files and counts their lines. Each file has an entity, which updates the offset and the counts
//! atomically. So each line is counted exactly once, even after a crash, or when another shard reads the file after a resize.
//!
//! ```sh
//! mkdir shards && HTTP_ADDR=127.0.0.1:8101 cargo run --example consumer
//! echo tea >> shards/2.log
//! touch shards/2.panic    # the loop of this file panics once
//! touch shards/2.reads    # each of its reads is listed here
//! curl http://127.0.0.1:8101/shards/2
//! tumen shards resize files 4 --http http://127.0.0.1:8101    # each shard now follows three files
//! ```
//!
//! All nodes must have access to the same directory. Set its path with `SHARDS`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use tumen::Myself;
use tumen::axum::{Json, Router, extract, routing::get};
use tumen::config::LogFormat;
use tumen::prelude::*;

const FILE_COUNT: u32 = 12;
const BATCH_LEN: usize = 500;
const POLL_EVERY: Duration = Duration::from_millis(100);

#[derive(Default, Serialize, Deserialize)]
struct Tally {
    offset: u64,
    counts: BTreeMap<String, u64>,
}

#[derive(Serialize, Deserialize)]
struct Batch {
    lines: Vec<String>,
    /// Offset of the first line.
    start: u64,
    /// Offset behind the last line.
    end: u64,
}

#[tumen::entity("tally")]
impl Tally {
    /// Returns the offset at which the reader continues.
    fn add(&mut self, batch: Batch) -> u64 {
        // The last batch of a dead reader may arrive after its successor has begun.
        if batch.start != self.offset {
            return self.offset;
        }

        for line in batch.lines {
            *self.counts.entry(line).or_default() += 1;
        }
        self.offset = batch.end;
        self.offset
    }

    fn offset(&self) -> u64 {
        self.offset
    }

    fn counts(&self) -> BTreeMap<String, u64> {
        self.counts.clone()
    }
}

struct Consumer;

#[tumen::child("consumer")]
impl Consumer {
    fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        let shard = cx.shard().ok_or_else(|| Error::rejected("a consumer runs only as a shard"))?;
        for number in (0..FILE_COUNT).filter(|number| number % shard.count() == shard.index()) {
            let file = cx.get::<PathBuf>()?.join(format!("{number}.log"));
            let following = follow(number, file, cx.node_handle().clone(), cx.myself());
            cx.spawn(&format!("follow {number}"), following)?;
        }
        Ok(Self)
    }
}

/// After any error the shard restarts, and its next loop begins at the stored offset.
#[tumen::fallible]
async fn follow(number: u32, file: PathBuf, node: Node, shard: Myself<Consumer>) -> Result<()> {
    let reader = format!("{} {:?}", node.name(), SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default());
    let tally = node.entity::<Tally>(number.to_string());
    let mut offset = tally.offset().await?;

    while !shard.is_stopping() {
        // A read blocks its thread, which other actors need.
        let path = file.clone();
        let batch = tokio::task::spawn_blocking(move || read(&path, offset)).await??;
        demonstrate(&file, &reader)?;

        if batch.lines.is_empty() {
            tokio::time::sleep(POLL_EVERY).await;
        } else {
            offset = tally.add(batch).await?;
        }
    }
    Ok(())
}

fn read(file: &Path, offset: u64) -> io::Result<Batch> {
    let mut batch = Batch { lines: Vec::new(), start: offset, end: offset };
    if !file.try_exists()? {
        return Ok(batch);
    }

    let mut file = BufReader::new(File::open(file)?);
    file.seek(SeekFrom::Start(offset))?;

    let mut line = Vec::new();
    // A line without its end is still being written.
    while batch.lines.len() < BATCH_LEN && file.read_until(b'\n', &mut line)? > 0 && line.ends_with(b"\n") {
        batch.end += line.len() as u64;
        batch.lines.push(String::from_utf8_lossy(line.trim_ascii_end()).into_owned());
        line.clear();
    }
    Ok(batch)
}

/// Leave this out of your program. It blocks inside the task, so that its list shows exactly when the task ran.
fn demonstrate(file: &Path, reader: &str) -> io::Result<()> {
    assert!(fs::remove_file(file.with_extension("panic")).is_err(), "as requested");

    if let Ok(mut reads) = File::options().append(true).open(file.with_extension("reads")) {
        reads.write_all(format!("{reader}\n").as_bytes())?;
    }
    Ok(())
}

fn application(node: tumen::Builder) -> tumen::Builder {
    let node = node.register::<Tally>().register::<Consumer>();
    node.shards::<Consumer>("files", FILE_COUNT, ())
}

#[tokio::main]
async fn main() -> Result<()> {
    tumen::logs::init(LogFormat::Text, "info")?;

    let folder = PathBuf::from(std::env::var_os("SHARDS").unwrap_or_else(|| "shards".into()));
    let counts = async |node: Node, extract::Path(number): extract::Path<String>| {
        node.entity::<Tally>(number).counts().await.map(Json)
    };

    let node = application(Node::builder("consumer", "node-1")).env().provide(folder);
    node.routes(Router::new().route("/shards/{number}", get(counts))).start().await?.run_until_signal().await
}

#[cfg(test)]
#[path = "tests/consumer.rs"]
mod tests;
