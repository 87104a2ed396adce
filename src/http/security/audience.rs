//! Who may read the text of a failure.
//!
//! Such a text may quote anything that a handler has seen, such as an upstream service's key. So a client below the role `read`
//! gets a fixed sentence and an id, and the node logs the text under that id.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::io::Write;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::task::futures::TaskLocalFuture;

/// Interval at which a text that keeps occurring is logged again.
const LOGGED_EVERY: Duration = Duration::from_secs(60);
/// Number of texts whose last log line is remembered.
const REMEMBERED_MAX: usize = 1024;

tokio::task_local! {
    static AUDIENCE: Audience;
}

/// The readers of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    Public,
    /// A client that may read all stored data anyway.
    Trusted,
}

impl Audience {
    /// Returns the audience of the request that this task serves. It is public unless a guard has decided otherwise.
    pub(crate) fn current() -> Self {
        AUDIENCE.try_get().unwrap_or(Self::Public)
    }

    pub(crate) fn scope<F: Future>(self, handling: F) -> TaskLocalFuture<Self, F> {
        AUDIENCE.scope(self, handling)
    }
}

/// Logs a text that a client doesn't get, and returns its id. Equal texts have one id, so a failing handler doesn't flood the
/// log. The hash has a random key, so the id can't confirm a guess.
pub(crate) fn withhold(code: &str, text: &str) -> String {
    static KEY: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    static LOGGED_AT: LazyLock<Mutex<HashMap<u64, Instant>>> = LazyLock::new(Mutex::default);

    let hash = KEY.hash_one((code, text));
    let id = format!("{hash:016x}");
    let mut logged_at = LOGGED_AT.lock();
    if logged_at.get(&hash).is_some_and(|time| time.elapsed() < LOGGED_EVERY) {
        return id;
    }
    if logged_at.len() == REMEMBERED_MAX {
        logged_at.clear();
    }
    logged_at.insert(hash, Instant::now());
    drop(logged_at);

    tracing::info!(id, code, text, "reason of a failure withheld from a client");
    // In a program without logs, the text would otherwise reach nobody. A probe's reason is no failure.
    if !tracing::dispatcher::has_been_set() && code != "not_ready" {
        drop(writeln!(
            std::io::stderr(),
            "tumen: reason of a failure withheld from a client id={id} code={code} text={text:?}"
        ));
    }
    id
}
