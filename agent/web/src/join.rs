//! The Join Cluster page: shows the Join Information, this node's options, the pre-join checks, and
//! then the progress.

use std::time::Duration;

use axum::extract::Form;
use axum::response::{Html, IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::ApiError;
use peerage_api::invites::{Inspect, Inspection};
use peerage_api::links::{GetLinks, Links};
use peerage_api::node::{CheckJoin, GetStatus, Join, JoinCheck, JoinChecks, JoinStep};
use peerage_server::api::ApiResult;
use tokio::time::timeout;

use super::identicon::node_label;
use super::own_addresses::OwnAddresses;
use super::page::{
    Width, checkbox, error_notice, field, panel, short_id, to_sentence, validation_notice,
    with_error_status, with_inline_code,
};
use super::start::{self, StartPageInput};
use super::token_input;
use super::view::View;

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
    joins: bool,
}

/// The outcome of the pre-join checks.
enum JoinCheckOutcome {
    /// The checks were not run, because the form is incomplete.
    NotYet,
    /// The checks timed out.
    TimedOut,
    Done(ApiResult<JoinChecks>),
}

/// Why joining failed.
struct JoinFailure {
    error: ApiError,
    /// Whether the addresses chosen in the form were saved on this node although the join failed.
    has_addresses: bool,
}

impl JoinForm {
    fn parse(fields: Vec<(String, String)>) -> Self {
        let mut joining = Self::default();
        for (name, text) in fields {
            let given = Some(text.trim().to_owned()).filter(|text| !text.is_empty());
            match (name.as_str(), given) {
                ("token", Some(pasted)) => joining.token = token_input::extract_token(&pasted),
                ("name", given) => joining.name = given,
                ("password", given) => joining.password = given,
                ("link", Some(address)) => joining.addresses.choose(address),
                ("shown", Some(address)) => joining.addresses.record_shown(address),
                ("replace", Some(_)) => joining.replace = true,
                ("join", Some(_)) => joining.joins = true,
                _ => {}
            }
        }
        joining
    }

    /// Returns a localized validation error for the form, if there is one.
    fn validation_error(&self, view: &View, inspection: &Inspection) -> Option<&'static str> {
        let words = &view.messages().join;
        match &self.password {
            Some(password)
                if !inspection.secret && !token_input::password_matches(&self.token, password) =>
            {
                Some(words.wrong_password)
            }
            _ => self.addresses.are_all_unchecked().then_some(words.no_address),
        }
    }
}

pub(super) async fn join(view: View, Form(fields): Form<Vec<(String, String)>>) -> Response {
    let joining = JoinForm::parse(fields);
    let inspection = match view.call(Inspect { token: joining.token.clone() }).await {
        Ok(inspection) => inspection,
        Err(error) => {
            let mistake = token_input::validation_error(&joining.token, view.messages());
            let typed =
                StartPageInput { token: &joining.token, mistake, ..StartPageInput::default() };
            return start::show(&view, typed, Some(&error)).await;
        }
    };
    let links = view.call(GetLinks {}).await.ok();
    let mistake = joining.validation_error(&view, &inspection);
    let mut failure = None;
    if joining.joins && mistake.is_none() {
        match set_addresses_and_join(&view, &joining, links.as_ref()).await {
            Ok(()) => return Redirect::to("/").into_response(),
            Err(why) => failure = Some(why),
        }
    }
    let is_ready =
        inspection.valid && mistake.is_none() && (inspection.secret || joining.password.is_some());
    let checks =
        if is_ready { run_checks(&view, &joining).await } else { JoinCheckOutcome::NotYet };
    page(&view, &joining, &inspection, links.as_ref(), &checks, mistake, failure.as_ref())
}

/// Applies the chosen addresses, then joins.
async fn set_addresses_and_join(
    view: &View,
    joining: &JoinForm,
    links: Option<&Links>,
) -> Result<(), JoinFailure> {
    let request = links
        .and_then(|known| joining.addresses.to_request(&known.links, known.tried_until.is_some()));
    let has_addresses = request.is_some();
    if let Some(request) = request {
        let set = view.call(request).await;
        // Drop the API's hint, which names a CLI command. Here the user corrects the address in the
        // form.
        set.map_err(|error| JoinFailure {
            error: ApiError { hint: None, ..error },
            has_addresses: false,
        })?;
    }
    let JoinForm { token, name, password, replace, .. } = joining.clone();
    let joined = view.call(Join { token, name, password, replace }).await;
    joined.map(drop).map_err(|error| JoinFailure { error, has_addresses })
}

async fn run_checks(view: &View, joining: &JoinForm) -> JoinCheckOutcome {
    let JoinForm { token, name, password, replace, addresses, .. } = joining.clone();
    let addresses = addresses.chosen;
    let checking = view.call(CheckJoin { token, name, password, replace, addresses });
    timeout(CHECK_TIMEOUT, checking)
        .await
        .map_or(JoinCheckOutcome::TimedOut, JoinCheckOutcome::Done)
}

fn page(
    view: &View,
    joining: &JoinForm,
    inspection: &Inspection,
    links: Option<&Links>,
    checks: &JoinCheckOutcome,
    mistake: Option<&str>,
    failure: Option<&JoinFailure>,
) -> Response {
    let words = &view.messages().join;
    let title = (words.title)(&inspection.datacenter.name);
    let content = html! {
        p.crumb { a href="/" { (view.messages().start.title) } }
        header.head { div { h1 { (title) } } }
        ol.stages {
            li.did data-n="1" { (words.paste) }
            li data-n="2" aria-current="step" { (words.check_step) }
            li data-n="3" { (words.join_it) }
        }
        div.stack {
            @if let Some(mistake) = mistake { (validation_notice(mistake)) }
            @if let Some(failure) = failure { (failure_notice(view, failure, checks)) }
            form.grid method="post" action="/join" data-steps="steps" {
                div.w7.stack {
                    (invitation_panel(view, inspection))
                    (panel(words.this_node, &node_fields(view, joining, inspection, links)))
                }
                section.panel.w5 {
                    header { h2 { (words.checks) } }
                    (checklist(view, joining, checks))
                    @if let Some(message) = inspection.message.as_ref().filter(|_| !inspection.valid) {
                        div.body {
                            div.notice.warned {
                                i.g.warn aria-hidden="true" {}
                                div {
                                    p { b { (words.unusable) } }
                                    p lang="en" { (with_inline_code(&to_sentence(message))) }
                                }
                            }
                        }
                    }
                    div #steps aria-live="polite" {}
                    div.foot {
                        button.btn.primary name="join" value="true" { (words.join_it) }
                        button.btn { (words.check_again) }
                        span.why { (words.takes) }
                    }
                }
            }
        }
    };
    let error = failure.map(|failure| &failure.error);
    with_error_status(error, view.page(&title, Width::Wide, &content))
}

/// Renders why joining failed. If a check fails, the hint appears next to that check instead.
fn failure_notice(view: &View, failure: &JoinFailure, checks: &JoinCheckOutcome) -> Markup {
    let words = &view.messages().join;
    let is_shown_at_check = match checks {
        JoinCheckOutcome::Done(Ok(checks)) => !checks.passes,
        JoinCheckOutcome::Done(Err(_)) => true,
        JoinCheckOutcome::NotYet | JoinCheckOutcome::TimedOut => false,
    };
    html! {
        div.notice.bad role="alert" {
            i.g.fail aria-hidden="true" {}
            div {
                p { b { (words.not_joined) } }
                p lang="en" { (with_inline_code(&to_sentence(&failure.error.message))) }
                @if is_shown_at_check { p { (words.see_checks) } }
                @else if let Some(hint) = &failure.error.hint { p lang="en" { (with_inline_code(&to_sentence(hint))) } }
                @if failure.has_addresses { p { (words.has_addresses) } }
            }
        }
    }
}

fn invitation_panel(view: &View, inspection: &Inspection) -> Markup {
    let words = &view.messages().join;
    html! {
        section.panel {
            header { h2 { (words.says) } a href="/" { (words.another) } }
            div.body {
                dl.kv {
                    dt { (words.datacenter) }
                    dd { b { (inspection.datacenter.name) } " " code.soft { (short_id(&inspection.datacenter.id)) } }
                    dt { (words.made_by) } dd { (inspection.issuer) }
                    dt { (words.ends) } dd { (view.time(&inspection.expires)) }
                    dt { (words.admits) } dd { ((words.nodes)(inspection.uses, inspection.node_name.as_deref())) }
                    dt { (words.secret) }
                    dd { (if inspection.secret { words.secret_inside } else { words.secret_apart }) }
                }
            }
            table.cards {
                thead { tr { th { (words.seed) } th { (words.addresses) } } }
                tbody {
                    @for seed in &inspection.seeds {
                        tr {
                            td.lead-c { span title=(seed.id) { (node_label(&seed.id, short_id(&seed.id))) } }
                            td data-th=(words.addresses) {
                                @for address in &seed.addresses { code { (address) } " " }
                            }
                        }
                    }
                }
            }
        }
    }
}

fn node_fields(
    view: &View,
    joining: &JoinForm,
    inspection: &Inspection,
    links: Option<&Links>,
) -> Markup {
    let words = &view.messages().join;
    let name = joining.name.clone().unwrap_or_else(|| view.agent.names().0);
    let name =
        html! { input #name name="name" value=(name) autocomplete="off" spellcheck="false"; };
    let password = html! {
        input #password name="password" type="password" required autocomplete="off"
            value=(joining.password.as_deref().unwrap_or_default());
    };
    html! {
        input type="hidden" name="token" value=(joining.token);
        (field("name", words.name, "", &name))
        @if !inspection.secret { (field("password", words.password, words.password_help, &password)) }
        @if let Some(links) = links { (joining.addresses.fields(view, links)) }
        (checkbox("replace", words.replace, words.replace_help, joining.replace))
    }
}

fn checklist(view: &View, joining: &JoinForm, checks: &JoinCheckOutcome) -> Markup {
    let words = &view.messages().join;
    let checks = match checks {
        JoinCheckOutcome::NotYet => return html! { div.body { p.soft { (words.not_checked) } } },
        JoinCheckOutcome::TimedOut => return html! { div.body { p.soft { (words.slow) } } },
        JoinCheckOutcome::Done(Err(error)) => return html! { div.body { (error_notice(error)) } },
        JoinCheckOutcome::Done(Ok(checks)) => checks,
    };
    // The API's hints name CLI commands, so use hints that refer to the web UI.
    let to_do = |check: &JoinCheck| match &*check.check {
        "seed" => Some(words.seed_hint),
        "clock" => Some(words.clock_hint),
        "invitation" => Some(words.invitation_hint),
        "name" if joining.replace => Some(words.replace_hint),
        "name" => Some(words.name_hint),
        "way_back" => Some(words.way_back_hint),
        _ => None,
    };
    let name = |check: &'_ JoinCheck| match &*check.check {
        "seed" => words.seed_answers.to_owned(),
        "proof" => words.proof.to_owned(),
        "clock" => words.clock.to_owned(),
        "invitation" => words.invitation.to_owned(),
        "name" => words.name_free.to_owned(),
        "way_back" => words.way_back.to_owned(),
        newer => newer.to_owned(),
    };
    html! {
        ul.checks {
            @for check in &checks.checks {
                @let (row, glyph) = match check.passes {
                    Some(true) => ("", "pass"),
                    Some(false) => ("failing", "fail"),
                    None => ("waiting", "left"),
                };
                li class=(row) {
                    i.g.(glyph) aria-hidden="true" {}
                    div {
                        b { (name(check)) }
                        @if let Some(message) = &check.message {
                            p lang="en" { (with_inline_code(&to_sentence(message))) }
                            @if let Some(to_do) = to_do(check) { p { (with_inline_code(to_do)) } }
                            @else if let Some(hint) = &check.hint {
                                p lang="en" { (with_inline_code(&to_sentence(hint))) }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Returns the completed steps of a running join as HTML. The page's script polls this, because the
/// join form's response arrives only when the join has finished.
pub(super) async fn steps(view: View) -> Response {
    let taken = view.call(GetStatus {}).await.ok().and_then(|status| status.joining);
    let words = &view.messages().join;
    let name = |step: &JoinStep| match &*step.step {
        "reached" => words.reached.to_owned(),
        "welcome" => words.welcome.to_owned(),
        "settings" => words.settings.to_owned(),
        "admitted" => words.admitted.to_owned(),
        newer => newer.to_owned(),
    };
    let list = html! {
        ol.checks {
            @for step in taken.iter().flatten() {
                li {
                    i.g.pass aria-hidden="true" {}
                    div { b { (name(step)) } " " (step.detail) }
                    small { (step.after_ms) "\u{a0}ms" }
                }
            }
            li { i.g.turning aria-hidden="true" {} div { (words.going_on) } }
        }
    };
    Html(list.into_string()).into_response()
}
