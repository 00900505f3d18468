//! Pages for ACME plugins: the list, the form and the test results.

use axum::extract::{Form, Path, Query};
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::certs::{AcmePlugin, ListPlugins, RemovePlugin, SetPlugin, TestPlugin};
use peerage_api::text::url_encoded;
use peerage_api::{ApiError, ErrorCode};
use peerage_certs_proto::{DnsProvider, PLUGINS as ROOT};

use super::provider::{self, find_plugin};
use super::status::render_preflight_results;
use super::{
    ALL_CERTS, CERTS, CertEditQuery, PLUGINS, item_path, modify_privilege, render_certs_tab,
    render_confirmation, section_of,
};
use crate::menu::Page;
use crate::page::render_validation_error;
use crate::settings::lists::{render_add_menu, render_type_links};
use crate::view::View;
use crate::widgets::form::{
    Button, Draft, FormErrors, FormPage, FormStep, render_review, render_summary, type_label,
};
use crate::widgets::input::Input;
use crate::widgets::layout::Confirmation;
use crate::widgets::table::{Column, SortKey};

pub(super) const FORM: &str = "/acme/edit-plugin";

pub(super) async fn show_plugins(view: View) -> Response {
    render_plugins_page(&view, None, &Markup::default()).await
}

pub(super) async fn test_plugin(
    view: View,
    Path(name): Path<String>,
    Form(submitted): Form<TestPlugin>,
) -> Response {
    let labels = &view.messages().certs;
    let domain = submitted.domain.trim();
    let test = view.call(TestPlugin { name: name.clone(), domain: domain.to_owned() }).await;
    let test_result = html! {
        @if let Ok(test) = &test {
            @if test.passed {
                div.notice.good role="status" { i.g.pass aria-hidden="true" {} div { p { ((labels.proves)(&name, domain)) } } }
            } @else {
                (render_validation_error(&(labels.proves_not)(&name, domain)))
            }
            (render_preflight_results(&view, &test.findings))
        }
    };
    render_plugins_page(&view, test.as_ref().err(), &test_result).await
}

pub(super) async fn show_plugin_form(view: View, Query(subject): Query<CertEditQuery>) -> Response {
    let section = section_of(ROOT);
    let page = FormPage::new(Page::Certs, FORM, PLUGINS);
    let draft = match &subject.name {
        None => Draft::blank(section, subject.kind.as_deref(), &[]),
        Some(name) => match find_plugin(&view, name).await {
            Some(plugin) => Draft::editing(section, name, &plugin.fields),
            None => return view.render_not_found("there is no such plugin"),
        },
    };
    if draft.type_name.is_none() {
        let types = html! { div.panel.body.type-links { (render_plugin_types(&view)) } };
        return page.render_around(&view, &draft, FormStep::Input, &types);
    }
    page.render(&view, &draft, &FormErrors::default()).await
}

fn render_plugin_types(view: &View) -> Markup {
    html! { (render_type_links(view, section_of(ROOT), "")) (provider::render_provider_links(view)) }
}

pub(super) async fn save_plugin(view: View, Form(pairs): Form<Vec<(String, String)>>) -> Response {
    let (mut draft, button) = Draft::submitted(section_of(ROOT), &pairs);
    let page = FormPage::new(Page::Certs, FORM, PLUGINS);
    if button == Button::Edit {
        return page.render(&view, &draft, &FormErrors::default()).await;
    }
    let current =
        find_plugin(&view, &draft.id).await.map(|plugin| plugin.fields).unwrap_or_default();
    let changes = draft.changes(&current);
    let errors = FormErrors::check(&view, &draft, &changes, &current);
    if !errors.is_empty() {
        return page.render(&view, &draft, &errors).await;
    }
    // If someone else has written one of the changed fields meanwhile, the user reviews first.
    if button == Button::Review || draft.has_overtaken(&changes, &current) {
        let offers_trial = false;
        let review = render_review(&view, FORM, &mut draft, &changes, &current, offers_trial);
        return page.render_around(&view, &draft, FormStep::Review, &review);
    }

    let request = SetPlugin { name: draft.id.clone(), fields: changes.set, unset: changes.unset };
    match view.call(request).await {
        Ok(_) => Redirect::to(PLUGINS).into_response(),
        Err(error) => page.render(&view, &draft, &FormErrors::rejected(&draft, error)).await,
    }
}

pub(super) async fn show_removal_confirmation(view: View, Path(name): Path<String>) -> Response {
    let labels = &view.messages().certs;
    let title = (labels.remove_named)(&name);
    let explanation = html! { p { (labels.remove_plugin_means) } };
    render_confirmation(&view, &title, &explanation, &view.current_url, PLUGINS)
}

pub(super) async fn remove_plugin(view: View, Path(name): Path<String>) -> Response {
    let error = match view.call(RemovePlugin { name }).await {
        Ok(_) => return Redirect::to(PLUGINS).into_response(),
        // The API's hint is for the CLI.
        Err(error) if error.code == ErrorCode::NeedsForce => {
            error.hint("change or remove those first")
        }
        Err(error) => error,
    };
    render_plugins_page(&view, Some(&error), &Markup::default()).await
}

async fn render_plugins_page(
    view: &View,
    error: Option<&ApiError>,
    test_result: &Markup,
) -> Response {
    let mut plugins = view.visible_items(ListPlugins {}).await;
    let labels = &view.messages().certs;
    view.sort_rows(&mut plugins, |plugin, column| {
        let text = if column == "type" { describe_type(view, plugin) } else { &plugin.name };
        Some(SortKey::text(text))
    });
    let denial = view.render_denied_notice(modify_privilege(ALL_CERTS));
    let columns = [
        Column::new("name", labels.name),
        Column::new("type", labels.kind),
        Column::new("", view.messages().lists.details),
        Column::new("", labels.used_by),
        Column::actions(view),
    ];
    let content = html! {
        (test_result)
        section.panel {
            @if plugins.is_empty() {
                div.nil { h2 { (labels.no_plugins) } p { (labels.no_plugins_how) } }
            } @else {
                table.list.cards {
                    thead { tr { (view.render_headings(&columns)) } }
                    tbody { @for plugin in &plugins { (render_plugin_row(view, plugin, denial.is_none())) } }
                }
            }
            @if let Some(why) = &denial { div.foot { (why) } }
        }
    };
    let add =
        html! { @if denial.is_none() { (render_add_menu(view, &render_plugin_types(view))) } };
    render_certs_tab(view, PLUGINS, error, &add, &content)
}

fn built_in_provider(plugin: &AcmePlugin) -> Option<DnsProvider> {
    DnsProvider::from_name(plugin.fields.get("api")?.as_str()?)
}

fn describe_type<'p>(view: &View, plugin: &'p AcmePlugin) -> &'p str {
    let name = plugin.fields.get("type").and_then(|name| name.as_str()).unwrap_or_default();
    built_in_provider(plugin)
        .map_or_else(|| type_label(view, section_of(ROOT), name), |provider| provider.title())
}

fn render_test_dialog(view: &View, plugin: &str, id: &str) -> Markup {
    let labels = &view.messages().certs;
    let input_id = format!("domain-{plugin}");
    let domain = Input { id: &input_id, ..Input::new("domain", labels.test_with, "") };
    let body = domain.required().render(view, None);
    let action = &format!("{}/test", item_path(PLUGINS, plugin));
    let button = view.messages().lists.test;
    Confirmation { id, title: labels.test, action, body, button, is_destructive: false }
        .render(view)
}

fn render_plugin_row(view: &View, plugin: &AcmePlugin, may_modify: bool) -> Markup {
    let labels = &view.messages().certs;
    let path = item_path(PLUGINS, &plugin.name);
    let name = url_encoded(&plugin.name, false);
    let dialog = format!("test-{}", plugin.name);
    html! {
        tr data-key=(plugin.name) {
            td.lead-c { b { (plugin.name) } }
            td { (describe_type(view, plugin)) span.sub2 { (plugin.challenge) } }
            td.line { (render_summary(view, &format!("{ROOT}{}", plugin.name), &plugin.fields, &["type"])) }
            td { a href={ (CERTS) "?q=plugin:" (name) } { ((labels.count)(plugin.certs.len())) } }
            td.do {
                @if may_modify {
                    button.btn.quiet.s-btn popovertarget=(dialog) { (view.messages().lists.test) }
                    a.btn.quiet.s-btn href={ (FORM) "?name=" (name) } { (view.messages().lists.edit) }
                    @if let Some(built_in) = built_in_provider(plugin) {
                        a.btn.quiet.s-btn href={ (provider::FORM) "/" (built_in.name()) "?name=" (name) } { (labels.replace_credentials) }
                    }
                    a.btn.quiet.s-btn href={ (path) "/remove" } { (view.messages().lists.remove) }
                    (render_test_dialog(view, &plugin.name, &dialog))
                }
            }
        }
    }
}
