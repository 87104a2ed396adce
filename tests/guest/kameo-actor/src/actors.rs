//! An actor of kameo, which doesn't know about tumen. Only one process may lock its file.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use kameo::actor::{ActorRef, WeakActorRef};
use kameo::error::ActorStopReason;

pub struct Importer(#[expect(dead_code, reason = "dropping it unlocks the file")] File);

impl kameo::Actor for Importer {
    type Args = Arc<PathBuf>;
    type Error = io::Error;

    async fn on_start(path: Arc<PathBuf>, _: ActorRef<Self>) -> io::Result<Self> {
        let file = File::create(&*path)?;
        println!("{}", if file.try_lock().is_ok() { "started" } else { "overlap" });
        Ok(Self(file))
    }

    async fn on_stop(&mut self, _: WeakActorRef<Self>, reason: ActorStopReason) -> io::Result<()> {
        if matches!(reason, ActorStopReason::Normal) {
            println!("stopped gracefully");
        }
        Ok(())
    }
}

impl Drop for Importer {
    fn drop(&mut self) {
        println!("dropped");
    }
}
