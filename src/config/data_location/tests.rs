use std::fs;

use tumen_actors::store;

use super::*;
use crate::config::Layer;

const CHILDREN: Program = Program { has_arbiter: false, replicates: false };
const COOKIE: &str = "cookie = 'a cookie that is long enough'";

fn config(text: &str) -> Config {
    Config::resolve([Layer::toml(Path::new("a.toml"), text)]).unwrap()
}

fn located(text: &str, program: Program) -> Result<Option<PathBuf>, String> {
    let mut config = config(&format!("name = 'a'\nstate_dir = '/state'\n{text}"));
    config.locate_data(program).map_err(|errors| errors.to_string())?;
    Ok(config.data_dir)
}

#[test]
fn a_node_on_one_machine_gets_a_directory_by_its_names() {
    for text in ["", COOKIE, "listen = ':7100'", "join = 'localhost:7101'\nbootstrap_expect = 2"] {
        assert_eq!(located(text, CHILDREN), Ok(Some("/state/data/tumen/a".into())), "{text}");
    }
    assert_eq!(located("cluster = '..'", CHILDREN), Ok(Some("/state/data/%2E./a".into())));
}

#[test]
fn any_other_node_is_told_its_three_choices() {
    for text in [
        &format!("{COOKIE}\nlisten = ':7100'"),
        &format!("{COOKIE}\nadvertise = 'a.example:7100'"),
        &format!("{COOKIE}\nknown_nodes = 'b.example:8080'"),
        "listen = '127.0.0.1:0'",
    ] {
        let reason = located(text, CHILDREN).unwrap_err();
        for choice in ["set data_dir", "set arbiter", "set memory_only"] {
            assert!(reason.contains(choice), "{text}: {reason}");
        }
    }

    let pod = config("bootstrap_expect = 1\nstate_dir = '/state'").locate_data(CHILDREN);
    assert!(pod.unwrap_err().to_string().contains("its name from the host"));
}

#[test]
fn memory_is_chosen_or_implied_and_a_directory_overrides_it() {
    for text in ["memory_only = true", "caller = true", "consistency = 'available'"] {
        assert_eq!(located(text, CHILDREN), Ok(None), "{text}");
        assert_eq!(located(&format!("{text}\n{COOKIE}\nlisten = ':7100'"), CHILDREN), Ok(None), "{text}");
    }
    assert_eq!(located("memory_only = true\ndata_dir = '/data'", CHILDREN), Ok(Some("/data".into())));
}

#[test]
fn an_arbiter_is_enough_only_without_replicated_state() {
    let entities = Program { has_arbiter: true, replicates: true };
    let children = Program { has_arbiter: true, replicates: false };
    assert_eq!(located("", children), Ok(None));
    assert!(located("arbiter_copy = false", children).unwrap_err().contains("arbiter_copy is false"));
    assert!(located("arbiter_may_lose_data = true", entities).unwrap_err().contains("keeps no copy"));
    assert_eq!(located("memory_only = true", entities), Ok(None));
    assert_eq!(located("data_dir = '/data'", entities), Ok(Some("/data".into())));
}

#[test]
fn a_previous_directory_with_data_stops_only_a_node_that_would_miss_it() {
    let state = tempfile::tempdir().unwrap();
    let fill = |dir: &Path| {
        fs::create_dir_all(dir).unwrap();
        fs::write(dir.join(store::FILE_NAME), "").unwrap();
    };
    let previous = state.path().join("previous");
    fill(&previous);
    let record = format!("data {}\n", previous.display());
    fs::write(state.path().join("tumen+a+127.0.0.1_7101.members"), record).unwrap();
    let starts = |text: &str, address| {
        let mut config = config(&format!("name = 'a'\nstate_dir = {:?}\n{text}", state.path()));
        config.locate_data(CHILDREN).unwrap();
        config.check_records(address, config.state_dir.iter()).is_ok()
    };
    let same = "127.0.0.1:7101";
    let other = "127.0.0.1:7100";
    let new = state.path().join("new");
    let with_new = format!("data_dir = {new:?}");

    assert!(starts(&format!("data_dir = {previous:?}"), same));
    assert!(starts("memory_only = true", same));
    assert!(!starts(&with_new, same));
    assert!(starts(&with_new, other), "it is another node with the same names");
    assert!(!starts("", same));
    assert!(!starts("", other), "all variables were forgotten");

    fill(&new);
    assert!(starts(&with_new, same), "the data was copied");
    fill(&state.path().join("data/tumen/a"));
    assert!(!starts("", same), "the default directory is outdated");

    fs::remove_dir_all(&previous).unwrap();
    assert!(starts("", same));
}
