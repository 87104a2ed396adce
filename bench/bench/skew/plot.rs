//! Draws `bench skew` as SVG: a column for each sort of actors, with the replies above the busiest node's load.

use super::calls::Second;
use super::{Case, Figures};

const WIDTH: f64 = 250.0;
const HEIGHT: f64 = 130.0;
const MARGIN: f64 = 50.0;
/// By count, and by load.
const COLOURS: [&str; 2] = ["#d55e00", "#0072b2"];

/// One row of panels.
struct Row {
    title: &'static str,
    /// The lowest, the middle and the highest value.
    ticks: [f64; 3],
    value: fn(&Second) -> f64,
}

const ROWS: [Row; 2] = [
    Row {
        title: "answered calls, %",
        ticks: [0.0, 50.0, 100.0],
        value: |second| 100.0 * f64::from(second.answered) / f64::from(second.made),
    },
    Row {
        title: "busiest node / lower bound",
        ticks: [1.0, 2.0, 3.0],
        value: |second| second.busiest_to_bound,
    },
];

/// Returns the text of the file.
pub(crate) fn plot(figures: &Figures) -> String {
    let width = MARGIN + (WIDTH + MARGIN) * (figures.cases.len() / 2) as f64;
    let height = MARGIN + 2.0 * (HEIGHT + MARGIN);
    let [by_count, by_load] = COLOURS;
    let mut lines = vec![
        format!(
            r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" font-family="sans-serif" font-size="11">"#
        ),
        r#"<rect width="100%" height="100%" fill="white"/>"#.to_owned(),
        format!(r#"<text x="{MARGIN}" y="18" fill="{by_count}">— by count</text>"#),
        format!(r#"<text x="140" y="18" fill="{by_load}">— with rebalance_by_load</text>"#),
    ];
    for (column, cases) in figures.cases.chunks(2).enumerate() {
        for (at, row) in ROWS.iter().enumerate() {
            let left = MARGIN + column as f64 * (WIDTH + MARGIN);
            let top = MARGIN + at as f64 * (HEIGHT + MARGIN);
            lines.push(format!(r#"<g transform="translate({left} {top})">"#));
            lines.extend(panel(row, cases, figures.phase_s as usize));
            lines.push("</g>".to_owned());
        }
    }
    lines.join("\n") + "\n</svg>\n"
}

fn panel(row: &Row, cases: &[Case], phase_s: usize) -> Vec<String> {
    let end = cases[0].seconds.len();
    let [low, _, high] = row.ticks;
    let x = |second: usize| WIDTH * second as f64 / end as f64;
    let y = |value: f64| HEIGHT * (high - value.clamp(low, high)) / (high - low);

    let mut lines =
        vec![format!(r#"<text y="-10" font-weight="bold">{:?}: {}</text>"#, cases[0].actors, row.title)];
    for tick in row.ticks {
        lines.push(format!(r#"<path d="M0 {}h{WIDTH}" stroke="gainsboro"/>"#, y(tick)));
        lines.push(format!(r#"<text x="-6" y="{}" text-anchor="end">{tick}</text>"#, y(tick) + 4.0));
    }
    for (second, event) in [(end - 2 * phase_s, ": five nodes"), (end - phase_s, ": new hot keys"), (end, "")]
    {
        let left = x(second);
        lines.push(format!(r#"<path d="M{left:.1} 0v{HEIGHT}" stroke="gray" stroke-dasharray="3"/>"#));
        lines.push(format!(
            r#"<text x="{left:.1}" y="{HEIGHT}" dy="15" text-anchor="middle">{second} s{event}</text>"#
        ));
    }
    for (case, colour) in cases.iter().zip(COLOURS) {
        let values = case.seconds.iter().map(row.value).enumerate();
        let points: Vec<String> = values.map(|(at, value)| format!("{:.1},{:.1}", x(at), y(value))).collect();
        lines.push(format!(
            r#"<polyline points="{}" fill="none" stroke="{colour}" stroke-width="1.5"/>"#,
            points.join(" ")
        ));
    }
    lines
}
