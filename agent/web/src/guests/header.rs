//! The header on every page of a guest, with its state and actions, and the same actions as the
//! context menu of the tree.

use axum::response::{Html, IntoResponse as _, Response};
use maud::{Markup, html};
use peerage_access_proto::Privilege;
use peerage_api::guests::migration::MIGRATING_STATUS;
use peerage_api::guests::{Guest, State};
use peerage_api::text::url_encoded;

use super::components::render_state_badge;
use super::guest_view::GuestView;
use super::migrate::can_migrate;
use super::power_menu::{Placement, PowerItem, possible_items};
use super::vms;
use crate::icons::Icon;
use crate::state::{guest_url, is_template, render_node_link};
use crate::view::View;

/// The tabs of a guest that its context menu links to.
const SHORTCUT_TABS: [&str; 3] = ["console", "snapshots", "backups"];

impl View {
    /// Renders the header, and below it the task that the user has just started.
    pub(crate) fn render_guest_header(&self, guest: &Guest) -> Markup {
        let task = self.guest_context.get().and_then(|context| context.task.as_ref());
        html! {
            header.head #guest-head {
                (render_title(self, guest))
                @match self.offline_reason(guest) {
                    Some(why) => (render_disabled_actions(self, guest, &why)),
                    None => (render_actions(self, guest)),
                }
            }
            @if let Some(task) = task { (self.render_task_notice(task)) }
        }
    }

    /// Returns the URL from which a guest's page that has no live updates refreshes its header.
    pub(crate) fn live_header_url(&self) -> Option<String> {
        let guest = self.guest_context.get().filter(|_| self.is_still)?;
        Some(format!("{}/header?back={}", guest.url, url_encoded(&self.current_url, false)))
    }

    /// Renders the button that starts or resumes a guest, if that is possible now.
    pub(crate) fn render_start_button(&self, guest: &Guest) -> Markup {
        self.render_power_buttons(guest, PowerItem::is_primary)
    }

    /// Renders the button that restarts a guest, if that is possible now.
    pub(crate) fn render_restart_button(&self, guest: &Guest) -> Markup {
        self.render_power_buttons(guest, |item| item.name() == "restart")
    }

    fn render_power_buttons(&self, guest: &Guest, is_shown: fn(PowerItem) -> bool) -> Markup {
        let place = Placement { id_prefix: "page-", back: &self.current_url };
        html! {
            @for item in possible_items(self, guest).into_iter().filter(|item| is_shown(*item)) {
                (item.render_button(self, &place, "btn"))
                (item.render_form(self, guest, &place))
            }
        }
    }
}

/// Renders the guest's name and state, its node, and how long it has been in that state.
fn render_title(view: &View, guest: &Guest) -> Markup {
    let labels = &view.messages().guests;
    let (_, kind_label) = view.guest_kind(guest);
    html! {
        div {
            h1.break { (guest.name) " " (render_state_badge(view, guest)) }
            ul.facts {
                li {
                    (kind_label)
                    (labels.on_node)
                    (render_node_link(&guest.node_id, &guest.node))
                }
                @if let Some(why) = view.offline_reason(guest) {
                    li #node-down { span.s.wrap.down { (why) } }
                }
                @if let Some(since) = &guest.since {
                    @match view.seconds_since(since) {
                        Some(seconds) if guest.state == State::Running => li {
                            (view.messages().nodes.uptime) " " (view.render_age(seconds as f64))
                        },
                        _ => li { (labels.since) " " (view.render_relative_time(since)) },
                    }
                }
            }
        }
    }
}

fn render_actions(view: &View, guest: &Guest) -> Markup {
    let url = guest_url(guest);
    let place = Placement { id_prefix: "", back: &view.current_url };
    let items = possible_items(view, guest);
    let (buttons, in_menu): (Vec<_>, Vec<_>) =
        items.iter().copied().partition(|item| item.is_primary());
    html! {
        div.acts {
            @for item in buttons { (item.render_button(view, &place, "btn primary")) }
            @if is_template(guest) && may_clone(view, guest) {
                a.btn.primary #clone href={ (url) "/clone" } { (view.messages().vms.clone) }
            }
            @if !in_menu.is_empty() {
                details.pop #power {
                    summary.btn.caret { (Icon::POWER) (view.messages().guest_pages.power) }
                    div { @for item in in_menu { (item.render_button(view, &place, "")) } }
                }
            }
            @if offers_migration(view, guest) {
                a.btn #migrate href={ (url) "/migrate" } { (view.messages().migration.migrate) }
            }
            (vms::render_vm_menu(view, guest))
            @for item in items { (item.render_form(view, guest, &place)) }
        }
    }
}

/// Renders the actions of a guest whose node is down. Only Recover works.
fn render_disabled_actions(view: &View, guest: &Guest, why: &str) -> Markup {
    let messages = view.messages();
    let may_power = view.is_allowed(Privilege::GuestPower.on(guest.resource()));
    let may_modify = view.is_allowed(Privilege::GuestModify.on(guest.resource()));
    let buttons = [
        (messages.guest_pages.power, may_power && !is_template(guest)),
        (messages.migration.migrate, offers_migration(view, guest)),
        (messages.shell.more, may_modify && guest.is_manageable()),
    ];
    html! {
        div.acts {
            (vms::render_recover_button(view, Some(guest)))
            @for (label, _) in buttons.into_iter().filter(|(_, is_shown)| *is_shown) {
                button.btn disabled aria-disabled="true" aria-describedby="node-down" title=(why) { (label) }
            }
        }
    }
}

fn offers_migration(view: &View, guest: &Guest) -> bool {
    can_migrate(guest)
        && guest.engine_state != MIGRATING_STATUS
        && view.current_members().count() != 1
        && view.is_allowed(Privilege::GuestMigrate.on(guest.resource()))
}

fn may_clone(view: &View, guest: &Guest) -> bool {
    guest.is_manageable()
        && view.is_allowed(Privilege::GuestClone.on(guest.resource()))
        && view.can_create_vm_on(&guest.node_id)
}

/// Returns a document with only the header. The parameter `back` is the page that shows it.
pub(super) async fn show_header(GuestView { mut view, guest }: GuestView) -> Response {
    view.current_url = view.query_value("back").unwrap_or_else(|| guest_url(&guest));
    view.render_html_document(&guest.name, "", &view.render_guest_header(&guest))
}

/// Returns the contents of a guest's context menu. The parameter `back` is the page that shows it.
pub(super) async fn show_context_menu(GuestView { view, guest }: GuestView) -> Response {
    let url = guest_url(&guest);
    let title = html! { a.break href=(url) { b { (guest.name) } } };
    if let Some(why) = view.offline_reason(&guest) {
        let recover = vms::render_recover_button(&view, Some(&guest));
        return Html(html! { (title) p.soft { (why) } (recover) }.into_string()).into_response();
    }

    let back = view.query_value("back").unwrap_or_else(|| url.clone());
    let place = Placement { id_prefix: "context-", back: &back };
    let items = possible_items(&view, &guest);
    let tabs = view.guest_tabs(&guest);
    let shortcuts =
        tabs.iter().filter(|(segment, .., is_shown)| *is_shown && SHORTCUT_TABS.contains(segment));
    let menu = html! {
        (title)
        @for item in &items { (item.render_button(&view, &place, "")) }
        @for (segment, label, ..) in shortcuts { a href={ (url) "/" (segment) } { (label) } }
        @if offers_migration(&view, &guest) {
            a href={ (url) "/migrate" } { (view.messages().migration.migrate) }
        }
        @if may_clone(&view, &guest) { a href={ (url) "/clone" } { (view.messages().vms.clone) } }
        @for item in &items { (item.render_form(&view, &guest, &place)) }
    };
    Html(menu.into_string()).into_response()
}
