//! Metrics of streamed replies, and of other requests that last.

use super::page::Page;
use crate::node::Node;

pub(super) fn put(page: &mut Page, node: &Node) {
    let counts = node.reply_streams().counts();
    page.gauge("tumen_streams_open", "Streamed replies that this node sends or reads.", counts.open);
    page.gauge(
        "tumen_streams_buffered_bytes",
        "Memory for the unread items of streamed replies.",
        counts.bytes,
    );
    page.counter("tumen_streams_cut_total", "Streamed replies that this node has cut.", counts.aborted);
    page.counter(
        "tumen_streams_refused_total",
        "Streamed replies for which it had no room.",
        counts.rejected,
    );

    let sockets = node.sockets().open.len() as u64;
    page.gauge("tumen_web_sockets_open", "WebSockets that were opened with a SocketUpgrade.", sockets);

    page.gauge(
        "tumen_waits",
        "Watches and queries that wait for the entities of this node.",
        node.runtime().parked_waits(),
    );
}
