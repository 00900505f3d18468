//! Shared components of the guest pages.

use maud::{Markup, html};
use peerage_api::ByteSize;
use peerage_api::guests::{Action, Branch, Guest, Kind};
use peerage_api::text::url_encoded;

use crate::identicon::node_link;
use crate::page::{to_sentence, with_inline_code};
use crate::state::{guest_class, page_of_guest};
use crate::view::View;

/// The topic of the guide that explains these pages.
pub(super) const TOPIC: &str = "guests";

/// Maximum number of engine and node problems shown above a list.
const PROBLEMS_MAX: usize = 5;

pub(super) fn list_url(filter: &str) -> String {
    format!("/guests?q={}", url_encoded(filter, false))
}

pub(super) fn action_label(view: &View, action: Action) -> &'static str {
    let words = &view.messages().guests;
    match action {
        Action::Start => words.start,
        Action::Stop => words.stop,
        Action::Restart => words.restart,
        Action::Kill => words.kill,
        Action::Pause => words.pause,
        Action::Resume => words.resume,
    }
}

pub(super) fn kind_label(view: &View, kind: Kind) -> &'static str {
    if kind == Kind::Vm { view.messages().guests.vm } else { view.messages().guests.container }
}

pub(super) fn state_badge(view: &View, guest: &Guest) -> Markup {
    html! { span.s.(guest_class(guest.state)) data-mark { (view.guest_state_label(guest.state)) } }
}

/// Returns the form value that identifies a guest.
pub(super) fn form_value(guest: &Guest) -> String {
    format!("{}/{}/{}", guest.node_id, guest.engine, guest.key)
}

/// Renders the reasons why guests may be missing or stale.
pub(super) fn problems_notice(view: &View, branches: &[Branch]) -> Markup {
    let words = &view.messages().guests;
    let mut all = Vec::new();
    for branch in branches {
        if !branch.known {
            all.push(html! { b { ((words.not_known)(&branch.name)) } });
        }
        for engine in branch.engines.iter().filter(|it| it.is_reportable()) {
            let Some(problem) =
                engine.error_message(&branch.name).filter(|_| branch.age_s.is_none())
            else {
                continue;
            };
            all.push(html! {
                span lang="en" { (with_inline_code(&to_sentence(&problem))) }
                @if let Some(age_s) = engine.age_s { " " (words.as_they_were) (view.age(age_s)) (view.messages().shell.ago) }
            });
        }
    }
    html! {
        @if !all.is_empty() {
            div.notice.warned #troubles {
                i.g.slow aria-hidden="true" {}
                div {
                    @for problem in all.iter().take(PROBLEMS_MAX) { p.break { (problem) } }
                    @if all.len() > PROBLEMS_MAX { p.soft { ((words.more_problems)(all.len() - PROBLEMS_MAX)) } }
                }
            }
        }
    }
}

/// Renders the guests in search results.
pub(crate) fn search_results(view: &View, guests: &[Guest]) -> Markup {
    html! { section.panel { header { h2 { (view.messages().guests.guests) } } (table(view, guests.iter(), false)) } }
}

/// Renders a table of guests. If `selectable` is set, each row has a checkbox.
pub(super) fn table<'g>(
    view: &View,
    guests: impl Iterator<Item = &'g Guest>,
    picks: bool,
) -> Markup {
    let words = &view.messages().guests;
    html! {
        table.cards.rows {
            thead {
                tr {
                    @if picks { th.pick { input.js-only type="checkbox" data-all="guest" aria-label=(words.select_page); } }
                    th { (words.guest) } th { (words.state) } th.wide { (words.engine_word) } th { (words.engine) }
                    th { (words.node) } th.num { (words.cpu) } th.num { (words.memory) } th { (words.address) }
                    th.wide { (words.managed_by) }
                }
            }
            tbody data-calm { @for guest in guests { (row(view, guest, picks)) } }
        }
    }
}

fn row(view: &View, guest: &Guest, picks: bool) -> Markup {
    let (words, value) = (&view.messages().guests, form_value(guest));
    html! {
        tr data-key=(value) {
            @if picks {
                td.pick {
                    input type="checkbox" name="guest" value=(value) aria-label=((view.messages().nodes.select)(&guest.name));
                }
            }
            td.lead-c {
                a.break href=(page_of_guest(guest)) { b { (guest.name) } }
                @for tag in &guest.tags { " " span.tag { (tag) } }
            }
            td {
                (state_badge(view, guest))
                @if let Some(age_s) = guest.age_s { " " small.aged { (view.age(age_s)) (view.messages().shell.ago) } }
            }
            td.wide data-th=(words.engine_word) lang="en" { span.aged[guest.age_s.is_some()] { (guest.engine_state) } }
            td data-th=(words.engine) { (guest.engine) " " span.soft { (kind_label(view, guest.kind)) } }
            td data-th=(words.node) { (node_link(&guest.node_id, &guest.node)) }
            td.num data-th=(words.cpu) { @if let Some(cpu) = guest.cpu_percent { (format!("{cpu:.0}\u{a0}%")) } }
            td.num data-th=(words.memory) { @if let Some(bytes) = guest.memory_bytes { (ByteSize(bytes).to_binary_units()) } }
            td data-th=(words.address) { @if let Some(address) = guest.addresses.first() { code { (address) } } }
            td.wide data-th=(words.managed_by) lang="en" { @if let Some(manager) = &guest.managed_by { (manager) } }
        }
    }
}
