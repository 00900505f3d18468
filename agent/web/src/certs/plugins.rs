//! Pages for ACME plugins: the list, the form and the test results.

use axum::extract::{Form, Path, Query};
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::certs::{AcmePlugin, ListPlugins, RemovePlugin, SetPlugin, TestPlugin};
use peerage_api::text::url_encoded;
use peerage_api::{ApiError, ErrorCode};
use peerage_model::certs::PLUGINS as ROOT;

use super::draft::{CertEditQuery, Draft};
use super::status::findings_panel;
use super::{CERTS, CertConfirmation, PLUGINS, form_page, item_path, modify_privilege, tab_page};
use crate::page::validation_notice;
use crate::value::format_value;
use crate::view::View;

pub(super) const FORM: &str = "/acme/edit-plugin";

pub(super) async fn show(view: View) -> Response {
    page(&view, None, &Markup::default()).await
}

pub(super) async fn test(
    view: View,
    Path(name): Path<String>,
    Form(sent): Form<TestPlugin>,
) -> Response {
    let (words, domain) = (&view.messages().certs, sent.domain.trim());
    let test = view.call(TestPlugin { name: name.clone(), domain: domain.to_owned() }).await;
    let result = html! {
        @if let Ok(test) = &test {
            @if test.passed {
                div.notice.good role="status" { i.g.pass aria-hidden="true" {} div { p { ((words.proves)(&name, domain)) } } }
            } @else {
                (validation_notice(&(words.proves_not)(&name, domain)))
            }
            (findings_panel(&view, &test.findings))
        }
    };
    page(&view, test.as_ref().err(), &result).await
}

pub(super) async fn edit(view: View, Query(subject): Query<CertEditQuery>) -> Response {
    let draft = match subject.name {
        None => Draft::blank(ROOT, subject.kind.as_deref().unwrap_or("standalone")),
        Some(name) => match find_plugin(&view, &name).await {
            Some(plugin) => Draft::stored(ROOT, &name, &plugin.fields),
            None => {
                return view
                    .error_page(&ApiError::new(ErrorCode::NotFound, "there is no such plugin"));
            }
        },
    };
    form(&view, &draft, None)
}

pub(super) async fn save(view: View, Form(sent): Form<Vec<(String, String)>>) -> Response {
    let (draft, _) = Draft::from_form(ROOT, sent);
    let saved = async {
        let (fields, unset) = draft.changes(find_plugin(&view, &draft.name).await.is_some())?;
        view.call(SetPlugin { name: draft.name.clone(), fields, unset }).await
    };
    match saved.await {
        Ok(_) => Redirect::to(PLUGINS).into_response(),
        Err(error) => form(&view, &draft, Some(&error)),
    }
}

pub(super) async fn confirm_removal_page(view: View, Path(name): Path<String>) -> Response {
    let words = &view.messages().certs;
    let (title, means) = ((words.remove_named)(&name), html! { p { (words.remove_plugin_means) } });
    CertConfirmation { title, explanation: means, action: &view.here, back: PLUGINS }.page(&view)
}

pub(super) async fn remove(view: View, Path(name): Path<String>) -> Response {
    match view.call(RemovePlugin { name }).await {
        Ok(_) => Redirect::to(PLUGINS).into_response(),
        Err(error) => page(&view, Some(&error), &Markup::default()).await,
    }
}

async fn find_plugin(view: &View, name: &str) -> Option<AcmePlugin> {
    view.visible_items(ListPlugins {}).await.into_iter().find(|plugin| plugin.name == name)
}

fn form(view: &View, draft: &Draft, error: Option<&ApiError>) -> Response {
    let words = &view.messages().certs;
    let foot = html! { button.btn.primary { (words.save) } a.btn href=(PLUGINS) { (view.messages().shell.cancel) } };
    let title = if draft.is_new { words.add_plugin } else { &draft.name };
    form_page(view, title, error, &draft.form(view, FORM, &[], &foot))
}

async fn page(view: &View, error: Option<&ApiError>, result: &Markup) -> Response {
    let (plugins, words) = (view.visible_items(ListPlugins {}).await, &view.messages().certs);
    let add = view
        .denied_notice(modify_privilege(""))
        .unwrap_or_else(|| html! { a.btn.primary href=(FORM) { (words.add_plugin) } });
    let content = html! {
        (result)
        @if plugins.is_empty() {
            section.panel { div.nil { h2 { (words.no_plugins) } p { (words.no_plugins_how) } (add) } }
        } @else {
            @for plugin in &plugins { (panel(view, plugin)) }
            div.acts { (add) }
        }
    };
    tab_page(view, PLUGINS, error, &content).await
}

fn panel(view: &View, plugin: &AcmePlugin) -> Markup {
    let (words, path) = (&view.messages().certs, item_path(PLUGINS, &plugin.name));
    let name = url_encoded(&plugin.name, false);
    html! {
        section.panel data-key=(plugin.name) {
            header {
                h2 { (plugin.name) } span.tag { (plugin.challenge) }
                a href={ (CERTS) "?q=plugin:" (name) } { ((words.count)(plugin.certs.len())) }
            }
            div.body { dl.kv { @for (field, value) in &plugin.fields { dt { (field) } dd { code { (format_value(value)) } } } } }
            @if view.denial_reason(modify_privilege("")).is_none() {
                form.foot method="post" action={ (path) "/test" } {
                    div.query { input name="domain" required placeholder=(words.test_with) aria-label=(words.test_with); }
                    button.btn { (words.test) }
                    a.btn.push href={ (FORM) "?name=" (name) } { (words.edit) }
                    a.btn.danger href={ (path) "/remove" } { (words.remove) }
                }
            }
        }
    }
}
