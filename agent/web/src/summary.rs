//! The Summary page of a cluster member: health problems first, then the overall status.

use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::certs::ListCerts;
use peerage_api::events::Event;
use peerage_api::guests::Summary;
use peerage_api::members::{ListMembers, MemberState};
use peerage_api::node::Status;
use peerage_api::text::url_encoded;
use peerage_model::access::{Area, Resource, Verb};
use peerage_types::notice::NoticeKind;

use super::certs::CertAlerts;
use super::datacenter::{Tab, time_of_day};
use super::markdown::render_untrusted_markdown;
use super::page::{render_notice_items, render_panel, short_id, to_sentence, with_inline_code};
use super::start::StartPageInput;
use super::state::{member_state_class, render_state_icon};
use super::view::View;

/// Maximum number of recent events shown.
const EVENTS_MAX: usize = 8;

/// Renders the front page: the start page on a standalone node, otherwise the summary.
pub(super) async fn show_front_page(view: View) -> Response {
    if view.agent.names().1.is_none() {
        return super::start::render_start_page(&view, StartPageInput::default(), None).await;
    }
    // Report an error only if the user can see no member at all. Being unable to view this node
    // itself does not prevent the summary.
    if view.members().is_empty()
        && let Err(error) = view.call(ListMembers {}).await
    {
        // Redirect a user who is not allowed to view any node to the first tab that they can use.
        return match view.visible_tabs().next() {
            Some(tab) => Redirect::to(tab.path()).into_response(),
            None => view.render_error_page(&error),
        };
    }
    let status = view.status().await;
    let certs = CertAlerts::collect_alerts(&view, &view.visible_items(ListCerts {}).await).await;
    let labels = &view.messages().summary;
    let facts = html! {
        li { ((labels.nodes)(view.current_members().count())) }
        @if let Some(known) = status.and_then(|status| status.datacenter.as_ref()) {
            li { (labels.id) " " code { (short_id(&known.id)) } }
        }
    };
    let content = html! {
        div.grid.even {
            (render_health_panel(&view, status, &certs))
            (render_notes_panel(&view))
            (render_nodes_panel(&view))
            (render_settings_panel(&view, status))
            (render_guests_panel(&view))
            (render_events_panel(&view))
        }
    };
    view.render_tab_page(Tab::Summary, &facts, &content).await
}

/// Renders the description of the Data Center, for a user who may read the `options` setting.
fn render_notes_panel(view: &View) -> Markup {
    let right = Verb::audit(Area::Settings).on(Resource::Setting("options"));
    let text = view.options.get("description").and_then(|text| text.as_str());
    let text = text.filter(|text| !text.trim().is_empty() && view.denial_reason(right).is_none());
    let notes = text.map(render_untrusted_markdown);
    notes.map(|notes| render_panel(view.messages().summary.notes, &notes)).unwrap_or_default()
}

/// Renders the Health panel: notices from all nodes, unresponsive members, certificate problems and
/// conflicts.
fn render_health_panel(view: &View, status: Option<&Status>, certs: &CertAlerts) -> Markup {
    let labels = &view.messages().summary;
    // If this panel already lists certificates that need attention, drop the nodes' notices about
    // certificates, which would repeat them.
    let is_unlisted = |kind: &str| certs.count == 0 || kind != NoticeKind::Certificates.as_str();
    let mut local_notices = status.map(|status| status.notices.clone()).unwrap_or_default();
    local_notices.retain(|notice| notice.kind.as_deref().is_none_or(is_unlisted));
    let conflicts = status.map_or(0, |status| status.settings.conflicts);
    let silent: Vec<_> = view
        .current_members()
        .filter(|m| m.state != MemberState::Alive && m.maintenance.is_none())
        .collect();
    // If the user cannot read this node's status, take its notices from the member list, as for the
    // other nodes.
    let reported = view.current_members().filter(|member| !member.is_self || status.is_none());
    let reported = reported.flat_map(|m| m.notices.iter().map(move |reported| (m, reported)));
    let reported: Vec<_> = reported.filter(|(_, reported)| is_unlisted(&reported.kind)).collect();
    let unaccepted: Vec<_> = view.current_members().filter(|member| !member.accepted).collect();
    let count =
        local_notices.len() + silent.len() + reported.len() + unaccepted.len() + certs.count;
    if count == 0 && conflicts == 0 {
        if view.current_members().count() == 1 {
            return render_panel(
                labels.first_steps,
                &html! { p.soft { (labels.first_steps_how) } },
            );
        }
        return render_panel(labels.needs_you, &html! { p.soft { (labels.nothing) } });
    }
    let look = |name: &str| {
        html! {
            div.acts { a.btn.s-btn href={ "/nodes/" (name) } { ((labels.look_at)(name)) } }
        }
    };
    html! {
        section.panel {
            header { h2 { (labels.needs_you) } span.n.bad { (count + usize::from(conflicts > 0)) } }
            ul.todo {
                (render_notice_items(&local_notices))
                @for member in silent {
                    li data-key=(member.id) {
                        (render_state_icon(&member.state))
                        div {
                            p.say {
                                ((labels.is_down)(&member.name, view.state_label(&member.state)))
                                @if let Some(seen_s) = member.seen_s {
                                    (labels.last_heard) (view.render_age(seen_s)) (view.messages().shell.ago)
                                }
                            }
                            @if let Some(message) = &member.message {
                                p lang="en" { (with_inline_code(&to_sentence(message))) }
                            }
                        }
                        (look(&member.name))
                    }
                }
                @for (member, reported) in reported {
                    li {
                        i.g.warn aria-hidden="true" {}
                        div { p.say { (member.name) } p lang="en" { (with_inline_code(&to_sentence(&reported.message))) } }
                        (look(&member.name))
                    }
                }
                @for member in unaccepted {
                    li {
                        i.g.warn aria-hidden="true" {}
                        div {
                            p.say { (member.name) }
                            p lang="en" { (with_inline_code(member.unaccepted.as_deref().unwrap_or_default())) }
                        }
                        (look(&member.name))
                    }
                }
                (certs.items)
                @if conflicts > 0 {
                    li {
                        i.g.conflict aria-hidden="true" {}
                        div { p.say { ((labels.conflicts)(conflicts)) } p { (labels.one_shows) } }
                        div.acts { a.btn.s-btn href=(Tab::Conflicts.path()) { (labels.settle) } }
                    }
                }
            }
        }
    }
}

fn render_nodes_panel(view: &View) -> Markup {
    let labels = &view.messages().summary;
    let mut names = view.current_members().map(|member| &member.name);
    let counts = [MemberState::Alive, MemberState::Suspect, MemberState::Down];
    html! {
        section.panel.w7 {
            header { h2 { (labels.nodes_panel) } a href=(Tab::Reachability.path()) { (labels.who_reaches) } }
            div.body {
                div {
                    (view.render_status_strip())
                    @if let (Some(first), Some(last)) = (names.next(), names.last()) {
                        p.ends { span { (first) } span { (last) } }
                    }
                }
                ul.count {
                    @for state in counts {
                        @let count = view.current_members().filter(|member| member.state == state).count();
                        @if count > 0 {
                            li {
                                a href={ (Tab::Nodes.path()) "?q=state:" (state.as_str()) } {
                                    span.s.(member_state_class(&state)) { b { (count) } " " (view.state_label(&state)) }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Renders the guest counts from the node metadata of the online nodes.
fn render_guests_panel(view: &View) -> Markup {
    let labels = &view.messages().guests;
    let summaries = || {
        view.current_members()
            .filter(|it| it.state == MemberState::Alive)
            .filter_map(|it| it.guests)
    };
    let sum = |of: fn(Summary) -> u32| summaries().map(of).sum::<u32>() as usize;
    let (vms, containers, crashed) =
        (sum(|it| it.vms), sum(|it| it.containers), sum(|it| it.crashed));
    html! {
        @if summaries().next().is_some() && view.visible_tabs().any(|tab| tab == Tab::Guests) {
            section.panel {
                header { h2 { (labels.guests) } a href=(Tab::Guests.path()) { ((labels.count)(vms + containers)) } }
                div.body {
                    ul.count {
                        li { a href="/guests?q=state:running" { span.s.running { b { (sum(|it| it.running)) } " " (labels.running) } } }
                        @if crashed > 0 {
                            li { a href="/guests?q=state:crashed" { span.s.crashed { b { (crashed) } " " (labels.crashed) } } }
                        }
                        li.soft { ((labels.kinds)(vms, containers)) }
                    }
                }
            }
        }
    }
}

fn render_settings_panel(view: &View, status: Option<&Status>) -> Markup {
    let labels = &view.messages().summary;
    html! {
        section.panel.w5 {
            header {
                h2 { (labels.settings_panel) }
                @if let Some(status) = status {
                    a href=(Tab::Settings.path()) { ((labels.documents)(status.settings.documents)) }
                }
            }
            div.body { (view.render_replication_status()) }
        }
    }
}

fn render_events_panel(view: &View) -> Markup {
    let labels = &view.messages().summary;
    let caller = view.request_context.who.as_ref().ok();
    let latest =
        caller.and_then(|caller| view.agent.latest_events(caller, EVENTS_MAX, |_| true).ok());
    let Some(latest) = latest else { return Markup::default() };
    html! {
        section.panel {
            header {
                h2 { (labels.events_panel) }
                span.age { "UTC" }
                a href=(Tab::Events.path()) { (labels.all_events) }
            }
            ul.ev lang="en" { @for event in &latest { (render_event_row(event)) } }
        }
    }
}

/// Renders an event as one line.
pub(super) fn render_event_row(event: &Event) -> Markup {
    html! {
        li data-key=(event.id) {
            time datetime=(event.at) { (time_of_day(&event.at)) }
            i.g.(event_icon_class(event)) role="img" aria-label=(event.kind) {}
            @match &event.node {
                Some(node) => { a href={ "/nodes/" (node) } { (node) } }
                None => { span {} }
            }
            p {
                // Link to the history, which still exists if the document was removed.
                @match event.data["path"].as_str() {
                    Some(path) => a href={ "/history/" (url_encoded(path, true)) } { (with_inline_code(&event.message)) },
                    None => (with_inline_code(&event.message)),
                }
            }
        }
    }
}

/// Returns the icon class for an event, by its kind.
fn event_icon_class(event: &Event) -> &'static str {
    match &*event.kind {
        "alive" => "alive",
        "suspect" => "suspect",
        "down" | "stopped" => "down",
        "left" => "left",
        "removed" => "removed",
        "settings" | "joined" | "created" | "accepted" | "renamed" | "backup" | "restored" => {
            "pass"
        }
        "guest" | "guest-power"
            if event.data["state"] == "crashed" || event.data["step"] == "failed" =>
        {
            "warn"
        }
        "access" | "signed-in" | "certificate" | "guest" | "guest-power" | "maintenance" => "info",
        "sign-in-failed" => "refuses",
        _ if event.data["notice"] == "ends" => "pass",
        _ => "warn",
    }
}
