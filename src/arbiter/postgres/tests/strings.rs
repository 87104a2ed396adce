//! What a connection string means.

use std::path::Path;

use crate::arbiter::error::{OpenError, UrlError};
use crate::arbiter::postgres::DatabaseUrl;
use crate::arbiter::postgres::parameters::Parameters;
use crate::arbiter::postgres::tls::{Authorities, Mode};
use crate::arbiter::url::Location;

/// Parses keywords, or a URL after its scheme. The home of the one who runs the tests does not count.
pub(super) fn parse(text: &str, home: Option<&Path>) -> Result<DatabaseUrl, UrlError> {
    let parameters = match text.strip_prefix("//") {
        Some(url) => {
            let (base, query) = url.split_once('?').unwrap_or((url, ""));
            Parameters::from_url(base, query)?
        }
        None => Parameters::from_keywords(text)?,
    };
    DatabaseUrl::new(parameters, home, &|_| None)
}

fn accept(text: &str) -> DatabaseUrl {
    parse(text, None).unwrap_or_else(|err| panic!("{text} {err}"))
}

#[test]
fn each_form_names_its_servers() {
    for (text, place) in [
        ("//db", "db:5432/"),
        ("//db/shop?port=6432", "db:6432/shop"),
        ("//db:1/shop?port=6432&dbname=other", "db:6432/other"),
        ("//a:1,b,[::1]:3/shop", "a:1,b:5432,[::1]:3/shop"),
        ("//a,b/shop?port=6432", "a:6432,b:6432/shop"),
        ("///shop?host=a,b&port=,2", "a:5432,b:2/shop"),
        ("//:7/shop?host=/run/postgresql", "/run/postgresql:7/shop"),
        ("//%2Frun%2Fpostgresql/a%20b", "/run/postgresql:5432/a b"),
        ("//placeholder/shop?host=db", "db:5432/shop"),
        ("//?host=a&port=1&host=b&port=2", "a:1,b:2/"),
        ("//?hostaddr=127.0.0.1,::1", "127.0.0.1:5432,[::1]:5432/"),
        ("//?%68ost=db&", "db:5432/"),
        ("host=a,b port = 1,2\tdbname='it\\'s a' host=c,d", "c:1,d:2/it's a"),
        (r"host=db dbname=a\ b user=''", "db:5432/a b"),
    ] {
        assert_eq!(accept(text).shown(), format!("postgres://{place}"), "{text}");
    }
}

#[test]
fn values_reach_the_client() {
    let config =
        accept("//a%40b:100%:%FF@db?options=-c%20a%3Db&keepalives_count=3&application_name=app").config;
    assert_eq!(config.get_user(), Some("a@b"));
    assert_eq!(config.get_password(), Some(&b"100%:\xFF"[..]));
    assert_eq!(config.get_options(), Some("-c a=b"));
    assert_eq!(config.get_keepalives_retries(), Some(3));
    assert_eq!(config.get_application_name(), Some("app"));

    let config = accept("//db?keepalives_count=0").config;
    assert_eq!(config.get_user(), None);
    assert_eq!(config.get_keepalives_retries(), None);
    assert_eq!(config.get_application_name(), Some("tumen"));
}

#[test]
fn each_other_parameter_is_accepted_or_rejected_by_its_name() {
    let accepted = "application_name=a channel_binding=require client_encoding=auto connect_timeout=0 gssencmode=prefer \
        keepalives=0 keepalives_idle=1 keepalives_interval=1 keepalives_retries=1 load_balance_hosts=random \
        ssl_max_protocol_version=TLSv1.2 ssl_min_protocol_version=TLSv1 sslcertmode=disable sslcompression=0 \
        sslnegotiation=postgres sslsni=0 target_session_attrs=primary target_session_attrs=read-only tcp_user_timeout=1";
    for pair in accepted.split(' ') {
        accept(&format!("//db?{pair}"));
    }

    let rejected = "channel_binding=a channel_binding= colour=red connect_timeout=a fallback_application_name=a \
        gssencmode=require host= hostaddr=db hostaddr=::1,::1 krbsrvname=a min_protocol_version=3.2 oauth_client_secret=a \
        passfile=a port=65536 port=1,2 replication=database require_auth=md5 requirepeer=a requiressl=a scram_client_key=a \
        service=a ssl=false ssl_max_protocol_version=TLSv1.1 sslcert=a sslcertmode=require sslcrl=a sslcrldir=a \
        sslkeylogfile=a sslmode= sslnegotiation=direct&sslmode=prefer sslpassword=a target_session_attrs=standby \
        target_session_attrs=prefer-standby";
    for pair in rejected.split(' ') {
        let (name, _) = pair.split_once('=').unwrap();
        let reason = parse(&format!("//db?{pair}"), None).err().expect(pair).to_string();
        assert!(reason.contains(name), "{pair}: {reason}");
    }
    assert!(matches!(parse("service=shop", None), Err(UrlError::RejectedByClient(_))));
    assert!(matches!(parse("host='db", None), Err(UrlError::OpenQuote)));
}

#[test]
fn no_spelling_weakens_the_mode() {
    for (query, mode) in [
        ("", Mode::VerifyFull),
        ("host=localhost,::1,/run/postgresql", Mode::Prefer),
        ("host=localhost,10.0.0.1", Mode::VerifyFull),
        ("sslmode=prefer", Mode::Prefer),
        ("ssl=true", Mode::Require),
        ("requiressl=1", Mode::Require),
        ("ssl=true&sslmode=verify-ca&sslrootcert=a", Mode::VerifyCa),
        ("sslrootcert=system", Mode::VerifyFull),
    ] {
        assert_eq!(accept(&format!("//db?{query}")).tls.mode, mode, "{query}");
    }

    for text in ["//db?sslrootcert=system&sslmode=verify-ca", "//?sslrootcert=system&hostaddr=::1"] {
        assert!(matches!(parse(text, None), Err(UrlError::Invalid { .. })), "{text}");
    }
    assert!(matches!(parse("//db?sslmode=verify-full", None), Err(UrlError::NoAuthority)));
}

#[test]
fn the_files_in_the_home_are_not_passed_over() {
    let home = tempfile::tempdir().unwrap();
    let root = home.path().join(".postgresql/root.crt");
    std::fs::create_dir(root.parent().unwrap()).unwrap();
    std::fs::write(&root, "").unwrap();
    std::fs::write(root.with_extension("crl"), "").unwrap();

    let url = parse("//db?sslmode=require", Some(home.path())).unwrap();
    assert_eq!(url.tls.authorities, Authorities::Default(root));
    assert!(matches!(url.read_credentials(), Err(OpenError::RevocationList(_))));
    assert!(parse("//db?sslmode=disable", Some(home.path())).unwrap().read_credentials().is_ok());
}

fn with_variables(query: &str, variables: &str) -> Result<DatabaseUrl, UrlError> {
    let pairs: Vec<_> = variables.split(' ').filter_map(|pair| pair.split_once('=')).collect();
    let read = |name: &str| pairs.iter().find(|pair| pair.0 == name).map(|pair| pair.1.to_owned());
    DatabaseUrl::new(Parameters::from_url("db", query)?, None, &read)
}

#[test]
fn variables_supply_what_the_string_lacks() {
    for (query, variables, mode) in [
        ("", "PGSSLMODE=verify-full PGSSLROOTCERT=a", Mode::VerifyFull),
        ("", "PGSSLROOTCERT=system", Mode::VerifyFull),
        ("host=localhost&sslrootcert=", "PGSSLROOTCERT=system", Mode::Prefer),
        ("ssl=true", "PGSSLMODE=disable", Mode::Require),
        ("", "PGSSLMODE= PGREQUIRESSL=1", Mode::Require),
        ("host=localhost", "PGREQUIRESSL=0", Mode::Prefer),
        ("sslrootcert=a", "PGSSLMODE=verify-ca PGREQUIRESSL=1", Mode::VerifyCa),
    ] {
        assert_eq!(with_variables(query, variables).unwrap().tls.mode, mode, "{query} {variables}");
    }
}

#[test]
fn a_wrong_or_unsupported_variable_is_named() {
    let heeded = "PGSSLMODE PGSSLCERT PGSSLKEY PGSSLCERTMODE PGSSLSNI PGSSLNEGOTIATION PGSSLMINPROTOCOLVERSION \
        PGSSLMAXPROTOCOLVERSION PGCHANNELBINDING";
    for name in heeded.split(' ') {
        let reason = with_variables("", &format!("{name}=a")).err().expect(name).to_string();
        assert!(reason.contains(name), "{reason}");
    }

    let url = with_variables("", "PGSSLCRL=a PGSSLCRLDIR= PGSERVICE=a").unwrap();
    assert_eq!(url.variables.ignored, ["PGSSLCRL", "PGSERVICE"]);
}

#[test]
fn a_parameter_behind_a_wrong_separator_is_never_shown() {
    for text in [
        "host=db;password=s3cret",
        "host=db user=shop,password=s3cret",
        "host=db dbname=shop&password=s3cret",
        "postgres://db/shop;password=s3cret",
        "postgres://db;password=s3cret/shop",
        "postgres://db:5432;password=s3cret",
    ] {
        let error = crate::arbiter::ArbiterUrl::read(text).unwrap_err();
        assert!(!error.contains("s3cret"), "{text}: {error}");
    }
}
