//! The form for a built-in DNS provider: its credentials, each in an input of its own.

use std::collections::BTreeMap;

use axum::extract::{Form, Path, Query};
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::certs::{AcmePlugin, ListPlugins, SetPlugin};
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_certs_proto::{DnsProvider, ProviderVariable};
use peerage_settings::{TYPE, is_provider_variable};
use serde_json::json;

use super::{CertEditQuery, PLUGINS, render_form_page};
use crate::page::with_error_status;
use crate::view::View;
use crate::widgets::input::{FieldError, Input, bad_request};

/// The path prefix of the form. The provider's name follows.
pub(super) const FORM: &str = "/acme/providers";

struct ProviderForm {
    provider: DnsProvider,
    name: String,
    is_new: bool,
    /// The credentials, by the name of the provider's variable.
    data: BTreeMap<String, String>,
}

/// Shows the form for a new plugin, or for replacing the credentials of the plugin `name`.
pub(super) async fn show_provider_form(
    view: View,
    Path(provider): Path<String>,
    Query(CertEditQuery { name, .. }): Query<CertEditQuery>,
) -> Response {
    let Some(provider) = DnsProvider::from_name(&provider) else { return unknown_provider(&view) };
    let is_new = name.is_none();
    let name = name.unwrap_or_else(|| provider.name().to_owned());
    ProviderForm { provider, name, is_new, data: BTreeMap::new() }.render(&view, None)
}

pub(super) async fn save_provider(
    view: View,
    Path(provider): Path<String>,
    Form(mut data): Form<BTreeMap<String, String>>,
) -> Response {
    let Some(provider) = DnsProvider::from_name(&provider) else { return unknown_provider(&view) };
    for value in data.values_mut() {
        *value = value.trim().to_owned();
    }
    let name = data.remove("name").unwrap_or_default();
    let is_new = data.contains_key("new");
    data.retain(|field, value| is_provider_variable(field) && !value.is_empty());
    let form = ProviderForm { provider, name, is_new, data };
    match form.save(&view).await {
        Ok(()) => Redirect::to(PLUGINS).into_response(),
        Err(error) => form.render(&view, Some(&error)),
    }
}

/// Renders a link to the form of each built-in provider.
pub(super) fn render_provider_links(view: &View) -> Markup {
    html! {
        section {
            h2 { (view.messages().certs.providers) }
            @for provider in DnsProvider::ALL { a href={ (FORM) "/" (provider.name()) } { (provider.title()) } }
        }
    }
}

pub(super) async fn find_plugin(view: &View, name: &str) -> Option<AcmePlugin> {
    view.visible_items(ListPlugins {}).await.into_iter().find(|plugin| plugin.name == name)
}

fn unknown_provider(view: &View) -> Response {
    view.render_not_found("there is no such DNS provider")
}

impl ProviderForm {
    async fn save(&self, view: &View) -> ApiResult<()> {
        if let Err(error) = self.provider.check_data(&self.data) {
            return Err(bad_request(&error).at(error.variable()));
        }
        let mut fields = BTreeMap::from([("data".to_owned(), json!(self.data))]);
        if self.is_new {
            if find_plugin(view, &self.name).await.is_some() {
                let message = format!("the name {} is taken", self.name);
                return Err(ApiError::new(ErrorCode::Refused, message)
                    .hint("choose another name")
                    .at("name"));
            }
            fields.insert(TYPE.to_owned(), self.provider.name().into());
        }
        view.call(SetPlugin { name: self.name.clone(), fields, unset: Vec::new() }).await.map(drop)
    }

    fn render(&self, view: &View, rejection: Option<&ApiError>) -> Response {
        let labels = &view.messages().certs;
        let variables = self.provider.variables();
        let names = variables.iter().map(|variable| variable.name).chain(["name"]);
        let field_inputs = Vec::from_iter(names.map(|name| (name, name)));
        let located = rejection.map(|error| FieldError::locate(error, &field_inputs));
        let error = located.as_ref();
        // The first variable is the usual credential, even where there is an alternative to it.
        let (usual, rare): (Vec<_>, Vec<_>) = variables
            .iter()
            .enumerate()
            .partition(|(index, variable)| *index == 0 || variable.is_required);
        let shows_rare = rare.iter().any(|(_, variable)| {
            self.data.contains_key(variable.name) || FieldError::is_about(error, variable.name)
        });
        let content = html! {
            (FieldError::render_general(view, error))
            form.panel #draft method="post" action={ (FORM) "/" (self.provider.name()) } {
                header { h2 { (self.provider.title()) } }
                div.body.fields.two {
                    (Input { is_read_only: !self.is_new, ..Input::new("name", labels.name, &self.name) }.help(labels.name_help).required().render(view, error))
                    @for (_, variable) in usual { (self.render_input(view, variable, error)) }
                }
                @if !rare.is_empty() {
                    details open[shows_rare] {
                        summary.foot { (labels.more_fields) }
                        div.body.fields.two { @for (_, variable) in rare { (self.render_input(view, variable, error)) } }
                    }
                }
                div.foot {
                    @if self.is_new { input type="hidden" name="new" value="true"; }
                    button.btn.primary { (labels.save) }
                    a.btn href=(PLUGINS) { (view.messages().shell.cancel) }
                }
            }
        };
        let title = if self.is_new { labels.add_plugin } else { &self.name };
        with_error_status(rejection, render_form_page(view, title, &content))
    }

    fn render_input(
        &self,
        view: &View,
        variable: &ProviderVariable,
        error: Option<&FieldError<'_>>,
    ) -> Markup {
        let ProviderVariable { name, label, is_required, is_secret, .. } = *variable;
        let label = view.translate(label);
        let help = format!("`{name}`");
        let password = is_secret.then_some("new-password");
        let value = self.data.get(name).map_or("", String::as_str);
        Input { is_required, password, ..Input::new(name, &label, value) }
            .help(&help)
            .render(view, error)
    }
}
