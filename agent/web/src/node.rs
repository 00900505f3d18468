//! The page of one cluster member: its status, the age of that information, and its events.

use axum::extract::Path;
use axum::response::Response;
use maud::{Markup, html};
use peerage_api::ByteSize;
use peerage_api::links::SetLinks;
use peerage_api::members::{Member, MemberState};
use peerage_api::{ApiError, ErrorCode, HumanDuration, Operation as _};
use peerage_model::access::{Area, Resource, Verb};

use super::datacenter::Tab;
use super::identicon::{hue_class, render_identicon, render_sprite_icon};
use super::page::{short_id, to_sentence, with_inline_code};
use super::summary::render_event_row;
use super::view::View;
use super::{guests, own_links};

/// Number of recent events shown.
const EVENTS_MAX: usize = 12;

/// Clock offset below which a clock counts as in sync, in milliseconds.
const CLOCK_TOLERANCE_MS: u64 = 100;

pub(super) async fn show_node(view: View, Path(name): Path<String>) -> Response {
    let member = match view.find_member(&name) {
        Ok(member) => member,
        Err(error) => return view.render_error_page(&error),
    };
    let guests = guests::render_guest_and_tag_panels(&view, member).await;
    let content = html! {
        (render_member_header(&view, member, &render_action_buttons(&view, member)))
        div.stack {
            @if let Some(message) = &member.message {
                @let is_down = member.state == MemberState::Down;
                div.notice.(if is_down { "bad" } else { "warned" }) {
                    i.g.(if is_down { "down" } else { "warn" }) aria-hidden="true" {}
                    div lang="en" { p { (with_inline_code(&to_sentence(message))) } }
                }
            }
            div.grid.even {
                (render_status_panel(&view, member))
                (guests)
                (render_addresses_panel(&view, member))
                (render_sync_panel(&view, member))
                (render_events_panel(&view, member))
            }
        }
    };
    view.page_with_sidebar(&member.name, "nodes", Some(&member.id), &content)
}

impl View {
    /// Looks up a member by name or ID.
    pub(super) fn find_member(&self, name: &str) -> Result<&Member, ApiError> {
        let same = |member: &&Member| member.id == name || member.name.eq_ignore_ascii_case(name);
        self.members().iter().find(same).ok_or_else(|| {
            ApiError::new(
                ErrorCode::NotFound,
                format!("there is no node {name:?} that you may look at"),
            )
            .hint("the page Nodes lists those that there are")
        })
    }
}

/// Renders the header of a page about a member, in the member's colour so that it is not mistaken
/// for another.
pub(super) fn render_member_header(
    view: &View,
    member: &Member,
    action_buttons: &Markup,
) -> Markup {
    let labels = &view.messages().nodes;
    html! {
        div.plate.(hue_class(&member.id)) {
            p.crumb { a href="/" { (view.cluster_name()) } a href=(Tab::Nodes.path()) { (view.messages().shell.nodes) } }
            header.head {
                (render_identicon(&member.id, true))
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
}

fn render_action_buttons(view: &View, member: &Member) -> Markup {
    let labels = &view.messages().nodes;
    let to = |what: &str| format!("/nodes/{}/{what}", member.id);
    let modifies = Verb::modify(Area::Member).on(Resource::Node(&member.name));
    let leaves = Verb::modify(Area::Node).on(Resource::ThisNode);
    html! {
        @if let Some(web) = member.web.as_ref().filter(|_| !member.is_self && member.state == MemberState::Alive) {
            a.btn href=(web) { (render_sprite_icon("out", "")) ((labels.open_on)(&member.name)) }
        }
        (guests::render_maintenance_buttons(view, member))
        a.btn href=(to("audit")) { (view.messages().audit.link) }
        @match view.render_denied_notice(modifies) {
            Some(why) => (why),
            None if member.state == MemberState::Removed => {}
            None => {
                @if !member.accepted {
                    form method="post" action=(to("accept")) { button.btn { ((labels.accept)(&member.name)) } }
                }
                @if member.unconfirmed.is_some() {
                    form method="post" action=(to("confirm")) {
                        button.btn.danger { ((labels.confirm)(&member.name)) }
                    }
                }
                @if !member.state.is_gone() { a.btn href=(to("rename")) { (labels.rename) } }
                @if !member.is_self {
                    a.btn.danger href={ "/remove?node=" (member.id) } { ((labels.remove_ask)(&member.name)) }
                }
            }
        }
        @if member.is_self && view.denial_reason(leaves).is_none() {
            a.btn.danger href="/leave" { (labels.leave) }
        }
    }
}

fn render_status_panel(view: &View, member: &Member) -> Markup {
    let labels = &view.messages().nodes;
    let is_old = member.state != MemberState::Alive;
    let vital = |name: &str, value: Markup| {
        html! { div.vital.old[is_old] { span { (name) } span {} span.big-n { (value) } } }
    };
    html! {
        section.panel {
            header {
                h2 { (labels.vitals) }
                @if let Some(age_s) = member.vitals_age_s {
                    span.age { ((labels.says_itself)(&member.name)) (view.render_age(age_s)) (labels.ago) }
                }
            }
            div.vitals {
                @if let Some(load) = member.load {
                    (vital(labels.load, html! {
                        (format!("{load:.1} "))
                        @if let Some(cpus) = member.cpus { small { ((labels.processors)(cpus)) } }
                    }))
                }
                @if let (Some(used), Some(all)) = (member.memory_used_bytes, member.memory_bytes) {
                    (vital(labels.memory, html! { (ByteSize(used).to_binary_units()) " " small { ((labels.of_memory)(&ByteSize(all).to_binary_units())) } }))
                }
                @if let Some(uptime_s) = member.uptime_s {
                    (vital(labels.uptime, view.render_age(uptime_s as f64)))
                }
                @if let Some(ahead_ms) = member.clock_ahead_ms {
                    (vital(labels.clock, html! { small { (clock_offset_text(view, ahead_ms)) } }))
                }
            }
            @let off_ms = member.clock_ahead_ms.map_or(0, i64::unsigned_abs);
            @if off_ms >= CLOCK_TOLERANCE_MS { div.body { p.small.soft { (labels.clock_bounds) } } }
        }
    }
}

fn clock_offset_text(view: &View, ahead_ms: i64) -> String {
    let labels = &view.messages().nodes;
    let off_ms = ahead_ms.unsigned_abs();
    let off = HumanDuration::ms(off_ms).to_string();
    match ahead_ms {
        _ if off_ms < CLOCK_TOLERANCE_MS => labels.clock_fits.to_owned(),
        0.. => (labels.ahead)(&off),
        _ => (labels.behind)(&off),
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
                @if member.is_self && view.denial_reason(SetLinks::VERB.on(Resource::ThisNode)).is_none() {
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
    let own = view.members().iter().find(|member| member.is_self);
    let is_same = own.is_some_and(|own| own.digest == member.digest);
    html! {
        section.panel.w5 {
            header { h2 { (labels.held) } }
            div.body {
                @if is_same { p { span.s.pass { (labels.same) } } }
                @else if member.state == MemberState::Alive { p { span.s.turning { (labels.differs) } } }
                @else { p { span.s.wrap.stale { span { (labels.differs_old) } } } }
                @if let Some(digest) = &member.digest { p.small.soft { code { (short_id(digest)) } } }
            }
        }
    }
}

fn render_events_panel(view: &View, member: &Member) -> Markup {
    let labels = &view.messages().nodes;
    let is_its = |event: &peerage_server::api::FeedEvent| {
        event.data["id"] == member.id.as_str() || event.node.as_ref() == Some(&member.name)
    };
    let caller = view.request_context.who.as_ref().ok();
    let latest =
        caller.and_then(|caller| view.agent.latest_events(caller, EVENTS_MAX, is_its).ok());
    let Some(latest) = latest else { return Markup::default() };
    html! {
        section.panel {
            header {
                h2 { (labels.events) }
                span.age { "UTC" }
                a href={ (Tab::Events.path()) "?q=node:" (member.name) } { (view.messages().summary.all_events) }
            }
            @if latest.is_empty() {
                div.body { p.soft { (labels.no_events) } }
            } @else {
                ul.ev lang="en" { @for event in &latest { (render_event_row(event)) } }
            }
        }
    }
}
