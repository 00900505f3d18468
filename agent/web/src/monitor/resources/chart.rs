//! Draws a time series as inline SVG.

use std::time::{Duration, UNIX_EPOCH};

use maud::{Markup, html};
use peerage_api::monitor::resources::{Range, UsageHistory};

use crate::view::View;

/// A gap of at least this share of the width is labelled.
const LABELLED_GAP: f64 = 0.2;

/// Maximum number of values of a series, which can come from another node.
const POINTS_MAX: usize = 320;

/// What the values of a chart measure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    /// A share of the whole, from 0 to 1.
    Share,
    /// CPU use where 1 is one CPU, so it can exceed 100 %.
    Cpus,
    Count,
    Bytes,
    BytesPerSecond,
    /// Bytes per second, shown as bits.
    Traffic,
}

/// A chart of up to two series, each given as its label and its name in the history.
pub(super) struct Chart<'c> {
    title: &'c str,
    unit: Unit,
    series: &'c [(&'c str, &'c str)],
    /// The name of the series that is drawn as a dashed limit.
    limit: Option<&'c str>,
}

/// A series as it is drawn.
struct Line<'l> {
    label: &'l str,
    /// Its CSS class: `first`, `second` or `limit`.
    class: &'static str,
    values: Vec<Option<f64>>,
}

/// The vertical axis.
#[derive(Debug, PartialEq)]
struct Scale {
    unit: &'static str,
    /// Converts a value to `unit`.
    factor: f64,
    /// The top of the axis, in `unit`.
    top: f64,
}

impl Scale {
    fn new(unit: Unit, peak: f64) -> Self {
        // `base` is the ratio between neighbouring units, and `factor` converts to the first one.
        let (names, base, factor): (&[&str], f64, f64) = match unit {
            Unit::Share => return Self { unit: "%", factor: 100.0, top: 100.0 },
            Unit::Cpus => (&["%"], 1.0, 100.0),
            Unit::Count => (&[""], 1.0, 1.0),
            Unit::Bytes => (&["KiB", "MiB", "GiB", "TiB", "PiB"], 1024.0, 1.0 / 1024.0),
            Unit::BytesPerSecond => (&["KiB/s", "MiB/s", "GiB/s"], 1024.0, 1.0 / 1024.0),
            Unit::Traffic => (&["kbit/s", "Mbit/s", "Gbit/s"], 1000.0, 8.0 / 1000.0),
        };
        // Take the largest unit in which the peak is at least 1, and round the peak up from there.
        let exponent = (1..names.len())
            .take_while(|exponent| peak * factor >= base.powi(*exponent as i32))
            .count();
        let factor = factor / base.powi(exponent as i32);
        let scaled_peak = (peak * factor).max(1.0);
        let decade = 10f64.powf(scaled_peak.log10().floor());
        let tops = [1.0, 2.0, 4.0, 6.0, 8.0].map(|digit| digit * decade);
        let top = tops.into_iter().find(|top| *top >= scaled_peak);
        Self { unit: names[exponent], factor, top: top.unwrap_or(10.0 * decade) }
    }

    fn format(&self, value: Option<f64>) -> String {
        value.map_or("–".to_owned(), |value| format_number(value * self.factor))
    }

    /// Returns the distance from the top, in percent.
    fn y(&self, value: f64) -> f64 {
        100.0 - (value * self.factor / self.top * 100.0).clamp(0.0, 100.0)
    }
}

fn format_number(number: f64) -> String {
    if number < 100.0 {
        ((number * 10.0).round() / 10.0).to_string()
    } else {
        format!("{number:.0}")
    }
}

/// Returns two SVG paths: the outline of each run of values, and the area below them.
/// A step is 1 wide, with its value in the middle, and the chart is 100 high.
fn paths(values: &[Option<f64>], scale: &Scale) -> (String, String) {
    let mut line = String::new();
    let mut area = String::new();
    for (start, run) in runs(values).filter(|(_, run)| run[0].is_some()) {
        let ys = Vec::from_iter(run.iter().flatten().map(|value| scale.y(*value)));
        // Each value stands for a whole step, so the line reaches both of its edges.
        let mut outline = format!("M{start} {:.1}", ys[0]);
        for (at, y) in ys.iter().enumerate() {
            outline += &format!("L{}.5 {y:.1}", start + at);
        }
        outline += "h.5";
        area += &format!("{outline}V100H{start}Z");
        line += &outline;
    }
    (line, area)
}

/// Splits values into runs with and without data, each with its position.
fn runs(values: &[Option<f64>]) -> impl Iterator<Item = (usize, &[Option<f64>])> {
    let mut end = 0;
    values.chunk_by(|a, b| a.is_some() == b.is_some()).map(move |run| {
        end += run.len();
        (end - run.len(), run)
    })
}

impl<'c> Chart<'c> {
    pub(super) fn new(
        title: &'c str,
        unit: Unit,
        series: &'c [(&'c str, &'c str)],
        limit: Option<&'c str>,
    ) -> Self {
        Self { title, unit, series, limit }
    }

    /// Returns the first series, and each other one that has data.
    fn lines(&self, view: &View, history: &UsageHistory, points: usize) -> Vec<Line<'c>> {
        let series = self.series.iter().copied().zip(["first", "second"]);
        let limit = self.limit.map(|name| ((view.messages().resources.total, name), "limit"));
        let mut lines = Vec::new();
        for ((label, name), class) in series.chain(limit) {
            let values = series_values(history, name, points);
            if class == "first" || values.iter().any(Option::is_some) {
                lines.push(Line { label, class, values });
            }
        }
        lines
    }

    pub(super) fn render(&self, view: &View, history: &UsageHistory, range: Range) -> Markup {
        // An offline node has only its last hour, whichever range is selected.
        let range =
            Range::ALL.into_iter().find(|range| range.step_s() == history.step_s).unwrap_or(range);
        let labels = &view.messages().resources;
        let mut points = range.points();
        let mut step_s = range.step_s();
        // The first minutes of a cluster have a finer step, and as many values as there are.
        if history.step_s < Range::Hour.step_s() {
            let count = history.series.values().map(Vec::len).max().unwrap_or(0);
            points = count.clamp(2, POINTS_MAX);
            step_s = history.step_s;
        }

        let lines = self.lines(view, history, points);
        let highest = lines.iter().filter_map(|line| peak(&line.values)).fold(0.0, f64::max);
        let scale = Scale::new(self.unit, highest);
        let first_peak = format!("{} {}", scale.format(peak(&lines[0].values)), scale.unit);
        let description = (labels.graph)(self.title, &first_peak);
        let start_s = history.start_s.min(view.agent.now_ms() / 1000);
        html! {
            figure.chart data-start=(start_s) data-step=(step_s) {
                figcaption {
                    span { b { (self.title) } " " (scale.unit) " " span data-hovered {} }
                    @for Line { label, class, values } in &lines {
                        span.series.(class) {
                            (label) " "
                            b data-values=(Vec::from_iter(values.iter().map(|value| scale.format(*value))).join(" ")) { (scale.format(values[points - 1])) }
                        }
                    }
                }
                div.y aria-hidden="true" { @for share in [1.0, 0.5, 0.0] { span { (format_number(scale.top * share)) } } }
                svg role="img" aria-label=(description) {
                    @for (start, run) in runs(&lines[0].values).filter(|(_, run)| run[0].is_none()) {
                        rect x=(percent(start, points)) width=(percent(run.len(), points)) height="100%" fill="url(#hatch)" {}
                        @if run.len() as f64 >= LABELLED_GAP * points as f64 { text x=(percent(start + run.len() / 2, points)) y="40%" { (labels.no_data) } }
                    }
                    svg viewBox={ "0 0 " (points) " 100" } preserveAspectRatio="none" {
                        path.rules d={ "M0 0H" (points) "M0 50H" (points) "M0 100H" (points) } {}
                        @for Line { class, values, .. } in &lines {
                            @let (line, area) = paths(values, &scale);
                            @if *class == "first" { path.area d=(area) {} }
                            path.(class) d=(line) {}
                        }
                    }
                }
                div.x aria-hidden="true" {
                    @for third in 0..=3 { (render_axis_time(start_s + third * points as u64 / 3 * step_s, range, step_s, third == 3)) }
                }
            }
        }
    }
}

/// Returns the first `points` values of a series.
fn series_values(history: &UsageHistory, name: &str, points: usize) -> Vec<Option<f64>> {
    let mut values = Vec::from_iter((0..points).map(|at| *history.series.get(name)?.get(at)?));
    // The current step may not have its first sample yet.
    values[points - 1] = values[points - 1].or(values[points - 2]);
    values
}

fn peak(values: &[Option<f64>]) -> Option<f64> {
    values.iter().flatten().copied().reduce(f64::max)
}

fn percent(count: usize, points: usize) -> String {
    format!("{:.1}%", count as f64 * 100.0 / points as f64)
}

/// Renders a time in UTC. The script converts it to the browser's zone.
fn render_axis_time(time_s: u64, range: Range, step_s: u64, is_last: bool) -> Markup {
    let time =
        humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(time_s)).to_string();
    // The slices index into `YYYY-MM-DDThh:mm:ssZ`.
    let (format, text) = match range {
        // With seconds, the zone fits on the axis only once.
        _ if step_s < Range::Hour.step_s() => {
            ("seconds", [&time[11..19], if is_last { " UTC" } else { "" }].concat())
        }
        Range::Hour | Range::Day => ("clock", format!("{} UTC", &time[11..16])),
        Range::Week | Range::Year => ("date", time[..10].to_owned()),
    };
    html! { time datetime=(time) data-axis=(format) { (text) } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axis_ends_at_a_round_number_in_a_fitting_unit() {
        for (unit, peak, expected) in [
            (Unit::Share, 0.03, ("%", 100.0)),
            (Unit::Cpus, 2.5, ("%", 400.0)),
            (Unit::Bytes, 63.0 * f64::from(1 << 30), ("GiB", 80.0)),
            (Unit::Traffic, 110e6, ("Mbit/s", 1000.0)),
            (Unit::BytesPerSecond, 0.0, ("KiB/s", 1.0)),
        ] {
            let scale = Scale::new(unit, peak);
            assert_eq!((scale.unit, scale.top), expected);
        }
    }

    #[test]
    fn missing_values_interrupt_the_line() {
        let (line, _) =
            paths(&[Some(0.5), None, Some(1.0), Some(0.0)], &Scale::new(Unit::Share, 1.0));
        assert_eq!(line, "M0 50.0L0.5 50.0h.5M2 0.0L2.5 0.0L3.5 100.0h.5");
    }
}
