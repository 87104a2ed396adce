//! An application whose code crashes the process at each place for which its working directory has a file.

use std::hint::black_box;
use std::time::Duration;

use tumen::prelude::*;

const SOON: Duration = Duration::from_millis(300);

/// Crashes the process in the way that the place's file names.
fn pass(place: &str) {
    match std::fs::read_to_string(place).as_deref() {
        Ok("overflow") => _ = recurse(0),
        Ok("abort") => std::process::abort(),
        Ok("exit") => std::process::exit(3),
        Ok("linger") => {
            std::fs::write("lingers", "").unwrap();
            std::thread::sleep(Duration::from_millis(400));
        }
        _ => {}
    }
}

fn recurse(depth: u64) -> u64 {
    let frame = black_box([depth; 64]);
    if frame[0] == u64::MAX { 0 } else { recurse(depth + 1) + black_box(frame)[1] }
}

#[derive(Default, Serialize, Deserialize)]
struct Desk {
    done: Vec<String>,
}

#[tumen::entity("desk")]
impl Desk {
    #[http]
    fn post(&mut self, cx: &mut EntityContext<Self>, to: String, jobs: Vec<String>) -> Result<()> {
        jobs.into_iter().try_for_each(|job| cx.send_to_after::<Self>(to.clone(), SOON).work(job))
    }

    #[http]
    fn plan(&mut self, cx: &mut EntityContext<Self>, job: String) -> Result<()> {
        cx.remind(&job, SOON)
    }

    #[http]
    async fn work(&mut self, job: String) {
        tokio::time::sleep(Duration::from_millis(20)).await;
        pass(&job);
        self.done.push(job);
    }

    #[http]
    fn done(&self) -> Vec<String> {
        self.done.clone()
    }

    fn on_activate(&mut self, cx: &mut EntityContext<Self>) {
        pass(&format!("activate-{}", cx.key()));
    }

    fn on_reminder(&mut self, name: &str) {
        pass(name);
        self.done.push(name.to_owned());
    }
}

#[derive(Serialize, Deserialize)]
struct Tick;

impl Message for Tick {
    type Reply = ();
}

struct Clerk;

impl Child for Clerk {
    const KIND: &'static str = "clerk";
    type Args = ();

    async fn start((): (), cx: &mut ChildContext<Self>) -> Result<Self> {
        pass("clerk-start");
        cx.every("tick", SOON, Tick)?;
        Ok(Self)
    }
}

impl Receive<Tick> for Clerk {
    async fn receive(&mut self, _: Tick, _: &mut ChildContext<Self>) -> Result<()> {
        pass("clerk-timer");
        std::fs::write("ticked", "").unwrap();
        Ok(())
    }
}

#[derive(Default)]
struct Porter;

impl Worker for Porter {
    const KIND: &'static str = "porter";

    async fn on_start(&mut self, _: &mut Context<Self>) -> Result<()> {
        pass("porter-start");
        Ok(())
    }
}

/// Runs a node until its standard input is closed.
pub(super) fn run(_: &str) {
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_env_filter("tumen=info").init();
    std::thread::spawn(|| std::process::exit(std::io::stdin().lines().count() as i32));
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let node = Node::builder("office", "nameless")
            .set("lease", tumen_harness::LEASE)
            .partitions(4)
            .env()
            .register::<Desk>();
        let node = node.child::<Clerk>(|clerk| clerk.receives::<Tick>()).singleton::<Clerk>("clerk", ());
        node.worker::<Porter>(|porter| porter).start().await.unwrap().run_until_signal().await.unwrap();
    });
}
