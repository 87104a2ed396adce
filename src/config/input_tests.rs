//! What people type is read as they meant it, or rejected with the cause, from every source.

use std::fs;
use std::path::{Path, PathBuf};

use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use tumen_actors::store;

use super::{Config, Layer, SETTINGS, Setting, Source, cluster_value, lease_setting};

const SECRET: &str = "0123456789abcdef-Secret";

fn sources() -> [Source; 4] {
    [Source::Flag, Source::Env, Source::File("tumen.toml".into()), Source::Builder]
}

fn layer(source: Source, name: &str, text: &str) -> Layer {
    match source {
        Source::Env => {
            let variable = super::layer::find_setting(name).unwrap().variable();
            Layer::env([(variable.into(), text.into())])
        }
        // A string of JSON is one of TOML.
        Source::File(path) => Layer::toml(&path, &format!("{name} = {}", serde_json::Value::from(text))),
        _ => {
            let mut layer = Layer::new(source);
            layer.say(name, &[text.to_owned()]);
            layer
        }
    }
}

fn resolve(layers: impl IntoIterator<Item = Layer>) -> Result<Config, String> {
    let named = layer(Source::Preset, "name", "node-1");
    Config::resolve([named].into_iter().chain(layers)).map_err(|err| err.to_string())
}

fn variable(name: &str, text: &str) -> Result<Config, String> {
    resolve([layer(Source::Env, name, text)])
}

/// Returns a valid value. A new setting needs a line here only if its type is new and it has no default and no bounds.
fn example(setting: &Setting, dir: &Path) -> String {
    let text = match (setting.default, setting.bounds, setting.shape) {
        (Some(default), ..) if !default.is_empty() => default,
        (.., "TIME") => "2s",
        (_, Some((low, _)), _) => low,
        (.., "PATH") if setting.name.ends_with("_dir") => return dir.join("data").display().to_string(),
        (.., "PATH") => return dir.join("secret").display().to_string(),
        (.., "HOST:PORT") if setting.list => "localhost:7001,http://localhost:7002",
        (.., "HOST:PORT") => "localhost:7001",
        (.., "NAME" | "TEXT" | "ZONE") => "hall-a",
        (.., "SECRET") => SECRET,
        (.., "URL") => "postgres://db/shop",
        (.., shape) => panic!("no example of {shape} for {}", setting.name),
    };
    text.to_owned()
}

/// Returns the value that the node uses for this text, together with the settings that this one requires.
fn value_of(setting: &Setting, source: Source, text: &str) -> Result<String, String> {
    let mut layers = Vec::new();
    if setting.section == "Encryption" {
        let files = ["tls_ca_file", "tls_cert_file", "tls_key_file"].into_iter();
        layers.extend(
            files.filter(|name| *name != setting.name).map(|name| layer(Source::Builder, name, "a.pem")),
        );
    }
    layers.push(layer(source, setting.name, text));
    layers.push(layer(Source::Preset, "http_token", SECRET));

    let config = resolve(layers)?;
    let secret = match setting.name {
        "cookie" => config.cookie,
        "http_token" => config.http_token,
        name => return Ok(config.shown(name).unwrap()),
    };
    Ok(secret.unwrap().accepted().last().unwrap().to_owned())
}

fn padding() -> impl Strategy<Value = &'static str> {
    select(&["", "", " ", "  ", "\t", "\r", "\n", "\r\n", "\u{a0}", "\u{feff}", "\u{200b}"][..])
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn quotes_spaces_and_line_breaks_change_no_setting(
        before in padding(),
        after in padding(),
        quotes in select(&[("", ""), ("\"", "\""), ("'", "'"), ("\" ", " \"")][..]),
        source in select(sources().to_vec()),
    ) {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("secret"), SECRET).unwrap();
        for setting in SETTINGS {
            let clean = example(setting, dir.path());
            let expected = value_of(setting, source.clone(), &clean).unwrap();
            let typed = format!("{before}{}{clean}{}{after}", quotes.0, quotes.1);
            prop_assert_eq!(value_of(setting, source.clone(), &typed), Ok(expected), "{}", setting.name);
        }
    }

    #[test]
    fn another_case_gives_the_same_value_or_an_error_that_names_the_setting(
        capitals in any::<u64>(),
        source in select(sources().to_vec()),
    ) {
        // In these, another case is another value.
        let settings = SETTINGS.iter().filter(|it| !["PATH", "SECRET", "NAME", "ZONE"].contains(&it.shape) && !["release", "removed"].contains(&it.name));
        for setting in settings {
            let clean = example(setting, Path::new(""));
            let expected = value_of(setting, source.clone(), &clean).unwrap();
            let change = |(nth, c): (usize, char)| if (capitals >> (nth % 64)) & 1 == 1 { c.to_ascii_uppercase() } else { c };
            let typed: String = clean.chars().enumerate().map(change).collect();

            match value_of(setting, source.clone(), &typed) {
                // The parsers of host names and log levels ignore the case later.
                Ok(value) if matches!(setting.shape, "HOST:PORT" | "URL") || setting.name == "log_filter" => {
                    prop_assert_eq!(value.to_lowercase(), expected);
                }
                Ok(value) => prop_assert_eq!(value, expected, "{}", setting.name),
                Err(err) => {
                    let has_cause = ["minutes or months", "not the URL of an arbiter", "neither a level nor a module"].iter().any(|cause| err.contains(cause));
                    prop_assert!(has_cause && err.to_lowercase().replace('-', "_").contains(setting.name), "{}", err);
                }
            }
        }
    }
}

#[test]
fn the_spellings_of_other_programs_are_accepted() {
    for (name, text, shown) in [
        ("memory_limit", "512Mi", "512MiB"),
        ("disk_limit", "1.5GB", "1500MB"),
        ("memory_budget", "268435456", "256MiB"),
        ("handover_bytes_per_second", "10MB", "10000000"),
        ("rebuild_after", "1h30m", "5400s"),
        ("idempotency_retention", "14d", "1209600s"),
        ("silence_grace", "0", "0s"),
        ("arbiter_may_lose_data", "False", "false"),
        ("arbiter_may_lose_data", "yes", "true"),
        ("mode", "SYNC\r", "sync"),
        ("strategy", "Rendezvous", "rendezvous"),
        ("join", "\"a:1\", \"b:2\"", "a:1,b:2"),
    ] {
        for source in sources() {
            assert_eq!(resolve([layer(source, name, text)]).unwrap().shown(name).unwrap(), shown, "{text}");
        }
    }
}

#[test]
fn messages_show_invisible_characters() {
    assert!(variable("mode", "snyc\r").unwrap_err().contains(r#"TUMEN_MODE="snyc\r" is unknown"#));
    assert!(variable("mode", "sy\u{200b}nc").unwrap_err().contains(r"sy\u{200b}nc"));

    let config = resolve([Layer::env([("\u{feff}tumen_mode".into(), "sync".into())])]).unwrap();
    let warning = config.warnings()[0].to_string();
    assert!(warning.ends_with(r#""\u{feff}tumen_mode"; did you mean TUMEN_MODE?"#), "{warning}");
}

#[test]
fn empty_quotes_unset_a_variable_but_no_secret_and_no_path() {
    assert_eq!(variable("zone", "\"\"\r").unwrap().zone, None);
    for name in ["http_token", "cookie", "data_dir", "cookie_file"] {
        assert!(variable(name, "\"\"").unwrap_err().ends_with("is empty"), "{name}");
    }
}

#[test]
fn a_secret_keeps_the_spelling_that_other_nodes_may_have() {
    let accepted = |text: &str| -> Vec<String> {
        variable("http_token", text).unwrap().http_token.unwrap().accepted().map(str::to_owned).collect()
    };
    assert_eq!(accepted("\"abc\""), ["\"abc\"", "abc"]);
    assert_eq!(accepted("abc\r\n"), ["abc"]);
    assert_eq!(accepted("#abc"), ["#abc"]);
    assert!(variable("cookie", "# Managed by a tool").unwrap_err().contains("TUMEN_COOKIE is a comment"));
}

#[test]
fn a_flag_is_no_value_of_the_flag_before_it() {
    let reason = resolve([layer(Source::Flag, "data_dir", "--mode=sync")]).unwrap_err();
    assert!(reason.ends_with("--data-dir has no value, because another flag follows it"), "{reason}");
}

#[test]
fn a_tilde_is_the_home_directory() {
    let home = std::env::home_dir().unwrap();
    assert_eq!(variable("data_dir", "\"~/a b\"").unwrap().data_dir, Some(home.join("a b")));
}

#[test]
fn a_directory_with_a_mistaken_name_is_not_created() {
    for (text, cause) in [
        ("\"/srv/data", "quote"),
        ("“/srv/data”", "quote"),
        ("$HOME/data", "variable"),
        ("/srv/${NODE}", "variable"),
        ("~shop/data", "home directory"),
        ("/srv/data # the large disk", "comment"),
        ("/srv\tmp", "invisible"),
        ("file:///srv/data", "URL"),
        ("none", "switch"),
    ] {
        for name in ["data_dir", "state_dir"] {
            assert!(variable(name, text).unwrap_err().contains(cause), "{text}");
        }
    }
}

#[test]
fn a_node_keeps_using_an_oddly_named_directory_with_its_data() {
    for end in ["\r", " "] {
        let dir = tempfile::tempdir().unwrap();
        let meant = dir.path().join("data").display().to_string();
        let odd = format!("{meant}{end}");
        let data_dir = |text: &str| variable("data_dir", text).map(|config| config.data_dir.unwrap());
        fs::create_dir(&odd).unwrap();
        assert_eq!(data_dir(&odd), Ok(PathBuf::from(&meant)), "an empty directory has nothing to lose");

        fs::write(Path::new(&odd).join(store::FILE_NAME), "").unwrap();
        assert_eq!(data_dir(&odd), Ok(PathBuf::from(&odd)));
        assert!(variable("data_dir", &odd).unwrap().notes()[0].contains("so the node uses it"));

        fs::rename(&odd, &meant).unwrap();
        assert_eq!(data_dir(&odd), Ok(PathBuf::from(&meant)));
    }
}

#[test]
fn a_mistaken_log_level_does_not_turn_the_logs_off() {
    for wrong in ["debgu", "WARNING", "info tumen=debug", "info,tumen:debug", "info # more", "tumen=loud"] {
        assert!(variable("log_filter", wrong).unwrap_err().contains("not a valid log filter"), "{wrong}");

        let shared = resolve([Layer::env([("RUST_LOG".into(), wrong.into())])]).unwrap();
        assert!(
            shared.log_filter.starts_with("info,openraft=off") && shared.notes()[0].contains("is ignored")
        );
    }
    for right in ["shop", "warp", "INFO, tumen::audit=off", "warn,tumen[request{key=\"a b\"}]=debug"] {
        assert_eq!(variable("log_filter", right).unwrap().log_filter, right);
    }
}

#[test]
fn the_start_and_the_commands_read_the_same_values() {
    let fixed = layer(Source::Builder, "lease", "2s");
    assert!(!resolve([fixed, layer(Source::Flag, "lease", "Auto")]).unwrap().is_given("lease"));
    assert_eq!(lease_setting::parse("AUTO\r"), Ok(None));

    for (name, text) in [("mode", "SYNC\r"), ("strategy", "\"Rotation\""), ("replication", " 5")] {
        assert_eq!(Some(cluster_value(name, text)), variable(name, text).unwrap().shown(name));
    }
    assert_eq!(cluster_value("strategy", "MyOwn"), "MyOwn");
}

#[test]
fn a_check_finds_what_the_start_rejects_or_warns_of() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("token");
    fs::write(&file, format!("{SECRET}\n{}\n", file.display())).unwrap();
    let check = |text: &str| resolve([Layer::toml(Path::new("a.toml"), text)]).unwrap().check_start();

    for (text, cause) in [
        ("caller = true".to_owned(), "never bootstraps"),
        ("arbiter = 'postgres://db'\nconsistency = 'available'".to_owned(), "needs consistency majority"),
        (format!("arbiter = 'postgres://db?password_file={}.gone'", file.display()), "cannot be read"),
        (format!("data_dir = {:?}", file.join("data")), "is a file"),
    ] {
        let reason = check(&text).unwrap_err().to_string();
        assert!(reason.contains("a.toml line 1: ") && reason.contains(cause), "{reason}");
    }

    let reason = check(&format!("cookie = '{SECRET}'\nlisten = ':7100'")).unwrap_err().to_string();
    assert!(reason.contains("no place for its data"), "{reason}");

    let limits = "memory_only = true\ndisk_limit = '1GB'\nmemory_limit = '1GB'\nmemory_budget = '2GB'";
    let warnings = check(&format!("http_token = '{SECRET}'\nhttp_read_token_file = {file:?}\n{limits}"));
    let warnings = warnings.unwrap().join("\n");
    for part in [
        "line 2 is the path of a file",
        "read is also a token of the role operate",
        "without data_dir",
        "exceeds",
    ] {
        assert!(warnings.contains(part), "{part}: {warnings}");
    }
}
