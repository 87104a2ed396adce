//! With default settings, nothing leaks and nobody gets in.

mod markers;

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::thread;

use rustls::{ClientConnection, ServerConnection, StreamOwned};
use tumen_actors::transport::tls::anonymous;
use tumen_harness::node::bare;
use tumen_harness::{Cluster, Http, Options, PATIENCE, check, ports, wait_until};

use crate::security::{assert_refused, tumen, use_secret, wait_for_log};

const OPENING_LEN: usize = 50;
/// Position of the offer of encryption in an opening.
const OFFER: usize = 9;

fn mode(path: &Path) -> u32 {
    path.metadata().unwrap().permissions().mode() & 0o777
}

/// Two encrypting nodes, of which the second joins the first through a proxy that `meddle`s with each connection.
fn through_proxy(meddle: fn(TcpStream, TcpStream) -> std::io::Result<()>) -> Cluster {
    let mut cluster = Cluster::prepare(
        2,
        Options::default().alone().flags(&["--partitions", "4", "--encryption", "always"]),
    );
    let proxy = ports::listen();
    let target = cluster.node(0).listen.clone();
    cluster.node_mut(1).flag(&["--join", &proxy.local_addr().unwrap().to_string()]);
    thread::spawn(move || {
        for near in proxy.incoming().flatten() {
            drop(TcpStream::connect(&target).and_then(|far| meddle(near, far)));
        }
    });
    cluster
}

fn pass_openings(near: &mut TcpStream, far: &mut TcpStream, change: fn(&mut [u8])) -> std::io::Result<()> {
    let pass = |mut from: &TcpStream, mut to: &TcpStream| {
        let mut opening = [0; OPENING_LEN];
        from.read_exact(&mut opening)?;
        change(&mut opening);
        to.write_all(&opening)
    };
    pass(near, far).and_then(|()| pass(far, near))
}

/// Passes on the rest of a handshake, whose sides take turns.
fn pass_handshake(near: &mut (impl Read + Write), far: &mut (impl Read + Write)) {
    let pass = |from: &mut dyn Read, to: &mut dyn Write| {
        let mut bytes = [0; 16 << 10];
        from.read(&mut bytes).is_ok_and(|len| len > 0 && to.write_all(&bytes[..len]).is_ok())
    };
    while pass(near, far) && pass(far, near) {}
}

#[test]
fn a_proxy_that_terminates_tls_gets_no_session() {
    let cluster = through_proxy(|mut near, mut far| {
        pass_openings(&mut near, &mut far, |_| {})?;
        let name = "localhost".try_into().unwrap();
        let mut near =
            StreamOwned::new(ServerConnection::new(Arc::clone(&anonymous::ACCEPTOR)).unwrap(), near);
        let mut far =
            StreamOwned::new(ClientConnection::new(Arc::clone(&anonymous::DIALLER), name).unwrap(), far);
        pass_handshake(&mut near, &mut far);
        Ok(())
    });
    assert_refused(cluster, ["wrong cookie", "another cookie"]);
}

#[test]
fn a_proxy_that_changes_the_offers_of_encryption_gets_no_session() {
    let removing = through_proxy(|mut near, mut far| {
        pass_openings(&mut near, &mut far, |opening| opening[OFFER] = 0)?;
        pass_handshake(&mut near, &mut far);
        Ok(())
    });
    assert_refused(removing, ["older than 0.2.0"; 2]);

    // Each node is told that the other wants no encryption, which is true of the second.
    let mut declining = through_proxy(|mut near, mut far| {
        pass_openings(&mut near, &mut far, |opening| opening[OFFER] = 1)?;
        pass_handshake(&mut near, &mut far);
        Ok(())
    });
    declining.node_mut(1).forget_flags(&["--encryption"]);
    assert_refused(declining, ["connection rejected", "dial failed"]);
}

#[test]
fn only_the_same_user_joins_and_operates_a_node_without_settings() {
    let mut cluster = Cluster::prepare(3, Options::default().alone().flags(&["--partitions", "4"]));
    let [own, other] = ["own", "other"].map(|user| cluster.dir().join(user));
    let seed = cluster.node(0).listen.clone();
    for (number, home) in [&own, &own, &other].into_iter().enumerate() {
        let node = cluster.node_mut(number);
        node.envs.push(("XDG_STATE_HOME".into(), home.display().to_string()));
        node.envs.push(("TUMEN_HTTP_OPEN".into(), "false".into()));
        node.flag(&["--state-dir", &node.state_dir().display().to_string()]);
        if number > 0 {
            node.flag(&["--join", &seed]);
        }
    }
    (0..3).for_each(|number| cluster.launch(number));
    wait_for_log(&cluster, 2, "another cookie");
    cluster.get(1, "/ready");
    for dir in [own.join("tumen"), cluster.node(0).state_dir()] {
        assert_eq!([mode(&dir.join("cookie")), mode(&dir.join("token"))], [0o600; 2]);
    }

    let address = &cluster.node(0).http;
    let run = |home: &Path, line: &str| {
        let mut command = bare();
        command.current_dir(cluster.dir()).env("XDG_STATE_HOME", home).args(line.split(' '));
        command.args(["--http", address]).output().unwrap()
    };

    let nodes = String::from_utf8(run(&own, "nodes").stdout).unwrap();
    assert!(nodes.contains("node-2") && !nodes.contains("node-3"), "{nodes}");
    assert!(String::from_utf8(run(&other, "nodes").stderr).unwrap().contains(".local/state/tumen/token"));

    let http = Http::new();
    let token = String::from_utf8(bare().env("XDG_STATE_HOME", &own).arg("token").output().unwrap().stdout);
    let bearer = format!("Bearer {}", token.unwrap().trim());
    wait_until("a value is stored", PATIENCE, || {
        let reply = http.ask_with("PUT", address, "/kv/a", ("authorization", &bearer), "1")?;
        check(reply.status < 300, || reply.text())
    });
    for path in ["/state", "/entities", "/cluster", "/console/stream", "/kv/a", "/metrics", "/openapi.json"] {
        assert_eq!(http.get(address, path).unwrap().status, 401, "{path}");
    }

    assert!(run(&own, "backup saved").status.success());
    assert!(run(&own, "state export --file state.json").status.success());
    let saved = cluster.dir().join("saved");
    assert_eq!((mode(&saved), mode(&cluster.dir().join("state.json"))), (0o700, 0o600));
    fs::read_dir(saved).unwrap().for_each(|file| assert_eq!(mode(&file.unwrap().path()), 0o600));
}

#[test]
fn an_http_seed_gets_no_token_and_needs_none() {
    let mut cluster = Cluster::prepare(2, Options::default().alone().flags(&["--partitions", "4"]));
    let stranger: TcpListener = ports::listen();
    let seeds = format!("http://{},http://{}", stranger.local_addr().unwrap(), cluster.node(0).http);
    use_secret(&mut cluster, 0, "--http-token-file", "the-token-of-the-first");
    use_secret(&mut cluster, 1, "--http-token-file", "the-token-of-the-second");
    cluster.node_mut(1).flag(&["--join", &seeds]);
    cluster.start_all();

    let lines = BufReader::new(stranger.accept().unwrap().0).lines().map(Result::unwrap);
    let head = lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>().join("\n");
    assert!(head.starts_with("GET /cluster/address") && !head.contains("the-token"), "{head}");
    cluster.get(1, "/ready");
}

#[test]
fn a_stream_ends_when_its_token_is_revoked() {
    let mut cluster = Cluster::prepare(1, Options::default().flags(&["--partitions", "4"]));
    use_secret(&mut cluster, 0, "--http-token-file", "token-of-an-operator");
    use_secret(&mut cluster, 0, "--http-read-token-file", "token-of-a-reader");
    cluster.launch(0);
    cluster.get(0, "/ready");

    let address = &cluster.node(0).http;
    let follow = |token: &str| {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        write!(stream, "GET /console/stream HTTP/1.1\r\nhost: a\r\nauthorization: Bearer {token}\r\n\r\n")
            .unwrap();
        let mut lines = BufReader::new(stream).lines();
        assert!(lines.next().unwrap().unwrap().contains("200"));
        lines.map_while(Result::ok).filter(|line| line.starts_with("data:"))
    };
    let revoked = follow("token-of-a-reader");
    let kept = follow("token-of-an-operator");
    fs::write(cluster.dir().join("token-of-a-reader"), "token-of-the-next-reader").unwrap();
    tumen(&cluster, &format!("reload --http {address} --http-token-file token-of-an-operator")).unwrap();

    let revoked = thread::spawn(move || revoked.count());
    wait_until("the stream has ended", PATIENCE, || check(revoked.is_finished(), || "it is open".into()));
    let frames = revoked.join().unwrap() + 2;
    assert_eq!(kept.take(frames).count(), frames);
}

#[test]
fn settings_that_would_expose_a_secret_are_rejected() {
    let cluster = Cluster::prepare(1, Options::default());
    fs::write(cluster.dir().join("short"), "only-15-letters").unwrap();
    fs::write(cluster.dir().join("unexpanded"), "${TUMEN_HTTP_TOKEN}").unwrap();
    fs::write(cluster.dir().join("good"), "a-secret-that-is-long-enough").unwrap();
    for (line, expected) in [
        ("node --name a --cookie-file short", "openssl rand -hex 32"),
        ("node --name a --http-token-file unexpanded", "is a placeholder"),
        ("node --name a --http 192.0.2.1:8080 --http-token-file good", "--http-tls to optional"),
        ("status --http 192.0.2.1:8080 --http-token-file good", "nothing was sent"),
    ] {
        let error = tumen(&cluster, line).unwrap_err();
        assert!(error.contains(expected), "{line}: {error}");
    }
}
