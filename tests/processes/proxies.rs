//! The harness's proxies, on which each test of a network partition relies.

use std::io::{ErrorKind, Read};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::process::Command;
use std::time::Duration;

use tokio::net::TcpSocket;
use tumen_harness::proxies::Proxies;
use tumen_harness::{PATIENCE, ports, wait_until};

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: its proxies read /proc")]
async fn a_cut_holds_if_two_nodes_dial_from_the_same_port() {
    let (target, proxies) = proxied_listener();
    let shared_port = ports::take().parse().unwrap();

    // `cat` stands for node 1. It holds its connection until the listener closes.
    let elsewhere = ports::listen();
    let held = connect(shared_port, elsewhere.local_addr().unwrap()).await;
    let mut bystander = Command::new("cat").stdin(OwnedFd::from(held)).spawn().unwrap();
    proxies.know(1, bystander.id());
    proxies.know(2, std::process::id());

    proxies.cut(2, 0);
    let _stream = connect(shared_port, proxies.address(0).parse().unwrap()).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    bystander.kill().unwrap();
    bystander.wait().unwrap();
    assert_eq!(target.accept().expect_err("the link is cut").kind(), ErrorKind::WouldBlock);

    proxies.heal();
    wait_until("the connection arrives", PATIENCE, || target.accept().map_err(|error| error.to_string()));
}

#[test]
fn an_unknown_caller_is_not_forwarded() {
    let (target, proxies) = proxied_listener();

    let mut stream = TcpStream::connect(proxies.address(0)).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();

    assert_eq!(stream.read(&mut [0]).expect("the proxy closes the connection"), 0);
    assert_eq!(target.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
}

/// Returns a listener that stands for node 0 and doesn't block, and its proxy.
fn proxied_listener() -> (TcpListener, Proxies) {
    let target = ports::listen();
    target.set_nonblocking(true).unwrap();
    let proxies = Proxies::start([target.local_addr().unwrap().to_string()].into_iter());
    (target, proxies)
}

async fn connect(from: SocketAddr, to: SocketAddr) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(from).unwrap();

    let stream = socket.connect(to).await.unwrap().into_std().unwrap();
    stream.set_nonblocking(false).unwrap();
    stream
}
