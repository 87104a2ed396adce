//! Plants markers in all kinds of data, in the texts of failures and in every secret, and looks for them wherever a stranger
//! could. The routes come from the node's own description, so a new one can't escape.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use data_encoding::BASE64;
use tumen::arbiter::{Answer, Arbiter, CopyStore, Record};
use tumen::axum::{Router, routing::get};
use tumen::prelude::*;
use tumen::{Builder, StreamTo};
use tumen_harness::proxies::Proxies;
use tumen_harness::{check, wait_until};

use crate::line_nodes::{LineNodes, PATIENCE, serve};

const DATA: &str = "DATA-MARKER";
const FAILURE: &str = "FAILURE-MARKER";
const SECRET: &str = "SECRET-MARKER";
const ROLES: [&str; 4] = ["client", "read", "write", "operate"];

/// The first node has tokens, the second has a hook, and the third has neither.
const VERSIONS: [&str; 3] = ["plain", "hook", "plain"];

/// What the third node serves without a token.
const OPEN: [&str; 3] = ["GET /cluster/address", "GET /health", "GET /ready"];

fn upstream() -> io::Result<()> {
    Err(io::Error::other(format!("the key {FAILURE} was rejected")))
}

#[derive(Default, Serialize, Deserialize)]
struct Vault(String);

#[tumen::entity("vault")]
impl Vault {
    #[index]
    #[http]
    fn length(&self) -> u64 {
        self.0.len() as u64
    }

    fn set(&mut self, value: String) {
        self.0 = value;
    }

    #[http]
    fn fail(&mut self) -> Result<()> {
        self.0.push('!');
        Ok(upstream()?)
    }

    #[http]
    fn peek(&self) -> Result<()> {
        assert!(!self.0.is_empty());
        Ok(upstream()?)
    }

    #[http]
    async fn start_keeper(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.node_handle().spawn_child::<Keeper>("unborn", String::new()).await.map(drop)
    }

    #[http]
    async fn misread(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.node_handle().cluster_config().set("misread", DATA.to_owned()).await?;
        cx.node_handle().cluster_config().get::<u64>("misread").map(drop)
    }

    #[http]
    fn crash(&self) {
        assert!(self.0.is_empty(), "{FAILURE}");
    }
}

struct Keeper(String);

#[tumen::child("keeper")]
impl Keeper {
    fn start(argument: String) -> Result<Self> {
        if argument.is_empty() {
            upstream()?;
        }
        Ok(Self(argument))
    }

    async fn save(&mut self, cx: &mut ChildContext<Self>) -> Result<()> {
        cx.save(&format!("saved {}", self.0)).await
    }

    #[http]
    async fn pass_on(&mut self, cx: &mut ChildContext<Self>) -> Result<()> {
        cx.node_handle().entity::<Vault>("ann").fail().await
    }

    #[http]
    fn tail(&mut self, cx: &mut ChildContext<Self>, out: StreamTo<usize>) -> Result<()> {
        let len = self.0.len();
        cx.spawn(&out.name(), async move {
            out.send(len).await?;
            upstream()?;
            out.finish()
        })
    }
}

/// A record in a file that several processes share.
struct RecordFile(PathBuf);

impl RecordFile {
    fn locked(&self) -> io::Result<(File, String)> {
        let mut file = File::options().create(true).read(true).append(true).open(&self.0)?;
        file.lock()?;
        let mut text = String::new();
        file.read_to_string(&mut text)?;
        Ok((file, text))
    }
}

impl Arbiter for RecordFile {
    fn read(&self) -> Answer<'_, Option<Record>> {
        Box::pin(async {
            let (_, text) = self.locked()?;
            Ok((!text.is_empty()).then(|| Record::new(&text, &text)))
        })
    }

    fn compare_and_swap<'a>(&'a self, expected: Option<&'a str>, text: &'a str) -> Answer<'a, bool> {
        Box::pin(async move {
            let (mut file, present) = self.locked()?;
            if present != expected.unwrap_or_default() {
                return Ok(false);
            }
            file.set_len(0)?;
            file.write_all(text.as_bytes())?;
            Ok(true)
        })
    }

    fn copy_store(&self) -> Option<CopyStore> {
        Some(CopyStore::new(Self(self.0.with_extension("copy")), 1 << 20))
    }
}

fn application(builder: Builder) -> Builder {
    let own = async |node: Node| node.entity::<Vault>("ann").fail().await;
    let builder = builder.partitions(1).kv().register::<Vault>().register::<Keeper>();
    let builder = builder.own_arbiter(RecordFile(std::env::var_os("RECORD").unwrap().into()));
    builder.routes(Router::new().route("/own", get(own)))
}

fn run_node(version: &str) {
    let with_hook = |builder| application(builder).allow_lookups().authorize(|_| async { Ok(true) });
    let respond = async |node: &Node, words: &[&str]| {
        match words {
            ["set", value] => node.entity::<Vault>("ann").set((*value).to_owned()).await?,
            ["plant"] => {
                node.spawn_child::<Keeper>("ann", DATA.to_owned()).await?.save().await?;
                node.put_meta("ann", &DATA.to_owned()).await?;
            }
            _ => return Ok(node.spawn_child::<Keeper>("bob", String::new()).await.is_err().to_string()),
        }
        Ok("done".to_owned())
    };
    if version == "hook" { serve(with_hook, respond) } else { serve(application, respond) }
}

struct Scene {
    nodes: LineNodes,
    proxies: Proxies,
    encryption: &'static str,
}

impl Scene {
    fn start(encryption: &'static str) -> Self {
        let nodes = LineNodes { logs_to_files: true, ..LineNodes::prepare(run_node) };
        let proxies = Proxies::start(nodes.places.iter().map(|place| place.listen.to_string()));
        proxies.take_traffic();
        let scene = Self { nodes, proxies, encryption };
        for role in ROLES {
            fs::write(scene.path(role), token(role)).unwrap();
        }
        (0..3).for_each(|at| scene.launch(at));
        (0..3).for_each(|at| scene.nodes.wait_until_ready(at));
        scene
    }

    fn path(&self, name: &str) -> PathBuf {
        self.nodes.dir.path().join(name)
    }

    fn log(&self, at: usize) -> String {
        fs::read_to_string(self.path(&format!("{}.log", self.nodes.places[at].name))).unwrap()
    }

    fn launch(&self, at: usize) {
        let path = |name| self.path(name).display().to_string();
        let seeds: Vec<_> = (0..3).map(|other| self.proxies.address(other)).collect();
        let mut variables = vec![
            ("RECORD", path("record")),
            ("RUST_LOG", "warn,tumen=debug,tumen_actors=debug".to_owned()),
            ("TUMEN_ADVERTISE", self.proxies.address(at)),
            ("TUMEN_JOIN", seeds.join(",")),
            ("TUMEN_COOKIE", token("cookie")),
            ("TUMEN_ENCRYPTION", self.encryption.to_owned()),
            ("TUMEN_HTTP_OPEN", "false".to_owned()),
        ];
        if at == 0 {
            variables.push(("TUMEN_HTTP_CLIENT_TOKEN_FILE", path("client")));
            variables.push(("TUMEN_HTTP_READ_TOKEN_FILE", path("read")));
            variables.push(("TUMEN_HTTP_WRITE_TOKEN_FILE", path("write")));
            variables.push(("TUMEN_HTTP_TOKEN", token("operate")));
        }
        let variables: Vec<_> = variables.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        self.nodes.launch_with(at, VERSIONS[at], &variables);
        self.proxies.know(at, self.nodes.places[at].process.lock().as_ref().unwrap().id());
    }

    fn order(&self, at: usize, line: &str) {
        self.nodes.wait_until(line, at, line, |answer| answer == "done");
    }

    fn ask(&self, at: usize, role: Option<&str>, request: &str) -> String {
        ask(self.nodes.places[at].http, role, request, "{}")
    }

    /// Returns whether the traffic since the last look shows the data. It never shows a secret.
    fn traffic_shows_data(&self) -> bool {
        let flows = self.proxies.take_traffic();
        assert!(!flows.is_empty() && !flows.iter().any(|flow| contains(flow, SECRET)));
        flows.iter().any(|flow| contains(flow, DATA))
    }

    /// Sends data directly, through a relay and in bulk, and returns whether each is readable.
    fn send_data(&self) -> [bool; 3] {
        self.order(0, "plant");
        (0..3).for_each(|at| self.order(at, &format!("set {DATA}")));
        let direct = self.traffic_shows_data();

        let primary = |at: &usize| {
            self.ask(0, Some("read"), "GET /partitions")
                .contains(&format!(r#""primary_node":"node-{}""#, at + 1))
        };
        let primary = (0..3).find(primary).unwrap();
        let other = (primary + 1) % 3;
        self.proxies.cut(primary, other);
        wait_until("the link is relayed", PATIENCE, || {
            check(self.log(other).contains("another node relays its messages"), || "not logged".to_owned())
        });
        self.order(other, &format!("set {DATA}-relayed"));
        let relayed = self.traffic_shows_data();
        self.proxies.heal();

        // These writes cause the log to be trimmed, so the third node needs a state transfer.
        self.nodes.stop(2);
        let large = format!("{DATA}{}", "x".repeat(900_000));
        for _ in 0..12 {
            wait_until("a value is written", PATIENCE, || {
                let response = ask(self.nodes.places[0].http, Some("write"), "PUT /kv/large", &large);
                check(response.starts_with("HTTP/1.1 2"), || response)
            });
        }
        self.proxies.take_traffic();
        self.launch(2);
        self.nodes.wait_until_ready(2);
        self.wait_for_metric("tumen_states_sent_total");
        [direct, relayed, self.traffic_shows_data()]
    }

    fn wait_for_metric(&self, name: &str) {
        let generated = generated_token();
        wait_until(name, PATIENCE, || {
            let with =
                |at: usize, token: &str| send(self.nodes.places[at].http, Some(token), "GET /metrics", "");
            let metrics = [with(0, &token("read")), with(1, &generated), with(2, &generated)].concat();
            let is_positive = metrics.lines().any(|line| line.starts_with(name) && !line.ends_with(" 0"));
            check(is_positive, || "it is zero".to_owned())
        });
    }

    /// Returns each operation of the OpenAPI document, such as `GET /kv/{key}`.
    fn operations(&self) -> Vec<String> {
        let url = format!("http://{}/openapi.json", self.nodes.places[2].http);
        let request = ureq::get(url).header("authorization", format!("Bearer {}", generated_token()));
        let document: serde_json::Value =
            request.config().proxy(None).build().call().unwrap().body_mut().read_json().unwrap();
        let mut operations = Vec::new();
        for (path, methods) in document["paths"].as_object().unwrap() {
            let methods = methods.as_object().unwrap().keys().filter(|key| *key != "parameters");
            operations.extend(methods.map(|method| format!("{} {path}", method.to_uppercase())));
        }
        // Reads come first, because the others may remove the markers.
        operations.sort_by_key(|operation| (operation.starts_with("DELETE"), !operation.starts_with("GET")));
        operations
    }
}

fn token(role: &str) -> String {
    format!("{SECRET}-of-the-role-{role}-of-this-test")
}

fn generated_token() -> String {
    fs::read_to_string(tumen_harness::state_home().join("tumen/token")).unwrap().trim().to_owned()
}

fn contains(bytes: &[u8], marker: &str) -> bool {
    bytes.windows(marker.len()).any(|window| window == marker.as_bytes())
}

fn ask(to: SocketAddr, role: Option<&str>, request: &str, body: &str) -> String {
    send(to, role.map(token).as_deref(), request, body)
}

/// Returns the whole response, or the beginning of a stream.
fn send(to: SocketAddr, token: Option<&str>, request: &str, body: &str) -> String {
    let body = if request.starts_with("GET") || request.starts_with("DELETE") { "" } else { body };
    let token = token.map(|token| format!("authorization: Bearer {token}\r\n")).unwrap_or_default();
    let head = format!("host: localhost\r\nconnection: close\r\ncontent-type: application/json\r\n{token}");
    let mut stream = TcpStream::connect(to).unwrap();
    write!(stream, "{request} HTTP/1.1\r\n{head}content-length: {}\r\n\r\n{body}", body.len()).unwrap();

    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut response = Vec::new();
    let mut chunk = vec![0; 1 << 16];
    while let Ok(len @ 1..) = stream.read(&mut chunk) {
        response.extend(&chunk[..len]);
        if request.starts_with("GET") && contains(&response, "text/event-stream") {
            stream.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
        }
    }
    String::from_utf8_lossy(&response).into_owned()
}

fn example_of(operation: &str) -> String {
    let names = [
        ("{kind}", "vault"),
        ("{message}", "fail"),
        ("{id}", "0"),
        ("{partition}", "0"),
        ("{subject}", "children"),
    ];
    let named = names.iter().fold(operation.to_owned(), |text, (name, value)| text.replace(name, value));
    named
        .split('/')
        .map(|part| if part.starts_with('{') { "ann" } else { part })
        .collect::<Vec<_>>()
        .join("/")
}

/// Returns the stored copy, with its Base64 decoded.
fn decoded_copy(path: &Path) -> Vec<u8> {
    let text = fs::read_to_string(path).unwrap();
    BASE64.decode(text.rsplit([' ', ':']).next().unwrap().as_bytes()).unwrap()
}

/// Shows that the search can find the markers.
#[test]
fn without_encryption_the_traffic_shows_the_data() {
    assert_eq!(Scene::start("off").send_data(), [true; 3]);
}

#[test]
fn no_marker_reaches_a_stranger() {
    let scene = Scene::start("always");
    assert_eq!(scene.send_data(), [false; 3]);
    assert_eq!(scene.nodes.ask(0, "fail to start").unwrap(), "true");
    let copy = decoded_copy(&scene.path("record.copy"));
    assert!(copy.len() > 100 && !contains(&copy, DATA) && !contains(&copy, "keeper"));
    assert!(!fs::read_to_string(scene.path("record")).unwrap().contains("MARKER"));

    let operations = scene.operations();
    assert!(operations.len() > 150, "{operations:?}");
    let failing =
        ["GET /own", "GET /ready?replicas=all&actors=tried", "GET /indexes/vault/length/query/peek"];
    let requests: Vec<_> =
        failing.map(String::from).into_iter().chain(operations.iter().map(|it| example_of(it))).collect();
    for (at, role) in [(0, None), (0, Some("client")), (1, None), (2, None)] {
        for request in &requests {
            let response = scene.ask(at, role, request);
            assert!(!response.contains("MARKER"), "node {at}, {role:?}: {request}: {response}");
        }
    }

    let is_open =
        |operation: &&String| !scene.ask(2, None, &example_of(operation)).starts_with("HTTP/1.1 401");
    let open = operations.iter().filter(is_open);
    assert_eq!(open.map(String::as_str).collect::<BTreeSet<_>>(), OPEN.into());

    // The log has what the client didn't get.
    let withheld = scene.ask(0, Some("client"), "POST /entities/vault/ann/fail");
    let id = withheld.split_once(r#""id":""#).unwrap().1.split('"').next().unwrap();
    let log = scene.log(0);
    assert!(log.lines().any(|line| line.contains(id) && line.contains(FAILURE)), "{withheld}");

    for role in ["read", "write", "operate"] {
        let responses: String = requests.iter().map(|request| scene.ask(0, Some(role), request)).collect();
        assert!(
            responses.contains(DATA) && responses.contains(FAILURE) && !responses.contains(SECRET),
            "{role}"
        );
    }

    for log in (0..3).map(|at| scene.log(at)) {
        assert!(!log.is_empty() && !log.contains(SECRET) && !log.contains(&generated_token()));
    }
}
