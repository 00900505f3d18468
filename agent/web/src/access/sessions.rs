//! The table of sign-in sessions.

use maud::{Markup, html};
use peerage_api::access::Session;

use crate::view::View;

/// Parts of a `User-Agent` header, each with its name. The order matters: most user agents also
/// contain the parts that are listed later.
const BROWSERS: &[(&str, &str)] =
    &[("Firefox/", "Firefox"), ("Edg/", "Edge"), ("Chrome/", "Chrome"), ("Safari/", "Safari")];
const SYSTEMS: &[(&str, &str)] = &[
    ("Android", "Android"),
    ("iPhone", "iOS"),
    ("iPad", "iPadOS"),
    ("Windows", "Windows"),
    ("Mac OS", "macOS"),
    ("Linux", "Linux"),
];

/// Renders these sessions. `end` renders the control that ends one.
pub(super) fn render_sessions_table(
    view: &View,
    sessions: &[Session],
    end: impl Fn(&Session) -> Markup,
) -> Markup {
    let labels = &view.messages().account;
    html! {
        table.cards {
            thead {
                tr {
                    th { (labels.last_used) } th { (labels.on) } th { (labels.from) } th { (labels.browser) }
                    th { span.vh { (labels.end_it) } }
                }
            }
            tbody {
                @for session in sessions {
                    tr data-key=(session.id) {
                        td.lead-c data-th=(labels.last_used) {
                            (view.render_relative_time(&session.used))
                            @if session.current { " " span.tag { (labels.this_one) } }
                        }
                        td data-th=(labels.on) { b { (session.node) } }
                        td data-th=(labels.from) { (session.address.as_deref().unwrap_or_default()) }
                        @let browser = session.browser.as_deref().unwrap_or_default();
                        td.soft data-th=(labels.browser) title=(browser) { (browser_name(browser)) }
                        td.num { @if !session.current { (end(session)) } }
                    }
                }
            }
        }
    }
}

/// Returns a short browser and OS name for a `User-Agent` header.
fn browser_name(user_agent: &str) -> String {
    let [browser, system] = [BROWSERS, SYSTEMS].map(|names| {
        names.iter().find(|(mark, _)| user_agent.contains(mark)).map(|(_, name)| *name)
    });
    match (browser, system) {
        (Some(browser), Some(system)) => format!("{browser}, {system}"),
        (Some(browser), None) => browser.to_owned(),
        _ => user_agent.to_owned(),
    }
}
