//! Applies an operator's settings for overload to this node.

use tumen_actors::node::Runtime;
use tumen_core::cluster::shedding::Shedding;

/// Runs for as long as the node.
pub(super) async fn follow(runtime: Runtime) {
    let mut versions = runtime.configuration().subscribe_version();
    loop {
        let shedding = Shedding::of(runtime.configuration().view().configuration());
        runtime.lease_guard().overseer().set_shedding(shedding);

        if versions.changed().await.is_err() {
            return;
        }
    }
}
