//! Shared components of the guest pages.

use maud::{Markup, html};
use peerage_api::ByteSize;
use peerage_api::guests::{Action, Branch, Guest, Kind};
use peerage_api::migration::{IN_DOUBT_STATUS, MIGRATING_STATUS};
use peerage_api::text::url_encoded;

use crate::page::MIGRATIONS_PATH;
use crate::state::render_node_link;
use crate::state::{guest_state_class, guest_url};
use crate::table::{Column, SortKey};
use crate::tag_style::render_tags;
use crate::view::View;

/// The topic of the guide that explains these pages.
pub(super) const TOPIC: &str = "guests";

/// Maximum number of engine and node problems shown above a list.
const PROBLEMS_MAX: usize = 5;

pub(super) fn guest_list_url(filter: &str) -> String {
    format!("/guests?q={}", url_encoded(filter, false))
}

pub(super) fn action_label(view: &View, action: Action) -> &'static str {
    let labels = &view.messages().guests;
    match action {
        Action::Start => labels.start,
        Action::Stop => labels.stop,
        Action::Restart => labels.restart,
        Action::Kill => labels.kill,
        Action::Pause => labels.pause,
        Action::Resume => labels.resume,
    }
}

pub(super) fn kind_label(view: &View, kind: Kind) -> &'static str {
    if kind == Kind::Vm { view.messages().guests.vm } else { view.messages().guests.container }
}

pub(super) fn render_state_badge(view: &View, guest: &Guest) -> Markup {
    html! {
        span.s.(guest_state_class(guest.state)) data-mark { (view.guest_state_label(guest.state)) }
        @if guest.engine_state == MIGRATING_STATUS {
            " "
            a.s.turning href=(MIGRATIONS_PATH) { (view.messages().migration.migrating) }
        }
        @if guest.engine_state == IN_DOUBT_STATUS {
            " "
            a.s.warn href=(MIGRATIONS_PATH) { (view.messages().migration.doubted) }
        }
    }
}

/// Returns the form value that identifies a guest.
pub(super) fn guest_form_value(guest: &Guest) -> String {
    format!("{}/{}/{}", guest.node_id, guest.engine, guest.key)
}

/// Renders the reasons why guests may be missing or stale.
pub(super) fn render_problems_notice(view: &View, branches: &[Branch]) -> Markup {
    let labels = &view.messages().guests;
    let problems = collect_problems(view, branches);
    html! {
        @if !problems.is_empty() {
            div.notice.warned #troubles {
                i.g.slow aria-hidden="true" {}
                div {
                    @for problem in problems.iter().take(PROBLEMS_MAX) { p.break { (problem) } }
                    @if problems.len() > PROBLEMS_MAX {
                        p.soft { ((labels.more_problems)(problems.len() - PROBLEMS_MAX)) }
                    }
                }
            }
        }
    }
}

/// Returns a message for each node whose guests are unknown, and for each failing engine.
fn collect_problems(view: &View, branches: &[Branch]) -> Vec<Markup> {
    let labels = &view.messages().guests;
    let mut problems = Vec::new();
    for branch in branches {
        if !branch.known {
            problems.push(html! { b { ((labels.not_known)(&branch.name)) } });
        }
        let is_stale = branch.age_s.is_some();
        if is_stale {
            continue;
        }
        for engine in branch.engines.iter().filter(|engine| engine.is_reportable()) {
            let Some(problem) = engine.error_message(&branch.name) else { continue };
            problems.push(html! {
                span { (view.render_message(&problem)) }
                @if let Some(age_s) = engine.age_s {
                    " " (labels.as_they_were) (view.render_age(age_s)) (view.messages().shell.ago)
                }
            });
        }
    }
    problems
}

/// Renders the guests in search results.
pub(crate) fn render_guest_search_results(view: &View, guests: &[Guest]) -> Markup {
    let sorted = sorted_guests(view, guests.iter());
    html! {
        section.panel {
            header { h2 { (view.messages().guests.guests) } }
            (render_guest_table(view, sorted.into_iter(), Rows::Plain))
        }
    }
}

/// Whether the rows of a guest table have checkboxes, for bulk actions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Rows {
    Plain,
    Selectable,
}

/// Renders a table of guests, in the given order.
pub(super) fn render_guest_table<'g>(
    view: &View,
    guests: impl Iterator<Item = &'g Guest>,
    rows: Rows,
) -> Markup {
    let selectable = rows == Rows::Selectable;
    let labels = &view.messages().guests;
    let columns = [
        Column::new("guest", labels.guest),
        Column::new("state", labels.state),
        Column::new("", labels.engine_word).class("wide"),
        Column::new("engine", labels.engine),
        Column::new("node", labels.node),
        Column::new("cpu", labels.cpu).class("num"),
        Column::new("memory", labels.memory).class("num"),
        Column::new("address", labels.address),
        Column::new("", labels.managed_by).class("wide"),
    ];
    html! {
        table.cards.rows {
            thead {
                tr {
                    @if selectable {
                        th.pick {
                            input.js-only type="checkbox" data-all="guest"
                                aria-label=(labels.select_page);
                        }
                    }
                    (view.render_headings(&columns))
                }
            }
            tbody data-calm { @for guest in guests { (render_guest_row(view, guest, selectable)) } }
        }
    }
}

fn render_guest_row(view: &View, guest: &Guest, selectable: bool) -> Markup {
    let labels = &view.messages().guests;
    let value = guest_form_value(guest);
    html! {
        tr data-key=(value) {
            @if selectable {
                td.pick {
                    input type="checkbox" name="guest" value=(value)
                        aria-label=((view.messages().nodes.select)(&guest.name));
                }
            }
            td.lead-c {
                a.break href=(guest_url(guest)) { b { (guest.name) } }
                (render_tags(view, &guest.tags))
            }
            td {
                (render_state_badge(view, guest))
                @if let Some(age_s) = guest.age_s {
                    " "
                    small.aged { (view.render_age(age_s)) (view.messages().shell.ago) }
                }
            }
            td.wide data-th=(labels.engine_word) {
                span.aged[guest.age_s.is_some()] { (guest.engine_state) }
            }
            td data-th=(labels.engine) {
                (guest.engine) " "
                span.soft { (kind_label(view, guest.kind)) }
            }
            td data-th=(labels.node) { (render_node_link(&guest.node_id, &guest.node)) }
            td.num data-th=(labels.cpu) {
                @if let Some(cpu) = guest.cpu_percent { (format!("{cpu:.0}\u{a0}%")) }
            }
            td.num data-th=(labels.memory) {
                @if let Some(bytes) = guest.memory_bytes { (ByteSize(bytes).to_binary_units()) }
            }
            td data-th=(labels.address) {
                @if let Some(address) = guest.addresses.first() { code { (address) } }
            }
            td.wide data-th=(labels.managed_by) {
                @if let Some(manager) = &guest.managed_by {
                    (view.render_phrase(&manager.to_string()))
                }
            }
        }
    }
}

/// Returns guests in the order of the column in the URL.
pub(super) fn sorted_guests<'g>(
    view: &View,
    guests: impl Iterator<Item = &'g Guest>,
) -> Vec<&'g Guest> {
    let mut guests: Vec<&Guest> = guests.collect();
    view.sort_rows(&mut guests, |guest, column| {
        Some(match column {
            "guest" => SortKey::text(&guest.name),
            "state" => SortKey::text(view.guest_state_label(guest.state)),
            "engine" => SortKey::text(&guest.engine.to_string()),
            "node" => SortKey::text(&guest.node),
            "cpu" => SortKey::number(guest.cpu_percent),
            "memory" => SortKey::number(guest.memory_bytes.map(|bytes| bytes as f64)),
            "address" => SortKey::text(guest.addresses.first()?),
            _ => return None,
        })
    });
    guests
}
