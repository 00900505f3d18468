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
use super::identicon::{hue_class, identicon, sprite_icon};
use super::page::{short_id, to_sentence, with_inline_code};
use super::summary::event_row;
use super::view::View;
use super::{guests, own_links};

/// Number of recent events shown.
const EVENTS_MAX: usize = 12;

/// Clock offset below which a clock counts as in sync, in milliseconds.
const CLOCK_TOLERANCE_MS: u64 = 100;

pub(super) async fn show(view: View, Path(name): Path<String>) -> Response {
    let member = match view.member(&name) {
        Ok(member) => member,
        Err(error) => return view.error_page(&error),
    };
    let guests = guests::node_panels(&view, member).await;
    let content = html! {
        (member_header(&view, member, &buttons(&view, member)))
        div.stack {
            @if let Some(message) = &member.message {
                @let is_down = member.state == MemberState::Down;
                div.notice.(if is_down { "bad" } else { "warned" }) {
                    i.g.(if is_down { "down" } else { "warn" }) aria-hidden="true" {}
                    div lang="en" { p { (with_inline_code(&to_sentence(message))) } }
                }
            }
            div.grid.even {
                (status_panel(&view, member))
                (guests)
                (addresses_panel(&view, member))
                (sync_panel(&view, member))
                (events_panel(&view, member))
            }
        }
    };
    view.page_with_sidebar(&member.name, "nodes", Some(&member.id), &content)
}

impl View {
    /// Looks up a member by name or ID.
    pub(super) fn member(&self, name: &str) -> Result<&Member, ApiError> {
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
pub(super) fn member_header(view: &View, member: &Member, acts: &Markup) -> Markup {
    let words = &view.messages().nodes;
    html! {
        div.plate.(hue_class(&member.id)) {
            p.crumb { a href="/" { (view.datacenter()) } a href=(Tab::Nodes.path()) { (view.messages().shell.nodes) } }
            header.head {
                (identicon(&member.id, true))
                div {
                    h1 { (member.name) " " (view.state(&member.state)) }
                    ul.facts {
                        @let path = view.path_of(member);
                        @if !path.is_empty() {
                            li {
                                (path)
                                @if let Some(rtt) = member.rtt_ms {
                                    (view.messages().shell.comma) (format!("{rtt:.1}\u{a0}ms"))
                                }
                            }
                        }
                        @if let Some(version) = &member.version { li { (version) } }
                        li { (words.id) " " code { (short_id(&member.id)) } }
                        @if let Some(joined) = &member.joined { li { (words.joined) " " (view.time(joined)) } }
                    }
                }
                div.acts { (acts) }
            }
        }
    }
}

fn buttons(view: &View, member: &Member) -> Markup {
    let words = &view.messages().nodes;
    let to = |what: &str| format!("/nodes/{}/{what}", member.id);
    let modifies = Verb::modify(Area::Member).on(Resource::Node(&member.name));
    let leaves = Verb::modify(Area::Node).on(Resource::ThisNode);
    html! {
        @if let Some(web) = member.web.as_ref().filter(|_| !member.is_self && member.state == MemberState::Alive) {
            a.btn href=(web) { (sprite_icon("out", "")) ((words.open_on)(&member.name)) }
        }
        (guests::maintenance_buttons(view, member))
        a.btn href=(to("deeds")) { (view.messages().audit.link) }
        @match view.denied_notice(modifies) {
            Some(why) => (why),
            None if member.state == MemberState::Removed => {}
            None => {
                @if !member.accepted {
                    form method="post" action=(to("accept")) { button.btn { ((words.accept)(&member.name)) } }
                }
                @if member.unconfirmed.is_some() {
                    form method="post" action=(to("confirm")) {
                        button.btn.danger { ((words.confirm)(&member.name)) }
                    }
                }
                @if !member.state.is_gone() { a.btn href=(to("rename")) { (words.rename) } }
                @if !member.is_self {
                    a.btn.danger href={ "/remove?node=" (member.id) } { ((words.remove_ask)(&member.name)) }
                }
            }
        }
        @if member.is_self && view.denial_reason(leaves).is_none() {
            a.btn.danger href="/leave" { (words.leave) }
        }
    }
}

fn status_panel(view: &View, member: &Member) -> Markup {
    let words = &view.messages().nodes;
    let is_old = member.state != MemberState::Alive;
    let vital = |name: &str, value: Markup| {
        html! { div.vital.old[is_old] { span { (name) } span {} span.big-n { (value) } } }
    };
    html! {
        section.panel {
            header {
                h2 { (words.vitals) }
                @if let Some(age_s) = member.vitals_age_s {
                    span.age { ((words.says_itself)(&member.name)) (view.age(age_s)) (words.ago) }
                }
            }
            div.vitals {
                @if let Some(load) = member.load {
                    (vital(words.load, html! {
                        (format!("{load:.1} "))
                        @if let Some(cpus) = member.cpus { small { ((words.processors)(cpus)) } }
                    }))
                }
                @if let (Some(used), Some(all)) = (member.memory_used_bytes, member.memory_bytes) {
                    (vital(words.memory, html! { (ByteSize(used).to_binary_units()) " " small { ((words.of_memory)(&ByteSize(all).to_binary_units())) } }))
                }
                @if let Some(uptime_s) = member.uptime_s {
                    (vital(words.uptime, view.age(uptime_s as f64)))
                }
                @if let Some(ahead_ms) = member.clock_ahead_ms {
                    (vital(words.clock, html! { small { (clock_offset_text(view, ahead_ms)) } }))
                }
            }
            @let off_ms = member.clock_ahead_ms.map_or(0, i64::unsigned_abs);
            @if off_ms >= CLOCK_TOLERANCE_MS { div.body { p.small.soft { (words.clock_bounds) } } }
        }
    }
}

fn clock_offset_text(view: &View, ahead_ms: i64) -> String {
    let words = &view.messages().nodes;
    let off_ms = ahead_ms.unsigned_abs();
    let off = HumanDuration::ms(off_ms).to_string();
    match ahead_ms {
        _ if off_ms < CLOCK_TOLERANCE_MS => words.clock_fits.to_owned(),
        0.. => (words.ahead)(&off),
        _ => (words.behind)(&off),
    }
}

fn addresses_panel(view: &View, member: &Member) -> Markup {
    let words = &view.messages().nodes;
    let advertised = member.addresses.iter().map(|address| (address, ""));
    let seen = member.seen_at.iter().map(|address| (address, words.seen_when_joining));
    html! {
        section.panel.w7 {
            header {
                h2 { (words.links) }
                @if member.is_self && view.denial_reason(SetLinks::VERB.on(Resource::ThisNode)).is_none() {
                    a.btn.s-btn href=(own_links::PATH) { (words.set_links) }
                }
            }
            table.cards {
                thead { tr { th { (words.address) } th.num { (words.turn) } th {} } }
                tbody {
                    @for (turn, (address, note)) in advertised.chain(seen).enumerate() {
                        tr {
                            td.lead-c { code { (address) } }
                            td.num data-th=(words.turn) { (turn + 1) }
                            td {
                                @if member.link.as_ref() == Some(address) {
                                    span.s.pass { (words.in_use) }
                                } @else { span.soft { (note) } }
                            }
                        }
                    }
                }
            }
        }
    }
}

fn sync_panel(view: &View, member: &Member) -> Markup {
    let words = &view.messages().nodes;
    let own = view.members().iter().find(|member| member.is_self);
    let is_same = own.is_some_and(|own| own.digest == member.digest);
    html! {
        section.panel.w5 {
            header { h2 { (words.held) } }
            div.body {
                @if is_same { p { span.s.pass { (words.same) } } }
                @else if member.state == MemberState::Alive { p { span.s.turning { (words.differs) } } }
                @else { p { span.s.wrap.stale { span { (words.differs_old) } } } }
                @if let Some(digest) = &member.digest { p.small.soft { code { (short_id(digest)) } } }
            }
        }
    }
}

fn events_panel(view: &View, member: &Member) -> Markup {
    let words = &view.messages().nodes;
    let is_its = |event: &peerage_server::api::FeedEvent| {
        event.data["id"] == member.id.as_str() || event.node.as_ref() == Some(&member.name)
    };
    let caller = view.asking.who.as_ref().ok();
    let latest =
        caller.and_then(|caller| view.agent.latest_events(caller, EVENTS_MAX, is_its).ok());
    let Some(latest) = latest else { return Markup::default() };
    html! {
        section.panel {
            header {
                h2 { (words.events) }
                span.age { "UTC" }
                a href={ (Tab::Events.path()) "?q=node:" (member.name) } { (view.messages().summary.all_events) }
            }
            @if latest.is_empty() {
                div.body { p.soft { (words.no_events) } }
            } @else {
                ul.ev lang="en" { @for event in &latest { (event_row(event)) } }
            }
        }
    }
}
