//! The page of one cluster member: its status, the age of that information, and its events.

use axum::extract::Path;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::cluster::links::SetLinks;
use peerage_api::cluster::members::{Member, MemberState};
use peerage_api::{ApiError, ByteSize, HumanDuration, Operation as _};

use super::own_links;
use crate::guests;
use crate::icons::Icon;
use crate::menu::Page;
use crate::monitor::events::render_event_row;
use crate::monitor::resources::{load_host, render_host_panel, render_node_graphs};
use crate::page::short_id;
use crate::view::View;
use crate::widgets::layout::Confirmation;

/// Number of recent events shown.
const EVENTS_MAX: usize = 12;

/// Clock offset below which a clock counts as in sync, in milliseconds.
const CLOCK_TOLERANCE_MS: u64 = 100;

pub(crate) async fn show_node(view: View, Path(name): Path<String>) -> Response {
    let member = match view.find_member(&name) {
        Ok(member) => member,
        Err(error) => return render_restricted_node(&view, &name, &error),
    };
    let (guests, host, graphs) = tokio::join!(
        guests::render_guest_and_tag_panels(&view, member),
        load_host(&view, &member.id),
        render_node_graphs(&view, &member.id)
    );
    let content = html! {
        (render_member_header(&view, member, &render_action_buttons(&view, member)))
        div.stack {
            @if let Some(message) = &member.message {
                @let is_down = member.state == MemberState::Down;
                div.notice.(if is_down { "bad" } else { "warned" }) {
                    i.g.(if is_down { "down" } else { "warn" }) aria-hidden="true" {}
                    div { p { (view.render_message(message)) } }
                }
            }
            @if let Some(host) = &host { (render_host_panel(&view, host)) }
            (graphs)
            div.grid.even {
                (render_status_panel(&view, member, host.is_none()))
                (guests)
                (render_addresses_panel(&view, member))
                (render_sync_panel(&view, member))
                (render_events_panel(&view, member))
            }
        }
    };
    view.page_with_sidebar(&member.name, "nodes", Some(&member.id), &content)
}

/// Answers a user who may not see the member itself. One who may see its guests gets those.
fn render_restricted_node(view: &View, name: &str, error: &ApiError) -> Response {
    let Ok(node) = view.find_node(name) else { return view.render_error_page(error) };
    if view.can_open(Page::Guests) {
        return Redirect::to(&format!("/nodes/{}/guests", node.id)).into_response();
    }
    let content =
        html! { header.head { h1 { (node.name) " " (view.render_member_state(&node.state)) } } };
    view.page_with_sidebar(&node.name, "nodes", Some(&node.id), &content)
}

/// Renders the header of a page about a member.
pub(crate) fn render_member_header(
    view: &View,
    member: &Member,
    action_buttons: &Markup,
) -> Markup {
    let labels = &view.messages().nodes;
    html! {
        header.head {
            div {
                h1 { (member.name) " " (view.render_member_state(&member.state)) }
                ul.facts {
                    @let path = view.describe_network_path(member);
                    @if !path.is_empty() {
                        li {
                            (path)
                            @if let Some(rtt) = member.rtt_ms {
                                (view.messages().shell.comma) (format!("{rtt:.1}\u{a0}ms"))
                            }
                        }
                    }
                    @if let Some(version) = &member.version { li { (version) } }
                    li { (labels.id) " " code { (short_id(&member.id)) } }
                    @if let Some(joined) = &member.joined { li { (labels.joined) " " (view.render_relative_time(joined)) } }
                }
            }
            div.acts { (action_buttons) }
        }
    }
}

fn render_action_buttons(view: &View, member: &Member) -> Markup {
    let labels = &view.messages().nodes;
    let url = format!("/nodes/{}", member.id);
    let modifies = Privilege::MemberModify.on(Resource::Node(&member.name));
    let may_modify = view.is_allowed(modifies) && member.state != MemberState::Removed;
    let may_leave = member.is_self && view.is_allowed(Privilege::NodeModify.on(Resource::ThisNode));
    html! {
        @if let Some(web) = member.web.as_ref().filter(|_| !member.is_self && member.state == MemberState::Alive) {
            a.btn href=(web) { (Icon::OUT) ((labels.open_on)(&member.name)) }
        }
        (guests::render_container_button(view, Some(&member.id)))
        (guests::render_create_button(view, Some(&member.id)))
        (guests::render_maintenance_buttons(view, member))
        (crate::rollout::render_power_buttons(view, member))
        @if may_modify && !member.accepted {
            form method="post" action={ (url) "/accept" } { button.btn { ((labels.accept)(&member.name)) } }
        }
        @if may_modify && member.unconfirmed.is_some() {
            @let title = (labels.confirm)(&member.name);
            button.btn.danger popovertarget="confirm-removal" { (title) }
            (Confirmation {
                id: "confirm-removal",
                title: &title,
                action: &format!("{url}/confirm"),
                body: html! { p { (labels.stays_out) } },
                button: view.messages().lists.remove,
                is_destructive: true,
            }.render(view))
        }
        @if may_modify || may_leave {
            details.pop {
                summary.btn.caret { (view.messages().shell.more) }
                div {
                    @if may_modify && !member.state.is_gone() { a href={ (url) "/rename" } { (labels.rename) } }
                    @if may_modify && !member.is_self { a href={ "/remove?node=" (member.id) } { ((labels.remove_ask)(&member.name)) } }
                    @if may_leave { a href="/leave" { (labels.leave) } }
                }
            }
        }
    }
}

/// `with_usage` adds the load and memory from the node metadata.
fn render_status_panel(view: &View, member: &Member, with_usage: bool) -> Markup {
    let labels = &view.messages().nodes;
    let is_stale = member.state != MemberState::Alive;
    let load = if with_usage { member.load } else { None };
    let memory_used_bytes = if with_usage { member.memory_used_bytes } else { None };
    html! {
        section.panel {
            header {
                h2 { (labels.vitals) }
                @if let Some(age_s) = member.vitals_age_s {
                    span.age { ((labels.says_itself)(&member.name)) (view.render_age(age_s)) (labels.ago) }
                }
            }
            div.vitals {
                @if let Some(load) = load {
                    (render_vital(labels.load, is_stale, html! {
                        (format!("{load:.1} "))
                        @if let Some(cpus) = member.cpus { small { ((labels.processors)(cpus)) } }
                    }))
                }
                @if let (Some(used), Some(total)) = (memory_used_bytes, member.memory_bytes) {
                    (render_vital(labels.memory, is_stale, html! { (ByteSize(used).to_binary_units()) " " small { ((labels.of_memory)(&ByteSize(total).to_binary_units())) } }))
                }

                @if let Some(ahead_ms) = member.clock_ahead_ms {
                    (render_vital(labels.clock, is_stale, html! { small { (clock_offset_text(view, ahead_ms)) } }))
                }
            }
            @let offset_ms = member.clock_ahead_ms.map_or(0, i64::unsigned_abs);
            @if offset_ms >= CLOCK_TOLERANCE_MS { div.body { p.small.soft { (labels.clock_bounds) } } }
        }
    }
}

fn render_vital(name: &str, is_stale: bool, value: Markup) -> Markup {
    html! { div.vital.old[is_stale] { span { (name) } span {} span.big-n { (value) } } }
}

fn clock_offset_text(view: &View, ahead_ms: i64) -> String {
    let labels = &view.messages().nodes;
    let offset_ms = ahead_ms.unsigned_abs();
    let offset = HumanDuration::ms(offset_ms).to_string();
    match ahead_ms {
        _ if offset_ms < CLOCK_TOLERANCE_MS => labels.clock_fits.to_owned(),
        0.. => (labels.ahead)(&offset),
        _ => (labels.behind)(&offset),
    }
}

fn render_addresses_panel(view: &View, member: &Member) -> Markup {
    let labels = &view.messages().nodes;
    let advertised = member.addresses.iter().map(|address| (address, ""));
    let seen = member.seen_at.iter().map(|address| (address, labels.seen_when_joining));
    html! {
        section.panel.w7 {
            header {
                h2 { (labels.links) }
                @if member.is_self && view.is_allowed(SetLinks::PRIVILEGE.on(Resource::ThisNode)) {
                    a.btn.s-btn href=(own_links::PATH) { (labels.set_links) }
                }
            }
            table.cards {
                thead { tr { th { (labels.address) } th.num { (labels.turn) } th {} } }
                tbody {
                    @for (rank, (address, note)) in advertised.chain(seen).enumerate() {
                        tr {
                            td.lead-c { code { (address) } }
                            td.num data-th=(labels.turn) { (rank + 1) }
                            td {
                                @if member.link.as_ref() == Some(address) {
                                    span.s.pass { (labels.in_use) }
                                } @else { span.soft { (note) } }
                            }
                        }
                    }
                }
            }
        }
    }
}

fn render_sync_panel(view: &View, member: &Member) -> Markup {
    let labels = &view.messages().nodes;

    html! {
        section.panel.w5 {
            header { h2 { (labels.held) } }
            div.body {
                p { (view.render_sync_state(member)) }
                @if let Some(digest) = &member.digest { p.small.soft { code { (short_id(digest)) } } }
            }
        }
    }
}

fn render_events_panel(view: &View, member: &Member) -> Markup {
    let labels = &view.messages().nodes;
    let latest = view.latest_events(EVENTS_MAX, |event| {
        event.data["id"] == member.id.as_str() || event.node.as_ref() == Some(&member.name)
    });
    let Some(latest) = latest else { return Markup::default() };
    html! {
        section.panel {
            header {
                h2 { (labels.events) }
                a href={ (Page::Events.path()) "?q=node:" (member.name) } { (view.messages().summary.all_events) }
            }
            @if latest.is_empty() {
                div.body { p.soft { (labels.no_events) } }
            } @else {
                ul.ev { @for event in &latest { (render_event_row(view, event)) } }
            }
        }
    }
}
