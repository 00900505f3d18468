//! The reachability page: a list of connectivity problems, followed by the full node-to-node
//! matrix.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use axum::extract::Query;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::ApiResult;
use peerage_api::cluster::links::{ListReach, Reach, Reached};
use peerage_api::cluster::members::{Member, MemberState, relay_in};
use peerage_api::text::url_encoded;
use peerage_server::api::List;
use serde::Deserialize;

use crate::menu::Page;
use crate::page::try_page;
use crate::view::View;

/// Number of nodes per page.
const PAGE_SIZE: u32 = 16;

/// Maximum number of findings shown per kind.
const FINDINGS_MAX: usize = 4;

/// Latency thresholds at which a cell gets darker, in milliseconds.
const SLOW_MS: f64 = 1.0;
const SLOWER_MS: f64 = 5.0;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ReachabilityQuery {
    /// Pagination cursor: the page starts after this node.
    after: Option<String>,
    /// Whether the nodes connect to each other first, to measure every pair.
    measure: bool,
}

/// The connectivity from one node to another.
#[derive(Debug, Clone, PartialEq)]
enum ReachabilityCell {
    /// Reached directly, with the round-trip time in milliseconds.
    Direct(Option<f64>),
    /// Relayed through the named node.
    Via(String),
    /// The two nodes have no connection to measure, but the target is alive according to gossip.
    Unmeasured,
    /// The source node cannot reach the target node.
    Unreachable,
    /// The source node could not be queried.
    Unknown,
}

impl ReachabilityCell {
    fn from_report(to: &Reached) -> Self {
        match (&to.state, relay_in(&to.path)) {
            (MemberState::Down, _) => Self::Unreachable,
            (_, Some(other)) => Self::Via(other.to_owned()),
            _ if to.path == "direct" => Self::Direct(to.rtt_ms),
            (MemberState::Alive, _) => Self::Unmeasured,
            _ => Self::Unreachable,
        }
    }
}

/// The connectivity between the nodes on the page.
struct ReachabilityMatrix<'m> {
    nodes: Vec<&'m Member>,
    /// Keyed by the ids of the reporting node and the target node.
    cells: BTreeMap<(String, String), ReachabilityCell>,
}

impl ReachabilityMatrix<'_> {
    fn cell_between(&self, from: &Member, to: &Member) -> ReachabilityCell {
        let cell = self.cells.get(&(from.id.clone(), to.id.clone()));
        cell.cloned().unwrap_or(ReachabilityCell::Unknown)
    }

    fn is_partly_unmeasured(&self) -> bool {
        self.cells.values().any(|cell| *cell == ReachabilityCell::Unmeasured)
    }

    fn has_responded(&self, node: &Member) -> bool {
        self.cells.keys().any(|(from, _)| *from == node.id)
    }
}

pub(crate) async fn show_reachability(
    view: View,
    Query(query): Query<ReachabilityQuery>,
) -> Response {
    let after = query.after.clone().unwrap_or_default();
    let limit = NonZeroU32::new(PAGE_SIZE);
    let reports =
        view.call(ListReach { after: query.after.clone(), limit, measure: query.measure }).await;
    if query.measure && reports.is_ok() {
        // Redirect to the URL without `measure` now that the connections exist. An open page
        // reloads its URL periodically, and would otherwise measure every time.
        let page = format!("{}?after={}", Page::Reachability.path(), url_encoded(&after, false));
        return Redirect::to(&page).into_response();
    }
    let content = try_page!(view, render_connectivity(&view, &after, reports));
    let facts = html! { li { (view.messages().reachability.fact) } };
    view.render_section_page(Page::Reachability, &facts, &Markup::default(), &content)
}

/// Renders the connectivity of the first nodes, or nothing if the user may not see it.
pub(crate) async fn render_first_page(view: &View) -> Markup {
    let request = ListReach { after: None, limit: NonZeroU32::new(PAGE_SIZE), measure: false };
    let reports = view.call(request).await;
    render_connectivity(view, "", reports).unwrap_or_default()
}

/// Renders the page of the nodes whose names sort behind `after`, which is empty for the first page.
fn render_connectivity(
    view: &View,
    after: &str,
    reports: ApiResult<List<Reach>>,
) -> ApiResult<Markup> {
    let visibility = view.visibility_filter()?;
    let rows = Vec::from_iter(reports?.all().into_iter().filter(|row| visibility.is_visible(row)));
    let nodes = view.current_members().filter(|member| *member.name > *after);
    let nodes: Vec<&Member> = nodes.take(PAGE_SIZE as usize).collect();
    let cells = rows.iter().flat_map(|Reach { id, to: targets, .. }| {
        targets.iter().map(|to| ((id.clone(), to.id.clone()), ReachabilityCell::from_report(to)))
    });
    let matrix = ReachabilityMatrix { cells: cells.collect(), nodes };
    let labels = &view.messages().reachability;
    let has_next_page =
        view.current_members().filter(|member| *member.name > *after).count() > matrix.nodes.len();
    Ok(html! {
        div.stack {
            (render_connectivity_problems(view, &matrix))
            section.panel {
                header {
                    h2 { (labels.matrix) }
                    span.acts {
                        @if matrix.is_partly_unmeasured() {
                            a.btn.s-btn href={ (Page::Reachability.path()) "?measure=true&after=" (url_encoded(after, false)) } {
                                (labels.measure)
                            }
                        }
                        @if !after.is_empty() {
                            a.btn.s-btn href=(Page::Reachability.path()) { (labels.first) }
                        }
                        @if let Some(last) = matrix.nodes.last().filter(|_| has_next_page) {
                            a.btn.s-btn href={ (Page::Reachability.path()) "?after=" (url_encoded(&last.name, false)) } {
                                (labels.next)
                            }
                        }
                    }
                }
                div.body { (render_matrix(view, &matrix)) }
            }
        }
    })
}

/// Renders the connectivity problems. Nodes that are offline for everyone are reported on other
/// pages.
fn render_connectivity_problems(view: &View, matrix: &ReachabilityMatrix<'_>) -> Markup {
    use ReachabilityCell::{Direct, Unreachable, Via};
    let labels = &view.messages().reachability;
    let online: Vec<&Member> =
        matrix.nodes.iter().filter(|node| node.state != MemberState::Down).copied().collect();
    // Each finding is a sentence and its remedy.
    let mut one_way = Vec::new();
    let mut apart = Vec::new();
    let mut relayed = Vec::new();
    for (index, one) in online.iter().enumerate() {
        for other in &online[index + 1..] {
            match (matrix.cell_between(one, other), matrix.cell_between(other, one)) {
                (Unreachable, Unreachable) => {
                    let found = (labels.apart)(&one.name, &other.name);
                    apart.push((found, labels.apart_how.to_owned()));
                }
                (Unreachable, Direct(_) | Via(_)) => {
                    one_way.push(describe_one_way(view, one, other))
                }
                (Direct(_) | Via(_), Unreachable) => {
                    one_way.push(describe_one_way(view, other, one))
                }
                (Via(via), _) | (_, Via(via)) => {
                    let found = (labels.relayed)(&one.name, &other.name, &via);
                    relayed.push((found, (labels.relayed_how)(&via)));
                }
                _ => {}
            }
        }
    }
    let silent_nodes = online.iter().filter(|node| !matrix.has_responded(node));
    let silent_names = Vec::from_iter(silent_nodes.map(|node| node.name.as_str()));
    let mut silent = Vec::new();
    if !silent_names.is_empty() && online.len() > 1 {
        silent.push(((labels.silent)(&silent_names.join(", ")), labels.silent_how.to_owned()));
    }
    let kinds = [("fail", one_way), ("down", apart), ("warn", relayed), ("stale", silent)];
    let count: usize = kinds.iter().map(|(_, found)| found.len()).sum();
    html! {
        section.panel {
            header { h2 { (labels.found) } @if count > 0 { span.n.bad { (count) } } }
            @if count == 0 { div.body { p { span.s.pass { (labels.all_well) } } } }
            @else {
                ul.todo {
                    @for (glyph, found) in &kinds {
                        @for (what, how) in found.iter().take(FINDINGS_MAX) {
                            li { i.g.(glyph) aria-hidden="true" {} div { p.say { (what) } p { (how) } } }
                        }
                        @if found.len() > FINDINGS_MAX {
                            li { i.g.(glyph) aria-hidden="true" {} div { p { ((labels.more)(found.len() - FINDINGS_MAX)) } } }
                        }
                    }
                }
            }
        }
    }
}

/// Returns the finding that `from` does not reach `to`, and its remedy.
fn describe_one_way(view: &View, from: &Member, to: &Member) -> (String, String) {
    let labels = &view.messages().reachability;
    ((labels.one_way)(&from.name, &to.name), (labels.one_way_how)(&to.name))
}

fn render_matrix(view: &View, matrix: &ReachabilityMatrix<'_>) -> Markup {
    let labels = &view.messages().reachability;
    html! {
        div.stack {
            div.scroll tabindex="0" role="region" aria-label=(labels.caption) {
                table.matrix {
                    caption.vh { (labels.caption) }
                    thead {
                        tr {
                            td.soft { (labels.from) }
                            @for to in &matrix.nodes { th scope="col" { (to.name) } }
                        }
                    }
                    tbody {
                        @for from in &matrix.nodes {
                            tr data-key=(from.id) {
                                th scope="row" { (from.name) }
                                @for to in &matrix.nodes { (render_matrix_cell(matrix, from, to)) }
                            }
                        }
                    }
                }
            }
            ul.key {
                li { i.r1 { "0.4" } (labels.fast) } li { i.r2 { "2.1" } (labels.slow) }
                li { i.r3 { "7.5" } (labels.slower) } li { i.via { "via" } (labels.through) }
                li { i.no { "×" } (labels.unreached) } li { i.old { "?" } (labels.unknown) }
                @if matrix.is_partly_unmeasured() {
                    li { i { "–" } (view.messages().state.unmeasured) }
                }
            }
        }
    }
}

fn render_matrix_cell(matrix: &ReachabilityMatrix<'_>, from: &Member, to: &Member) -> Markup {
    if from.id == to.id {
        return html! { td.me { "·" } };
    }
    match matrix.cell_between(from, to) {
        ReachabilityCell::Direct(Some(rtt)) if rtt >= SLOWER_MS => {
            html! { td.r3 { (format!("{rtt:.1}")) } }
        }
        ReachabilityCell::Direct(Some(rtt)) if rtt >= SLOW_MS => {
            html! { td.r2 { (format!("{rtt:.1}")) } }
        }
        ReachabilityCell::Direct(Some(rtt)) => html! { td { (format!("{rtt:.1}")) } },
        ReachabilityCell::Direct(None) => html! { td { "✓" } },
        ReachabilityCell::Via(other) => html! { td.via title=(other) { "via" } },
        ReachabilityCell::Unmeasured => html! { td.soft { "–" } },
        ReachabilityCell::Unreachable => html! { td.no { "×" } },
        ReachabilityCell::Unknown => html! { td.old { "?" } },
    }
}
