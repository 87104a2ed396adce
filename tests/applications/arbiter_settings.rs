//! The setting `arbiter`. `.ci/arbiters` tests the stores against their servers.

use std::path::Path;

use tumen::Node;
use tumen::config::{Config, Layer, Source};

/// The same setting as a flag, a variable, a line of a file and code.
fn sources(url: &str) -> [Layer; 4] {
    let said = |source| {
        let mut layer = Layer::new(source);
        layer.say("arbiter", &[url.to_owned()]);
        layer
    };
    let variable = Layer::env([("TUMEN_ARBITER".into(), url.into())]);
    let file = Layer::toml(Path::new("tumen.toml"), &format!("arbiter = {url:?}"));
    [said(Source::Flag), variable, file, said(Source::Builder)]
}

#[test]
fn a_url_is_shown_without_its_password() {
    for (url, shown) in [
        ("postgres://shop:hunter2@db:5433/shop\n", "postgres://db:5433/shop"),
        ("postgresql://a,b/shop?sslmode=require&password=hunter2", "postgres://a:5432,b:5432/shop"),
        ("postgres://db/shop?port=6432&user=shop@live&password=a@hunter2", "postgres://db:6432/shop"),
        ("host=db user=shop password='a://hunter2' dbname=shop", "postgres://db:5432/shop"),
        ("kubernetes://shop?namespace=live", "kubernetes://shop"),
    ] {
        for layer in sources(url) {
            assert!(!format!("{layer:?}").contains("hunter2"));
            let config = Config::resolve([layer]).unwrap();
            assert!(!format!("{config:?}").contains("hunter2"));
            assert_eq!(serde_json::to_value(config.effective()).unwrap()["arbiter"], shown);
        }
    }
}

#[test]
fn an_invalid_url_is_rejected_without_its_password() {
    for (url, reason) in [
        ("mysql://shop:hunter2@db", "is not the URL of an arbiter"),
        ("jdbc:postgresql://db/shop?password=hunter2", "is not the URL of an arbiter"),
        ("host= password=hunter2", "without a value"),
        ("host=db password=a hunter2 user=shop", "without a value"),
        ("postgres://shop:a/b?hunter2=c@db", "%40"),
        ("postgres://db?sslpassword=hunter2", "sslpassword"),
        ("postgres://shop:a@hunter2@db", "%40"),
        ("postgres://db?password=a@hunter2", "%40"),
        ("postgres://shop:hunter2/shop", "port"),
        ("postgres://shop:hunter2@/shop", "has no host"),
        ("postgres://shop:hunter2@db?colour=red", "colour"),
        ("postgres://shop:hunter2@db?password_file=a", "remove one"),
        ("postgres://db?password=a&hunter2", "without a value"),
        ("postgres://db?password=a&hunter2=b", "after the password"),
        ("host=db password=a hunter2=b", "after the password"),
        ("postgres://db?password=hunter2%FF", "must be UTF-8"),
        ("host=db password='hunter2", "quote"),
        ("postgres://db?sslmode=verify", "unknown sslmode"),
        ("postgres://db?sslmode=require&sslrootcert=system", "needs verify-full"),
        ("postgres://db?sslcert=a", "set both"),
        ("kubernetes://", "invalid name"),
        ("kubernetes://live/shop", "invalid name"),
        ("kubernetes://shop?namespace=..", "invalid name"),
        ("kubernetes://shop?token=hunter2", "unknown parameter token"),
    ] {
        for layer in sources(url) {
            let errors = Config::resolve([layer]).unwrap_err();
            let text = errors.to_string();
            assert!(text.contains(reason) && !text.contains("hunter2"), "{url}: {text}");
            assert_eq!(errors.problems().len(), 1, "{url}: {text}");
        }
    }
}

#[test]
fn a_pod_needs_only_the_url_and_the_cookie() {
    for (others, listen) in [
        ("cookie = '0123456789abcdef'", "0.0.0.0:7100"),
        ("cookie = '0123456789abcdef'\nname = 'pod'", "0.0.0.0:7100"),
        ("cookie = '0123456789abcdef'\nhttp = '127.0.0.1:8080'", "0.0.0.0:7100"),
        ("cookie = '0123456789abcdef'\njoin = 'pods:7200'", "0.0.0.0:7200"),
        ("", "127.0.0.1:7100"),
    ] {
        let file = Layer::toml(Path::new("tumen.toml"), &format!("arbiter = 'postgres://db'\n{others}"));
        assert_eq!(Config::resolve([file]).unwrap().listen.0.to_string(), listen, "{others}");
    }
}

#[tokio::test]
async fn a_node_does_not_start_without_its_credentials() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path().display();
    let url = format!("postgres://?host={folder}&password_file={folder}/missing");

    let started = Node::builder("shop", "pod").listen("127.0.0.1:0").arbiter(url).start().await;
    let Err(error) = started else { panic!("the node has started") };
    assert!(error.to_string().contains("/missing cannot be read"), "{error}");
}

/// `.ci/arbiters` shows with Kubernetes' scheduler what the line does.
#[test]
fn the_manifests_ask_for_a_host_for_each_pod() {
    for name in ["kubernetes.yaml", "fleet.yaml", "fleet-arbiter.yaml"] {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy").join(name);
        let manifest = std::fs::read_to_string(path).unwrap();
        let value = |key: &str| manifest.lines().find_map(|line| line.trim().strip_prefix(key)).expect(name);
        assert_eq!(value("minDomains: "), value("replicas: "), "{name}");
    }
}

#[test]
fn no_manifest_accepts_a_risk_for_its_user() {
    for (name, risk) in [
        ("fleet-arbiter.yaml", "name: TUMEN_MEMORY_ONLY"),
        ("fleet-arbiter.yaml", "name: TUMEN_HTTP_TLS"),
        ("fleet.yaml", "name: TUMEN_HTTP_TLS"),
        ("kubernetes.yaml", "name: TUMEN_HTTP_TLS"),
        ("backup.yaml", "key: token"),
    ] {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy").join(name);
        assert!(!std::fs::read_to_string(path).unwrap().contains(risk), "{name} has {risk}");
    }
}

/// The API server of `.ci/arbiters` checks the whole level. This finds the usual omissions without it.
#[test]
fn every_pod_of_the_manifests_has_what_the_security_level_restricted_demands() {
    for name in ["kubernetes.yaml", "fleet.yaml", "fleet-arbiter.yaml", "backup.yaml"] {
        let manifest =
            std::fs::read_to_string(format!("{}/deploy/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap();
        for needed in [
            "runAsNonRoot: true",
            "seccompProfile: { type: RuntimeDefault }",
            "allowPrivilegeEscalation: false",
            "drop: [ALL]",
        ] {
            assert!(manifest.contains(needed), "{name} lacks {needed}");
        }
    }
}
