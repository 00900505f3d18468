//! The CPU and memory use on a guest's page, each with a sparkline of the recent samples.

use maud::{Markup, html};
use peerage_api::ByteSize;
use peerage_api::guests::{GuestDetail, Sample};
use peerage_inventory::SAMPLES_MAX;

use crate::view::View;

/// Size of a chart, in SVG user units.
const CHART_WIDTH: f64 = 100.0;
const CHART_HEIGHT: f64 = 20.0;

/// The space above and below the line of a chart.
const CHART_MARGIN: f64 = 1.0;

/// The lowest values for the top of a chart's scale, in percent and in bytes.
const CPU_TOP_MIN: f64 = 10.0;
const MEMORY_TOP_MIN: f64 = 1.0;

pub(super) fn render_load(view: &View, GuestDetail { guest, samples, .. }: &GuestDetail) -> Markup {
    let labels = &view.messages().guests;
    html! {
        @if guest.cpu_percent.is_some() || guest.memory_bytes.is_some() {
            dl.kv.meters #load title=(labels.last_minutes) {
                @if let Some(cpu) = guest.cpu_percent {
                    dt { (labels.cpu) }
                    dd {
                        (render_sparkline(samples, CPU_TOP_MIN, |sample| sample.cpu_percent))
                        span.nowrap { b { (format!("{cpu:.1}")) } " " small.soft { (labels.of_processor) } }
                    }
                }
                @if let Some(bytes) = guest.memory_bytes {
                    dt { (labels.memory) }
                    dd {
                        (render_sparkline(samples, MEMORY_TOP_MIN, memory_bytes))
                        b { (ByteSize(bytes).to_binary_units()) }
                    }
                }
            }
        }
    }
}

fn memory_bytes(sample: &Sample) -> Option<f64> {
    sample.memory_bytes.map(|bytes| bytes as f64)
}

/// Renders a sparkline, scaled from zero to the largest value but at least to `top_min`. The latest
/// sample is on the right.
fn render_sparkline(samples: &[Sample], top_min: f64, value: fn(&Sample) -> Option<f64>) -> Markup {
    let top = samples.iter().filter_map(value).fold(top_min, f64::max);
    let plot_height = CHART_HEIGHT - 2.0 * CHART_MARGIN;
    let mut points = Vec::new();
    for (steps_back, sample) in samples.iter().rev().enumerate() {
        let Some(measured) = value(sample) else { continue };
        let x = CHART_WIDTH * (1.0 - steps_back as f64 / (SAMPLES_MAX - 1) as f64);
        let y = CHART_MARGIN + plot_height * (1.0 - measured / top);
        points.push(format!("{x:.1},{:.1}", y));
    }
    html! {
        svg.spark viewBox={ "0 0 " (CHART_WIDTH) " " (CHART_HEIGHT) }
            preserveAspectRatio="none" aria-hidden="true"
        {
            polyline points=(points.join(" ")) {}
        }
    }
}
