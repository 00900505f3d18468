//! The page of one guest: state, load, events and power actions.

use std::time::Duration;

use axum::extract::{Form, Path};
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::ApiError;
use peerage_api::ByteSize;
use peerage_api::guests::{
    Action, Engine, GetGuest, Guest, GuestDetail, PowerRequirement, Sample, State,
};
use peerage_api::migration::{IN_DOUBT_STATUS, MIGRATING_STATUS};
use peerage_api::vms::TEMPLATE_STATUS;
use peerage_model::access::Privilege;
use peerage_model::guests::SAMPLES_MAX;
use serde::Deserialize;

use super::components::{action_label, kind_label, render_state_badge};
use super::migrate::can_migrate;
use super::{power, tags, vms};
use crate::layout::Confirmation;
use crate::logs::render_recent_lines;
use crate::page::with_error_status;
use crate::resources::render_guest_graphs;
use crate::state::guest_url;
use crate::state::render_node_link;
use crate::tag_style::render_named_tags;
use crate::view::View;

/// How long the page waits for an action. After that, live updates and the guest's events show the
/// result.
const ACTION_WAIT: Duration = Duration::from_secs(3);

/// Size of a chart, in SVG user units.
const CHART_WIDTH: f64 = 100.0;
const CHART_HEIGHT: f64 = 20.0;

/// The space above and below the line of a chart.
const CHART_MARGIN: f64 = 1.0;

/// The lowest values for the top of a chart's scale, in percent and in bytes.
const CPU_TOP_MIN: f64 = 10.0;
const MEMORY_TOP_MIN: f64 = 1.0;

#[derive(Deserialize)]
pub(super) struct GuestActionForm {
    action: Action,
    operation: String,
}

type GuestPath = Path<(String, Engine, String)>;

pub(super) async fn show_guest(view: View, Path((node, engine, key)): GuestPath) -> Response {
    match view.call(GetGuest { node, engine, key }).await {
        Ok(detail) => render_guest_page(&view, &detail, None).await,
        Err(error) => view.render_error_page(&error),
    }
}

pub(super) async fn run_guest_action(
    view: View,
    Path((node, engine, key)): GuestPath,
    Form(submitted): Form<GuestActionForm>,
) -> Response {
    let detail = match view.call(GetGuest { node, engine, key }).await {
        Ok(detail) => detail,
        Err(error) => return view.render_error_page(&error),
    };
    let guests = std::slice::from_ref(&detail.guest);
    let GuestActionForm { action, operation } = submitted;
    let mut outcomes =
        power::run_power_action(&view, action, guests, &operation, ACTION_WAIT).await;

    // The only guest has index 0. It has no outcome if the action is still running.
    match outcomes.remove(&0) {
        Some(Err(error)) => render_guest_page(&view, &detail, Some(&error)).await,
        _ => Redirect::to(&guest_url(&detail.guest)).into_response(),
    }
}

async fn render_guest_page(
    view: &View,
    detail: &GuestDetail,
    error: Option<&ApiError>,
) -> Response {
    let labels = &view.messages().guests;
    let guest = &detail.guest;
    let (graphs, log) =
        tokio::join!(render_guest_graphs(view, guest), render_recent_lines(view, guest));
    let denied = view.render_denied_notice(Privilege::GuestPower.on(guest.resource()));
    let offers_migration = can_migrate(guest)
        && view.current_members().count() != 1
        && view.denial_reason(Privilege::GuestMigrate.on(guest.resource())).is_none();

    let content = html! {
        header.head {
            (render_title(view, guest))
            @if denied.is_none() { (render_power_buttons(view, detail)) }
            @if offers_migration {
                a.btn #migrate href={ (guest_url(guest)) "/migrate" } {
                    (view.messages().migration.migrate)
                }
            }
            (vms::render_vm_menu(view, guest, guest.engine_state == TEMPLATE_STATUS))
        }
        div.stack {
            @if let Some(error) = error { (view.render_error(error)) }
            @if let Some(age_s) = guest.age_s {
                div.notice.warned #troubles {
                    i.g.slow aria-hidden="true" {}
                    div {
                        p {
                            b {
                                (labels.as_it_was)
                                (view.render_age(age_s))
                                (view.messages().shell.ago)
                            }
                        }
                        @if let Some(problem) = &detail.trouble {
                            p { (view.render_message(problem)) }
                        }
                    }
                }
            }
            section.panel.host aria-label=(labels.facts) {
                (render_load(view, detail)) (render_details(view, detail))
            }
            (graphs)
            (log)
            (render_events_panel(view, detail))
            @if let Some(why) = denied { (why) }
        }
    };
    with_error_status(error, view.render_guest_layout(guest, &content))
}

/// Renders the guest's name and state, its node, and how long it has been in that state.
fn render_title(view: &View, guest: &Guest) -> Markup {
    let labels = &view.messages().guests;
    html! {
        div {
            h1.break { (guest.name) " " (render_state_badge(view, guest)) }
            ul.facts {
                li {
                    (kind_label(view, guest.kind))
                    (labels.on_node)
                    (render_node_link(&guest.node_id, &guest.node))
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

/// Returns whether the guest's current state allows an action.
fn is_possible(guest: &Guest, action: Action) -> bool {
    let requirement = action.requirement(guest.engine, guest.kind, guest.state);
    if requirement != PowerRequirement::Engine || guest.engine_state == TEMPLATE_STATUS {
        return false;
    }
    let is_migrating = [MIGRATING_STATUS, IN_DOUBT_STATUS].contains(&guest.engine_state.as_str());
    action == Action::Kill || !is_migrating
}

fn render_power_buttons(view: &View, detail: &GuestDetail) -> Markup {
    let can_resume = is_possible(&detail.guest, Action::Resume);
    let pause_or_resume = if can_resume { Action::Resume } else { Action::Pause };
    let actions = [Action::Start, Action::Stop, Action::Restart, pause_or_resume, Action::Kill];
    html! {
        div.acts #power {
            @for action in actions { (render_power_button(view, detail, action)) }
        }
    }
}

/// Renders the button of an action, which is disabled if the action is impossible now. Stop,
/// Restart and Kill ask for confirmation first.
fn render_power_button(view: &View, detail: &GuestDetail, action: Action) -> Markup {
    let GuestDetail { guest, effects, .. } = detail;
    let labels = &view.messages().guests;
    let label = action_label(view, action);
    if !is_possible(guest, action) {
        return html! { button.btn type="button" disabled aria-disabled="true" { (label) } };
    }

    let url = guest_url(guest);
    let inputs = html! {
        input type="hidden" name="operation" value=(power::new_operation_id());
        input type="hidden" name="action" value=(action);
    };
    let consequence = match action {
        Action::Stop => Some(labels.stop_means),
        Action::Restart => Some(labels.restart_means),
        Action::Kill => Some(labels.kill_means),
        _ => None,
    };
    let Some(consequence) = consequence else {
        return html! {
            form method="post" action=(url) data-key=(action) {
                (inputs)
                button.btn #(action) { (label) }
            }
        };
    };

    let id = format!("confirm-{action}");
    let title = (labels.confirm)(label, &guest.name);
    let body = html! {
        p { (consequence(&guest.name, &guest.node)) }
        @if let Some(effect) = effects.get(action.as_str()) {
            p.soft { (view.render_message(effect)) }
        }
        (inputs)
    };
    let is_destructive = action == Action::Kill;
    let dialog =
        Confirmation { id: &id, title: &title, action: &url, body, button: label, is_destructive };
    html! {
        button.btn.danger[is_destructive] #(action) popovertarget=(id) { (label) }
        (dialog.render(view))
    }
}

fn render_load(view: &View, GuestDetail { guest, samples, .. }: &GuestDetail) -> Markup {
    let labels = &view.messages().guests;
    html! {
        @if guest.cpu_percent.is_some() || guest.memory_bytes.is_some() {
            dl.kv.meters #load title=(labels.last_minutes) {
                @if let Some(cpu) = guest.cpu_percent {
                    dt { (labels.cpu) }
                    dd {
                        (render_sparkline(samples, CPU_TOP_MIN, |sample| sample.cpu_percent))
                        b { (format!("{cpu:.1}")) }
                        small.soft { (labels.of_processor) }
                    }
                }
                @if let Some(bytes) = guest.memory_bytes {
                    dt { (labels.memory) }
                    dd {
                        (render_sparkline(samples, MEMORY_TOP_MIN, memory_bytes))
                        b { (ByteSize(bytes).to_binary_units()) }
                    }
                }
            }
        }
    }
}

fn memory_bytes(sample: &Sample) -> Option<f64> {
    sample.memory_bytes.map(|bytes| bytes as f64)
}

/// Renders a sparkline, scaled from zero to the largest value but at least to `top_min`. The latest
/// sample is on the right.
fn render_sparkline(samples: &[Sample], top_min: f64, value: fn(&Sample) -> Option<f64>) -> Markup {
    let top = samples.iter().filter_map(value).fold(top_min, f64::max);
    let plot_height = CHART_HEIGHT - 2.0 * CHART_MARGIN;
    let mut points = Vec::new();
    for (steps_back, sample) in samples.iter().rev().enumerate() {
        let Some(measured) = value(sample) else { continue };
        let x = CHART_WIDTH * (1.0 - steps_back as f64 / (SAMPLES_MAX - 1) as f64);
        let y = CHART_MARGIN + plot_height * (1.0 - measured / top);
        points.push(format!("{x:.1},{:.1}", y));
    }
    html! {
        svg.spark viewBox={ "0 0 " (CHART_WIDTH) " " (CHART_HEIGHT) }
            preserveAspectRatio="none" aria-hidden="true"
        {
            polyline points=(points.join(" ")) {}
        }
    }
}

fn render_details(view: &View, GuestDetail { guest, path, .. }: &GuestDetail) -> Markup {
    let labels = &view.messages().guests;
    html! {
        dl.kv {
            (render_codes(labels.image, guest.image.as_slice()))
            dt { (labels.engine) }
            dd { (guest.engine) " " code title=(labels.engine_word) { (guest.engine_state) } }
            (render_codes(labels.address, &guest.addresses))
            (render_codes(labels.mac, &guest.macs))
            @if let Some(manager) = &guest.managed_by {
                dt { (labels.managed_by) }
                dd { (view.render_phrase(&manager.to_string())) }
            }
            @if let Some(member) = &guest.member {
                dt { (labels.is_member) }
                dd { a href={ "/nodes/" (member) } { (member) } }
            }
            dt { (labels.tags) }
            dd #guest-tags {
                (render_named_tags(view, &guest.tags))
                " "
                (tags::render_tags_dialog(view, &guest_url(guest), guest.resource(), &guest.tags))
            }
            (render_codes(labels.id, std::slice::from_ref(&guest.id)))
            (render_codes(labels.rights_on, std::slice::from_ref(path)))
        }
    }
}

/// Renders an entry of a description list with its values as code, or nothing if there are none.
fn render_codes(name: &str, texts: &[String]) -> Markup {
    html! {
        @if !texts.is_empty() {
            dt { (name) }
            dd { @for text in texts { code.break { (text) } " " } }
        }
    }
}

fn render_events_panel(view: &View, detail: &GuestDetail) -> Markup {
    let labels = &view.messages().guests;
    let now_ms = view.agent.now_ms();
    html! {
        section.panel #latest {
            header { h2 { (labels.latest) } }
            @if detail.events.is_empty() {
                div.body { p.soft { (labels.no_events) } }
            } @else {
                ul.checks {
                    @for moment in &detail.events {
                        li {
                            i.g.info aria-hidden="true" {}
                            div { (view.render_message(&moment.message)) }
                            @let age_s = now_ms.saturating_sub(moment.at_ms) as f64 / 1e3;
                            time { (view.render_age(age_s)) (view.messages().shell.ago) }
                        }
                    }
                }
            }
        }
    }
}
