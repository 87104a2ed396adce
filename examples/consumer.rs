//! One loop for each partition follows a file and counts its lines. Offset and counts change together in replicated state,
//! so each line counts once, whatever fails.
//!
//! ```sh
//! mkdir shards && HTTP_ADDR=127.0.0.1:8101 cargo run --example consumer
//! echo tea >> shards/2.log
//! touch shards/2.panic    # the loop of this shard panics once
//! touch shards/2.reads    # each of its reads is listed here
//! curl http://127.0.0.1:8101/shards/2
//! ```
//!
//! All nodes need the same folder, which `SHARDS` names.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use tumen::axum::{Json, Router, extract, routing::get};
use tumen::config::LogFormat;
use tumen::prelude::*;
use tumen::{Myself, PartitionId};

/// The cluster spreads partitions evenly, so it gets exactly one for each shard.
const SHARD_COUNT: u32 = 12;
const BATCH_LEN: usize = 500;
const POLL_EVERY: Duration = Duration::from_millis(100);

#[derive(Default, Serialize, Deserialize)]
struct Shard {
    offset: u64,
    counts: BTreeMap<String, u64>,
}

#[derive(Serialize, Deserialize)]
struct Batch {
    lines: Vec<String>,
    /// Offset behind the last line.
    end: u64,
}

#[tumen::worker("shard", replicated)]
impl Shard {
    fn on_start(&mut self, cx: &mut Context<Self>) -> Result<()> {
        let file = cx.get::<PathBuf>()?.join(format!("{}.log", cx.partition().index));
        let reader = format!("{} {:?}", cx.node(), SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default());
        cx.spawn("follow", follow(file, self.offset, reader, cx.myself()))
    }

    fn apply(&mut self, batch: Batch) {
        self.offset = batch.end;
        for line in batch.lines {
            *self.counts.entry(line).or_default() += 1;
        }
    }

    fn count(&mut self, cx: &mut Context<Self>, batch: Batch) -> Result<()> {
        cx.commit(self, batch)
    }

    fn counts(&self) -> BTreeMap<String, u64> {
        self.counts.clone()
    }
}

/// After any error the worker restarts, and its next loop begins at the stored offset.
#[tumen::fallible]
async fn follow(file: PathBuf, mut offset: u64, reader: String, shard: Myself<Shard>) -> Result<()> {
    while !shard.is_stopping() {
        // Short reads of a local file. A slow source needs an asynchronous client.
        let batch = read(&file, offset)?;
        demonstrate(&file, &reader)?;

        offset = batch.end;
        if batch.lines.is_empty() {
            tokio::time::sleep(POLL_EVERY).await;
        } else {
            shard.count(batch).await?;
        }
    }
    Ok(())
}

fn read(file: &Path, offset: u64) -> io::Result<Batch> {
    let mut batch = Batch { lines: Vec::new(), end: offset };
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

fn demonstrate(file: &Path, reader: &str) -> io::Result<()> {
    assert!(fs::remove_file(file.with_extension("panic")).is_err(), "as requested");

    if let Ok(mut reads) = File::options().append(true).open(file.with_extension("reads")) {
        reads.write_all(format!("{reader}\n").as_bytes())?;
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    tumen::logs::init(LogFormat::Text, "info")?;

    let folder = PathBuf::from(std::env::var_os("SHARDS").unwrap_or_else(|| "shards".into()));
    let counts = async |node: Node, extract::Path(number)| {
        node.worker_of::<Shard>(PartitionId::user(number)).counts().await.map(Json)
    };

    let node =
        Node::builder("consumer", "node-1").partitions(SHARD_COUNT).env().provide(folder).register::<Shard>();
    node.routes(Router::new().route("/shards/{number}", get(counts))).start().await?.run_until_signal().await
}
