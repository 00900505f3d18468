//! Usage bars and gauges.

use maud::{Markup, html};
use peerage_api::ByteSize;

use crate::view::View;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// Returns the CSS class that colors a usage of 80 % or more as a warning, and 90 % as an error.
fn severity_class(percent: f64) -> Option<&'static str> {
    (percent >= 80.0).then_some(if percent >= 90.0 { "full" } else { "high" })
}

/// Renders a share between 0 and 1 as a bar and a percentage.
pub(crate) fn render_bar(share: f64) -> Markup {
    let percent = (share * 100.0).clamp(0.0, 100.0).round();
    html! {
        span.use {
            svg.level aria-hidden="true" { rect class=[severity_class(percent)] width={ (percent) "%" } height="100%" {} }
            b { (percent) "%" }
        }
    }
}

/// Renders a share between 0 and 1 as a ring around a percentage.
pub(crate) fn render_ring(share: f64) -> Markup {
    let percent = (share * 100.0).clamp(0.0, 100.0).round();
    html! {
        span.ring {
            svg viewBox="0 0 20 20" aria-hidden="true" {
                circle cx="10" cy="10" r="9" {}
                circle class=[severity_class(percent)] cx="10" cy="10" r="9" pathLength="100" stroke-dasharray={ (percent) " 100" } {}
            }
            b { (percent) "%" }
        }
    }
}

/// Returns `used` divided by `total`, or 0 if the total is 0.
pub(crate) fn share(used: u64, total: u64) -> f64 {
    if total == 0 { 0.0 } else { used as f64 / total as f64 }
}

/// Formats the memory of a VM as "512 MiB" or "1.5 GiB".
pub(crate) fn format_memory_size(bytes: u64) -> String {
    let (unit_bytes, unit) = memory_unit(bytes);
    format!("{}\u{a0}{unit}", format_in_unit(bytes, unit_bytes))
}

/// Returns the unit for a size of memory, and its bytes.
fn memory_unit(bytes: u64) -> (u64, &'static str) {
    if bytes < GIB { (MIB, "MiB") } else { (GIB, "GiB") }
}

/// Formats whole mebibytes, or gibibytes with up to one decimal.
fn format_in_unit(bytes: u64, unit_bytes: u64) -> String {
    let steps = if unit_bytes == GIB { 10.0 } else { 1.0 };
    ((bytes as f64 / unit_bytes as f64 * steps).round() / steps).to_string()
}

impl View {
    /// Formats the memory of a VM as "85 of 512 MiB".
    pub(crate) fn format_memory_use(&self, used: u64, total: u64) -> String {
        let (unit_bytes, _) = memory_unit(total);
        let used = if memory_unit(used).0 == unit_bytes {
            format_in_unit(used, unit_bytes)
        } else {
            format_memory_size(used)
        };
        (self.messages().lists.used_of)(&used, &format_memory_size(total))
    }

    /// Formats bytes as "3.6 TiB of 8.0 TiB".
    pub(crate) fn format_share(&self, used: u64, total: u64) -> String {
        (self.messages().lists.used_of)(
            &ByteSize(used).to_binary_units(),
            &ByteSize(total).to_binary_units(),
        )
    }
}
