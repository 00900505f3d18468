//! Pages for ACME plugins: the list, the form and the test results.

use axum::extract::{Form, Path, Query};
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::certs::{AcmePlugin, ListPlugins, RemovePlugin, SetPlugin, TestPlugin};
use peerage_api::text::url_encoded;
use peerage_api::{ApiError, ErrorCode};
use peerage_model::certs::{DnsProvider, PLUGINS as ROOT};

use super::draft::{CertEditQuery, Draft};
use super::provider::find_plugin;
use super::status::render_preflight_results;
use super::{
    CERTS, CertConfirmation, PLUGINS, item_path, modify_privilege, provider, render_certs_tab,
    render_form_page,
};
use crate::page::render_validation_error;
use crate::value::format_value;
use crate::view::View;

pub(super) const FORM: &str = "/acme/edit-plugin";

pub(super) async fn show_plugins(view: View) -> Response {
    render_plugins_page(&view, None, &Markup::default()).await
}

pub(super) async fn test_plugin(
    view: View,
    Path(name): Path<String>,
    Form(submitted): Form<TestPlugin>,
) -> Response {
    let (labels, domain) = (&view.messages().certs, submitted.domain.trim());
    let test = view.call(TestPlugin { name: name.clone(), domain: domain.to_owned() }).await;
    let result = html! {
        @if let Ok(test) = &test {
            @if test.passed {
                div.notice.good role="status" { i.g.pass aria-hidden="true" {} div { p { ((labels.proves)(&name, domain)) } } }
            } @else {
                (render_validation_error(&(labels.proves_not)(&name, domain)))
            }
            (render_preflight_results(&view, &test.findings))
        }
    };
    render_plugins_page(&view, test.as_ref().err(), &result).await
}

pub(super) async fn show_plugin_form(view: View, Query(subject): Query<CertEditQuery>) -> Response {
    let draft = match subject.name {
        None => Draft::blank(ROOT, subject.kind.as_deref().unwrap_or("standalone")),
        Some(name) => match find_plugin(&view, &name).await {
            Some(plugin) => Draft::from_stored_fields(ROOT, &name, &plugin.fields),
            None => {
                return view.render_error_page(&ApiError::new(
                    ErrorCode::NotFound,
                    "there is no such plugin",
                ));
            }
        },
    };
    render_plugin_form(&view, &draft, None)
}

pub(super) async fn save_plugin(
    view: View,
    Form(submitted): Form<Vec<(String, String)>>,
) -> Response {
    let (draft, _) = Draft::from_form(ROOT, submitted);
    let saved = async {
        let (fields, unset) =
            draft.field_changes(find_plugin(&view, &draft.name).await.is_some())?;
        view.call(SetPlugin { name: draft.name.clone(), fields, unset }).await
    };
    match saved.await {
        Ok(_) => Redirect::to(PLUGINS).into_response(),
        Err(error) => render_plugin_form(&view, &draft, Some(&error)),
    }
}

pub(super) async fn show_removal_confirmation(view: View, Path(name): Path<String>) -> Response {
    let labels = &view.messages().certs;
    let (title, means) =
        ((labels.remove_named)(&name), html! { p { (labels.remove_plugin_means) } });
    CertConfirmation { title, explanation: means, action: &view.current_url, back: PLUGINS }
        .render_page(&view)
}

pub(super) async fn remove_plugin(view: View, Path(name): Path<String>) -> Response {
    match view.call(RemovePlugin { name }).await {
        Ok(_) => Redirect::to(PLUGINS).into_response(),
        Err(error) => render_plugins_page(&view, Some(&error), &Markup::default()).await,
    }
}

fn render_plugin_form(view: &View, draft: &Draft, error: Option<&ApiError>) -> Response {
    let labels = &view.messages().certs;
    let foot = html! { button.btn.primary { (labels.save) } a.btn href=(PLUGINS) { (view.messages().shell.cancel) } };
    let title = if draft.is_new { labels.add_plugin } else { &draft.name };
    let content = html! {
        @if draft.is_new { (provider::render_provider_list(view, None)) }
        (draft.render_form(view, FORM, &[], &foot))
    };
    render_form_page(view, title, error, &content)
}

async fn render_plugins_page(view: &View, error: Option<&ApiError>, result: &Markup) -> Response {
    let (plugins, labels) = (view.visible_items(ListPlugins {}).await, &view.messages().certs);
    let add = view
        .render_denied_notice(modify_privilege(""))
        .unwrap_or_else(|| html! { a.btn.primary href=(FORM) { (labels.add_plugin) } });
    let content = html! {
        (result)
        @if plugins.is_empty() {
            section.panel { div.nil { h2 { (labels.no_plugins) } p { (labels.no_plugins_how) } (add) } }
        } @else {
            @for plugin in &plugins { (render_plugin_panel(view, plugin)) }
            div.acts { (add) }
        }
    };
    render_certs_tab(view, PLUGINS, error, &content).await
}

fn render_plugin_panel(view: &View, plugin: &AcmePlugin) -> Markup {
    let (labels, path) = (&view.messages().certs, item_path(PLUGINS, &plugin.name));
    let name = url_encoded(&plugin.name, false);
    let built_in = plugin.fields.get("api").and_then(|api| DnsProvider::from_name(api.as_str()?));
    html! {
        section.panel data-key=(plugin.name) {
            header {
                h2 { (plugin.name) } span.tag { (plugin.challenge) }
                a href={ (CERTS) "?q=plugin:" (name) } { ((labels.count)(plugin.certs.len())) }
            }
            div.body { dl.kv { @for (field, value) in &plugin.fields { dt { (field) } dd { code { (format_value(value)) } } } } }
            @if view.denial_reason(modify_privilege("")).is_none() {
                form.foot method="post" action={ (path) "/test" } {
                    div.query { input name="domain" required placeholder=(labels.test_with) aria-label=(labels.test_with); }
                    button.btn { (labels.test) }
                    a.btn.push href={ (FORM) "?name=" (name) } { (labels.edit) }
                    @if let Some(built_in) = built_in {
                        a.btn href={ (provider::FORM) "/" (built_in.name()) "?name=" (name) } { (labels.replace_credentials) }
                    }
                    a.btn.danger href={ (path) "/remove" } { (labels.remove) }
                }
            }
        }
    }
}
