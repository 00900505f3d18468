//! Shared components of the guest pages.

use maud::{Markup, html};
use peerage_api::guests::{Action, Branch, Guest, Kind};
use peerage_api::text::url_encoded;

use crate::age::size;
use crate::crest::linked;
use crate::page::{coded, sentence};
use crate::state::{guest_class, page_of_guest};
use crate::view::View;

/// The topic of the guide that explains these pages.
pub(super) const TOPIC: &str = "guests";

/// Maximum number of engine and node problems shown above a list.
const TROUBLES_MAX: usize = 5;

pub(super) fn list_of(filter: &str) -> String {
    format!("/guests?q={}", url_encoded(filter, false))
}

pub(super) fn action_word(view: &View, action: Action) -> &'static str {
    let words = &view.words().guests;
    match action {
        Action::Start => words.start,
        Action::Stop => words.stop,
        Action::Restart => words.restart,
        Action::Kill => words.kill,
        Action::Pause => words.pause,
        Action::Resume => words.resume,
    }
}

pub(super) fn kind_word(view: &View, kind: Kind) -> &'static str {
    if kind == Kind::Vm { view.words().guests.vm } else { view.words().guests.container }
}

pub(super) fn state(view: &View, guest: &Guest) -> Markup {
    html! { span.s.(guest_class(guest.state)) data-mark { (view.guest_state_word(guest.state)) } }
}

/// Returns the form value that identifies a guest.
pub(super) fn value_of(guest: &Guest) -> String {
    format!("{}/{}/{}", guest.node_id, guest.engine, guest.key)
}

/// Renders the reasons why guests may be missing or stale.
pub(super) fn troubles(view: &View, branches: &[Branch]) -> Markup {
    let words = &view.words().guests;
    let mut all = Vec::new();
    for branch in branches {
        if !branch.known {
            all.push(html! { b { ((words.not_known)(&branch.name)) } });
        }
        for engine in branch.engines.iter().filter(|it| it.is_news()) {
            let Some(trouble) = engine.trouble(&branch.name).filter(|_| branch.age_s.is_none())
            else {
                continue;
            };
            all.push(html! {
                span lang="en" { (coded(&sentence(&trouble))) }
                @if let Some(age_s) = engine.age_s { " " (words.as_they_were) (view.age(age_s)) (view.words().shell.ago) }
            });
        }
    }
    html! {
        @if !all.is_empty() {
            div.notice.warned #troubles {
                i.g.slow aria-hidden="true" {}
                div {
                    @for trouble in all.iter().take(TROUBLES_MAX) { p.break { (trouble) } }
                    @if all.len() > TROUBLES_MAX { p.soft { ((words.more_troubles)(all.len() - TROUBLES_MAX)) } }
                }
            }
        }
    }
}

/// Renders the guests in search results.
pub(crate) fn found(view: &View, guests: &[Guest]) -> Markup {
    html! { section.panel { header { h2 { (view.words().guests.guests) } } (table(view, guests.iter(), false)) } }
}

/// Renders a table of guests. With `picks`, each row has a checkbox.
pub(super) fn table<'g>(
    view: &View,
    guests: impl Iterator<Item = &'g Guest>,
    picks: bool,
) -> Markup {
    let words = &view.words().guests;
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
    let (words, value) = (&view.words().guests, value_of(guest));
    html! {
        tr data-key=(value) {
            @if picks {
                td.pick {
                    input type="checkbox" name="guest" value=(value) aria-label=((view.words().nodes.select)(&guest.name));
                }
            }
            td.lead-c {
                a.break href=(page_of_guest(guest)) { b { (guest.name) } }
                @for tag in &guest.tags { " " span.tag { (tag) } }
            }
            td {
                (state(view, guest))
                @if let Some(age_s) = guest.age_s { " " small.aged { (view.age(age_s)) (view.words().shell.ago) } }
            }
            td.wide data-th=(words.engine_word) lang="en" { span.aged[guest.age_s.is_some()] { (guest.engine_state) } }
            td data-th=(words.engine) { (guest.engine) " " span.soft { (kind_word(view, guest.kind)) } }
            td data-th=(words.node) { (linked(&guest.node_id, &guest.node)) }
            td.num data-th=(words.cpu) { @if let Some(cpu) = guest.cpu_percent { (format!("{cpu:.0}\u{a0}%")) } }
            td.num data-th=(words.memory) { @if let Some(bytes) = guest.memory_bytes { (size(bytes)) } }
            td data-th=(words.address) { @if let Some(address) = guest.addresses.first() { code { (address) } } }
            td.wide data-th=(words.managed_by) lang="en" { @if let Some(manager) = &guest.managed_by { (manager) } }
        }
    }
}
