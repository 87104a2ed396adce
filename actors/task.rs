//! Starts tasks as `tumen_base::task` does, and knows the simulated node of each, so that a test can name it in the log.

use std::cell::RefCell;
use std::collections::HashMap;
use std::future::poll_fn;
use std::sync::Arc;

use tokio::task::{Id, JoinHandle, try_id};
pub use tumen_base::task::*;

thread_local! {
    /// This map is dropped with its thread, which runs one seed. `None` stands for the future that the runtime blocks
    /// on.
    static NODES: RefCell<HashMap<Option<Id>, Arc<str>>> = RefCell::default();
}

/// Starts a task as [`tokio::spawn`] does. It belongs to the node of the present task.
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    let task = tumen_base::task::spawn(future);
    if let Some(node) = node() {
        NODES.with_borrow_mut(|nodes| nodes.insert(Some(task.id()), node));
    }
    task
}

/// Returns the name of the node that the present task belongs to, if that is known.
pub fn node() -> Option<Arc<str>> {
    NODES.try_with(|nodes| nodes.borrow().get(&try_id()).cloned()).ok()?
}

/// Notes the node that the present task belongs to.
pub fn set_node(node: Option<Arc<str>>) {
    NODES.with_borrow_mut(|nodes| match node {
        Some(node) => nodes.insert(try_id(), node),
        None => nodes.remove(&try_id()),
    });
}

/// Runs a future for a node, in a task that also does other work.
pub fn for_node<F: Future>(name: Option<Arc<str>>, future: F) -> impl Future<Output = F::Output> {
    let mut future = Box::pin(future);
    poll_fn(move |cx| {
        let previous = node();
        set_node(name.clone());
        let polled = future.as_mut().poll(cx);
        set_node(previous);
        polled
    })
}
