//! The end of a certificate's validity, and certificate files that change while a node runs.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::{Duration, SystemTime};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SanType};
use tumen_actors::transport::tls::{Credentials, TlsFiles};
use tumen_harness::{Cluster, Options, PATIENCE, check, wait_until};

use crate::doctor::findings;
use crate::security::{issue_all, tumen, use_tls, wait_for_log};

const DAY: u64 = 86_400;

fn now() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs()
}

/// Writes the files of node-1 with these expiry times for the authority, intermediate and own certificate. `ca.crt`
/// also has an expired authority that signs nothing.
fn write_chain(dir: &Path, [authority, intermediate, own]: [u64; 3]) -> TlsFiles {
    let params = |name: &str, end| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_after = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(end);
        params.is_ca = if name == "own" { IsCa::NoCa } else { IsCa::Ca(BasicConstraints::Unconstrained) };
        params
    };
    let key = || KeyPair::generate().unwrap();
    let previous = CertifiedIssuer::self_signed(params("former", now() - DAY), key()).unwrap();
    let authority = CertifiedIssuer::self_signed(params("authority", authority), key()).unwrap();
    let intermediate = CertifiedIssuer::signed_by(params("middle", intermediate), key(), &authority).unwrap();
    let mut own = params("own", own);
    let own_key = key();
    own.subject_alt_names.push(SanType::URI("urn:tumen:node:node-1".try_into().unwrap()));
    let own = own.signed_by(&own_key, &intermediate).unwrap();
    let files =
        TlsFiles { ca: dir.join("ca.crt"), cert: dir.join("node-1.crt"), key: dir.join("node-1.key") };
    fs::write(&files.ca, previous.pem() + &authority.pem()).unwrap();
    fs::write(&files.cert, own.pem() + &intermediate.pem()).unwrap();
    fs::write(&files.key, own_key.serialize_pem()).unwrap();
    files
}

fn wait_for_reasons(cluster: &Cluster, status: &str, codes: &[&str]) {
    wait_until("the health has changed", PATIENCE, || {
        let health = cluster.try_get(0, "/health/cluster")?;
        let found =
            health["reasons"].as_array().unwrap().iter().map(|reason| reason["code"].as_str().unwrap());
        check(health["status"] == status && found.eq(codes.iter().copied()), || health.to_string())
    });
}

#[test]
fn the_earliest_end_in_the_chain_counts() {
    // 2048-02-29 12:30 and 2100-03-01 00:00 have different encodings.
    let dir = tempfile::tempdir().unwrap();
    let leap_day = 2_466_592_200;
    let early = 4_107_542_400;
    let late = 5_000_000_000;
    for (ends, subject, date) in [
        ([leap_day, late, early], "the authority in", "expires on 2048-02-29 12:30 UTC"),
        ([late, early, late], "an intermediate certificate in", "expires on 2100-03-01 00:00 UTC"),
        ([late, early, leap_day], "the certificate in", "expires on 2048-02-29 12:30 UTC"),
        ([946_684_799, late, late], "the authority in", "expired on 1999-12-31 23:59 UTC"),
    ] {
        let expiry = Credentials::read_for(&write_chain(dir.path(), ends), None).unwrap().expiry;
        assert_eq!(Some(expiry.at), ends.into_iter().min());
        let text = expiry.describe();
        assert!(text.starts_with(subject) && text.ends_with(date), "{text}");
    }
}

#[test]
fn the_end_of_an_authority_is_reported_until_it_is_replaced() {
    let flags = ["--partitions", "4", "--replication", "1", "--tls-reload-interval", "100ms"];
    let mut cluster = Cluster::prepare(1, Options::default().flags(&flags));
    tumen(&cluster, "certs init --days 2").unwrap();
    let issued = tumen(&cluster, "certs issue node-1").unwrap();
    assert!(issued.starts_with("valid for 2 days only, because the authority in certs/ca.crt"), "{issued}");
    let certs = cluster.dir().join("certs");
    use_tls(&mut cluster, 0, &certs);
    cluster.launch(0);
    wait_for_reasons(&cluster, "degraded", &["certificate_expires"]);
    wait_for_log(&cluster, 0, "certificate must be replaced");
    assert_eq!((cluster.counted(0, "tumen_certificate_expiry_timestamp_seconds") - now() + 3600) / DAY, 2);
    assert_eq!(cluster.counted(0, "tumen_health "), 1);
    assert!(
        findings(&cluster, 0, "").contains("A certificate must be replaced soon: on node-1, the authority")
    );

    write_chain(&certs, [now() - 1, now() + 99 * DAY, now() + 99 * DAY]);
    wait_for_reasons(&cluster, "critical", &["certificate_expired"]);
    write_chain(&certs, [now() + 15 * DAY; 3]);
    wait_for_reasons(&cluster, "healthy", &[]);
}

#[test]
fn swapped_files_are_reloaded_and_unusable_ones_are_not() {
    let flags = ["--partitions", "4", "--tls-reload-interval", "100ms"];
    let mut cluster = Cluster::prepare(2, Options::default().disks().flags(&flags));
    let first = issue_all(&cluster, "first");
    let next = issue_all(&cluster, "next");
    let mount = cluster.dir().join("mount");
    // Kubernetes links each file through `..data`, and replaces that link.
    let swap = |to: &Path| {
        symlink(to, mount.join("..new")).unwrap();
        fs::rename(mount.join("..new"), mount.join("..data")).unwrap();
    };
    fs::create_dir(&mount).unwrap();
    swap(&first);
    for file in ["ca.crt", "node-1.crt", "node-1.key", "node-2.crt", "node-2.key"] {
        symlink(Path::new("..data").join(file), mount.join(file)).unwrap();
    }
    (0..2).for_each(|number| use_tls(&mut cluster, number, &mount));
    cluster.start_all();
    cluster.wait_until_settled();

    let whole = fs::read(first.join("node-1.crt")).unwrap();
    fs::write(first.join("node-1.crt"), &whole[..whole.len() / 2]).unwrap();
    wait_for_log(&cluster, 0, "node-1.crt contains no certificates");
    fs::copy(next.join("node-1.key"), first.join("node-1.key")).unwrap();
    fs::write(first.join("node-1.crt"), whole).unwrap();
    wait_for_log(&cluster, 0, "node-1.key is not the key of");
    cluster.restart(1);
    cluster.wait_until_settled();
    assert_eq!(cluster.node(0).log().matches("the former ones stay in force").count(), 2);

    swap(&next);
    wait_for_log(&cluster, 0, "changed certificate files reloaded");
    // This run knows only the next authority.
    cluster.restart(1);
    cluster.wait_until_settled();
}
