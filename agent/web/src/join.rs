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
use peerage_server::api::Answer;
use tokio::time::timeout;

use super::crest::named;
use super::own_addresses::OwnAddresses;
use super::page::{Width, amiss, answering, check, coded, field, panel, sentence, short, wrong};
use super::pasted;
use super::start::{self, Typed};
use super::view::View;

/// Timeout for the pre-join checks.
const CHECKED_WITHIN: Duration = Duration::from_secs(8);

/// The join form. The first submission has only the Join Information, later ones also the options.
#[derive(Debug, Clone, Default)]
struct Joining {
    token: String,
    name: Option<String>,
    password: Option<String>,
    replace: bool,
    /// The addresses that this node will advertise.
    addresses: OwnAddresses,
    /// Whether the user has reviewed the Join Information and pressed Join.
    joins: bool,
}

/// The outcome of the pre-join checks.
enum Checked {
    /// Not run, because the form is incomplete.
    NotYet,
    /// The checks timed out.
    Slow,
    Told(Answer<JoinChecks>),
}

/// Why joining failed.
struct Failure {
    error: ApiError,
    /// Whether the chosen addresses were applied nevertheless.
    has_addresses: bool,
}

impl Joining {
    fn read(fields: Vec<(String, String)>) -> Self {
        let mut joining = Self::default();
        for (name, text) in fields {
            let given = Some(text.trim().to_owned()).filter(|text| !text.is_empty());
            match (name.as_str(), given) {
                ("token", Some(pasted)) => joining.token = pasted::information(&pasted),
                ("name", given) => joining.name = given,
                ("password", given) => joining.password = given,
                ("link", Some(address)) => joining.addresses.choose(address),
                ("shown", Some(address)) => joining.addresses.show(address),
                ("replace", Some(_)) => joining.replace = true,
                ("join", Some(_)) => joining.joins = true,
                _ => {}
            }
        }
        joining
    }

    /// Returns a localized validation error for the form, if there is one.
    fn mistake(&self, view: &View, says: &Inspection) -> Option<&'static str> {
        let words = &view.words().join;
        match &self.password {
            Some(password) if !says.secret && !pasted::opens(&self.token, password) => {
                Some(words.wrong_password)
            }
            _ => self.addresses.are_refused().then_some(words.no_address),
        }
    }
}

pub(super) async fn join(view: View, Form(fields): Form<Vec<(String, String)>>) -> Response {
    let joining = Joining::read(fields);
    let says = match view.ask(Inspect { token: joining.token.clone() }).await {
        Ok(says) => says,
        Err(error) => {
            let mistake = pasted::mistake(&joining.token, view.words());
            let typed = Typed { token: &joining.token, mistake, ..Typed::default() };
            return start::show(&view, typed, Some(&error)).await;
        }
    };
    let links = view.ask(GetLinks {}).await.ok();
    let mistake = joining.mistake(&view, &says);
    let mut failure = None;
    if joining.joins && mistake.is_none() {
        match enter(&view, &joining, links.as_ref()).await {
            Ok(()) => return Redirect::to("/").into_response(),
            Err(why) => failure = Some(why),
        }
    }
    let is_ready = says.valid && mistake.is_none() && (says.secret || joining.password.is_some());
    let checks = if is_ready { checked(&view, &joining).await } else { Checked::NotYet };
    page(&view, &joining, &says, links.as_ref(), &checks, mistake, failure.as_ref())
}

/// Applies the chosen addresses, then joins.
async fn enter(view: &View, joining: &Joining, links: Option<&Links>) -> Result<(), Failure> {
    let wish =
        links.and_then(|known| joining.addresses.wish(&known.links, known.tried_until.is_some()));
    let has_addresses = wish.is_some();
    if let Some(wish) = wish {
        let set = view.ask(wish).await;
        // Drop the API's hint, which is for the CLI. The field is on this page.
        set.map_err(|error| Failure {
            error: ApiError { hint: None, ..error },
            has_addresses: false,
        })?;
    }
    let Joining { token, name, password, replace, .. } = joining.clone();
    let joined = view.ask(Join { token, name, password, replace }).await;
    joined.map(drop).map_err(|error| Failure { error, has_addresses })
}

async fn checked(view: &View, joining: &Joining) -> Checked {
    let Joining { token, name, password, replace, addresses, .. } = joining.clone();
    let addresses = addresses.chosen;
    let checking = view.ask(CheckJoin { token, name, password, replace, addresses });
    timeout(CHECKED_WITHIN, checking).await.map_or(Checked::Slow, Checked::Told)
}

fn page(
    view: &View,
    joining: &Joining,
    says: &Inspection,
    links: Option<&Links>,
    checks: &Checked,
    mistake: Option<&str>,
    failure: Option<&Failure>,
) -> Response {
    let words = &view.words().join;
    let title = (words.title)(&says.datacenter.name);
    let content = html! {
        p.crumb { a href="/" { (view.words().start.title) } }
        header.head { div { h1 { (title) } } }
        ol.stages {
            li.did data-n="1" { (words.paste) }
            li data-n="2" aria-current="step" { (words.check_step) }
            li data-n="3" { (words.join_it) }
        }
        div.stack {
            @if let Some(mistake) = mistake { (amiss(mistake)) }
            @if let Some(failure) = failure { (not_joined(view, failure, checks)) }
            form.grid method="post" action="/join" data-steps="steps" {
                div.w7.stack {
                    (told(view, says))
                    (panel(words.this_node, &this_node(view, joining, says, links)))
                }
                section.panel.w5 {
                    header { h2 { (words.checks) } }
                    (checklist(view, joining, checks))
                    @if let Some(message) = says.message.as_ref().filter(|_| !says.valid) {
                        div.body {
                            div.notice.warned {
                                i.g.warn aria-hidden="true" {}
                                div {
                                    p { b { (words.unusable) } }
                                    p lang="en" { (coded(&sentence(message))) }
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
    answering(error, view.page(&title, Width::Wide, &content))
}

/// Renders why joining failed. If a check fails, the hint appears next to that check instead.
fn not_joined(view: &View, failure: &Failure, checks: &Checked) -> Markup {
    let words = &view.words().join;
    let is_told = match checks {
        Checked::Told(Ok(checks)) => !checks.passes,
        Checked::Told(Err(_)) => true,
        Checked::NotYet | Checked::Slow => false,
    };
    html! {
        div.notice.bad role="alert" {
            i.g.fail aria-hidden="true" {}
            div {
                p { b { (words.not_joined) } }
                p lang="en" { (coded(&sentence(&failure.error.message))) }
                @if is_told { p { (words.see_checks) } }
                @else if let Some(hint) = &failure.error.hint { p lang="en" { (coded(&sentence(hint))) } }
                @if failure.has_addresses { p { (words.has_addresses) } }
            }
        }
    }
}

fn told(view: &View, says: &Inspection) -> Markup {
    let words = &view.words().join;
    html! {
        section.panel {
            header { h2 { (words.says) } a href="/" { (words.another) } }
            div.body {
                dl.kv {
                    dt { (words.datacenter) }
                    dd { b { (says.datacenter.name) } " " code.soft { (short(&says.datacenter.id)) } }
                    dt { (words.made_by) } dd { (says.issuer) }
                    dt { (words.ends) } dd { (view.time(&says.expires)) }
                    dt { (words.admits) } dd { ((words.nodes)(says.uses, says.node_name.as_deref())) }
                    dt { (words.secret) }
                    dd { (if says.secret { words.secret_inside } else { words.secret_apart }) }
                }
            }
            table.cards {
                thead { tr { th { (words.seed) } th { (words.addresses) } } }
                tbody {
                    @for seed in &says.seeds {
                        tr {
                            td.lead-c { span title=(seed.id) { (named(&seed.id, short(&seed.id))) } }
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

fn this_node(view: &View, joining: &Joining, says: &Inspection, links: Option<&Links>) -> Markup {
    let words = &view.words().join;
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
        @if !says.secret { (field("password", words.password, words.password_help, &password)) }
        @if let Some(links) = links { (joining.addresses.fields(view, links)) }
        (check("replace", words.replace, words.replace_help, joining.replace))
    }
}

fn checklist(view: &View, joining: &Joining, checks: &Checked) -> Markup {
    let words = &view.words().join;
    let checks = match checks {
        Checked::NotYet => return html! { div.body { p.soft { (words.not_checked) } } },
        Checked::Slow => return html! { div.body { p.soft { (words.slow) } } },
        Checked::Told(Err(error)) => return html! { div.body { (wrong(error)) } },
        Checked::Told(Ok(checks)) => checks,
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
                            p lang="en" { (coded(&sentence(message))) }
                            @if let Some(to_do) = to_do(check) { p { (coded(to_do)) } }
                            @else if let Some(hint) = &check.hint {
                                p lang="en" { (coded(&sentence(hint))) }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Returns the join progress so far. The script polls this, because the form's response arrives
/// only at the end.
pub(super) async fn steps(view: View) -> Response {
    let taken = view.ask(GetStatus {}).await.ok().and_then(|status| status.joining);
    let words = &view.words().join;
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
