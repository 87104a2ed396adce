//! A call without a query takes a shortcut past the router. It must meet the same checks.

use tumen::prelude::*;
use tumen_harness::http::Http;
use tumen_harness::own_process;

const TOKEN: &str = "a-token-for-operators";
const READ_TOKEN: &str = "a-token-for-readers";

#[derive(Default, Serialize, Deserialize)]
struct Lamp {
    is_on: bool,
}

#[tumen::entity("lamp")]
impl Lamp {
    #[http]
    fn light(&mut self) {
        self.is_on = true;
    }

    #[http]
    fn look(&self) -> bool {
        self.is_on
    }
}

struct Case<'a> {
    path: &'a str,
    header: &'a str,
    status: u16,
}

fn check_both_ways(setup: impl FnOnce(tumen::Builder) -> tumen::Builder, cases: &[Case<'_>]) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let builder = Node::builder("lamps", "node-1")
        .memory_only(true)
        .listen("127.0.0.1:0")
        .http("127.0.0.1:0")
        .partitions(2);
    let node = runtime.block_on(setup(builder).register::<Lamp>().start()).unwrap();
    runtime.block_on(node.ready()).unwrap();
    let address = node.http_address().unwrap().to_string();
    for Case { path, header, status } in cases {
        let [plain, routed] = ["", "?_=1"].map(|query| {
            let path = format!("/entities/lamp/{path}{query}");
            Http::new().ask_with("POST", &address, &path, header.split_once(": ").unwrap(), "{}").unwrap()
        });
        assert_eq!([plain.status, routed.status], [*status; 2], "{path}, {header}: {}", plain.text());
        assert_eq!(plain.text(), routed.text());
    }
}

#[test]
fn content_and_foreign_pages_are_checked() {
    if own_process::has_passed() {
        return;
    }
    let cases = [
        Case { path: "a%2Fb/%6Cight", header: "accept: */*", status: 200 },
        Case { path: "a%2/light", header: "accept: */*", status: 400 },
        Case { path: "a/dim", header: "accept: */*", status: 404 },
        Case { path: "a/light", header: "content-encoding: gzip", status: 415 },
        Case { path: "a/light", header: "host: pages.example", status: 403 },
        Case { path: "a/light", header: "origin: http://pages.example", status: 403 },
    ];
    check_both_ways(|node| node.set("http_open", "true"), &cases);
}

#[test]
fn a_node_without_settings_requires_its_token() {
    if own_process::has_passed() {
        return;
    }
    check_both_ways(|node| node, &[Case { path: "a/light", header: "accept: */*", status: 401 }]);
}

#[test]
fn tokens_and_roles_are_checked() {
    if own_process::has_passed() {
        return;
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, READ_TOKEN).unwrap();
    let operator = format!("authorization: Bearer {TOKEN}");
    let reader = format!("authorization: Bearer {READ_TOKEN}");
    let cases = [
        Case { path: "a/light", header: "accept: */*", status: 401 },
        Case { path: "a/light", header: &reader, status: 403 },
        Case { path: "a/look", header: &reader, status: 200 },
        Case { path: "a/light", header: &operator, status: 200 },
    ];
    check_both_ways(
        |node| node.http_token(TOKEN).set("http_read_token_file", file.path().to_str().unwrap()),
        &cases,
    );
}

#[test]
fn guessing_is_limited_under_a_hook() {
    if own_process::has_passed() {
        return;
    }
    let operator = format!("authorization: Bearer {TOKEN}");
    let guesses: Vec<String> =
        (0..20).map(|guess| format!("authorization: Bearer {guess:0width$}", width = TOKEN.len())).collect();

    let mut cases = vec![Case { path: "a/light", header: &operator, status: 200 }];
    cases.extend(guesses.iter().map(|guess| Case { path: "a/light", header: guess.as_str(), status: 403 }));
    cases.push(Case { path: "a/light", header: &operator, status: 403 });
    check_both_ways(|node| node.http_token(TOKEN).authorize(async |_| Ok(false)), &cases);
}

#[test]
fn the_hook_of_the_application_decides() {
    if own_process::has_passed() {
        return;
    }
    let cases = [Case { path: "a/light", header: "accept: */*", status: 403 }];
    check_both_ways(|node| node.authorize(async |_| Ok(false)), &cases);
}
