//! The page of events: what happened, as this node noticed it.

use std::collections::BTreeMap;

use axum::extract::Query;
use axum::response::Response;
use maud::{Markup, html};
use peerage_api::events::Event;
use peerage_api::text::url_encoded;
use peerage_server::api::Happening;
use serde::Deserialize;

use super::datacenter::Tab;
use super::filter::Filter;
use super::summary::happened;
use super::view::View;

/// By what events can be filtered.
const KEYS: [&str; 2] = ["kind", "node"];

/// How many events a page shows at first, and how many more each time.
const SHOWN: usize = 100;

/// The groups of kinds that one chooses by a word.
const TROUBLE: [&str; 4] = ["suspect", "down", "sign-in-failed", "duplicate"];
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

/// What the URL says.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Wanted {
    /// The filter.
    q: String,
    /// One of the groups of kinds.
    of: String,
    /// How many are shown.
    most: Option<usize>,
}

pub(super) async fn show(view: View, Query(wanted): Query<Wanted>) -> Response {
    let filter = Filter::read(&wanted.q, &KEYS);
    let fits = |event: &Happening| {
        is_of(&wanted.of, event)
            && filter.fits(
                || format!("{} {}", event.kind, event.message),
                |key| match key {
                    "kind" => event.kind.to_owned(),
                    _ => event.node.clone().unwrap_or_default(),
                },
            )
    };
    let most = wanted.most.unwrap_or(SHOWN).clamp(1, 4096);
    let latest = match &view.asking.who {
        Ok(caller) => view.agent.latest_events(caller, most, fits),
        Err(_) => Ok(Vec::new()),
    };
    let events = match latest {
        Ok(events) => events,
        Err(error) => return view.failed(&error),
    };
    let words = &view.words().events;
    let content = html! {
        section.panel {
            form.tools role="search" {
                input type="hidden" name="of" value=(wanted.of);
                div.query {
                    input type="search" name="q" value=(wanted.q) placeholder=(words.filter)
                        aria-label=(words.filter_label) spellcheck="false";
                }
                button.btn { (view.words().nodes.apply) }
                (kinds(&view, &wanted))
            }
            @if events.is_empty() {
                div.nil { h2 { (words.none) } p { (words.since) } }
            } @else {
                // New ones wait while somebody reads here.
                button.more-new type="button" hidden data-new=(words.new) {}
                div lang="en" { (days(&events)) }
            }
            div.foot {
                span.why { (words.since) }
                @if events.len() == most {
                    a.push href={
                        (Tab::Events.path()) "?q=" (url_encoded(&wanted.q, false))
                        "&of=" (url_encoded(&wanted.of, false)) "&most=" (most + SHOWN)
                    } { (words.older) }
                }
            }
        }
    };
    let facts = html! { li { ((words.fact)(&view.agent.names().0)) } };
    view.tab(Tab::Events, &facts, &content).await
}

fn is_of(group: &str, event: &Happening) -> bool {
    match group {
        "trouble" => TROUBLE.contains(&event.kind) || event.data["notice"] == "begins",
        "nodes" => NODES.contains(&event.kind),
        "settings" => event.kind == "settings",
        "rights" => RIGHTS.contains(&event.kind),
        _ => true,
    }
}

fn kinds(view: &View, wanted: &Wanted) -> Markup {
    let words = &view.words().events;
    let groups = [
        ("", words.all),
        ("trouble", words.trouble),
        ("nodes", words.nodes),
        ("settings", words.settings),
        ("rights", words.rights),
    ];
    html! {
        nav.sub.flat aria-label=(words.filter_label) {
            @for (group, name) in groups {
                a href={ (Tab::Events.path()) "?of=" (group) "&q=" (url_encoded(&wanted.q, false)) }
                    aria-current=[(wanted.of == group).then_some("page")] { (name) }
            }
        }
    }
}

/// The events by days, the latest first.
fn days(events: &[Event]) -> Markup {
    let mut days: BTreeMap<&str, Vec<&Event>> = BTreeMap::new();
    for event in events {
        days.entry(event.at.get(..10).unwrap_or_default()).or_default().push(event);
    }
    html! {
        @for (day, events) in days.iter().rev() {
            section data-key=(day) {
                p.day { (day) " UTC" }
                ol.ev data-calm { @for event in events { (happened(event)) } }
            }
        }
    }
}
