//! Output while the demonstration runs: a table that is redrawn in place, or lines if there is no terminal.

use std::io::{self, IsTerminal, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use comfy_table::{Table, presets};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use super::change::ObservedCluster;
use super::fleet::Fleet;
use super::http_client::HttpClient;
use super::load::{LoadGenerator, RequestCounts};

/// Interval between updates of the table.
const TABLE_EVERY: Duration = Duration::from_millis(200);
/// Interval between lines without a terminal.
const LINE_EVERY: Duration = Duration::from_secs(1);

/// Displays the state of the cluster until it is dropped.
#[derive(Debug)]
pub(crate) struct Screen {
    table: Option<ProgressBar>,
    stopping: Arc<AtomicBool>,
    painter: Option<JoinHandle<()>>,
}

impl Screen {
    /// Creates a table on a terminal. Otherwise the output consists of lines on stderr, because stdout is reserved for the
    /// summary.
    pub(crate) fn new(json: bool) -> Self {
        let table = (!json && io::stdout().is_terminal()).then(|| {
            let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stdout());
            bar.set_style(ProgressStyle::with_template("{msg}").expect("the template is well-formed"));
            bar
        });
        Self { table, stopping: Arc::default(), painter: None }
    }

    /// Prints a message.
    pub(crate) fn print(&self, what: &str) {
        match &self.table {
            Some(table) => table.println(what),
            None => print_line(what),
        }
    }

    /// Starts to display the cluster.
    pub(crate) fn watch(&mut self, fleet: &Arc<Fleet>, load: &Arc<LoadGenerator>) {
        let fleet = Arc::clone(fleet);
        let load = Arc::clone(load);
        let table = self.table.clone();
        let stopping = Arc::clone(&self.stopping);
        let paint = move || {
            let client = HttpClient::new();
            let mut rate_meter = RateMeter { at: Instant::now(), counts: load.counts() };
            let mut updated_at = Instant::now();
            while !stopping.load(Ordering::Relaxed) {
                std::thread::sleep(TABLE_EVERY);
                let every = if table.is_some() { TABLE_EVERY } else { LINE_EVERY };
                if updated_at.elapsed() < every {
                    continue;
                }

                updated_at = Instant::now();
                let observed = query_cluster(&client, &fleet);
                let (rate, counts) = rate_meter.update(&load);
                match &table {
                    Some(table) => table.set_message(render_table(&fleet, observed.as_ref(), rate, &counts)),
                    None => print_line(&render_line(&fleet, observed.as_ref(), rate, &counts)),
                }
            }
        };

        // The demonstration also works without this thread.
        self.painter = std::thread::Builder::new().name("screen".into()).spawn(paint).ok();
    }

    /// Stops the display. The last table stays visible.
    pub(crate) fn end(&mut self) {
        self.stopping.store(true, Ordering::Relaxed);
        if let Some(painter) = self.painter.take() {
            drop(painter.join());
        }
        if let Some(table) = self.table.take() {
            table.abandon();
        }
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        self.end();
    }
}

fn print_line(what: &str) {
    // A closed stderr leaves no place to report the error to.
    drop(writeln!(io::stderr(), "{what}"));
}

/// The cluster as seen by the first node that responds.
fn query_cluster(client: &HttpClient, fleet: &Fleet) -> Option<ObservedCluster> {
    let running = fleet.nodes().iter().enumerate().filter(|(node, _)| fleet.is_running(*node));
    running.map(|(_, node)| ObservedCluster::query(client, &node.http)).find_map(Result::ok)
}

/// Computes the requests per second since the last update.
struct RateMeter {
    at: Instant,
    counts: RequestCounts,
}

impl RateMeter {
    fn update(&mut self, load: &LoadGenerator) -> (f64, RequestCounts) {
        let counts = load.counts();
        let seconds = self.at.elapsed().as_secs_f64().max(0.001);
        let answered = counts.ok - self.counts.ok;
        self.at = Instant::now();
        self.counts = counts.clone();
        (answered as f64 / seconds, counts)
    }
}

fn render_table(
    fleet: &Fleet,
    observed: Option<&ObservedCluster>,
    rate: f64,
    counts: &RequestCounts,
) -> String {
    let mut table = Table::new();
    table.load_style(presets::UTF8_BORDERS_ONLY);
    table.set_header(["node", "state", "primaries", "all replicas", "http"]);
    for node in fleet.nodes() {
        let (state, (led, held)) = node_state(observed, &node.name);
        table.add_row([
            node.name.clone(),
            state,
            led.to_string(),
            (led + held).to_string(),
            node.http.clone(),
        ]);
    }
    let version = observed.map_or_else(|| "-".into(), |seen| seen.cluster.version.to_string());
    format!("{table}\nversion {version}   {}", request_text(rate, counts))
}

fn render_line(
    fleet: &Fleet,
    observed: Option<&ObservedCluster>,
    rate: f64,
    counts: &RequestCounts,
) -> String {
    let nodes: Vec<String> = (fleet.nodes().iter())
        .map(|node| {
            let (state, (led, _)) = node_state(observed, &node.name);
            format!("{} {state} {led}", node.name)
        })
        .collect();
    format!("  {}   {}", nodes.join(", "), request_text(rate, counts))
}

fn request_text(rate: f64, counts: &RequestCounts) -> String {
    let RequestCounts { ok, failed, repeated, redirected, .. } = counts;
    format!(
        "{rate:.0} requests/s, {ok} succeeded, {repeated} retried, {redirected} redirected, {failed} failed"
    )
}

/// A node's state, its number of primaries and its number of other replicas.
fn node_state(observed: Option<&ObservedCluster>, name: &str) -> (String, (usize, usize)) {
    let state = observed.and_then(|seen| seen.cluster.nodes.iter().find(|node| node.name == name));
    let mut state = state.map_or_else(|| "-".to_owned(), |node| node.state.clone());
    if observed.is_some_and(|seen| seen.cluster.leader.as_deref() == Some(name)) {
        state.push_str(", leader");
    }
    (state, observed.map_or((0, 0), |seen| seen.replicas_on(name)))
}
