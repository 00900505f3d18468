//! The Join Cluster page: shows the Join Information, this node's options, the pre-join checks, and
//! then the progress.

use std::time::Duration;

use axum::extract::Form;
use axum::response::{Html, IntoResponse, Response};
use maud::{Markup, html};
use peerage_api::cluster::invites::{Inspect, Inspection};
use peerage_api::cluster::links::{GetLinks, Links};
use peerage_api::cluster::node::{CheckJoin, GetStatus, Join, JoinCheck, JoinChecks};
use peerage_api::{ApiError, ApiResult};
use tokio::time::timeout;

use super::own_addresses::OwnAddresses;
use super::start::{self, StartPageInput};
use super::token_input;
use crate::page::{
    Width, render_checkbox, render_field, render_panel, render_validation_error, render_warning,
    short_id, with_error_status, with_inline_code,
};
use crate::view::View;
use crate::widgets::input::non_empty;

/// Timeout for the pre-join checks.
const CHECK_TIMEOUT: Duration = Duration::from_secs(8);

/// The form for joining a cluster. The first submission has only the pasted invitation string;
/// later ones also have this node's options.
#[derive(Debug, Clone, Default)]
struct JoinForm {
    token: String,
    name: Option<String>,
    password: Option<String>,
    replace: bool,
    /// The addresses that this node will advertise.
    addresses: OwnAddresses,
    /// Whether the user has reviewed the invitation and pressed Join.
    is_confirmed: bool,
    /// Whether the script submitted a paste. It asks for the checks itself, which can take seconds.
    is_pasted: bool,
}

enum JoinCheckOutcome {
    /// The checks were not run, because the form is incomplete.
    NotYet,
    /// The script is about to ask for the checks.
    Deferred,
    TimedOut,
    Done(ApiResult<JoinChecks>),
}

/// Why joining failed.
struct JoinFailure {
    error: ApiError,
    /// Whether the addresses chosen in the form were saved on this node although the join failed.
    has_saved_addresses: bool,
}

impl JoinForm {
    fn parse(fields: Vec<(String, String)>) -> Self {
        let mut form = Self::default();
        for (name, text) in fields {
            match (name.as_str(), non_empty(&text)) {
                ("token", Some(pasted)) => form.token = token_input::extract_token(&pasted),
                ("name", given) => form.name = given,
                ("password", given) => form.password = given,
                ("link", Some(address)) => form.addresses.add_chosen_address(address),
                ("shown", Some(address)) => form.addresses.record_shown_address(address),
                ("replace", Some(_)) => form.replace = true,
                ("join", Some(_)) => form.is_confirmed = true,
                ("pasted", Some(_)) => form.is_pasted = true,
                _ => {}
            }
        }
        form
    }

    /// Returns a localized validation error for the form, if there is one.
    fn validation_error(&self, view: &View, inspection: &Inspection) -> Option<&'static str> {
        let labels = &view.messages().join;
        let token_has_secret = inspection.secret;
        if let Some(password) = &self.password
            && !token_has_secret
            && !token_input::password_matches(&self.token, password)
        {
            return Some(labels.wrong_password);
        }
        self.addresses.are_all_unchecked().then_some(labels.no_address)
    }
}

pub(crate) async fn handle_join_form(
    view: View,
    Form(fields): Form<Vec<(String, String)>>,
) -> Response {
    let form = JoinForm::parse(fields);
    let inspection = match view.call(Inspect { token: form.token.clone() }).await {
        Ok(inspection) => inspection,
        Err(error) => {
            let token = &form.token;
            let mistake = token_input::validation_error(token, view.messages());
            let typed = StartPageInput { token, mistake, name: "" };
            return start::render_start_page(&view, typed, Some(&error)).await;
        }
    };
    let links = view.call(GetLinks {}).await.ok();
    let input_error = form.validation_error(&view, &inspection);
    let mut failure = None;
    if form.is_confirmed && input_error.is_none() {
        match set_addresses_and_join(&view, &form, links.as_ref()).await {
            Ok(warnings) => return view.continue_after_warnings(&warnings, "/"),
            Err(why) => failure = Some(why),
        }
    }

    // The secret is either part of the invitation string, or typed as a password.
    let has_secret = inspection.secret || form.password.is_some();
    // Show the form again, with the checks if it is complete.
    let is_ready = inspection.valid && input_error.is_none() && has_secret;
    let checks = match (is_ready, form.is_pasted) {
        (true, false) => run_pre_join_checks(&view, &form).await,
        (true, true) => JoinCheckOutcome::Deferred,
        (false, _) => JoinCheckOutcome::NotYet,
    };
    render_join_page(
        &view,
        &form,
        &inspection,
        links.as_ref(),
        &checks,
        input_error,
        failure.as_ref(),
    )
}

/// Applies the chosen addresses, then joins. Returns the warnings about this node's VMs.
async fn set_addresses_and_join(
    view: &View,
    form: &JoinForm,
    links: Option<&Links>,
) -> Result<Vec<String>, JoinFailure> {
    let request = links.and_then(|known| {
        form.addresses.to_set_links_request(&known.links, known.tried_until.is_some())
    });
    let has_saved_addresses = request.is_some();
    if let Some(request) = request {
        let set = view.call(request).await;
        // Drop the API's hint, which names a CLI command. Here the user corrects the address in the
        // form.
        set.map_err(|error| JoinFailure {
            error: ApiError { hint: None, ..error },
            has_saved_addresses: false,
        })?;
    }
    let JoinForm { token, name, password, replace, .. } = form.clone();
    let joined = view.call(Join { token, name, password, replace }).await;
    joined
        .map(|joined| joined.vm_warnings)
        .map_err(|error| JoinFailure { error, has_saved_addresses })
}

async fn run_pre_join_checks(view: &View, form: &JoinForm) -> JoinCheckOutcome {
    let JoinForm { token, name, password, replace, addresses, .. } = form.clone();
    let addresses = addresses.chosen;
    let checking = view.call(CheckJoin { token, name, password, replace, addresses });
    match timeout(CHECK_TIMEOUT, checking).await {
        Ok(checks) => JoinCheckOutcome::Done(checks),
        Err(_) => JoinCheckOutcome::TimedOut,
    }
}

fn render_join_page(
    view: &View,
    form: &JoinForm,
    inspection: &Inspection,
    links: Option<&Links>,
    checks: &JoinCheckOutcome,
    input_error: Option<&str>,
    failure: Option<&JoinFailure>,
) -> Response {
    let labels = &view.messages().join;
    let title = (labels.title)(&inspection.datacenter.name);
    let content = html! {
        p.crumb { a href="/" { (view.messages().start.title) } }
        header.head { div { h1 { (title) } } }
        ol.stages {
            li.did data-n="1" { (labels.paste) }
            li data-n="2" aria-current="step" { (labels.check_step) }
            li data-n="3" { (labels.join_it) }
        }
        div.stack {
            @if let Some(input_error) = input_error { (render_validation_error(input_error)) }
            @if let Some(failure) = failure { (render_failure_notice(view, failure, checks)) }
            form.grid method="post" action="/join" data-steps="steps" {
                div.w7.stack {
                    (render_invitation_panel(view, inspection))
                    (render_panel(labels.this_node, &render_node_fields(view, form, inspection, links)))
                }
                section.panel.w5 {
                    header { h2 { (labels.checks) } }
                    div #checks aria-live="polite" { (render_checklist(view, form, checks)) }
                    @if let Some(message) = inspection.message.as_ref().filter(|_| !inspection.valid) {
                        div.body {
                            (render_warning(html! {
                                p { b { (labels.unusable) } }
                                p { (view.render_message(message)) }
                                p { (with_inline_code(labels.invitation_hint)) }
                            }))
                        }
                    }
                    div #steps aria-live="polite" {}
                    div.foot {
                        button.btn.primary name="join" value="true" { (labels.join_it) }
                        button.btn { (labels.check_again) }
                        span.why { (labels.takes) }
                    }
                }
            }
        }
    };
    let error = failure.map(|failure| &failure.error);
    with_error_status(error, view.render_page(&title, Width::Wide, &content))
}

/// Renders why joining failed. If a check fails, the hint appears next to that check instead.
fn render_failure_notice(view: &View, failure: &JoinFailure, checks: &JoinCheckOutcome) -> Markup {
    let labels = &view.messages().join;
    let is_shown_at_check = match checks {
        JoinCheckOutcome::Done(Ok(checks)) => !checks.passes,
        JoinCheckOutcome::Done(Err(_)) => true,
        JoinCheckOutcome::NotYet | JoinCheckOutcome::Deferred | JoinCheckOutcome::TimedOut => false,
    };
    html! {
        div.notice.bad role="alert" {
            i.g.fail aria-hidden="true" {}
            div {
                p { b { (labels.not_joined) } }
                p { (view.render_message(&failure.error.message)) }
                @if is_shown_at_check { p { (labels.see_checks) } }
                @else if let Some(hint) = &failure.error.hint { p { (view.render_message(hint)) } }
                @if failure.has_saved_addresses { p { (labels.has_addresses) } }
            }
        }
    }
}

fn render_invitation_panel(view: &View, inspection: &Inspection) -> Markup {
    let labels = &view.messages().join;
    html! {
        section.panel {
            header { h2 { (labels.says) } a href="/" { (labels.another) } }
            div.body {
                dl.kv {
                    dt { (labels.datacenter) }
                    dd { b { (inspection.datacenter.name) } " " code.soft { (short_id(&inspection.datacenter.id)) } }
                    dt { (labels.made_by) } dd { (inspection.issuer) }
                    dt { (labels.ends) } dd { (view.render_relative_time(&inspection.expires)) }
                    dt { (labels.admits) } dd { ((labels.nodes)(inspection.uses, inspection.node_name.as_deref())) }
                    dt { (labels.secret) }
                    dd { (if inspection.secret { labels.secret_inside } else { labels.secret_apart }) }
                }
            }
            table.cards {
                thead { tr { th { (labels.seed) } th { (labels.addresses) } } }
                tbody {
                    @for seed in &inspection.seeds {
                        tr {
                            td.lead-c { span title=(seed.id) { b { (short_id(&seed.id)) } } }
                            td data-th=(labels.addresses) {
                                @for address in &seed.addresses { code { (address) } " " }
                            }
                        }
                    }
                }
            }
        }
    }
}

fn render_node_fields(
    view: &View,
    form: &JoinForm,
    inspection: &Inspection,
    links: Option<&Links>,
) -> Markup {
    let labels = &view.messages().join;
    let name = form.name.clone().unwrap_or_else(|| view.agent.names().0);
    let name =
        html! { input #name name="name" value=(name) autocomplete="off" spellcheck="false"; };
    let password = html! {
        input #password name="password" type="password" required autocomplete="off"
            value=(form.password.as_deref().unwrap_or_default());
    };
    html! {
        input type="hidden" name="token" value=(form.token);
        (render_field("name", labels.name, "", &name))
        @if !inspection.secret { (render_field("password", labels.password, labels.password_help, &password)) }
        @if let Some(links) = links { (form.addresses.render_address_fields(view, links)) }
        (render_checkbox("replace", labels.replace, labels.replace_help, form.replace))
    }
}

fn render_checklist(view: &View, form: &JoinForm, checks: &JoinCheckOutcome) -> Markup {
    let labels = &view.messages().join;
    let checks = match checks {
        JoinCheckOutcome::NotYet => return html! { div.body { p.soft { (labels.not_checked) } } },
        JoinCheckOutcome::Deferred => {
            return html! { div.body data-deferred { p { span.s.turning { (labels.checking) } } } };
        }
        JoinCheckOutcome::TimedOut => return html! { div.body { p.soft { (labels.slow) } } },
        JoinCheckOutcome::Done(Err(error)) => {
            return html! { div.body { (view.render_error(error)) } };
        }
        JoinCheckOutcome::Done(Ok(checks)) => checks,
    };
    html! {
        ul.checks {
            @for check in &checks.checks {
                @let (label, web_hint) = describe_check(view, form, check);
                @let (row, glyph) = match check.passes {
                    Some(true) => ("", "pass"),
                    Some(false) => ("failing", "fail"),
                    None => ("waiting", "left"),
                };
                li class=(row) {
                    i.g.(glyph) aria-hidden="true" {}
                    div {
                        b { (label) }
                        @if let Some(message) = &check.message {
                            p { (view.render_message(message)) }
                            @if let Some(hint) = web_hint { p { (with_inline_code(hint)) } }
                            @else if let Some(hint) = &check.hint {
                                p { (view.render_message(hint)) }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Returns the label of a check, and a hint for the web UI, since the API's hints name CLI commands.
fn describe_check<'c>(
    view: &View,
    form: &JoinForm,
    check: &'c JoinCheck,
) -> (&'c str, Option<&'static str>) {
    let labels = &view.messages().join;
    match &*check.check {
        "seed" => (labels.seed_answers, Some(labels.seed_hint)),
        "proof" => (labels.proof, None),
        "clock" => (labels.clock, Some(labels.clock_hint)),
        "invitation" => (labels.invitation, Some(labels.invitation_hint)),
        "name" if form.replace => (labels.name_free, Some(labels.replace_hint)),
        "name" => (labels.name_free, Some(labels.name_hint)),
        "way_back" => (labels.way_back, Some(labels.way_back_hint)),
        unknown_check => (unknown_check, None),
    }
}

/// Returns the completed steps of a running join as HTML. The page's script polls this, because the
/// join form's response arrives only when the join has finished.
pub(crate) async fn show_join_progress(view: View) -> Response {
    let steps = view.call(GetStatus {}).await.ok().and_then(|status| status.joining);
    let labels = &view.messages().join;
    let list = html! {
        ol.checks {
            @for step in steps.iter().flatten() {
                @let label = match &*step.step {
                    "reached" => labels.reached,
                    "welcome" => labels.welcome,
                    "settings" => labels.settings,
                    "admitted" => labels.admitted,
                    unknown_step => unknown_step,
                };
                li {
                    i.g.pass aria-hidden="true" {}
                    div { b { (label) } " " (view.render_phrase(&step.detail)) }
                    small { (step.after_ms) "\u{a0}ms" }
                }
            }
            li { i.g.turning aria-hidden="true" {} div { (labels.going_on) } }
        }
    };
    Html(list.into_string()).into_response()
}
