//! The paginated guest list, filtered by the query string.

use axum::extract::{Path, Query};
use axum::response::Response;
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::ApiError;
use peerage_api::access::pools::PooledGuest;
use peerage_api::guests::{Action, Branch, GetTree, Guest, Health, Kind, State};
use peerage_api::target::Target;
use peerage_server::api::NodeOutline;
use serde::Deserialize;

use super::bulk_job::BulkJob;
use super::components::{
    Rows, Statistics, action_label, render_guest_table, render_problems_notice, sorted_guests,
};
use super::power;
use super::vms::{
    render_container_button, render_create_button, render_import_button, render_recover_button,
};
use crate::menu::Page;
use crate::page::with_error_status;
use crate::state::migration_duplicates;
use crate::view::View;
use crate::widgets::setup::{Need, Survey};

/// Number of guests per page.
const PAGE_SIZE: usize = 100;

/// The query parameters of the list.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct GuestListQuery {
    /// The filter expression from the search box.
    q: String,
    /// The offset of this page among the matching guests.
    from: usize,
}

pub(super) async fn show_guest_list(view: View, Query(query): Query<GuestListQuery>) -> Response {
    match view.call(GetTree::default()).await {
        Ok(tree) => {
            // Cache the tree, which the sidebar needs too.
            let branches = view.branches.get_or_init(|| tree.all());
            render_guest_list(&view, &query, branches, None).await
        }
        Err(error) => view.render_error_page(&error),
    }
}

pub(super) async fn show_node_guests(
    view: View,
    Path(node): Path<String>,
    Query(query): Query<GuestListQuery>,
) -> Response {
    let node = match view.find_node(&node) {
        Ok(node) => node,
        Err(error) => return view.render_error_page(&error),
    };
    let request = GetTree { target: format!("node:{}", node.id), bare: false };
    match view.call(request).await {
        Ok(tree) => render_guest_list(&view, &query, &tree.all(), Some(node)).await,
        Err(error) => view.render_error_page(&error),
    }
}

/// Renders the guests of the Data Center, or those of `node`.
async fn render_guest_list(
    view: &View,
    query: &GuestListQuery,
    tree: &[Branch],
    node: Option<&NodeOutline>,
) -> Response {
    let labels = &view.messages().guests;
    let node_labels = &view.messages().nodes;
    let node_id = node.map(|node| node.id.as_str());
    let target = Target::of_guests(&query.q).map_err(ApiError::from);
    let mut guests: Vec<&Guest> = tree.iter().flat_map(|branch| &branch.guests).collect();
    let duplicates = migration_duplicates(guests.iter().copied());
    guests.retain(|guest| !duplicates.contains(guest));
    let statistics = Statistics::load(view, node_id).await;
    let count = guests.len();
    let mut matching = Vec::new();
    if let Ok(target) = &target {
        let access = view.agent.sign_in().rights().policy().access;
        let selected = guests
            .iter()
            .copied()
            .filter(|guest| target.matches(&PooledGuest::new(guest, &access)));
        matching = sorted_guests(view, selected, &statistics);
    }

    // The bulk actions select from the whole cluster, so their filter must name the node.
    let filter = match node {
        Some(node) => format!("node:{} {}", node.id, query.q),
        None => query.q.clone(),
    };
    let list_url = match node {
        Some(node) => format!("/nodes/{}/guests", node.id),
        None => Page::Guests.path().to_owned(),
    };

    let notices = if count == 0 {
        load_notices_without_guests(view, tree, node).await
    } else {
        render_problems_notice(view, tree)
    };
    let content = html! {
        div.stack {
            @if let Err(error) = &target { (view.render_error(error)) }
            (notices)
            section.panel aria-label=(labels.guests) {
                form.tools role="search" action=(list_url) {
                    div.query {
                        input type="search" name="q" value=(query.q) placeholder=(labels.filter)
                            aria-label=(labels.filter_label) spellcheck="false";
                    }
                    button.btn { (node_labels.apply) }
                    span role="status" { ((node_labels.matching)(matching.len(), count)) }
                }
                @if count == 0 {
                    div.nil { h2 { (labels.none) } p.soft { (labels.none_how) } }
                } @else if matching.is_empty() {
                    div.nil { h2 { (labels.none_fits) } a.btn href=(list_url) { (node_labels.take_off) } }
                } @else {
                    (render_paginated_guests(view, query, &filter, &matching, &statistics))
                }
            }
        }
    };

    let page = render_layout(view, node_id, &render_counts(view, &guests), &content);
    with_error_status(target.as_ref().err(), page)
}

/// Renders the page around the list: that of a node, or else that of the Data Center.
fn render_layout(view: &View, node_id: Option<&str>, facts: &Markup, list: &Markup) -> Response {
    let buttons = html! {
        (render_recover_button(view, None))
        (render_import_button(view))
        (render_container_button(view, node_id))
        (render_create_button(view, node_id))
    };
    if node_id.is_none() {
        return view.render_section_page(Page::Guests, facts, &buttons, list);
    }
    let title = view.messages().guests.guests;
    let content = html! {
        header.head { div { h1 { (title) } ul.facts { (facts) } } div.acts { (buttons) } }
        (list)
    };
    view.page_with_sidebar(title, Page::Guests.guide_topic(), node_id, &content)
}

/// Renders the hosts that are not set up. On those, an engine that denies access is part of the
/// same problem, unless it is seen to run guests.
async fn load_notices_without_guests(
    view: &View,
    tree: &[Branch],
    node: Option<&NodeOutline>,
) -> Markup {
    let survey =
        Survey::ask(view, Need::Vms, |other| node.is_none_or(|node| node.id == other.id)).await;
    let mut tree = tree.to_vec();
    for branch in tree.iter_mut().filter(|branch| survey.lacks(&branch.name)) {
        branch.engines.retain(|engine| {
            let runs_guests = engine.running.is_some_and(|count| count > 0);
            engine.health != Health::Denied || runs_guests
        });
    }
    html! {
        (survey.render_notice(view).unwrap_or_default())
        (render_problems_notice(view, &tree))
    }
}

/// Renders the numbers of guests by state and by kind, as list items.
fn render_counts(view: &View, guests: &[&Guest]) -> Markup {
    let labels = &view.messages().guests;
    let count = guests.len();
    let unknown = guests.iter().filter(|guest| guest.state == State::Unknown).count();
    let running = guests.iter().filter(|guest| guest.state == State::Running).count();
    let vms = guests.iter().filter(|guest| guest.kind == Kind::Vm).count();
    html! {
        li { ((labels.count)(count)) @if unknown > 0 { ((labels.of_which_unknown)(unknown)) } }
        li { ((labels.count_running)(running)) }
        li { ((labels.kinds)(vms, count - vms)) }
    }
}

/// Renders one page of `matching`, which must not be empty.
fn render_paginated_guests(
    view: &View,
    query: &GuestListQuery,
    filter: &str,
    matching: &[&Guest],
    statistics: &Statistics,
) -> Markup {
    let labels = &view.messages().guests;
    // An offset beyond the end selects the last page.
    let page_index = query.from.min(matching.len() - 1) / PAGE_SIZE;
    let from = page_index * PAGE_SIZE;
    let to = (from + PAGE_SIZE).min(matching.len());
    let buttons = render_bulk_buttons(view);
    let has_buttons = !buttons.0.is_empty();
    let rows = if has_buttons { Rows::Selectable } else { Rows::Plain };
    html! {
        form method="post" action=(power::PATH) {
            (render_guest_table(view, matching[from..to].iter().copied(), statistics, rows))
            @if matching.len() > PAGE_SIZE {
                div.foot {
                    span.soft { ((labels.shown)(from + 1, to, matching.len())) }
                    @if from > 0 { a href=(view.url_with_number("from", from - PAGE_SIZE)) rel="prev" { (labels.earlier) } }
                    @if to < matching.len() { a href=(view.url_with_number("from", to)) rel="next" { (labels.later) } }
                }
            }
            @if rows == Rows::Selectable { (render_bulk_actions(view, filter, matching, &buttons)) }
        }
    }
}

/// Renders the buttons for what the user may do to a selection.
fn render_bulk_buttons(view: &View) -> Markup {
    let may_power = view.is_allowed(Privilege::GuestPower.on(Resource::Anywhere));
    let always_shown = [Action::Start, Action::Stop];
    html! {
        @if may_power {
            @for action in always_shown {
                button.btn name="action" value=(action) { (action_label(view, action)) "…" }
            }
        }
        @for job in BulkJob::ALL.into_iter().filter(|job| view.is_allowed(job.privilege().on(Resource::Anywhere))) {
            button.btn name="action" value=(job.as_str()) formaction=(BulkJob::PATH) {
                (job.label(view)) "…"
            }
        }
        @if may_power {
            details.pop {
                summary.btn.caret { (view.messages().shell.more) }
                div {
                    @for action in Action::ALL.into_iter().filter(|action| !always_shown.contains(action)) {
                        button.danger[action == Action::Kill] name="action" value=(action) {
                            (action_label(view, action)) "…"
                        }
                    }
                }
            }
        }
    }
}

fn render_bulk_actions(view: &View, filter: &str, matching: &[&Guest], buttons: &Markup) -> Markup {
    let labels = &view.messages().guests;
    html! {
        div.bulk {
            input type="hidden" name="q" value=(filter);
            b.js-only { span data-count="guest" { "0" } " " (view.messages().nodes.selected) }
            @if matching.len() > PAGE_SIZE {
                label.check {
                    input type="checkbox" name="all" value="1";
                    span { ((labels.all_matching)(matching.len())) }
                }
            }
            div.acts.push { (buttons) }
            span.why { (labels.bulk_why) }
        }
    }
}
