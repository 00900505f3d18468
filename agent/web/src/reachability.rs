//! The reachability page: a list of connectivity problems, followed by the full node-to-node
//! matrix.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use axum::extract::Query;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::links::{ListReach, Reach, Reached};
use peerage_api::members::{Member, MemberState};
use peerage_api::text::url_encoded;
use serde::Deserialize;

use super::datacenter::Tab;
use super::view::View;

/// Number of nodes per page.
const SHOWN: u32 = 16;

/// Maximum number of findings shown per kind.
const FOUND_MAX: usize = 4;

/// Latency thresholds at which a cell gets darker, in milliseconds.
const SLOW_MS: f64 = 1.0;
const SLOWER_MS: f64 = 5.0;

/// The query parameters of the page.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Wanted {
    /// Pagination cursor: the page starts after this node.
    after: Option<String>,
    /// Whether the nodes connect to each other first, to measure every pair.
    measure: bool,
}

/// The connectivity from one node to another.
#[derive(Debug, Clone, PartialEq)]
enum Cell {
    /// Reached directly, with the round-trip time in milliseconds.
    Direct(Option<f64>),
    /// Relayed through the named node.
    Via(String),
    /// Not connected, but alive according to gossip.
    Unmeasured,
    /// Unreachable.
    No,
    /// The source node could not be queried.
    Unknown,
}

impl Cell {
    fn of(to: &Reached) -> Self {
        match (&to.state, to.path.strip_prefix("via ")) {
            (MemberState::Down, _) => Self::No,
            (_, Some(other)) => Self::Via(other.to_owned()),
            _ if to.path == "direct" => Self::Direct(to.rtt_ms),
            (MemberState::Alive, _) => Self::Unmeasured,
            _ => Self::No,
        }
    }
}

/// The connectivity between the nodes on the page.
struct Map<'m> {
    nodes: Vec<&'m Member>,
    /// Keyed by the ids of the reporting node and the target node.
    cells: BTreeMap<(String, String), Cell>,
}

impl Map<'_> {
    fn cell(&self, from: &Member, to: &Member) -> Cell {
        let cell = self.cells.get(&(from.id.clone(), to.id.clone()));
        cell.cloned().unwrap_or(Cell::Unknown)
    }

    fn is_partly_unmeasured(&self) -> bool {
        self.cells.values().any(|cell| *cell == Cell::Unmeasured)
    }

    fn answered(&self, node: &Member) -> bool {
        self.cells.keys().any(|(from, _)| *from == node.id)
    }
}

pub(super) async fn show(view: View, Query(wanted): Query<Wanted>) -> Response {
    let after = wanted.after.clone().unwrap_or_default();
    let limit = NonZeroU32::new(SHOWN);
    let asked =
        view.ask(ListReach { after: wanted.after.clone(), limit, measure: wanted.measure }).await;
    if wanted.measure && asked.is_ok() {
        // The connections are now established. Redirect, because an open page reloads its URL
        // periodically and would measure each time.
        let page = format!("{}?after={}", Tab::Reachability.path(), url_encoded(&after, false));
        return Redirect::to(&page).into_response();
    }
    let rows = match asked.and_then(|rows| Ok((rows.all(), view.sight()?))) {
        Ok((rows, sight)) => rows.into_iter().filter(|row| sight.shows(row)).collect::<Vec<_>>(),
        Err(error) => return view.failed(&error),
    };
    let nodes = view.current().filter(|member| member.name > after);
    let nodes: Vec<&Member> = nodes.take(SHOWN as usize).collect();
    let cells = rows.iter().flat_map(|Reach { id, to, .. }| {
        to.iter().map(|to| ((id.clone(), to.id.clone()), Cell::of(to)))
    });
    let map = Map { cells: cells.collect(), nodes };
    let words = &view.words().reachability;
    let is_more = view.current().filter(|member| member.name > after).count() > map.nodes.len();
    let content = html! {
        div.stack {
            (findings(&view, &map))
            section.panel {
                header {
                    h2 { (words.matrix) }
                    span.acts {
                        @if map.is_partly_unmeasured() {
                            a.btn.s-btn href={ (Tab::Reachability.path()) "?measure=true&after=" (url_encoded(&after, false)) } {
                                (words.measure)
                            }
                        }
                        @if !after.is_empty() {
                            a.btn.s-btn href=(Tab::Reachability.path()) { (words.first) }
                        }
                        @if let Some(last) = map.nodes.last().filter(|_| is_more) {
                            a.btn.s-btn href={ (Tab::Reachability.path()) "?after=" (url_encoded(&last.name, false)) } {
                                (words.next)
                            }
                        }
                    }
                }
                div.body { (matrix(&view, &map)) }
            }
        }
    };
    view.tab(Tab::Reachability, &html! { li { (words.fact) } }, &content).await
}

/// Renders the connectivity problems. Nodes that are offline for everyone are reported on other
/// pages.
fn findings(view: &View, map: &Map<'_>) -> Markup {
    let words = &view.words().reachability;
    let is_there = |node: &&&Member| node.state != MemberState::Down;
    let there: Vec<&Member> = map.nodes.iter().filter(is_there).copied().collect();
    let (mut one_way, mut apart, mut detours) = (Vec::new(), Vec::new(), Vec::new());
    for (index, one) in there.iter().enumerate() {
        for other in &there[index + 1..] {
            let named = |from: &Member, to: &Member| {
                ((words.one_way)(&from.name, &to.name), (words.one_way_how)(&to.name))
            };
            match (map.cell(one, other), map.cell(other, one)) {
                (Cell::No, Cell::No) => {
                    let found = (words.apart)(&one.name, &other.name);
                    apart.push((found, words.apart_how.to_owned()));
                }
                (Cell::No, Cell::Direct(_) | Cell::Via(_)) => one_way.push(named(one, other)),
                (Cell::Direct(_) | Cell::Via(_), Cell::No) => one_way.push(named(other, one)),
                (Cell::Via(via), _) | (_, Cell::Via(via)) => {
                    let found = (words.detour)(&one.name, &other.name, &via);
                    detours.push((found, (words.detour_how)(&via)));
                }
                _ => {}
            }
        }
    }
    let silent: Vec<&str> =
        there.iter().filter(|node| !map.answered(node)).map(|node| node.name.as_str()).collect();
    let silent = (!silent.is_empty() && there.len() > 1)
        .then(|| ((words.silent)(&silent.join(", ")), words.silent_how.to_owned()));
    let kinds =
        [("fail", one_way), ("down", apart), ("warn", detours), ("stale", Vec::from_iter(silent))];
    let count: usize = kinds.iter().map(|(_, found)| found.len()).sum();
    html! {
        section.panel {
            header { h2 { (words.found) } @if count > 0 { span.n.bad { (count) } } }
            @if count == 0 { div.body { p { span.s.pass { (words.all_well) } } } }
            @else {
                ul.todo {
                    @for (glyph, found) in &kinds {
                        @for (what, how) in found.iter().take(FOUND_MAX) {
                            li { i.g.(glyph) aria-hidden="true" {} div { p.say { (what) } p { (how) } } }
                        }
                        @if found.len() > FOUND_MAX {
                            li { i.g.(glyph) aria-hidden="true" {} div { p { ((words.more)(found.len() - FOUND_MAX)) } } }
                        }
                    }
                }
            }
        }
    }
}

fn matrix(view: &View, map: &Map<'_>) -> Markup {
    let words = &view.words().reachability;
    html! {
        div.stack {
            div.scroll tabindex="0" role="region" aria-label=(words.caption) {
                table.matrix {
                    caption.vh { (words.caption) }
                    thead {
                        tr {
                            td.soft { (words.from) }
                            @for to in &map.nodes { th scope="col" { (to.name) } }
                        }
                    }
                    tbody {
                        @for from in &map.nodes {
                            tr data-key=(from.id) {
                                th scope="row" { (from.name) }
                                @for to in &map.nodes { (cell(map, from, to)) }
                            }
                        }
                    }
                }
            }
            ul.key {
                li { i.r1 { "0.4" } (words.fast) } li { i.r2 { "2.1" } (words.slow) }
                li { i.r3 { "7.5" } (words.slower) } li { i.via { "via" } (words.through) }
                li { i.no { "×" } (words.unreached) } li { i.old { "?" } (words.unknown) }
                @if map.is_partly_unmeasured() {
                    li { i { "–" } (view.words().state.unmeasured) }
                }
            }
        }
    }
}

fn cell(map: &Map<'_>, from: &Member, to: &Member) -> Markup {
    if from.id == to.id {
        return html! { td.me { "·" } };
    }
    match map.cell(from, to) {
        Cell::Direct(Some(rtt)) if rtt >= SLOWER_MS => html! { td.r3 { (format!("{rtt:.1}")) } },
        Cell::Direct(Some(rtt)) if rtt >= SLOW_MS => html! { td.r2 { (format!("{rtt:.1}")) } },
        Cell::Direct(Some(rtt)) => html! { td { (format!("{rtt:.1}")) } },
        Cell::Direct(None) => html! { td { "✓" } },
        Cell::Via(other) => html! { td.via title=(other) { "via" } },
        Cell::Unmeasured => html! { td.soft { "–" } },
        Cell::No => html! { td.no { "×" } },
        Cell::Unknown => html! { td.old { "?" } },
    }
}
