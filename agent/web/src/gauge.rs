//! Usage bars and gauges.

use maud::{Markup, html};
use peerage_api::ByteSize;

use super::view::View;

/// Returns the CSS class that colors a usage of 80 % or more as a warning, and 90 % as an error.
fn severity_class(percent: f64) -> Option<&'static str> {
    (percent >= 80.0).then_some(if percent >= 90.0 { "full" } else { "high" })
}

/// Renders a share between 0 and 1 as a bar and a percentage.
pub(super) fn render_bar(share: f64) -> Markup {
    let percent = (share * 100.0).clamp(0.0, 100.0).round();
    html! {
        span.use {
            svg.level aria-hidden="true" { rect class=[severity_class(percent)] width={ (percent) "%" } height="100%" {} }
            b { (percent) "%" }
        }
    }
}

/// Renders a share between 0 and 1 as a ring around a percentage.
pub(super) fn render_ring(share: f64) -> Markup {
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
pub(super) fn share(used: u64, total: u64) -> f64 {
    if total == 0 { 0.0 } else { used as f64 / total as f64 }
}

impl View {
    /// Formats bytes as "3.6 TiB of 8.0 TiB".
    pub(super) fn format_share(&self, used: u64, total: u64) -> String {
        (self.messages().lists.used_of)(
            &ByteSize(used).to_binary_units(),
            &ByteSize(total).to_binary_units(),
        )
    }
}
