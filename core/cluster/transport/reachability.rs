//! Addresses that lead to no other node yet: the reason, and when to log it.
//!
//! ```text
//!  first try ─ 1 s without a node ─▶ reported ─ another cause, 10 s later at the earliest ─▶ reported again
//!                                       └─ a node answers ─▶ reported once, and the record is cleared
//! ```

use std::fmt;
use std::time::Duration;

use crate::cluster::membership::greeting::PeerRejection;
use crate::time::MonotonicTime;

/// Time for which an address must lead to no node before that is reported. Nodes that are started together find each other
/// sooner.
pub const REPORT_AFTER: Duration = Duration::from_secs(1);
/// Minimum time between two reports about one address whose cause changes.
pub const REPORT_AGAIN_AFTER: Duration = Duration::from_secs(10);
/// Maximum number of addresses in one sentence.
const LISTED_MAX: usize = 8;

/// An address at which a node looks for others, and which led to none at the last try.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnreachableAddress {
    /// The address, as `host:port`.
    pub address: String,
    /// The cause, as part of a sentence.
    pub cause: String,
    /// The longest time until the next try. Zero while a try is in progress.
    pub next_try: Duration,
}

impl fmt::Display for UnreachableAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { address, cause, next_try } = self;
        write!(f, "{address} ({cause}; next try {})", format_wait(*next_try))
    }
}

/// Formats a wait in words: `now`, `in 0.2 s`.
pub fn format_wait(wait: Duration) -> String {
    if wait.is_zero() { "now".to_owned() } else { format!("in {:.1} s", wait.as_secs_f64().max(0.1)) }
}

/// Lists the first addresses, each with its cause, and the number of further ones.
pub fn list_addresses(unreached: &[UnreachableAddress]) -> String {
    let named: Vec<String> = unreached.iter().take(LISTED_MAX).map(ToString::to_string).collect();
    let more = unreached.len().saturating_sub(LISTED_MAX);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    format!("{}{more}", named.join(", "))
}

/// Record of the tries of one address since a node last responded there.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DialAttempts {
    since: Option<MonotonicTime>,
    cause: Option<String>,
    reported: Option<Reported>,
}

/// The last report of a failure.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Reported {
    at: MonotonicTime,
    cause: String,
}

impl DialAttempts {
    /// A try begins.
    pub fn handle_started(&mut self, now: MonotonicTime) {
        self.since.get_or_insert(now);
    }

    /// A try led to no node. Returns whether to report that.
    pub fn handle_failed(&mut self, now: MonotonicTime, cause: &str) -> bool {
        let since = *self.since.get_or_insert(now);
        self.cause = Some(cause.to_owned());
        let is_new_cause = self
            .reported
            .as_ref()
            .is_none_or(|last| last.cause != cause && now.since(last.at) >= REPORT_AGAIN_AFTER);
        let should_report = is_new_cause && now.since(since) >= REPORT_AFTER;
        if should_report {
            self.reported = Some(Reported { at: now, cause: cause.to_owned() });
        }
        should_report
    }

    /// A node responded. Returns whether to report that, which is so only if a failure was reported.
    pub fn handle_reached(&mut self) -> bool {
        std::mem::take(self).reported.is_some()
    }

    /// Cause of the last failure.
    pub fn cause(&self) -> Option<&str> {
        self.cause.as_deref()
    }
}

/// Describes why the node at a dialled address does not become a peer, as part of a sentence in which "it" is that
/// node. `by_us` is true if the dialling node rejected the peer, and false if the peer rejected the dialling node.
pub fn describe_rejection(rejection: &PeerRejection, by_us: bool) -> String {
    // A rejection calls the rejecting node's values "ours".
    fn sides<T>(by_us: bool, ours: T, theirs: T) -> (T, T) {
        if by_us { (ours, theirs) } else { (theirs, ours) }
    }

    match rejection {
        PeerRejection::Protocol { ours, theirs } => {
            let (here, there) = sides(by_us, ours, theirs);
            format!("it uses protocol {there} and this node {here}, upgrade the older one")
        }
        PeerRejection::Cookie => "it has another cookie, give both nodes the same --cookie-file".to_owned(),
        PeerRejection::Cluster { ours, theirs } => {
            let (here, there) = sides(by_us, ours, theirs);
            format!("it belongs to cluster {there} and this node to {here}, check --cluster and the address")
        }
        PeerRejection::SettingsDiffer(divergences) => {
            let differing = divergences.iter().map(|one| {
                let (here, there) = sides(by_us, &one.ours, &one.theirs);
                format!("{} is {there} there and {here} here", one.setting)
            });
            format!("it is configured differently, {}", differing.collect::<Vec<_>>().join(", "))
        }
        PeerRejection::NameTaken(name) => {
            format!("a running node is named {name} already, choose another --name")
        }
        PeerRejection::Itself => "it is this node's own address".to_owned(),
        PeerRejection::TwoClusters { .. } => {
            "it belongs to another cluster of the same name, see `tumen doctor`".to_owned()
        }
        PeerRejection::Stopping => "it is shutting down".to_owned(),
        PeerRejection::Busy => "it has too many connections that wait to be accepted".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::membership::greeting::SettingMismatch;
    use crate::ids::ClusterName;

    fn at(millis: u64) -> MonotonicTime {
        MonotonicTime::from_millis(millis)
    }

    #[test]
    fn a_failure_is_reported_once_it_lasts_and_again_where_its_cause_changed() {
        let mut attempts = DialAttempts::default();
        attempts.handle_started(at(0));
        assert!(!attempts.handle_failed(at(10), "refused"), "the other node may be starting");
        assert_eq!(attempts.cause(), Some("refused"));
        attempts.handle_started(at(900));
        assert!(attempts.handle_failed(at(1_000), "refused"));
        assert!(!attempts.handle_failed(at(60_000), "refused"), "once is enough");
        assert!(attempts.handle_failed(at(60_001), "silent"));
        assert!(!attempts.handle_failed(at(60_002), "refused"), "a cause that comes and goes fills no log");
        assert!(attempts.handle_failed(at(70_001), "refused"));
        assert!(attempts.handle_reached());
        assert_eq!(attempts, DialAttempts::default());
    }

    #[test]
    fn a_dial_that_took_long_is_reported_when_it_fails_and_a_node_that_was_never_missed_is_not() {
        let mut attempts = DialAttempts::default();
        attempts.handle_started(at(5_000));
        assert!(attempts.handle_failed(at(6_000), "silent"));
        let mut attempts = DialAttempts::default();
        attempts.handle_started(at(0));
        attempts.handle_failed(at(10), "refused");
        assert!(!attempts.handle_reached());
    }

    #[test]
    fn rejections_name_both_sides_as_the_dialling_node_sees_them() {
        let shop = ClusterName::new("shop").unwrap();
        let bar = ClusterName::new("bar").unwrap();
        let rejection = PeerRejection::Cluster { ours: shop, theirs: bar };
        assert!(describe_rejection(&rejection, false).contains("cluster shop and this node to bar"));
        assert!(describe_rejection(&rejection, true).contains("cluster bar and this node to shop"));
        let one = SettingMismatch { setting: "partitions".into(), ours: "32".into(), theirs: "48".into() };
        assert!(
            describe_rejection(&PeerRejection::SettingsDiffer(vec![one]), false)
                .contains("partitions is 32 there and 48 here")
        );
    }

    #[test]
    fn a_long_list_is_cut() {
        let one = |port| UnreachableAddress {
            address: format!("a:{port}"),
            cause: "refused".into(),
            next_try: Duration::from_millis(200),
        };
        let many: Vec<UnreachableAddress> = (1..=10).map(one).collect();
        assert_eq!(list_addresses(&many[..1]), "a:1 (refused; next try in 0.2 s)");
        assert!(
            list_addresses(&many).ends_with("a:8 (refused; next try in 0.2 s) and 2 more"),
            "{}",
            list_addresses(&many)
        );
    }
}
