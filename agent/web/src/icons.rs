//! The icons of the web UI, as inline SVG.

use maud::{Markup, html};

/// An icon: the outline of a drawing of 16 by 16 units.
#[derive(Debug, Clone, Copy)]
pub(super) struct Icon(&'static str);

impl Icon {
    pub(super) const SUMMARY: Self =
        Self("M2 13.5h12M3.5 13.5V9h2v4.5M7 13.5V3h2v10.5M10.5 13.5V6.5h2v7");
    pub(super) const CLUSTER: Self =
        Self("M6.5 2h3v3h-3zM2 11h3v3H2zM11 11h3v3h-3zM7 5l-3 6M9 5l3 6M5 12.5h6");
    pub(super) const GUESTS: Self = Self("M2 3h12v8H2zM6 14h4M8 11v3");
    pub(super) const POOL: Self = Self("M8 2l6 3-6 3-6-3zM2 8l6 3 6-3M2 11l6 3 6-3");
    pub(super) const FAILOVER: Self =
        Self("M2.5 5h11M11 2.5 13.5 5 11 7.5M13.5 11h-11M5 8.5 2.5 11 5 13.5");
    pub(super) const FIREWALL: Self =
        Self("M2 3h12v10H2zM2 6.3h12M2 9.7h12M8 3v3.3M5 6.3v3.4M11 6.3v3.4M8 9.7V13");
    pub(super) const AFFINITY: Self = Self("M2 6h3.5v4H2zM10.5 6H14v4h-3.5zM8 2v12");
    pub(super) const REPLICATION: Self = Self("M2 2h6v5H2zM8 9h6v5H8zM4 9v2.5h2M12 7V4.5h-2");
    pub(super) const CONSOLE: Self = Self("M2 3h12v10H2zM4.5 6l2 2-2 2M8 10.5h3");
    pub(super) const HARDWARE: Self =
        Self("M4 4h8v8H4zM6.5 2v2M9.5 2v2M6.5 12v2M9.5 12v2M2 6.5h2M2 9.5h2M12 6.5h2M12 9.5h2");
    pub(super) const OPTIONS: Self = Self("M2 4h12M2 8h12M2 12h12M5 2.5v3M11 6.5v3M7 10.5v3");
    pub(super) const STORAGE: Self =
        Self("M2.5 2.5h11v4.5h-11zM2.5 9h11v4.5h-11zM5 4.75h.1M5 11.25h.1");
    pub(super) const NETWORK: Self =
        Self("M8 2a6 6 0 1 0 .01 0M2 8h12M8 2c-3.2 3-3.2 9 0 12M8 2c3.2 3 3.2 9 0 12");
    pub(super) const PERMISSIONS: Self = Self("M5 8a3 3 0 1 0 .01 0M7.2 8.8 13.5 2.5M11 5l2 2");
    pub(super) const CERTIFICATES: Self =
        Self("M8 1.8l5 1.9v4c0 3-2 5.2-5 6.5-3-1.3-5-3.5-5-6.5v-4zM5.8 8l1.6 1.6 3-3.2");
    pub(super) const NOTIFICATIONS: Self = Self("M2 3.5h12v9H2zM2 4l6 5 6-5");
    pub(super) const TASKS: Self =
        Self("M2 4l1.5 1.5L6 3M2 11l1.5 1.5L6 10M8.5 4.5H14M8.5 11.5H14");
    pub(super) const UPDATES: Self = Self("M8 2v8M4.8 7L8 10.2 11.2 7M2.5 11v2.8h11V11");
    pub(super) const METRICS: Self = Self("M2 2v12h12M4.5 10.5l3-4 2.5 2L13.5 4");
    pub(super) const FILES: Self = Self("M2 3.5h4.5L8 5h6v7.5H2z");
    pub(super) const BACKUP: Self = Self("M2 3h12v3H2zM3 6v7.5h10V6M6.5 8.8h3");
    pub(super) const EVENTS: Self = Self("M8 2a6 6 0 1 0 .01 0M8 4.5V8l2.5 1.5");
    pub(super) const SETTINGS: Self =
        Self("M5.5 3.5H14M5.5 8H14M5.5 12.5H14M2.3 3.5h.1M2.3 8h.1M2.3 12.5h.1");
    pub(super) const AUDIT: Self = Self("M7 2.5a4.5 4.5 0 1 0 .01 0M10.3 10.3 14 14");
    pub(super) const COPY: Self = Self("M6 6h7.5v7.5H6zM10 6V2.5H2.5V10H6");
    pub(super) const CONTAINER: Self = Self("M8 2l5.5 3v6L8 14l-5.5-3V5zM2.5 5 8 8l5.5-3M8 8v6");
    pub(super) const TEMPLATE: Self = Self("M3.5 2H10l2.5 2.5V14h-9zM6 8h4M6 11h4");
    pub(super) const POWER: Self = Self("M8 2v6M5 4.2a5 5 0 1 0 6 0");
    pub(super) const PLUS: Self = Self("M8 3v10M3 8h10");
    pub(super) const OUT: Self = Self("M9 3h4v4M13 3 7.5 8.5M12 9v4H3V4h4");
}

impl maud::Render for Icon {
    fn render(&self) -> Markup {
        html! { svg.ico viewBox="0 0 16 16" aria-hidden="true" { path d=(self.0) {} } }
    }
}

/// Renders the logo: a ring of equal nodes.
pub(super) fn render_logo() -> Markup {
    html! {
        svg.mark viewBox="0 0 16 16" aria-hidden="true" {
            circle cx="8" cy="8" r="6.1" fill="none" stroke="currentColor" stroke-width="3.5"
                stroke-linecap="round" stroke-dasharray="0 6.388" {}
        }
    }
}
