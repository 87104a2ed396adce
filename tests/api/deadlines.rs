//! What a simulation can't show: an HTTP client that closes its connection, and handlers that keep their thread.

use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::Notify;
use tokio::time::timeout;
use tumen::prelude::*;
use tumen_harness::own_process;
use tumen_harness::raw_http::PATIENCE;

const COMPUTES_FOR: Duration = Duration::from_millis(20);

static BEGUN: Notify = Notify::const_new();
static GONE: Notify = Notify::const_new();

#[derive(Default, Serialize, Deserialize)]
struct Report;

#[tumen::entity("report")]
impl Report {
    #[http]
    #[deadline(Duration::from_secs(600))]
    async fn wait(&mut self, cx: &mut EntityContext<Self>) {
        BEGUN.notify_one();
        cx.caller_gone().await;
        GONE.notify_one();
    }

    fn compute(&mut self) {
        std::thread::sleep(COMPUTES_FOR);
    }
}

#[derive(Default)]
struct Hasher;

#[tumen::worker("hasher")]
impl Hasher {
    fn compute(&mut self) {
        std::thread::sleep(COMPUTES_FOR);
    }
}

async fn start() -> Node {
    let builder = Node::builder("deadlines", "node-1")
        .memory_only(true)
        .listen("127.0.0.1:0")
        .http("127.0.0.1:0")
        .set("http_open", "true")
        .partitions(1);
    let node = builder.register::<Report>().register::<Hasher>().start().await.unwrap();
    node.ready().await.unwrap();
    node
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handler_learns_that_its_http_client_has_gone() {
    if own_process::has_passed() {
        return;
    }
    let node = start().await;
    let mut client = TcpStream::connect(node.http_address().unwrap()).unwrap();
    let request = "POST /entities/report/k/wait HTTP/1.1\r\nhost: localhost\r\ncontent-length: 2\r\n\r\n{}";
    client.write_all(request.as_bytes()).unwrap();
    timeout(PATIENCE, BEGUN.notified()).await.unwrap();

    drop(client);
    timeout(PATIENCE, GONE.notified()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handlers_that_compute_are_measured_too() {
    if own_process::has_passed() {
        return;
    }
    let node = start().await;
    let report = node.entity::<Report>("k").within(50 * COMPUTES_FOR);
    assert_refuses_surplus(async || report.compute().await).await;
    let hasher = node.worker::<Hasher>("k").within(50 * COMPUTES_FOR);
    assert_refuses_surplus(async || hasher.compute().await).await;
}

async fn assert_refuses_surplus(call: impl AsyncFn() -> Result<()>) {
    for _ in 0..3 {
        join_all([call(), call()]).await;
    }

    // The first burst shows the overload.
    join_all((0..200).map(|_| call())).await;

    let results = join_all((0..200).map(|_| call())).await;
    let refused = results.iter().filter(|it| matches!(it, Err(Error::Call(CallError::Overloaded)))).count();
    assert!(refused >= 100, "{refused}");
    assert!(results.iter().any(Result::is_ok));
}
