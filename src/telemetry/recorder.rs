//! The recorder behind the `metrics` facade.

use std::sync::OnceLock;
use std::time::Duration;

use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use tumen_actors::calls::call_durations::BUCKET_BOUNDS_US;

use crate::error::{Error, Result};

/// Interval at which recorded values move into their buckets. Without it they would pile up until the next scrape.
const UPKEEP_EVERY: Duration = Duration::from_secs(5);

static RECORDER: OnceLock<PrometheusHandle> = OnceLock::new();

/// Adds everything that this process records with the [`metrics`] facade to `GET /metrics`. Histograms whose names end with
/// `_seconds` get buckets from 100 µs to 10 s; others become summaries. Names must not begin with `tumen_` or `process_`.
///
/// ```
/// use tumen::telemetry::{install_metrics, metrics};
///
/// install_metrics()?;
/// metrics::counter!("orders_total", "country" => "mn").increment(1);
/// # Ok::<(), tumen::Error>(())
/// ```
///
/// # Errors
/// The process already has a recorder, which stays installed, or a thread can't be started.
pub fn install_metrics() -> Result<()> {
    let durations = metrics_exporter_prometheus::Matcher::Suffix("_seconds".into());
    let builder = PrometheusBuilder::new()
        .set_buckets_for_metric(durations, &BUCKET_BOUNDS_US.map(|us| us as f64 / 1e6));
    let installed = builder.and_then(PrometheusBuilder::install_recorder).map_err(Error::rejected)?;
    let recorder = RECORDER.get_or_init(|| installed);
    let upkeep = std::thread::Builder::new().name("metrics".into()).spawn(|| {
        loop {
            std::thread::sleep(UPKEEP_EVERY);
            recorder.run_upkeep();
        }
    });
    upkeep.map(drop).map_err(|err| Error::System { what: "cannot start the thread for metrics", why: err })
}

/// The application's metrics in the format of Prometheus.
pub(crate) fn render() -> String {
    RECORDER.get().map(PrometheusHandle::render).unwrap_or_default()
}
