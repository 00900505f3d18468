//! The table of sign-in sessions.

use maud::{Markup, html};
use peerage_api::access::Session;

use super::view::View;

/// Renders these sessions. `end` renders the control that ends one.
pub(super) fn table(view: &View, sessions: &[Session], end: impl Fn(&Session) -> Markup) -> Markup {
    let words = &view.messages().account;
    html! {
        table.cards {
            thead {
                tr {
                    th { (words.last_used) } th { (words.on) } th { (words.from) } th { (words.browser) }
                    th { span.vh { (words.end_it) } }
                }
            }
            tbody {
                @for session in sessions {
                    tr data-key=(session.id) {
                        td.lead-c data-th=(words.last_used) {
                            (view.time(&session.used))
                            @if session.current { " " span.tag { (words.this_one) } }
                        }
                        td data-th=(words.on) { b { (session.node) } }
                        td data-th=(words.from) { (session.address.as_deref().unwrap_or_default()) }
                        @let browser = session.browser.as_deref().unwrap_or_default();
                        td.soft data-th=(words.browser) title=(browser) { (browser_name(browser)) }
                        td.num { @if !session.current { (end(session)) } }
                    }
                }
            }
        }
    }
}

/// Returns a short browser and OS name for a `User-Agent` header.
fn browser_name(agent: &str) -> String {
    let named = |names: &[(&str, &'static str)]| {
        names.iter().find(|(mark, _)| agent.contains(mark)).map(|(_, name)| *name)
    };
    // Order matters: most user agents also contain the names of the browsers listed later.
    let browser = named(&[
        ("Firefox/", "Firefox"),
        ("Edg/", "Edge"),
        ("Chrome/", "Chrome"),
        ("Safari/", "Safari"),
    ]);
    let system = named(&[
        ("Android", "Android"),
        ("iPhone", "iOS"),
        ("iPad", "iPadOS"),
        ("Windows", "Windows"),
        ("Mac OS", "macOS"),
        ("Linux", "Linux"),
    ]);
    match (browser, system) {
        (Some(browser), Some(system)) => format!("{browser}, {system}"),
        (Some(browser), None) => browser.to_owned(),
        _ => agent.to_owned(),
    }
}
