//! The text format of Prometheus.

use std::fmt::{Display, Write};

use tumen_actors::histogram::{BUCKETS, HistogramCounts};

/// Microseconds that are formatted as seconds.
pub(super) struct Seconds(pub(super) u64);

impl Display for Seconds {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let whole = self.0 / 1_000_000;
        let rest = self.0 % 1_000_000;
        if rest == 0 {
            return write!(f, "{whole}");
        }
        let rest = format!("{rest:06}");
        write!(f, "{whole}.{}", rest.trim_end_matches('0'))
    }
}

#[derive(Clone, Copy)]
pub(super) enum Kind {
    Counter,
    Gauge,
    Histogram,
}

/// The text of the response. It consists of metric families, each followed by its samples.
#[derive(Default)]
pub(super) struct Page {
    pub(super) text: String,
    name: &'static str,
}

impl Page {
    /// Begins a metric family. All following samples belong to it until the next family begins.
    pub(super) fn family(&mut self, name: &'static str, kind: Kind, help: &str) {
        let kind = match kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
        };
        self.name = name;
        self.text.push_str(&format!("# HELP {name} {help}\n# TYPE {name} {kind}\n"));
    }

    pub(super) fn sample(&mut self, labels: &[(&str, &str)], value: impl Display) {
        self.sample_with_suffix("", labels, value);
    }

    /// Adds a sample whose name is the family's name with a suffix.
    pub(super) fn sample_with_suffix(&mut self, suffix: &str, labels: &[(&str, &str)], value: impl Display) {
        self.text.push_str(self.name);
        self.text.push_str(suffix);
        for (at, (label, is)) in labels.iter().enumerate() {
            self.text.push(if at == 0 { '{' } else { ',' });
            self.text.push_str(label);
            self.text.push_str("=\"");
            for character in is.chars() {
                match character {
                    '\\' => self.text.push_str("\\\\"),
                    '"' => self.text.push_str("\\\""),
                    '\n' => self.text.push_str("\\n"),
                    other => self.text.push(other),
                }
            }
            self.text.push('"');
        }
        let end = if labels.is_empty() { "" } else { "}" };
        // Writing to a string cannot fail.
        let _ = writeln!(self.text, "{end} {value}");
    }

    /// Adds the samples of a histogram with these labels, in seconds.
    pub(super) fn histogram(
        &mut self,
        labels: &[(&str, &str)],
        measured: &HistogramCounts,
        up_to_us: &[u64; BUCKETS],
    ) {
        let bounds = up_to_us.iter().map(|most| Seconds(*most).to_string()).chain(["+Inf".to_owned()]);
        let mut cumulative = 0;
        for (count, le) in measured.counts.iter().zip(bounds) {
            cumulative += count;
            let labels: Vec<_> = labels.iter().copied().chain([("le", &*le)]).collect();
            self.sample_with_suffix("_bucket", &labels, cumulative);
        }
        self.sample_with_suffix("_sum", labels, Seconds(measured.sum_us));
        self.sample_with_suffix("_count", labels, cumulative);
    }

    pub(super) fn gauge(&mut self, name: &'static str, help: &str, value: u64) {
        self.family(name, Kind::Gauge, help);
        self.sample(&[], value);
    }

    pub(super) fn counter(&mut self, name: &'static str, help: &str, value: u64) {
        self.family(name, Kind::Counter, help);
        self.sample(&[], value);
    }
}
