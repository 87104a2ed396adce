//! TLS and tokens, set up by the commands of docs/operations/security.md.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, SanType};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use tumen_actors::transport::tls::{provider, read_certificates};

use tumen_harness::node::bare;
use tumen_harness::{Cluster, Http, Options, PATIENCE, check, ports, up, wait_until};

/// Runs a command of `tumen` in the cluster's directory. Returns stdout, or stderr if it fails.
pub(crate) fn tumen(cluster: &Cluster, line: &str) -> Result<String, String> {
    let output = bare().current_dir(cluster.dir()).args(line.split(' ')).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

/// Creates an authority in `dir` with a certificate for each node.
pub(crate) fn issue_all(cluster: &Cluster, dir: &str) -> PathBuf {
    tumen(cluster, &format!("certs init --dir {dir}")).unwrap();
    for number in 1..=cluster.len() {
        tumen(cluster, &format!("certs issue node-{number} --dir {dir}")).unwrap();
    }
    cluster.dir().join(dir)
}

/// Gives a node its files in `dir`. The harness keeps using plain HTTP.
pub(crate) fn use_tls(cluster: &mut Cluster, number: usize, dir: &Path) {
    let node = cluster.node_mut(number);
    let dir = dir.display();
    let [cert, key] = ["crt", "key"].map(|extension| format!("{dir}/{}.{extension}", node.name));
    node.flag(&["--tls-ca-file", &format!("{dir}/ca.crt"), "--tls-cert-file", &cert, "--tls-key-file", &key]);
    node.flag(&["--http-tls", "optional"]);
}

pub(crate) fn use_secret(cluster: &mut Cluster, number: usize, flag: &str, secret: &str) {
    let path = cluster.dir().join(secret);
    fs::write(&path, secret).unwrap();
    cluster.node_mut(number).flag(&[flag, path.to_str().unwrap()]);
}

pub(crate) fn wait_for_log(cluster: &Cluster, number: usize, text: &str) {
    wait_until(text, PATIENCE, || check(cluster.node(number).log().contains(text), || "not logged".into()));
}

/// A node with TLS, and a second one without TLS that joins it. Neither runs yet.
fn pair() -> (Cluster, PathBuf) {
    let mut cluster = Cluster::prepare(2, Options::default().alone().flags(&["--partitions", "4"]));
    let certs = issue_all(&cluster, "certs");
    let seed = cluster.node(0).listen.clone();
    use_tls(&mut cluster, 0, &certs);
    cluster.node_mut(1).flag(&["--join", &seed]);
    (cluster, certs)
}

/// Starts both nodes of a pair. Each must log its reason, and the first must stay alone.
pub(crate) fn assert_refused(mut cluster: Cluster, reasons: [&str; 2]) {
    cluster.start_all();
    (0..2).for_each(|number| wait_for_log(&cluster, number, reasons[number]));
    cluster.get(0, "/ready");
    assert_eq!(up(&cluster.get(0, "/cluster")), ["node-1"]);
}

fn append(from: PathBuf, to: PathBuf) {
    fs::File::options().append(true).open(to).unwrap().write_all(&fs::read(from).unwrap()).unwrap();
}

/// Connects to a cluster port with TLS, and with the certificate of `name` if there is one.
fn connect(address: &str, certs: &Path, name: Option<&str>) -> StreamOwned<ClientConnection, TcpStream> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(read_certificates(&certs.join("ca.crt")).unwrap());
    let config =
        ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions().unwrap();
    let config = config.with_root_certificates(roots);
    let config = match name.map(|name| certs.join(name)) {
        None => config.with_no_client_auth(),
        Some(path) => {
            let key = PrivateKeyDer::from_pem_file(path.with_extension("key")).unwrap();
            config
                .with_client_auth_cert(read_certificates(&path.with_extension("crt")).unwrap(), key)
                .unwrap()
        }
    };
    let socket = wait_until("the port is open", PATIENCE, || TcpStream::connect(address));
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    StreamOwned::new(
        ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap(),
        socket,
    )
}

/// Starts the first node, and returns the error that a client with this certificate gets.
fn refusal(cluster: &mut Cluster, certs: &Path, name: Option<&str>) -> String {
    cluster.launch(0);
    connect(&cluster.node(0).listen, certs, name).read(&mut [0]).unwrap_err().to_string()
}

#[test]
fn a_node_without_tls_is_rejected() {
    assert_refused(pair().0, ["it connects without TLS", "it uses TLS certificates and this node does not"]);
}

#[test]
fn a_caller_without_a_certificate_is_rejected() {
    let (mut cluster, certs) = pair();
    assert_eq!(refusal(&mut cluster, &certs, None), "received fatal alert: CertificateRequired");
    wait_for_log(&cluster, 0, "it presented no certificate");
}

#[test]
fn a_certificate_of_another_authority_is_rejected_in_both_directions() {
    let unknown = "is not signed by an authority";
    let refused = "it refuses this node's certificate";
    for dialler_trusts in [true, false] {
        let (mut cluster, certs) = pair();
        let other = issue_all(&cluster, "other");
        use_tls(&mut cluster, 1, &other);
        let (from, to) = if dialler_trusts { (certs, other) } else { (other, certs) };
        append(from.join("ca.crt"), to.join("ca.crt"));
        assert_refused(cluster, if dialler_trusts { [unknown, refused] } else { [refused, unknown] });
    }
}

#[test]
fn an_expired_certificate_is_rejected_by_others_and_by_its_own_node() {
    let (mut cluster, certs) = pair();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    fs::write(certs.join("second.crt"), authority.pem()).unwrap();
    append(certs.join("second.crt"), certs.join("ca.crt"));
    let mut params = CertificateParams::default();
    let key = KeyPair::generate().unwrap();
    params.subject_alt_names.push(SanType::URI("urn:tumen:node:node-2".try_into().unwrap()));
    params.not_after = rcgen::date_time_ymd(2020, 1, 1);
    fs::write(certs.join("node-2.crt"), params.signed_by(&key, &authority).unwrap().pem()).unwrap();
    fs::write(certs.join("node-2.key"), key.serialize_pem()).unwrap();
    assert_eq!(refusal(&mut cluster, &certs, Some("node-2")), "received fatal alert: CertificateExpired");
    wait_for_log(&cluster, 0, "its certificate has expired");
    use_tls(&mut cluster, 1, &certs);
    cluster.launch(1);
    wait_for_log(&cluster, 1, "node-2.crt has expired");
    assert!(!cluster.node_mut(1).wait_for_end(PATIENCE).success());
}

/// A node checks its own certificate. So here a tunnel adds the certificate of node-3 to the connection of node-2, whose
/// proof then belongs to another connection.
#[test]
fn the_certificate_of_another_node_is_rejected() {
    let (mut cluster, certs) = pair();
    tumen(&cluster, "certs issue node-3").unwrap();
    let tunnel = ports::listen();
    let target = cluster.node(0).listen.clone();
    cluster.node_mut(1).forget_flags(&["--join"]);
    cluster.node_mut(1).flag(&["--join", &tunnel.local_addr().unwrap().to_string()]);
    cluster.launch(0);
    cluster.get(0, "/ready");
    std::thread::spawn(move || {
        let mut plain = tunnel.accept().unwrap().0;
        let mut encrypted = connect(&target, &certs, Some("node-3"));
        // The two sides of the handshake take turns.
        let pass = |from: &mut dyn Read, to: &mut dyn Write| {
            let mut bytes = [0; 16 << 10];
            from.read(&mut bytes).is_ok_and(|len| len > 0 && to.write_all(&bytes[..len]).is_ok())
        };
        while pass(&mut plain, &mut encrypted) && pass(&mut encrypted, &mut plain) {}
    });
    assert_refused(cluster, ["wrong cookie", "another cookie"]);
}

#[test]
fn a_valid_certificate_does_not_replace_the_cookie() {
    let (mut cluster, certs) = pair();
    use_tls(&mut cluster, 1, &certs);
    use_secret(&mut cluster, 0, "--cookie-file", "the-cookie-of-the-cluster");
    use_secret(&mut cluster, 1, "--cookie-file", "quite-another-cookie");
    assert_refused(cluster, ["wrong cookie", "another cookie"]);
}

#[test]
fn mistakes_with_files_are_named_and_overwrite_nothing() {
    let (cluster, certs) = pair();
    let before = fs::read(certs.join("ca.key")).unwrap();
    let node = "node --name node-1 --listen 127.0.0.1:0 --http off";
    let files = |cert, key| {
        format!("{node} --tls-ca-file certs/ca.crt --tls-cert-file certs/{cert} --tls-key-file certs/{key}")
    };
    for (line, expected) in [
        (&*files("node-2.crt", "node-2.key"), "is not for the node node-1"),
        (&files("node-1.crt", "node-2.key"), "is not the key of"),
        (&files("node-1.key", "node-1.key"), "contains no certificates"),
        (&files("node-1.crt", "missing.key"), "cannot be read"),
        (&format!("{node} --tls-mode require"), "requires --tls-cert-file"),
        (&format!("{node} --join https://127.0.0.1:1"), "requires --tls-cert-file"),
        (&format!("{node} --http-read-token-file any"), "requires --http-token-file"),
        ("certs init", "exists"),
        ("certs issue node-1", "--force"),
        ("certs issue ca --force", "another name"),
        ("certs issue a --dir missing", "tumen certs init"),
        ("certs issue a --host a:80", "without scheme and port"),
    ] {
        let error = tumen(&cluster, line).unwrap_err();
        assert!(error.contains(expected), "{line}: {error}");
    }
    assert_eq!(fs::read(certs.join("ca.key")).unwrap(), before);
}

#[test]
fn nodes_and_commands_use_https_and_only_probes_work_without_it() {
    let (mut cluster, certs) = pair();
    let http = Http::new();
    let address = cluster.node(0).http.clone();
    use_tls(&mut cluster, 1, &certs);
    cluster.node_mut(0).forget_flags(&["--http-tls"]);
    cluster.node_mut(1).forget_flags(&["--join"]);
    cluster.node_mut(1).flag(&["--join", &format!("https://{address}")]);
    cluster.start_all();
    (0..2).for_each(|number| drop(cluster.get(number, "/ready")));
    for path in ["/", "/cluster", "/kv/a"] {
        assert_eq!(http.get(&address, path).unwrap().code(), "tls_required");
    }
    let nodes = |flags| tumen(&cluster, &format!("nodes --http https://{address}{flags}"));
    assert!(nodes(" --tls-ca-file certs/ca.crt").unwrap().contains("node-2"));
    assert!(nodes("").unwrap_err().contains("set --tls-ca-file"));
    issue_all(&cluster, "other");
    assert!(nodes(" --tls-ca-file other/ca.crt").unwrap_err().contains("check --tls-ca-file"));
    let expiry = Duration::from_secs(cluster.counted(1, "tumen_certificate_expiry_timestamp_seconds"));
    assert_eq!((expiry - SystemTime::UNIX_EPOCH.elapsed().unwrap()).as_secs() / 86_400, 364);
}

/// The nodes have no disks, so each restart copies all values over the lanes of that moment.
#[test]
fn a_running_cluster_changes_to_tls_and_then_to_another_authority() {
    let flags = ["--mode", "sync", "--partitions", "1", "--tls-reload-interval", "0s"];
    let mut cluster = Cluster::start(3, Options::default().flags(&flags));
    let certs = issue_all(&cluster, "certs");
    let next = issue_all(&cluster, "next");
    let http = Http::new();
    let value = "x".repeat(900_000);
    // These writes cause the log to be trimmed, so a new replica needs a state snapshot.
    (0..12).for_each(|_| cluster.put(0, "large", &value));
    let restart = |cluster: &mut Cluster, number| {
        cluster.restart(number);
        cluster.wait_until_settled();
        wait_until("the value is whole", PATIENCE, || {
            let answer = http.get(&cluster.node(number).http, "/kv/large")?;
            check(answer.body == value.as_bytes(), || answer.code())
        });
    };

    for (mode, number) in
        ["prefer", "require"].into_iter().flat_map(|mode| [0, 1, 2].map(|number| (mode, number)))
    {
        if mode == "prefer" {
            use_tls(&mut cluster, number, &certs);
        }
        cluster.node_mut(number).forget_flags(&["--tls-mode"]);
        cluster.node_mut(number).flag(&["--tls-mode", mode]);
        restart(&mut cluster, number);
    }
    let reload = |number: usize| tumen(&cluster, &format!("reload --http {}", cluster.node(number).http));
    let take = |file: &str| fs::copy(next.join(file), certs.join(file)).unwrap();
    append(next.join("ca.crt"), certs.join("ca.crt"));
    (0..3).for_each(|number| assert!(reload(number).unwrap().starts_with("changed")));
    for number in 0..3 {
        take(&format!("node-{}.crt", number + 1));
        assert!(reload(number).unwrap_err().contains("is not the key of"));
        take(&format!("node-{}.key", number + 1));
        reload(number).unwrap();
    }
    take("ca.crt");
    (0..3).for_each(|number| drop(reload(number).unwrap()));
    // This run knows only the new authority. The other two have never been started with it.
    restart(&mut cluster, 0);
    assert!(cluster.counted_everywhere("tumen_states_sent_total") > 0);
}

#[test]
fn each_role_permits_its_requests_and_guessing_is_limited() {
    let mut cluster = Cluster::prepare(1, Options::default().flags(&["--partitions", "4"]));
    let tokens = ["token-of-a-reader", "token-of-a-writer", "token-of-an-operator"];
    for (flag, token) in
        ["--http-read-token-file", "--http-write-token-file", "--http-token-file"].iter().zip(tokens)
    {
        use_secret(&mut cluster, 0, flag, token);
    }
    cluster.launch(0);
    cluster.get(0, "/ready");
    let http = Http::new();
    let address = &cluster.node(0).http;
    let send = |token: &str, method, path| {
        http.ask_with(method, address, path, ("authorization", &format!("Bearer {token}")), "1").unwrap()
    };
    for path in ["/cluster", "/metrics", "/console/stream"] {
        assert_eq!(http.get(address, path).unwrap().status, 401);
    }
    for (least, method, path) in [
        (0, "GET", "/metrics"),
        (1, "PUT", "/kv/a"),
        (1, "POST", "/topics/a"),
        (1, "POST", "/singletons/a/echo"),
        (2, "PUT", "/config/a/echo"),
        (2, "DELETE", "/singletons/echo"),
        (2, "POST", "/backup/config"),
        (2, "POST", "/reload"),
    ] {
        for (role, token) in tokens.iter().enumerate() {
            let answer = send(token, method, path);
            assert_eq!(answer.code() == "wrong_role", role < least, "{token}: {method} {path}");
            assert_ne!(answer.status, 401);
        }
    }
    fs::write(cluster.dir().join(tokens[0]), "token-of-the-next-reader").unwrap();
    send(tokens[2], "POST", "/reload");
    (0..30).for_each(|_| assert_eq!(send(tokens[0], "GET", "/cluster").status, 401));
    assert_eq!(send("token-of-the-next-reader", "GET", "/cluster").status, 200);
    (1..20).for_each(|guess| assert_eq!(send(&format!("guess-{guess}"), "GET", "/cluster").status, 401));
    assert_eq!(send(tokens[2], "GET", "/cluster").code(), "too_many_tries");
    assert_eq!(http.get(address, "/health").unwrap().status, 200);
    assert!(!cluster.node(0).log().contains("guess-"));
}
