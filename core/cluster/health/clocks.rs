//! Finds the nodes whose wall clocks are wrong. No node knows the true time, so the median of all clocks stands for it.

use super::Reason;
use crate::UnixMillis;
use crate::ids::NodeName;

/// Largest difference from the median that is not reported, in milliseconds.
const SKEW_MAX_MS: u64 = 5000;

/// Compares what the nodes' clocks show at one moment. The first clock is the comparing node's own.
///
/// If two clocks are in the middle, the one nearer to the comparing node's clock counts. So in a cluster of two, each
/// node reports the other.
pub fn skewed_clocks(clocks: &[(NodeName, UnixMillis)]) -> Vec<Reason> {
    let Some((_, own)) = clocks.first() else { return Vec::new() };
    let mut times: Vec<u64> = clocks.iter().map(|(_, time)| time.0).collect();
    times.sort_unstable();
    let median = own.0.clamp(times[(times.len() - 1) / 2], times[times.len() / 2]);

    let skewed = clocks.iter().filter(|(_, time)| time.0.abs_diff(median) > SKEW_MAX_MS);
    let reason = |(node, time): &(NodeName, UnixMillis)| Reason::ClockSkewed {
        node: node.clone(),
        seconds: time.0.abs_diff(median).saturating_add(500) / 1000,
        is_ahead: time.0 > median,
    };
    skewed.map(reason).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(seconds: &[u64]) -> Vec<String> {
        let clock = |(at, second)| (NodeName::new(&format!("n{at}")).unwrap(), UnixMillis(1000 * second));
        let clocks: Vec<_> = seconds.iter().copied().enumerate().map(clock).collect();
        skewed_clocks(&clocks).iter().map(|it| it.node().unwrap().to_string()).collect()
    }

    #[test]
    fn the_minority_is_named_even_by_itself() {
        assert_eq!(named(&[100, 3700, 101]), ["n1"]);
        assert_eq!(named(&[3700, 100, 101]), ["n0"]);
        assert_eq!(named(&[0, 100, 101, 102]), ["n0"]);
        assert_eq!(named(&[100, 200]), ["n1"]);
        assert_eq!(named(&[200, 100]), ["n1"]);
        assert!(named(&[100, 105, 96]).is_empty());
    }
}
