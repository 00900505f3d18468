//! The page of one realm: its checks, its users and its options.

use axum::extract::{Form, Path};
use axum::response::{IntoResponse as _, Redirect, Response};
use maud::{Markup, html};
use peerage_access::realms::redirect_url;
use peerage_api::ApiError;
use peerage_api::access::ListUsers;
use peerage_api::access::realms::{LinkUser, RealmDetails, SyncRealm, TestRealm};
use peerage_api::monitor::doctor::Finding;

use super::form::option_texts;
use super::list::{
    MANAGE, find_realm, render_buttons, render_findings, render_realm_layout, render_redirect_urls,
    render_status, type_label,
};
use crate::access::origin::Origin;
use crate::access::permissions::forms::SubmittedFields;
use crate::access::permissions::return_to::PermissionsPage;
use crate::access::permissions::users::render_account_status;
use crate::page::{render_checkbox, try_page};
use crate::view::View;
use crate::widgets::input::Input;

pub(super) async fn show_realm(
    view: View,
    Path(name): Path<String>,
    Origin(origin): Origin,
) -> Response {
    let realm = try_page!(view, find_realm(&view, &name).await);
    let fields = SubmittedFields::default();
    render_page(&view, &realm, origin, &fields, Ok(realm.problems.clone())).await
}

/// Syncs the realm, links a user or tests the realm, depending on the button that was pressed.
pub(super) async fn run_action(
    view: View,
    Path(name): Path<String>,
    Origin(origin): Origin,
    Form(fields): Form<SubmittedFields>,
) -> Response {
    let details = try_page!(view, find_realm(&view, &name).await);
    let realm = details.realm.clone();

    let error = match fields.field_value("do") {
        "sync" => view.call(SyncRealm { realm, force: false }).await.err(),
        "link" => {
            let request = LinkUser {
                realm,
                user: fields.non_empty_value("user").unwrap_or_default(),
                login: fields.non_empty_value("login"),
                subject: fields.non_empty_value("subject"),
                replace: fields.field_value("replace") == "true",
            };
            view.call(request).await.err()
        }
        _ => {
            let url = return_origin(&details, origin.clone());
            let findings =
                view.call(TestRealm { realm, login: fields.non_empty_value("sample"), url }).await;
            return render_page(&view, &details, origin, &fields, findings).await;
        }
    };
    match error {
        None => Redirect::to(&format!("/realms/{}", details.realm)).into_response(),
        Some(error) => render_page(&view, &details, origin, &fields, Err(error)).await,
    }
}

/// Returns `origin` if the provider sends users back to whichever address they have opened.
fn return_origin(realm: &RealmDetails, origin: Option<String>) -> Option<String> {
    if realm.kind.is_directory() || realm.options.public_url.is_some() {
        return None;
    }
    origin
}

/// Renders the page. `result` has the findings to list, or the error of the last action.
async fn render_page(
    view: &View,
    realm: &RealmDetails,
    origin: Option<String>,
    fields: &SubmittedFields,
    result: Result<Vec<Finding>, ApiError>,
) -> Response {
    let labels = &view.messages().realms;
    let may_manage = view.is_allowed(MANAGE);
    let findings = result.as_ref().unwrap_or(&realm.problems);
    let is_directory = realm.kind.is_directory();
    let mut redirect_urls = realm.redirect_urls.clone();
    if let Some(origin) = return_origin(realm, origin) {
        redirect_urls.push(redirect_url(&origin, &realm.realm));
    }
    let users = render_users(view, realm, fields).await;
    let sample_input = Input::new("sample", labels.sample, fields.field_value("sample"));

    let content = html! {
        header.head {
            div {
                h1 { (realm.realm) }
                ul.facts {
                    li { (type_label(realm.kind)) }
                    li { (render_status(view, realm)) }
                }
            }
            @if may_manage { div.acts { (render_buttons(view, realm)) } }
        }
        div.stack {
            @if let Err(error) = &result { (view.render_error(error)) }
            @if may_manage || !findings.is_empty() {
                form.panel #checks method="post" action={ "/realms/" (realm.realm) } {
                    header { h2 { (labels.checks) } }
                    @if !findings.is_empty() { (render_findings(view, findings)) }
                    @if may_manage && is_directory {
                        div.body.fields.two { (sample_input.render(view, None)) }
                    }
                    @if may_manage {
                        div.foot {
                            button.btn name="do" value="test" { (labels.test) }
                            @if is_directory { button.btn name="do" value="sync" { (labels.sync) } }
                        }
                    }
                }
            }
            @if !is_directory { (render_redirect_urls(view, redirect_urls)) }
            (users)
            (render_options(view, realm))
        }
    };
    render_realm_layout(view, &realm.realm, &content, result.as_ref().err())
}

async fn render_users(view: &View, realm: &RealmDetails, fields: &SubmittedFields) -> Markup {
    let labels = &view.messages().realms;
    let mut users = view.visible_items(ListUsers {}).await;
    users.retain(|user| user.realm.as_ref().is_some_and(|link| link.name == realm.realm));

    html! {
        section.panel #users {
            header { h2 { (labels.users) } }
            @if users.is_empty() { div.body { p.soft { (labels.no_users) } } }
            @else {
                table.cards {
                    tbody {
                        @for details in &users {
                            @let user_page = PermissionsPage::User(details.user.id.clone());
                            tr data-key=(details.user.id) {
                                td.lead-c {
                                    a href=(user_page.path()) { b { (details.user.name) } }
                                }
                                td { (details.all_groups().join(", ")) }
                                td { (render_account_status(view, details)) }
                            }
                        }
                    }
                }
            }
            @if view.is_allowed(MANAGE) { (render_link_form(view, realm, fields)) }
        }
    }
}

fn render_link_form(view: &View, realm: &RealmDetails, fields: &SubmittedFields) -> Markup {
    let labels = &view.messages().realms;
    let user_input = Input::new("user", view.messages().sign_in.user, fields.field_value("user"));
    let user_input = user_input.help(labels.link_help).required();
    let key_input = if realm.kind.is_directory() {
        Input::new("login", labels.login, fields.field_value("login")).help(labels.login_help)
    } else {
        Input::new("subject", labels.subject, fields.field_value("subject"))
            .help(labels.subject_help)
    };

    html! {
        details open[fields.field_value("do") == "link"] data-key="link" {
            summary.foot.opens-form { span.btn.s-btn { (labels.link_user) } }
            form.body method="post" action={ "/realms/" (realm.realm) } {
                div.fields.two {
                    (user_input.render(view, None))
                    (key_input.render(view, None))
                    div.wide {
                        (render_checkbox("replace", labels.replace, labels.replace_help, false))
                    }
                }
                button.btn.primary name="do" value="link" { (labels.link) }
            }
        }
    }
}

fn render_options(view: &View, realm: &RealmDetails) -> Markup {
    let labels = &view.messages().realms;
    let options = realm.options.to_map();

    let mut rows = Vec::new();
    for (name, _) in realm.kind.defaults() {
        if let Some(value) = options.get(name)
            && let Some(text) = value.as_str()
        {
            let (label, _) = option_texts(view, name);
            rows.push((label, text.to_owned()));
        }
    }
    for rule in &realm.rules {
        rows.push((labels.rules, format!("{} → {}", rule.from, rule.group)));
    }
    for path in &realm.trusted_cas {
        rows.push((labels.trusted_ca, path.clone()));
    }

    let autocreate =
        if realm.options.autocreate == Some(true) { labels.enabled } else { labels.disabled };
    html! {
        section.panel #options {
            header { h2 { (labels.options) } }
            table.cards {
                tbody {
                    @for (label, value) in rows {
                        tr { td.lead-c { (label) } td { code.break { (value) } } }
                    }
                    tr { td.lead-c { (labels.autocreate) } td { (autocreate) } }
                }
            }
        }
    }
}
