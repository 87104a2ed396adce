//! Watches a node's certificate: reloads its files after a change, and reports the coming end of its validity.
//!
//! ```text
//!  each interval ─▶ files changed, and equal in two looks? ─ valid ─▶ in force for new connections
//!               │                                          └ invalid ─▶ one log line; the next look tries again
//!               └─▶ end of the validity near? ─▶ health, and a log line each day
//! ```
//!
//! The contents are compared, because a swap of symbolic links need not change a file's time or size. Cookies and tokens are
//! not watched: half of such a file is a valid, weaker secret.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tumen_actors::cluster::health_monitor::Source;
use tumen_actors::task;
use tumen_actors::transport::tls::{Credentials, Expiry, Tls, TlsFiles};
use tumen_core::NodeName;
use tumen_core::cluster::health::Reason;

use crate::node::handle::Node;

/// Interval between two checks of the expiry.
const EXPIRY_EVERY: Duration = Duration::from_secs(1);
/// Interval between two log lines about the same expiry.
const REMIND_EVERY: Duration = Duration::from_secs(24 * 3600);

/// Runs until it is cancelled. It returns immediately on a node without a certificate.
pub(crate) async fn watch(node: Node) {
    if let Some((tls, files)) = node.secrets().tls().zip(node.config().tls_files()) {
        tokio::join!(report_expiry(&node, tls), reload_changes(&node, tls, files));
    }
}

async fn report_expiry(node: &Node, tls: &Tls) {
    let mut logged: Option<(Reason, Instant)> = None;
    loop {
        let problem = expiry_problem(node, &tls.credentials().expiry);
        let is_logged = |(reason, at): &(Reason, Instant)| {
            Some(reason) == problem.as_ref() && at.elapsed() < REMIND_EVERY
        };
        if !logged.as_ref().is_some_and(is_logged) {
            problem.iter().for_each(|cause| tracing::error!(why = %cause, "certificate must be replaced"));
            logged = problem.clone().map(|reason| (reason, Instant::now()));
        }
        node.runtime().health().report(Source::new("certificate"), problem);
        tokio::time::sleep(EXPIRY_EVERY).await;
    }
}

fn expiry_problem(node: &Node, expiry: &Expiry) -> Option<Reason> {
    let what = format!("on {}, {}", node.name(), expiry.describe());
    let expires_at = expiry.at;
    match expiry.left() {
        None => Some(Reason::CertificateExpired { what, expires_at }),
        Some(left) if left < node.config().tls_expiry_warning => {
            Some(Reason::CertificateExpires { what, expires_at })
        }
        Some(_) => None,
    }
}

async fn reload_changes(node: &Node, tls: &Tls, files: TlsFiles) {
    let interval = node.config().tls_reload_interval;
    if interval.is_zero() {
        return;
    }
    let node = node.name().clone();
    let tls = tls.clone();
    let mut reloader = Reloader { node, tls, files, seen: None, loaded: None, logged: None };
    loop {
        let looking = task::spawn_blocking_io(move || {
            reloader.look();
            reloader
        });
        let Ok(looked) = looking.await else { return };
        reloader = looked;
        tokio::time::sleep(interval).await;
    }
}

struct LoadedFiles {
    fingerprint: u64,
    credentials: Arc<Credentials>,
}

struct Reloader {
    node: NodeName,
    tls: Tls,
    files: TlsFiles,
    /// Fingerprint of the files at the last look.
    seen: Option<u64>,
    /// Fingerprint of the files that were loaded last, and the result. `tumen reload` may have replaced it since.
    loaded: Option<LoadedFiles>,
    /// The fault that was logged last.
    logged: Option<String>,
}

impl Reloader {
    fn look(&mut self) {
        let before = std::mem::replace(&mut self.seen, self.files.fingerprint());
        // Files that differ from the last look may still be written.
        if self.seen != before {
            return;
        }
        let Some(fingerprint) = self.seen else { return };

        let is_in_force = |loaded: &LoadedFiles| {
            loaded.fingerprint == fingerprint && Arc::ptr_eq(&loaded.credentials, &self.tls.credentials())
        };
        if self.loaded.as_ref().is_some_and(is_in_force) {
            self.logged = None;
            return;
        }

        let read = Credentials::read(&self.files, &self.node);
        if self.files.fingerprint() != self.seen {
            return;
        }

        match read.map_err(|err| err.to_string()) {
            Ok(credentials) => {
                let expiry = credentials.expiry.describe();
                if self.tls.replace(credentials) {
                    tracing::info!(expiry, "changed certificate files reloaded");
                }
                self.loaded = Some(LoadedFiles { fingerprint, credentials: self.tls.credentials() });
                self.logged = None;
            }
            Err(err) if self.logged.as_ref() == Some(&err) => {}
            Err(err) => {
                tracing::error!(why = err, "certificate files are unusable, the former ones stay in force");
                self.logged = Some(err);
            }
        }
    }
}
