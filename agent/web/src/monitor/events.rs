//! The events page, which lists the events that this node observed.

use axum::extract::Query;
use axum::response::Response;
use maud::{Markup, html};
use peerage_api::monitor::events::Event;
use peerage_api::text::url_encoded;
use peerage_server::api::FeedEvent;
use serde::Deserialize;

use crate::menu::Page;
use crate::page::try_page;
use crate::view::View;
use crate::widgets::filter::Filter;

/// The keys that the filter supports.
const KEYS: [&str; 2] = ["kind", "node"];

/// Number of events shown initially, and added by each request for older ones.
const PAGE_SIZE: usize = 100;
const SHOWN_MAX: usize = 4096;

/// Event kinds shown by the "Problems" filter. The next two constants list those of the "Nodes" and
/// "Permissions" filters.
const PROBLEMS: [&str; 4] = ["suspect", "down", "sign-in-failed", "duplicate"];
const NODES: [&str; 13] = [
    "joined",
    "left",
    "removed",
    "renamed",
    "accepted",
    "unaccepted",
    "alive",
    "suspect",
    "down",
    "stopped",
    "created",
    "backup",
    "restored",
];
const RIGHTS: [&str; 3] = ["access", "signed-in", "sign-in-failed"];

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct EventListQuery {
    /// The filter expression from the search box.
    q: String,
    /// The selected group of event kinds.
    of: String,
    /// Number of events to show.
    most: Option<usize>,
}

pub(crate) async fn show_events(view: View, Query(query): Query<EventListQuery>) -> Response {
    let filter = Filter::parse(&query.q, &KEYS);
    let most = query.most.unwrap_or(PAGE_SIZE).clamp(1, SHOWN_MAX);
    let latest = match view.caller() {
        Some(caller) => view.agent.latest_events(caller, most, |event| {
            is_in_group(&query.of, event) && matches_filter(&view, &filter, event)
        }),
        None => Ok(Vec::new()),
    };
    let events = try_page!(view, latest);
    let labels = &view.messages().events;
    let content = html! {
        section.panel {
            form.tools role="search" {
                input type="hidden" name="of" value=(query.of);
                div.query {
                    input type="search" name="q" value=(query.q) placeholder=(labels.filter)
                        aria-label=(labels.filter_label) spellcheck="false";
                }
                button.btn { (view.messages().nodes.apply) }
                (render_event_group_links(&view, &query))
            }
            @if events.is_empty() {
                div.nil { h2 { (labels.none) } p { (labels.since) } }
            } @else {
                // While the user is reading, the script does not insert new events but shows this
                // button, which reveals them.
                button.more-new type="button" hidden data-new=(labels.new) {}
                ol.ev data-calm { @for event in &events { (render_event_row(&view, event)) } }
            }
            div.foot {
                span.why { (labels.since) }
                @if events.len() == most {
                    a.push href={
                        (Page::Events.path()) "?q=" (url_encoded(&query.q, false))
                        "&of=" (url_encoded(&query.of, false)) "&most=" (most + PAGE_SIZE)
                    } { (labels.older) }
                }
            }
        }
    };
    let facts = html! { li { ((labels.fact)(&view.agent.names().0)) } };
    view.render_section_page(Page::Events, &facts, &Markup::default(), &content)
}

fn matches_filter(view: &View, filter: &Filter<'_>, event: &FeedEvent) -> bool {
    filter.matches(
        || format!("{} {} {}", event.kind, event.message, view.translate(&event.message)),
        |key| match key {
            "kind" => event.kind.to_owned(),
            _ => event.node.clone().unwrap_or_default(),
        },
    )
}

fn is_in_group(group: &str, event: &FeedEvent) -> bool {
    match group {
        "trouble" => PROBLEMS.contains(&event.kind) || event.data["notice"] == "begins",
        "nodes" => NODES.contains(&event.kind),
        "settings" => event.kind == "settings",
        "rights" => RIGHTS.contains(&event.kind),
        _ => true,
    }
}

fn render_event_group_links(view: &View, query: &EventListQuery) -> Markup {
    let labels = &view.messages().events;
    let groups = [
        ("", labels.all),
        ("trouble", labels.problems),
        ("nodes", labels.nodes),
        ("settings", labels.settings),
        ("rights", labels.rights),
    ];
    html! {
        nav.sub.flat aria-label=(labels.filter_label) {
            @for (group, name) in groups {
                a href={ (Page::Events.path()) "?of=" (group) "&q=" (url_encoded(&query.q, false)) }
                    aria-current=[(query.of == group).then_some("page")] { (name) }
            }
        }
    }
}

/// Renders an event as one line.
pub(crate) fn render_event_row(view: &View, event: &Event) -> Markup {
    // The ID still leads to a node after a rename.
    let member_id =
        event.data["id"].as_str().filter(|id| view.members().iter().any(|member| member.id == *id));
    html! {
        li data-key=(event.id) {
            (view.render_time(&event.at))
            i.g.(event_icon_class(event)) aria-hidden="true" {}
            @match &event.node {
                Some(node) => { a href={ "/nodes/" (url_encoded(member_id.unwrap_or(node), false)) } { (node) } }
                None => { span {} }
            }
            p {
                // Link to the history, which still exists if the document was removed.
                @match event.data["path"].as_str() {
                    Some(path) => a href={ "/history/" (url_encoded(path, true)) } { (view.render_event_text(event)) },
                    None => (view.render_event_text(event)),
                }
            }
        }
    }
}

/// Returns the icon class for an event, by its kind.
fn event_icon_class(event: &Event) -> &'static str {
    match &*event.kind {
        "alive" => "alive",
        "suspect" => "suspect",
        "down" | "stopped" => "down",
        "left" => "left",
        "removed" => "removed",
        "settings" | "joined" | "created" | "accepted" | "renamed" | "backup" | "restored" => {
            "pass"
        }
        "guest" | "guest-power"
            if event.data["state"] == "crashed" || event.data["step"] == "failed" =>
        {
            "warn"
        }
        "access" | "signed-in" | "certificate" | "guest" | "guest-power" | "maintenance" => "info",
        "sign-in-failed" => "refuses",
        _ if event.data["notice"] == "ends" => "pass",
        _ => "warn",
    }
}
