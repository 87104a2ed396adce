//! The addresses by which a node finds others: a list, a discovery function that is called repeatedly, or both.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

/// The most addresses that are dialled. Further ones are logged and ignored.
pub const SEEDS_MAX: usize = 1024;

/// Discovers the addresses of cluster ports, as `host:port`. If it returns an empty list, the previous result stays in
/// use.
pub type SeedDiscovery = Arc<dyn Fn() -> BoxFuture<'static, Vec<String>> + Send + Sync>;

/// Returns true if a connected node must still search as if it were alone.
pub type AloneCheck = Arc<dyn Fn() -> bool + Send + Sync>;

/// The longest delay between two searches of a node that is alone.
pub const ALONE_WAIT_MAX: Duration = Duration::from_secs(2);

/// First and longest delay between the searches of a node that is alone.
const ALONE_WAITS: (Duration, Duration) = (Duration::from_millis(50), ALONE_WAIT_MAX);

/// The addresses at which a node looks for others.
#[derive(Clone)]
pub struct Seeds {
    /// Addresses of cluster ports, as `host:port`. Each search resolves the host names among them. An address that
    /// doesn't respond is dialled forever, with a backoff.
    pub fixed: Vec<String>,
    /// Finds more addresses, for as long as the node runs.
    pub discover: Option<SeedDiscovery>,
    /// Interval between calls of `discover`, and between dials of addresses without a node in the view. Default 30 s. While
    /// the node is alone, the first delay is 50 ms. It grows to 2 s, or to this interval if that is shorter.
    pub refresh: Duration,
    /// Returns true if a connected node must keep searching as if it were alone. All its peers may be looking for the
    /// same first node, and must not give up. With `None`, connected nodes use `refresh`.
    pub still_alone: Option<AloneCheck>,
}

impl Seeds {
    /// Uses only these addresses.
    pub fn fixed<A: Into<String>>(addresses: impl IntoIterator<Item = A>) -> Self {
        let fixed = addresses.into_iter().map(Into::into).collect();
        Self { fixed, discover: None, refresh: Duration::from_secs(30), still_alone: None }
    }

    /// Uses the addresses that `discover` finds.
    pub fn discovered(discover: SeedDiscovery) -> Self {
        Self { discover: Some(discover), ..Self::fixed::<String>([]) }
    }

    /// Adds these addresses.
    #[must_use]
    pub fn and_fixed<A: Into<String>>(mut self, addresses: impl IntoIterator<Item = A>) -> Self {
        self.fixed.extend(addresses.into_iter().map(Into::into));
        self
    }

    /// Returns the delay until the next search. `searches_alone` is the number of searches since the node became alone, or
    /// `None` if it is connected.
    pub(super) fn wait(&self, searches_alone: Option<u32>) -> Duration {
        let (first, longest) = ALONE_WAITS;
        let wait = match searches_alone {
            Some(searches) => (first * 2_u32.pow(searches.min(16))).min(longest).min(self.refresh),
            None => self.refresh,
        };
        wait.max(Duration::from_millis(10))
    }
}

impl Default for Seeds {
    fn default() -> Self {
        Self::fixed::<String>([])
    }
}

impl fmt::Debug for Seeds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Seeds")
            .field("fixed", &self.fixed)
            .field("discovers", &self.discover.is_some())
            .field("refresh", &self.refresh)
            .finish()
    }
}
