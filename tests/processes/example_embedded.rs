//! The example `embedded`: a service that owns its server and its signals.

use std::io::{Read, Write};
use std::net::TcpStream;

use tumen_harness::{PATIENCE, check, ports, wait_until};

use crate::example_applications::start;

#[test]
fn an_open_request_reaches_the_node_after_sigterm() {
    let service = ports::take();
    let envs = [("SERVICE_ADDR", service.as_str()), ("TUMEN_PARTITIONS", "4"), ("TUMEN_LEASE", "5s")];
    let (mut cluster, _) = start("embedded", 1, true, &envs);
    assert_eq!(finish_request(begin_request(&service), 2), "2");

    let open = begin_request(&service);
    cluster.node(0).terminate();
    wait_until("the service closes its port", PATIENCE, || {
        check(TcpStream::connect(&service).is_err(), || "it is open".to_owned())
    });
    assert_eq!(finish_request(open, 3), "5");

    cluster.node_mut(0).wait_until_ended(PATIENCE);
    assert!(cluster.node(0).log().contains("service stopped"));

    cluster.launch(0);
    cluster.wait_until_settled();
    assert_eq!(finish_request(begin_request(&service), 1), "6");
}

/// Returns a connection on which the service waits for a body of one digit.
fn begin_request(service: &str) -> TcpStream {
    const HEAD: &str = "POST /counters/tea HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\
                        content-type: application/json\r\ncontent-length: 1\r\nexpect: 100-continue\r\n\r\n";
    const CONTINUE: &str = "HTTP/1.1 100 Continue\r\n\r\n";

    let mut connection = wait_until("the service listens", PATIENCE, || TcpStream::connect(service));
    connection.set_read_timeout(Some(PATIENCE)).unwrap();
    connection.write_all(HEAD.as_bytes()).unwrap();

    let mut response = [0; CONTINUE.len()];
    connection.read_exact(&mut response).unwrap();
    assert_eq!(String::from_utf8_lossy(&response), CONTINUE);
    connection
}

/// Returns the body of the response.
fn finish_request(mut connection: TcpStream, digit: u8) -> String {
    write!(connection, "{digit}").unwrap();

    let response = std::io::read_to_string(connection).unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    response.split_once("\r\n\r\n").unwrap().1.to_owned()
}
