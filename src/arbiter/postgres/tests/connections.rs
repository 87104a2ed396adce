//! Which server the arbiter reaches, and how.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::sign::CertifiedKey;
use tokio::time::{sleep, timeout};
use tumen_core::ClusterName;

use super::certificates::Subject;
use super::mock::{Behaviour, Mock};
use super::strings::parse;
use crate::arbiter::Arbiter;
use crate::arbiter::error::OpenError;
use crate::arbiter::url::Location;

const WINDOW: Duration = Duration::from_secs(2);
/// With this window no limit is reached, however busy the machine is.
const LONG_WINDOW: Duration = Duration::from_secs(3600);

fn open(text: &str, window: Duration) -> Arc<dyn Arbiter> {
    parse(text, None).unwrap().open(&ClusterName::new("shop").unwrap(), window).unwrap()
}

/// Returns the record or the error.
async fn read(arbiter: &dyn Arbiter) -> String {
    arbiter.read().await.map_or_else(|reason| reason.to_string(), |record| record.unwrap().text)
}

/// Calls as a node does, until the record or the error contains this text.
async fn wait_for(arbiter: &dyn Arbiter, text: &str) {
    let begun = Instant::now();
    loop {
        let response = timeout(WINDOW / 4, read(arbiter)).await.unwrap_or_default();
        if response.contains(text) {
            return;
        }
        assert!(begun.elapsed() < Duration::from_secs(60), "waited for {text}: {response}");
        sleep(WINDOW / 20).await;
    }
}

fn write_pem(path: &Path, label: &str, der: &[u8]) {
    let text = data_encoding::BASE64.encode(der);
    std::fs::write(path, format!("-----BEGIN {label}-----\n{text}\n-----END {label}-----\n")).unwrap();
}

#[tokio::test]
async fn a_frozen_primary_does_not_hold_up_its_promoted_standby() {
    for target in ["any", "primary"] {
        let first = Mock::start("first", Behaviour::Primary, None).await;
        let second = Mock::start("second", Behaviour::Standby, None).await;
        // No attempt at the frozen server ever completes.
        let query =
            format!("port={},{}&connect_timeout=3600&target_session_attrs={target}", first.port, second.port);
        let arbiter = open(&format!("//shop@127.0.0.1,127.0.0.1?{query}"), WINDOW);
        wait_for(&*arbiter, "first plain").await;

        first.set(Behaviour::Frozen);
        wait_for(&*arbiter, &format!("127.0.0.1:{}: no answer yet", first.port)).await;
        second.set(Behaviour::Primary);
        wait_for(&*arbiter, "second plain").await;
    }
}

#[tokio::test]
async fn more_frozen_hosts_than_fit_into_a_call_do_not_hide_the_last() {
    let mut hosts = Vec::new();
    for behaviour in [Behaviour::Frozen; 12].into_iter().chain([Behaviour::Primary]) {
        hosts.push(format!("127.0.0.1:{}", Mock::start("last", behaviour, None).await.port));
    }
    wait_for(&*open(&format!("//shop@{}", hosts.join(",")), WINDOW), "last plain").await;
}

#[tokio::test]
async fn a_server_that_accepts_logins_and_then_hangs_loses_its_turn() {
    let first = Mock::start("first", Behaviour::Stuck, None).await;
    let second = Mock::start("second", Behaviour::Primary, None).await;
    let url = format!("//shop@127.0.0.1:{},127.0.0.1:{}", first.port, second.port);
    wait_for(&*open(&url, WINDOW), "second plain").await;
}

#[tokio::test]
async fn a_login_may_take_longer_than_a_call() {
    let slow = Mock::start("slow", Behaviour::Slow(WINDOW / 2), None).await;
    wait_for(&*open(&format!("//shop@127.0.0.1:{}?connect_timeout=60", slow.port), WINDOW), "slow plain")
        .await;
}

#[tokio::test]
async fn a_silent_attempt_does_not_hold_up_a_new_server_at_its_address() {
    let mock = Mock::start("new", Behaviour::Frozen, None).await;
    let arbiter = open(&format!("//shop@127.0.0.1:{}?connect_timeout=3600", mock.port), WINDOW);
    assert!(timeout(WINDOW / 4, arbiter.read()).await.is_err());
    mock.set(Behaviour::Primary);
    wait_for(&*arbiter, "new plain").await;
}

#[tokio::test]
async fn connect_timeout_limits_the_whole_attempt() {
    let frozen = Mock::start("frozen", Behaviour::Frozen, None).await;
    let arbiter = open(&format!("//shop@127.0.0.1:{}?connect_timeout=1", frozen.port), LONG_WINDOW);
    assert_eq!(read(&*arbiter).await, format!("Postgres at 127.0.0.1:{}: no answer within 1s", frozen.port));
}

#[tokio::test]
async fn each_mode_takes_its_way() {
    let folder = tempfile::tempdir().unwrap();
    let own = Subject::new("db", 1).named("db");
    let other = Subject::new("other", 2).authority();
    write_pem(&folder.path().join("own"), "CERTIFICATE", &own.by(&own));
    write_pem(&folder.path().join("other"), "CERTIFICATE", &other.by(&other));
    let mock =
        Mock::start("db", Behaviour::Primary, Some(CertifiedKey::new(vec![own.by(&own)], own.key()))).await;

    for (behaviour, query, expected) in [
        (Behaviour::Primary, "", "db TLSv1_3"),
        (Behaviour::Primary, "ssl_max_protocol_version=TLSv1.2", "db TLSv1_2"),
        (Behaviour::Primary, "sslmode=allow", "db plain"),
        (Behaviour::Primary, "sslmode=verify-full&sslrootcert=FOLDER/own", "db TLSv1_3"),
        (Behaviour::Primary, "sslmode=verify-full&sslrootcert=FOLDER/own&host=other", "not valid for name"),
        (Behaviour::Primary, "sslmode=verify-ca&sslrootcert=FOLDER/own&host=other", "db TLSv1_3"),
        (Behaviour::Primary, "sslmode=require&sslrootcert=FOLDER/other", "UnknownIssuer"),
        (Behaviour::Primary, "sslrootcert=FOLDER/other", "UnknownIssuer"),
        (Behaviour::OnlyTls, "sslmode=allow", "db TLSv1_3"),
        (Behaviour::OnlyTls, "sslmode=disable", "no rule"),
        (Behaviour::OnlyPlain, "", "db plain"),
        (Behaviour::OnlyPlain, "sslmode=require", "no rule"),
    ] {
        mock.set(behaviour);
        let query = query.replace("FOLDER", folder.path().to_str().unwrap());
        let response =
            read(&*open(&format!("//shop@db:{}?hostaddr=127.0.0.1&{query}", mock.port), LONG_WINDOW)).await;
        assert!(response.contains(expected), "{query}: {response}");
    }

    mock.set(Behaviour::Primary);
    std::fs::create_dir(folder.path().join(".postgresql")).unwrap();
    write_pem(&folder.path().join(".postgresql/root.crt"), "CERTIFICATE", &other.by(&other));
    for (mode, expected) in [("prefer", "db plain"), ("require", "UnknownIssuer")] {
        let url =
            parse(&format!("//shop@127.0.0.1:{}?sslmode={mode}", mock.port), Some(folder.path())).unwrap();
        let response = read(&*url.open(&ClusterName::new("shop").unwrap(), LONG_WINDOW).unwrap()).await;
        assert!(response.contains(expected), "{mode}: {response}");
    }
}

#[tokio::test]
async fn a_certificate_that_rustls_cannot_verify_passes_only_where_nothing_is_verified() {
    let home = tempfile::tempdir().unwrap();
    std::fs::create_dir(home.path().join(".postgresql")).unwrap();

    for own in [Subject::new("db", 1), Subject::new("db", 1).authority()] {
        write_pem(&home.path().join(".postgresql/root.crt"), "CERTIFICATE", &own.by(&own));
        let identity = CertifiedKey::new(vec![own.by(&own)], own.key());
        let mock = Mock::start("db", Behaviour::Primary, Some(identity)).await;

        for (home, query, expected) in [
            (None, "", "db TLSv1_3"),
            (None, "sslmode=require&ssl_max_protocol_version=TLSv1.2", "db TLSv1_2"),
            (Some(home.path()), "sslmode=verify-ca", "CA:FALSE"),
            // The file is meant for this server, so nothing is sent in the clear.
            (Some(home.path()), "sslmode=prefer", "CA:FALSE"),
        ] {
            let url = parse(&format!("//shop@127.0.0.1:{}?{query}", mock.port), home).unwrap();
            let response = read(&*url.open(&ClusterName::new("shop").unwrap(), LONG_WINDOW).unwrap()).await;
            assert!(response.contains(expected), "{query}: {response}");
        }
    }
}

#[tokio::test]
async fn a_server_must_have_the_key_of_its_certificate() {
    let own = Subject::new("db", 1);
    let copied = CertifiedKey::new(vec![own.by(&own)], Subject::new("db", 2).key());
    let mock = Mock::start("db", Behaviour::Primary, Some(copied)).await;
    for (query, expected) in [
        ("sslmode=require", "BadSignature"),
        ("sslmode=require&ssl_max_protocol_version=TLSv1.2", "BadSignature"),
        ("sslmode=prefer", "BadSignature"),
    ] {
        let response = read(&*open(&format!("//shop@127.0.0.1:{}?{query}", mock.port), LONG_WINDOW)).await;
        assert!(response.contains(expected), "{query}: {response}");
    }
}

#[test]
fn a_client_certificate_of_version_1_needs_its_own_key() {
    let folder = tempfile::tempdir().unwrap();
    let own = Subject::new("shop", 1);
    write_pem(&folder.path().join("crt"), "CERTIFICATE", &own.by(&own));
    let url = parse(&format!("//db?sslcert={0}/crt&sslkey={0}/key", folder.path().display()), None).unwrap();

    write_pem(&folder.path().join("key"), "PRIVATE KEY", &own.key_der());
    assert!(url.read_credentials().is_ok());
    write_pem(&folder.path().join("key"), "PRIVATE KEY", &Subject::new("shop", 2).key_der());
    assert!(matches!(url.read_credentials(), Err(OpenError::WrongKey { .. })));
}
