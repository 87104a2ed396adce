//! A supervision tree of ractor 0.15, which doesn't know about tumen. Only one process may lock the worker's file.

use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;

use ractor::{Actor, ActorProcessingErr, ActorRef};

pub struct Supervisor;

impl Actor for Supervisor {
    type Msg = ();
    type State = ActorRef<()>;
    type Arguments = Arc<PathBuf>;

    async fn pre_start(
        &self,
        myself: ActorRef<()>,
        path: Arc<PathBuf>,
    ) -> Result<ActorRef<()>, ActorProcessingErr> {
        Actor::spawn_linked(Some("worker".into()), Worker, path, myself.get_cell()).await?;
        Ok(ActorRef::where_is("worker".to_owned()).ok_or("the worker has no name")?)
    }

    async fn post_stop(&self, _: ActorRef<()>, worker: &mut ActorRef<()>) -> Result<(), ActorProcessingErr> {
        Ok(worker.stop_and_wait(None, None).await?)
    }
}

struct Worker;

struct Lock(#[expect(dead_code, reason = "dropping it unlocks the file")] File);

impl Actor for Worker {
    type Msg = ();
    type State = Lock;
    type Arguments = Arc<PathBuf>;

    async fn pre_start(&self, _: ActorRef<()>, path: Arc<PathBuf>) -> Result<Lock, ActorProcessingErr> {
        let file = File::create(&*path)?;
        println!("{}", if file.try_lock().is_ok() { "started" } else { "overlap" });
        Ok(Lock(file))
    }

    async fn post_stop(&self, _: ActorRef<()>, _: &mut Lock) -> Result<(), ActorProcessingErr> {
        println!("stopped gracefully");
        Ok(())
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        println!("dropped");
    }
}
