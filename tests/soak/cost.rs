//! Measures what this process holds, and what an idle cluster does.

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use tokio::time::sleep;
use tumen::testing::TestCluster;

use crate::http_client::http;

/// Number of nodes that stay.
pub(crate) const NODES: usize = 3;
const IDLE_FOR: Duration = Duration::from_secs(60);

static LIVE_BYTES: AtomicI64 = AtomicI64::new(0);

struct Counting;

#[allow(unsafe_code, reason = "GlobalAlloc is an unsafe trait")]
// SAFETY: each function passes its arguments on to the system's allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        LIVE_BYTES.fetch_add(layout.size() as i64, Ordering::Relaxed);
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        LIVE_BYTES.fetch_sub(layout.size() as i64, Ordering::Relaxed);
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static COUNTING: Counting = Counting;

pub(crate) fn live_bytes() -> i64 {
    LIVE_BYTES.load(Ordering::Relaxed)
}

/// The figures at one moment. Traffic and dials are those of the staying nodes in an idle minute.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cost {
    /// Excludes log entries, which are trimmed by the thousand.
    bytes: i64,
    tasks: usize,
    descriptors: u64,
    series: usize,
    sent_messages: u64,
    sent_bytes: u64,
    dials: u64,
}

impl Cost {
    pub(crate) fn of_process() -> Self {
        Self {
            bytes: live_bytes(),
            tasks: tokio::runtime::Handle::current().metrics().num_alive_tasks(),
            descriptors: tumen_actors::platform::open_files::count().unwrap_or(0),
            ..Self::default()
        }
    }

    pub(crate) async fn of_cluster(cluster: &TestCluster) -> Self {
        let before = traffic(cluster);
        sleep(IDLE_FOR).await;
        let after = traffic(cluster);
        let [sent_messages, sent_bytes, dials] = [0, 1, 2].map(|at| after[at] - before[at]);

        let mut series = 0;
        let mut log_bytes = 0;
        for number in 0..NODES {
            let (_, page) = http(cluster, number, "GET /metrics", &[], "").await;
            series += page.lines().filter(|line| !line.starts_with('#')).count();
            log_bytes += cluster.node(number).runtime().replication().usage().stored.logs as i64;
        }
        Self {
            bytes: live_bytes() - log_bytes,
            series,
            sent_messages,
            sent_bytes,
            dials,
            ..Self::of_process()
        }
    }
}

/// The figures of one run.
pub(crate) struct Growth {
    pub(crate) middle: Cost,
    pub(crate) end: Cost,
}

impl Growth {
    /// Asserts that only the bytes have grown since the middle, and by no more than `noise`.
    pub(crate) fn assert_level(self, noise: i64) {
        let Self { middle, end } = self;
        assert!(end.bytes - middle.bytes <= noise, "{} further bytes", end.bytes - middle.bytes);
        assert!(end.tasks <= middle.tasks + 5, "tasks have grown");
        assert!(end.descriptors <= middle.descriptors, "descriptors have grown");
        assert!(end.series <= middle.series + middle.series / 50, "series have grown");
        assert!(end.sent_messages <= middle.sent_messages * 11 / 10, "idle messages have grown");
        assert!(end.sent_bytes <= middle.sent_bytes * 11 / 10, "idle traffic has grown");
        assert!(end.dials <= middle.dials * 11 / 10, "dials have grown");
    }
}

fn traffic(cluster: &TestCluster) -> [u64; 3] {
    (0..NODES).fold([0; 3], |[messages, bytes, dials], number| {
        let sent = cluster.sent_by(number);
        [messages + sent[0], bytes + sent[1], dials + cluster.dials_by(number)]
    })
}
