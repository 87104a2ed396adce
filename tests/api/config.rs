//! A node's configuration from all sources: precedence, rejected values and the messages for them.

use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use proptest::prelude::*;
use tumen::config::{Address, Config, Http, Layer, Partial, SETTINGS, Source, Warning};
use tumen_actors::cluster::consensus;
use tumen_core::cluster::consensus::lease;
use tumen_core::cluster::membership::gossip;
use tumen_core::cluster::placement::coordinator;

fn flags(text: &str) -> Layer {
    let mut layer = Layer::new(Source::Flag);
    for words in text.split_whitespace().collect::<Vec<_>>().chunks(2) {
        layer.say(&words[0].trim_start_matches('-').replace('-', "_"), &[words[1].to_owned()]);
    }
    layer
}

fn env(variables: &[(&str, &str)]) -> Layer {
    Layer::env(variables.iter().map(|(name, value)| (OsString::from(name), OsString::from(value))))
}

fn file(text: &str) -> Layer {
    Layer::toml(Path::new("tumen.toml"), text)
}

fn named() -> Layer {
    flags("--name node-1")
}

#[track_caller]
fn resolved(layers: impl IntoIterator<Item = Layer>) -> Config {
    Config::resolve(layers).unwrap_or_else(|err| panic!("{err}"))
}

#[track_caller]
fn refused(layers: impl IntoIterator<Item = Layer>) -> Vec<String> {
    Config::resolve(layers)
        .expect_err("it should be refused")
        .problems()
        .iter()
        .map(ToString::to_string)
        .collect()
}

/// Warnings other than the one about the missing cookie, which most tests here would get.
fn warnings(config: &Config) -> Vec<String> {
    let other = |warning: &&Warning| **warning != Warning::LoopbackOnly;
    config.warnings().iter().filter(other).map(ToString::to_string).collect()
}

#[test]
fn a_name_is_all_that_a_node_needs() {
    let config = resolved([named()]);
    assert_eq!(config.listen.0.to_string(), "127.0.0.1:7100");
    assert_eq!((config.partitions, config.replication, config.weight), (64, 3, 100));
    assert_eq!(config.lease, Duration::from_millis(1500));
    assert_eq!(config.warnings(), [Warning::LoopbackOnly]);
    assert!(refused([flags("")])[0].starts_with("the node has no name; set --name"));
}

#[test]
fn every_default_lies_within_its_bounds_and_every_setting_is_documented() {
    resolved([named()]);
    for setting in SETTINGS {
        assert!(!setting.doc.is_empty(), "{}", setting.name);
        let Some(default) = setting.default.filter(|default| !default.is_empty()) else { continue };
        let mut layer = named();
        layer.say(setting.name, &[default.to_owned()]);
        // A node rejects a configuration that enables TLS without the files for it.
        if setting.section == "Encryption" {
            for file in ["tls_ca_file", "tls_cert_file", "tls_key_file"] {
                layer.say(file, &["any.pem".to_owned()]);
            }
        }
        Config::resolve([layer]).unwrap_or_else(|err| panic!("{}: {err}", setting.name));
    }
}

#[test]
fn a_stronger_source_overrides_a_weaker_one_setting_by_setting() {
    let builder =
        Partial { partitions: Some(1), replication: Some(1), weight: Some(1), ..Partial::default() };
    let file = file("replication = 2\nweight = 2\nzone = \"a\"");
    let env = env(&[("TUMEN_WEIGHT", "3"), ("TUMEN_ZONE", "b")]);
    let flags = flags("--name node-1 --zone c");
    // The order of the layers does not matter.
    let config = resolved([flags, env, file, Layer::builder(builder)]);
    assert_eq!((config.partitions, config.replication, config.weight), (1, 2, 3));
    assert_eq!(config.zone.as_ref().map(ToString::to_string).as_deref(), Some("c"));
    assert!(config.is_given("weight") && !config.is_given("lease"));
}

#[test]
fn four_sources_with_the_same_settings_give_the_same_configuration() {
    let mut builder = Layer::new(Source::Builder);
    for (name, text) in [
        ("name", "node-1"),
        ("http", "127.0.0.1:8081"),
        ("known_nodes", "localhost:8080,localhost:8082"),
        ("cluster", "my-cluster"),
        ("partitions", "16"),
        ("replication", "3"),
        ("lease", "2s"),
    ] {
        builder.say(name, &[text.to_owned()]);
    }
    let layers = [
        builder,
        file(
            "name = \"node-1\"\nhttp = \"127.0.0.1:8081\"\nknown_nodes = [\"localhost:8080\", \"http://localhost:8082/\"]
            cluster = \"my-cluster\"\npartitions = 16\nreplication = 3\nlease = \"2s\"",
        ),
        env(&[
            ("NODE_ID", "node-1"),
            ("HTTP_ADDR", "127.0.0.1:8081"),
            ("KNOWN_NODES", "localhost:8080,localhost:8082"),
            ("TUMEN_CLUSTER", "my-cluster"),
            ("TUMEN_PARTITIONS", "16"),
            ("TUMEN_REPLICATION", "3"),
            ("TUMEN_LEASE", "2000ms"),
        ]),
        flags(
            "--name node-1 --http 127.0.0.1:8081 --known-nodes localhost:8080,localhost:8082 --cluster my-cluster
            --partitions 16 --replication 3 --lease 2.0s",
        ),
    ];
    let views = layers.map(|layer| serde_json::to_string(&resolved([layer]).effective()).unwrap());
    assert!(views.iter().all(|view| *view == views[0]), "{views:#?}");
    assert!(
        views[0].starts_with(
            r#"{"name":"node-1","cluster":"my-cluster","zone":null,"weight":100,"data_dir":null,"state_dir":null,"#
        )
    );
    assert!(views[0].contains(r#""http":"127.0.0.1:8081""#) && views[0].contains(r#""lease":"2s""#));
    assert!(views[0].contains(r#""known_nodes":["localhost:8080","localhost:8082"]"#));
}

#[test]
fn three_variables_alone_make_a_node() {
    let config =
        resolved([env(&[("NODE_ID", "node-2"), ("HTTP_ADDR", ":8081"), ("KNOWN_NODES", "localhost:8080")])]);
    assert_eq!(config.http, Http::At(Address::new("127.0.0.1", 8081)));
    assert_eq!(config.listen.0, Address::new("127.0.0.1", 18081));
    assert_eq!(
        warnings(&config),
        [
            "HTTP_ADDR=:8081 is changed to 127.0.0.1:8081, because only this machine may connect while TUMEN_HTTP_TOKEN_FILE is not set",
        ]
    );
    // The longer name takes precedence, and an empty variable counts as unset.
    let config = resolved([env(&[("NODE_ID", "a"), ("TUMEN_NAME", "b"), ("HTTP_ADDR", "")])]);
    assert_eq!((config.name.as_str(), &config.http), ("b", &Http::Off));
}

#[test]
fn only_a_secret_opens_a_port_beyond_this_machine() {
    let open = |more: &str| flags(&format!("--name n --listen 0.0.0.0:7100 --http :8080 {more}"));
    let config = resolved([open("")]);
    assert_eq!(config.listen.0, Address::new("127.0.0.1", 7100));
    assert_eq!(config.http, Http::At(Address::new("127.0.0.1", 8080)));

    let config = resolved([open("--cookie 0123456789abcdef")]);
    assert_eq!(config.listen.0, Address::new("0.0.0.0", 7100));
    assert_eq!(config.http, Http::At(Address::new("127.0.0.1", 8080)));

    let secrets = "--cookie 0123456789abcdef --http-token 0123456789abcdef";
    assert!(refused([open(secrets)])[0].contains("set --tls-cert-file, or set --http-tls to optional"));
    let config = resolved([open(&format!("{secrets} --http-tls optional"))]);
    assert_eq!(config.http, Http::At(Address::new("0.0.0.0", 8080)));
    assert_eq!(config.warnings(), []);

    assert_eq!(
        refused([flags("--name n --listen 10.0.0.7:7100 --http shop.example:8080")]),
        [
            "--listen 10.0.0.7:7100 accepts connections from other machines, which requires a secret; set --cookie-file, \
             or use 127.0.0.1:7100",
            "--http shop.example:8080 accepts connections from other machines, which requires a secret; set --http-token-file, \
             or use 127.0.0.1:8080",
        ]
    );
}

#[test]
fn conflicting_settings_are_reported_by_the_names_of_their_sources() {
    let problem = |layer| refused([named(), layer]).remove(0);
    assert_eq!(
        problem(flags("--lease 0.4s")),
        "--lease 0.4s must be at least twice --election-timeout-max (300ms, the default)"
    );
    assert_eq!(
        problem(flags("--lease 0.4s --election-timeout-max 350ms")),
        "--lease 0.4s must be at least twice --election-timeout-max (350ms)"
    );
    assert_eq!(
        problem(env(&[("TUMEN_LEASE", "0.4s")])),
        "TUMEN_LEASE=0.4s must be at least twice TUMEN_ELECTION_TIMEOUT_MAX (300ms, the default)"
    );
    assert_eq!(
        problem(file("# slow\nelection_timeout_min = \"1s\"")),
        "tumen.toml line 2: election_timeout_max (300ms, the default) must exceed election_timeout_min (1s)"
    );
    assert_eq!(
        problem(file("\n\nlease = \"400ms\"")),
        "tumen.toml line 3: lease = 400ms must be at least twice election_timeout_max (300ms, the default)"
    );
    let typed = Partial { lease: Some(Duration::from_millis(400)), ..Partial::default() };
    assert_eq!(
        problem(Layer::builder(typed)),
        "lease(400ms) must be at least twice election_timeout_max (300ms, the default)"
    );
    let mixed = refused([named(), flags("--lease 0.4s"), env(&[("TUMEN_ELECTION_TIMEOUT_MAX", "350ms")])]);
    assert_eq!(mixed, ["--lease 0.4s must be at least twice TUMEN_ELECTION_TIMEOUT_MAX (350ms)"]);
}

#[test]
fn each_pair_of_dependent_settings_is_checked() {
    for (text, settings) in [
        ("--heartbeat 80ms", ["--election-timeout-min", "--heartbeat 80ms"]),
        ("--heartbeat 51ms", ["--election-timeout-max", "--heartbeat 51ms"]),
        ("--election-timeout-min 300ms", ["--election-timeout-max", "--election-timeout-min"]),
        ("--lease 599ms", ["--lease 599ms", "--election-timeout-max"]),
        ("--stop-deadline 1.5s", ["--stop-deadline 1.5s", "--lease"]),
        ("--probe-rtt 126ms", ["--probe-interval", "--probe-rtt"]),
        ("--probe-interval 501ms", ["--suspicion", "--probe-interval"]),
        ("--suspicion 299ms", ["--suspicion 299ms", "--gossip-interval"]),
        ("--join-window 700ms", ["--join-window-busy", "--join-window"]),
        ("--join-window-max 599ms", ["--join-window-max 599ms", "--join-window-busy"]),
        ("--partitioner range:0..62", ["--partitioner range:0..62", "--partitions"]),
        ("--http 127.0.0.1:7000 --listen 127.0.0.1:7000", ["--listen 127.0.0.1:7000", "--http"]),
    ] {
        let problems = refused([named(), flags(text)]);
        let [problem] = &problems[..] else { panic!("{text}: {problems:?}") };
        let flag = settings[1].split(' ').next().unwrap_or_default();
        assert!(problem.starts_with(settings[0]) && problem.contains(flag), "{text}: {problem}");
    }
    resolved([flags("--name n --partitioner range:0..63 --lease 600ms --stop-deadline 601ms")]);
    resolved([flags("--name n --http 127.0.0.1:0 --listen 127.0.0.1:0")]);
}

#[test]
fn all_problems_are_listed_at_once_and_each_only_once() {
    let flags = flags("--partitions 0 --replication 99 --lease soon --heartbeat 1 --mode fast");
    let file = file("partitons = 3\nweight = -1\nzone = [1, 2]\njoin = { a = 1 }");
    let problems = refused([flags, file, env(&[("TUMEN_MIN_NODES", "0"), ("HTTP_ADDR", "8080")])]);
    assert_eq!(
        problems,
        [
            "tumen.toml line 1: there is no setting partitons; did you mean partitions?",
            "tumen.toml line 2: weight = -1 is not a whole number",
            "tumen.toml line 3: zone = 1,2 accepts one value, not a list",
            "tumen.toml line 4: join cannot be a table",
            "HTTP_ADDR=8080 is not an address; write HOST:PORT, such as 127.0.0.1:7100 or [::1]:7100",
            "--lease soon is not a duration; write a number with its unit, such as 1500ms, 1.5s, 30s or 2m",
            "--heartbeat 1 has no unit; write 1ms or 1s",
            "--mode fast is unknown; choose async|sync|strong",
            "TUMEN_MIN_NODES=0 must be from 1 to 1000",
            "--partitions 0 must be from 1 to 65536",
            "--replication 99 must be from 1 to 16",
            "the node has no name; set --name, NODE_ID, or name in the file, to a different value on each node",
        ]
    );
}

#[test]
fn unknown_keys_name_the_nearest_setting() {
    for (key, hint) in [
        ("election-timeout-max", "; did you mean election_timeout_max?"),
        ("replicas", "; did you mean replication?"),
        ("leese", "; did you mean lease?"),
        ("something_else_entirely", "; `tumen node --help` lists all settings"),
    ] {
        let problems = refused([named(), file(&format!("{key} = 1"))]);
        assert_eq!(problems, [format!("tumen.toml line 1: there is no setting {key}{hint}")]);
    }
    let config =
        resolved([named(), env(&[("TUMEN_LAESE", "1s"), ("TUMEN_HTTP", "http://a:1"), ("OTHER", "x")])]);
    assert_eq!(
        warnings(&config),
        ["there is no setting for the environment variable TUMEN_LAESE; did you mean TUMEN_LEASE?"]
    );
}

#[test]
fn a_broken_or_missing_file_is_a_problem_with_its_place() {
    let problems = refused([named(), file("lease = \"1s\"\nlease = \"2s\"")]);
    assert!(problems[0].starts_with("tumen.toml line 2: duplicate key"), "{problems:?}");
    let problems = refused([named(), file("name = ")]);
    assert!(problems[0].starts_with("tumen.toml line 1: "), "{problems:?}");
    let problems = refused([named(), Layer::file(Path::new("/nowhere/tumen.toml"))]);
    assert!(problems[0].starts_with("/nowhere/tumen.toml cannot be read: "), "{problems:?}");
}

#[test]
fn one_fault_in_a_file_hides_no_other() {
    let text = "lease = 5 s\nelection_timeout_max = \"1s\"\nname = \"a\" \"b\"\nweight = -1\npartitons = 3";
    let problems = refused([file(text)]);
    let lines: Vec<&str> = problems.iter().filter_map(|problem| problem.split(": ").next()).collect();
    assert_eq!(
        lines,
        ["tumen.toml line 1", "tumen.toml line 3", "tumen.toml line 4", "tumen.toml line 5"],
        "{problems:?}"
    );
}

#[test]
fn files_are_read_as_editors_on_windows_save_them() {
    let dir = tempfile::tempdir().unwrap();
    let save = |name: &str, text: &str, encoding: &str| {
        let bytes: Vec<u8> = match encoding {
            "utf-8 with a mark" => format!("\u{feff}{text}").into(),
            _ => [0xfeff].into_iter().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect(),
        };
        let path = dir.path().join(name);
        std::fs::write(&path, bytes).unwrap();
        path
    };
    for encoding in ["utf-8 with a mark", "utf-16"] {
        let cookie = save("cookie", "a-very-secret-cookie\r\n", encoding);
        let text = format!("name = \"n\"\r\nzone = \"hall-a\"\r\ncookie_file = {cookie:?}\r\n");
        let config = resolved([Layer::file(&save("tumen.toml", &text, encoding))]);
        let cookie = config.cookie.as_ref().map(|cookie| cookie.expose());
        assert_eq!((config.name.as_str(), cookie), ("n", Some("a-very-secret-cookie")), "{encoding}");
    }
    let path = dir.path().join("latin.toml");
    std::fs::write(&path, b"name = \"n\"\n# f\xfcr alle\n").unwrap();
    let problems = refused([named(), Layer::file(&path)]);
    assert!(problems[0].contains("latin.toml is not UTF-8 text from line 2 on"), "{problems:?}");
}

#[test]
fn strategies_are_built_in_or_registered() {
    let problems = refused([flags("--name n --strategy mine")]);
    assert_eq!(
        problems,
        [
            "--strategy mine is not a known strategy; choose one of balanced, rotation, consistent-hash, rendezvous"
        ]
    );
    let mut builder = Layer::new(Source::Builder);
    builder.bring_strategy("mine");
    assert_eq!(resolved([builder, flags("--name n --strategy mine")]).strategy, "mine");
}

#[test]
fn seeds_of_both_kinds_are_told_apart() {
    let config = resolved([
        flags("--name n --join 10.0.0.2:7100,http://10.0.0.3:8080"),
        env(&[("KNOWN_NODES", "10.0.0.4:8080")]),
    ]);
    let effective = serde_json::to_value(config.effective()).unwrap();
    assert_eq!(effective["join"], serde_json::json!(["10.0.0.2:7100"]));
    assert_eq!(effective["known_nodes"], serde_json::json!(["10.0.0.4:8080", "10.0.0.3:8080"]));
}

#[test]
fn secrets_come_from_files_and_are_never_shown() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let write = |name: &str, text: &[u8]| std::fs::write(path(name), text).unwrap();
    write("cookie", b"a-very-secret-cookie\r\n");
    write("prose", b"a-very-secret-cookie\n// Managed by a tool\n");
    write("empty", b"\n");
    write("binary", &[0xff, 0xff]);
    write("huge", &vec![b'x'; 1 << 20]);

    let config = resolved([flags(&format!("--name n --cookie-file {}", path("cookie")))]);
    assert_eq!(config.cookie.as_ref().map(|cookie| cookie.expose()), Some("a-very-secret-cookie"));
    let shown = format!("{config:?} {}", serde_json::to_string(&config.effective()).unwrap());
    assert!(!shown.contains("very-secret") && shown.contains(r#""cookie":"redacted""#), "{shown}");

    // The stronger source wins, no matter which of them sets the cookie and which its file. One source must not set both.
    let config = resolved([
        env(&[("TUMEN_COOKIE", "from the environment"), ("NODE_ID", "n")]),
        flags(&format!("--cookie-file {}", path("cookie"))),
    ]);
    assert_eq!(config.cookie.as_ref().map(|cookie| cookie.expose()), Some("a-very-secret-cookie"));
    let filed = file(&format!("cookie_file = {:?}", path("cookie")));
    let config = resolved([filed, env(&[("TUMEN_COOKIE", "from the environment"), ("NODE_ID", "n")])]);
    assert_eq!(config.cookie.as_ref().map(|cookie| cookie.expose()), Some("from the environment"));
    let both =
        file(&format!("name = \"n\"\ncookie = \"0123456789abcdef\"\ncookie_file = {:?}", path("cookie")));
    let problems = refused([both]);
    assert!(
        problems[0].ends_with("are both set; remove one of them") && !problems[0].contains("0123"),
        "{problems:?}"
    );

    for (name, reason) in [
        ("empty", "contains no secret"),
        ("binary", "is not UTF-8 text from line 1 on; save it as UTF-8"),
        ("huge", "line 1 is longer than 4096 bytes"),
        ("prose", "line 2 contains a space"),
        ("missing", "cannot be read: "),
    ] {
        // An unreadable cookie is reported as one problem, not also as a port without a cookie.
        let problems =
            refused([flags(&format!("--name n --listen 10.0.0.1:1 --cookie-file {}", path(name)))]);
        let [problem] = &problems[..] else { panic!("{problems:?}") };
        assert!(problem.starts_with(&format!("--cookie-file {} {reason}", path(name))), "{problem}");
    }

    let problems = refused([env(&[("NODE_ID", "n"), ("TUMEN_COOKIE", "secret\u{7}")])]);
    assert_eq!(problems, ["TUMEN_COOKIE contains a control character"]);
}

#[test]
fn valid_but_unusual_settings_give_a_warning() {
    let config = resolved([flags(
        "--name n --cookie 0123456789abcdef --http-token short --bootstrap-expect 2 --partitions 4 --rejoin-grace 5s --memory-only true",
    )]);
    assert_eq!(
        warnings(&config),
        [
            "the HTTP token has only 5 bytes and can be guessed; use at least 16 bytes",
            "--rejoin-grace 5s has no effect without --data-dir",
            "replication 3 requires 3 nodes, and the cluster has 2; until more nodes join, each partition has fewer replicas",
            "with only 4 partitions for 2 nodes, the load may be unbalanced; choose at least 8 for a new cluster",
        ]
    );
    assert_eq!(config.warnings_for(1), [Warning::CopiesExceedNodes { replication: 3, nodes: 1 }]);
    resolved([flags("--name n --partitions 65536 --replication 16 --weight 1000000")]);
}

#[test]
fn a_secret_that_others_can_read_is_warned_about() {
    use std::os::unix::fs::PermissionsExt;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("cookie");
    std::fs::write(&path, "0123456789abcdef").unwrap();
    for (mode, wanted) in [(0o600, vec![]), (0o644, vec![Warning::ReadableSecret { path: path.clone() }])] {
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
        let config = resolved([flags(&format!("--name n --cookie-file {}", path.display()))]);
        assert_eq!(config.warnings(), wanted);
    }
}

#[test]
fn the_announced_address_is_the_configured_one_or_the_listeners() {
    let bound = |text: &str| text.parse().unwrap();
    let config = resolved([flags("--name n --advertise shop.example:7200")]);
    assert_eq!(config.advertised(bound("127.0.0.1:7100")).to_string(), "shop.example:7200");
    assert_eq!(config.advertised_http(bound("127.0.0.1:8080")).to_string(), "127.0.0.1:8080");
    // A node whose seed is local advertises its loopback address.
    let config = resolved([flags("--name n --join 127.0.0.1:7101")]);
    assert_eq!(config.advertised(bound("0.0.0.0:7100")).to_string(), "127.0.0.1:7100");
}

proptest! {
    /// A value accepted here must not be rejected later by the decision logic that uses it.
    #[test]
    fn every_accepted_configuration_is_accepted_by_the_decision_logic(times in prop::collection::vec(0_u64..4_000_000, 8), scale in 0_u32..22) {
        let settings =
            ["lease", "election_timeout_max", "probe_interval", "probe_rtt", "suspicion", "gossip_interval", "join_window", "stop_deadline"];
        let mut layer = named();
        for (setting, time) in settings.into_iter().zip(times) {
            layer.say(setting, &[format!("{}ms", time >> scale)]);
        }
        if let Ok(config) = Config::resolve([layer]) {
            prop_assert_eq!(config.lease().validate(), Ok(()));
            prop_assert_eq!(config.membership().check(), Ok(()));
            prop_assert_eq!(config.coordinator().window.quiet, config.join_window);
        }
    }

    #[test]
    fn accepted_election_timeouts_are_accepted_by_raft(heartbeat in 1..80, min in 2..300, max in 3..500) {
        let text = format!("--heartbeat {heartbeat}ms --election-timeout-min {min}ms --election-timeout-max {max}ms");
        if let Ok(Config { heartbeat, election_timeout_min, election_timeout_max, .. }) = Config::resolve([named(), flags(&text)]) {
            let settings = consensus::Settings { heartbeat, election_timeout_min, election_timeout_max, ..Default::default() };
            prop_assert_eq!(settings.check(), Ok(()));
        }
    }

    #[test]
    fn no_file_and_no_variable_makes_it_panic(text in "\\PC*", key in 0..SETTINGS.len()) {
        let setting = &SETTINGS[key];
        let _ = Config::resolve([file(&text), file(&format!("{} = {text}", setting.name)), env(&[(&setting.variable(), &text)])]);
    }
}

#[test]
fn the_defaults_equal_those_of_the_decision_logic() {
    let config = resolved([named()]);
    assert_eq!(config.lease(), lease::Config::default());
    assert_eq!(format!("{:?}", config.coordinator()), format!("{:?}", coordinator::Config::default()));
    assert_eq!(format!("{:?}", config.membership()), format!("{:?}", gossip::Config::default()));
    assert_eq!(config.group_spec().partitioner.to_string(), "hash");
}

#[test]
fn a_lease_counts_as_set_in_every_source_and_a_missing_one_fits_the_elections() {
    let typed = Layer::builder(Partial { lease: Some(Duration::from_millis(1500)), ..Partial::default() });
    for source in [typed, file("lease = \"1.5s\""), env(&[("TUMEN_LEASE", "1.5s")]), flags("--lease 1.5s")] {
        assert!(resolved([named(), source]).is_given("lease"));
    }
    let slow = resolved([named(), flags("--election-timeout-max 1s")]);
    assert!(!slow.is_given("lease"));
    assert_eq!(slow.lease, Duration::from_secs(2));
    assert_eq!(slow.lease().validate(), Ok(()));
}
