//! The page of one guest: state, load, events and power actions.

use std::time::Duration;

use axum::extract::{Form, Path};
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::ApiError;
use peerage_api::ByteSize;
use peerage_api::guests::{Action, Engine, GetGuest, Guest, GuestDetail, PowerRequirement, Sample};
use peerage_model::access::Verb;
use peerage_model::guests::SAMPLES_MAX;
use serde::Deserialize;

use super::components::{TOPIC, action_label, form_value, kind_label, state_badge};
use super::{power, tags};
use crate::datacenter::Tab;
use crate::identicon::{hue_class, identicon};
use crate::page::{error_notice, to_sentence, with_error_status, with_inline_code};
use crate::state::page_of_guest;
use crate::view::View;

/// How long the page waits for an action. After that, live updates and the guest's events show the
/// result.
const ACTION_WAIT: Duration = Duration::from_secs(3);

/// Size of a chart, in SVG user units.
const CHART_WIDTH: f64 = 100.0;
const CHART_HEIGHT: f64 = 20.0;

#[derive(Deserialize)]
pub(super) struct GuestActionForm {
    action: Action,
    operation: String,
}

type GuestPath = Path<(String, Engine, String)>;

pub(super) async fn show(view: View, Path((node, engine, key)): GuestPath) -> Response {
    match view.call(GetGuest { node, engine, key }).await {
        Ok(detail) => page(&view, &detail, None),
        Err(error) => view.error_page(&error),
    }
}

pub(super) async fn act(
    view: View,
    Path((node, engine, key)): GuestPath,
    Form(pressed): Form<GuestActionForm>,
) -> Response {
    let detail = match view.call(GetGuest { node, engine, key }).await {
        Ok(detail) => detail,
        Err(error) => return view.error_page(&error),
    };
    let guests = std::slice::from_ref(&detail.guest);
    match power::run_action(&view, pressed.action, guests, &pressed.operation, ACTION_WAIT)
        .await
        .remove(&0)
    {
        Some(Err(error)) => page(&view, &detail, Some(&error)),
        _ => Redirect::to(&page_of_guest(&detail.guest)).into_response(),
    }
}

fn page(view: &View, detail: &GuestDetail, error: Option<&ApiError>) -> Response {
    let (words, guest) = (&view.messages().guests, &detail.guest);
    let may_not = view.denied_notice(Verb::POWER.on(guest.resource()));
    let content = html! {
        div.plate.(hue_class(&guest.node_id)) {
            p.crumb {
                a href="/" { (view.datacenter()) } a href=(Tab::Guests.path()) { (words.guests) }
                a href={ "/nodes/" (guest.node_id) } { (guest.node) }
            }
            header.head {
                (identicon(&guest.node_id, true))
                div {
                    h1.break { (guest.name) " " (state_badge(view, guest)) }
                    ul.facts {
                        li { (guest.engine) " " (kind_label(view, guest.kind)) }
                        li { (words.engine_word) " " code lang="en" { (guest.engine_state) } }
                        @if let Some(since) = &guest.since { li { (words.since) " " (view.time(since)) } }
                    }
                }
                @if may_not.is_none() { (buttons(view, guest)) }
            }
        }
        div.stack {
            @if let Some(error) = error { (error_notice(error)) }
            @if let Some(age_s) = guest.age_s {
                div.notice.warned #troubles {
                    i.g.slow aria-hidden="true" {}
                    div {
                        p { b { (words.as_it_was) (view.age(age_s)) (view.messages().shell.ago) } }
                        @if let Some(problem) = &detail.trouble { p lang="en" { (with_inline_code(&to_sentence(problem))) } }
                    }
                }
            }
            div.grid.even {
                (load_panel(view, detail))
                (details_panel(view, detail))
                (events_panel(view, detail))
                @if may_not.is_none() { (effects_panel(view, detail)) }
                (tags::form(view, &page_of_guest(guest), guest.resource(), &guest.tags))
            }
            @if let Some(why) = may_not { (why) }
        }
    };
    with_error_status(
        error,
        view.page_with_sidebar(&guest.name, TOPIC, Some(&guest.node_id), &content),
    )
}

/// Renders buttons for the power actions that the guest's state allows. The button for a forced
/// stop opens a confirmation page first.
fn buttons(view: &View, guest: &Guest) -> Markup {
    let fits = |action: &Action| action.need(guest.engine, guest.state) == PowerRequirement::Engine;
    html! {
        div.acts {
            form.acts #power method="post" action=(page_of_guest(guest)) {
                input type="hidden" name="operation" value=(power::new_operation_id());
                @for action in Action::ALL.into_iter().filter(|action| *action != Action::Kill && fits(action)) {
                    button.btn #(action) name="action" value=(action) { (action_label(view, action)) }
                }
            }
            @if fits(&Action::Kill) {
                form #killing method="post" action=(power::PATH) {
                    input type="hidden" name="guest" value=(form_value(guest));
                    button.btn.danger name="action" value=(Action::Kill) { (action_label(view, Action::Kill)) "…" }
                }
            }
        }
    }
}

fn load_panel(view: &View, GuestDetail { guest, samples, .. }: &GuestDetail) -> Markup {
    let words = &view.messages().guests;
    html! {
        @if guest.cpu_percent.is_some() || guest.memory_bytes.is_some() {
            section.panel #load {
                header { h2 { (words.now) } span.age { (words.last_minutes) } }
                div.vitals {
                    @if let Some(cpu) = guest.cpu_percent {
                        div.vital {
                            span { (words.cpu) } span {}
                            span.big-n { (format!("{cpu:.1} ")) small { (words.of_processor) } }
                            (chart(samples, 10.0, |sample| sample.cpu_percent))
                        }
                    }
                    @if let Some(bytes) = guest.memory_bytes {
                        div.vital {
                            span { (words.memory) } span {} span.big-n { (ByteSize(bytes).to_binary_units()) }
                            (chart(samples, 1.0, |sample| sample.memory_bytes.map(|bytes| bytes as f64)))
                        }
                    }
                }
            }
        }
    }
}

/// Renders a sparkline, scaled from zero to the largest value but at least to `top_min`. The latest
/// sample is on the right.
fn chart(samples: &[Sample], top_min: f64, value: fn(&Sample) -> Option<f64>) -> Markup {
    let top = samples.iter().filter_map(value).fold(top_min, f64::max);
    let point = |(back, sample): (usize, &Sample)| {
        let x = CHART_WIDTH * (1.0 - back as f64 / (SAMPLES_MAX - 1) as f64);
        Some(format!("{x:.1},{:.1}", 1.0 + (CHART_HEIGHT - 2.0) * (1.0 - value(sample)? / top)))
    };
    let points: Vec<String> = samples.iter().rev().enumerate().filter_map(point).collect();
    html! {
        svg.spark viewBox={ "0 0 " (CHART_WIDTH) " " (CHART_HEIGHT) } preserveAspectRatio="none" aria-hidden="true" {
            polyline points=(points.join(" ")) {}
        }
    }
}

fn details_panel(view: &View, GuestDetail { guest, path, .. }: &GuestDetail) -> Markup {
    let words = &view.messages().guests;
    let codes = |name: &str, texts: &[String]| {
        html! { @if !texts.is_empty() { dt { (name) } dd { @for text in texts { code.break { (text) } " " } } } }
    };
    html! {
        section.panel.w7 {
            header { h2 { (words.facts) } }
            div.body {
                dl.kv {
                    (codes(words.address, &guest.addresses))
                    (codes(words.mac, &guest.macs))
                    (codes(words.image, guest.image.as_slice()))
                    @if let Some(manager) = &guest.managed_by { dt { (words.managed_by) } dd lang="en" { (manager) } }
                    @if let Some(member) = &guest.member { dt { (words.is_member) } dd { a href={ "/nodes/" (member) } { (member) } } }
                    (codes(words.id, std::slice::from_ref(&guest.id)))
                    (codes(words.rights_on, std::slice::from_ref(path)))
                }
            }
        }
    }
}

fn events_panel(view: &View, detail: &GuestDetail) -> Markup {
    let (words, now_ms) = (&view.messages().guests, view.agent.now_ms());
    html! {
        section.panel.w5 #latest {
            header { h2 { (words.latest) } }
            @if detail.events.is_empty() {
                div.body { p.soft { (words.no_events) } }
            } @else {
                ul.checks {
                    @for moment in &detail.events {
                        li {
                            i.g.info aria-hidden="true" {}
                            div lang="en" { (with_inline_code(&to_sentence(&moment.message))) }
                            time { (view.age(now_ms.saturating_sub(moment.at_ms) as f64 / 1e3)) (view.messages().shell.ago) }
                        }
                    }
                }
            }
        }
    }
}

fn effects_panel(view: &View, detail: &GuestDetail) -> Markup {
    html! {
        section.panel {
            header { h2 { (view.messages().guests.buttons) } }
            div.body {
                dl.kv {
                    @for action in Action::ALL {
                        dt { b { (action_label(view, action)) } }
                        dd lang="en" { (to_sentence(detail.effects.get(action.as_str()).map_or("", String::as_str))) }
                    }
                }
            }
        }
    }
}
