//! The form that adds or edits a realm. An edit sends only what the user has changed.

use std::collections::BTreeMap;

use axum::extract::{Form, Query};
use axum::response::{IntoResponse as _, Redirect, Response};
use maud::{Markup, html};
use peerage_access::realms::{redirect_url, web_origin};
use peerage_api::access::realms::{
    AddRealm, GroupRule, RealmDetails, RealmOptions, RealmType, SetRealm, realm_name,
};
use peerage_api::{ApiError, ApiResult, AtField as _};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::list::{
    FORM_PATH, MANAGE, find_realm, render_realm_layout, render_redirect_urls, type_label,
};
use crate::access::origin::Origin;
use crate::access::permissions::tabs::Tab;
use crate::page::{render_checkbox, render_field};
use crate::view::View;
use crate::widgets::input::{FieldError, Input, bad_request};
use crate::widgets::merge::{merge_current, original_field_name, record_originals};

/// The options that are checkboxes.
const FLAGS: [&str; 2] = ["autocreate", "enabled"];

/// The fields of the form. `realm` is empty for a new realm.
#[derive(Deserialize)]
#[serde(transparent)]
pub(super) struct Fields(BTreeMap<String, String>);

impl Fields {
    fn new(realm: &str, kind: RealmType, options: &RealmOptions, rules: &[GroupRule]) -> Self {
        let mut fields: BTreeMap<String, String> = BTreeMap::new();
        for (name, value) in options.to_map() {
            let text = match value {
                Value::String(text) => text,
                Value::Bool(true) => "true".to_owned(),
                _ => String::new(),
            };
            fields.insert(name, text);
        }
        let rule_lines: Vec<_> = rules.iter().map(ToString::to_string).collect();
        fields.insert("rules".into(), rule_lines.join("\n"));

        fields.insert("realm".into(), realm.into());
        fields.insert("type".into(), kind.as_str().into());
        Self(fields)
    }

    fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    fn kind(&self) -> RealmType {
        RealmType::named(self.get("type")).unwrap_or_default()
    }

    fn changed_options(&self) -> Result<RealmOptions, ApiError> {
        let text_options = self.kind().defaults().into_iter().map(|(name, _)| name);
        let mut changed = Map::new();
        for name in text_options.chain(FLAGS) {
            let text = self.get(name);
            if text == self.get(&original_field_name(name)) {
                continue;
            }
            let value =
                if FLAGS.contains(&name) { Value::from(text == "true") } else { Value::from(text) };
            changed.insert(name.to_owned(), value);
        }
        serde_json::from_value(Value::Object(changed)).map_err(bad_request)
    }

    /// Returns the rules that the field `name` has and the field `other` lacks.
    fn rules_only_in(&self, name: &str, other: &str) -> Result<Vec<GroupRule>, ApiError> {
        let other_lines = self.lines(other);
        let lines = self.lines(name).into_iter();
        lines.filter(|line| !other_lines.contains(line)).map(str::parse).collect()
    }

    /// Returns the trimmed lines of a field, without the empty ones.
    fn lines(&self, name: &str) -> Vec<&str> {
        self.get(name).lines().map(str::trim).filter(|line| !line.is_empty()).collect()
    }
}

pub(super) async fn show_form(view: View, origin: Origin, Query(query): Query<Fields>) -> Response {
    let mut fields = match query.get("realm") {
        "" => {
            Fields::new("", query.kind(), &RealmOptions::default().with_defaults(query.kind()), &[])
        }
        name => match find_realm(&view, name).await {
            Ok(realm) => Fields::new(name, realm.kind, &realm.options, &realm.rules),
            Err(error) => return view.render_error_page(&error),
        },
    };
    record_originals(&mut fields.0);
    render_form(&view.without_live_updates(), origin, &fields, None)
}

pub(super) async fn save_realm(
    view: View,
    origin: Origin,
    Form(mut fields): Form<Fields>,
) -> Response {
    match save(&view, &mut fields).await {
        Ok(realm) => Redirect::to(&format!("/realms/{}", realm.realm)).into_response(),
        Err(error) => render_form(&view, origin, &fields, Some(&error)),
    }
}

async fn save(view: &View, fields: &mut Fields) -> ApiResult<RealmDetails> {
    let old_rules = original_field_name("rules");
    if !fields.get("realm").is_empty() {
        let realm = find_realm(view, fields.get("realm")).await?;
        let Fields(mut current) = Fields::new(fields.get("realm"), realm.kind, &realm.options, &[]);
        // The rules are added and removed line by line, so they cannot clash.
        current.insert("rules".into(), fields.get(&old_rules).into());
        merge_current(view.messages(), &mut fields.0, &current, &[])?;
    }

    let options = fields.changed_options()?;
    let map = fields.rules_only_in("rules", &old_rules).at_field("map")?;
    let unmap = fields.rules_only_in(&old_rules, "rules")?;
    let secret = match fields.get("secret") {
        "" => None,
        secret => Some(secret.to_owned()),
    };

    if fields.get("realm").is_empty() {
        let realm = fields.get("name").to_owned();
        view.call(AddRealm { realm, kind: fields.kind(), options, secret, map }).await
    } else {
        let realm = fields.get("realm").to_owned();
        view.call(SetRealm { realm, options, secret, map, unmap, approve_trust: false }).await
    }
}

fn render_form(
    view: &View,
    Origin(origin): Origin,
    fields: &Fields,
    error: Option<&ApiError>,
) -> Response {
    let labels = &view.messages().realms;
    let kind = fields.kind();
    let realm = fields.get("realm");

    let labelled = error.and_then(|error| with_option_label(view, kind, error));
    let located = match &labelled {
        Some((name, error)) => Some(FieldError::at(name, error)),
        None => error.map(|error| FieldError::locate(error, &inputs_by_field(fields))),
    };

    let title =
        if realm.is_empty() { (labels.add)(type_label(kind)) } else { (labels.edit_title)(realm) };
    let redirect_origins = match web_origin(fields.get("public_url")) {
        Some(public) => vec![public],
        None => {
            let urls = view.members().iter().filter_map(|member| member.web.as_deref());
            urls.filter_map(web_origin).chain(origin).collect()
        }
    };
    let name =
        realm_name(realm).or(realm_name(fields.get("name"))).unwrap_or_else(|_| "NAME".to_owned());
    let redirect_urls = redirect_origins.iter().map(|origin| redirect_url(origin, &name));

    let form = html! {
        (FieldError::render_general(view, located.as_ref()))
        form.panel.form #realm-form method="post" action=(FORM_PATH) {
            @for (name, value) in &fields.0 {
                @if is_hidden(name) { input type="hidden" name=(name) value=(value); }
            }
            div.body.fields.two { (render_inputs(view, fields, located.as_ref())) }
            div.foot {
                button.btn.primary { (view.messages().permissions.save) }
                a.btn href=(Tab::Realms.url()) { (view.messages().shell.cancel) }
            }
        }
        @if !kind.is_directory() { (render_redirect_urls(view, redirect_urls)) }
    };
    let content = html! {
        header.head { h1 { (title) } }
        div.stack { (view.render_denied_notice(MANAGE).unwrap_or(form)) }
    };
    render_realm_layout(view, &title, &content, error)
}

fn is_hidden(name: &str) -> bool {
    name.starts_with(&original_field_name("")) || ["realm", "type"].contains(&name)
}

/// If an error is about an option, returns that option, and the error with the option's label in
/// place of its name.
fn with_option_label(
    view: &View,
    kind: RealmType,
    error: &ApiError,
) -> Option<(&'static str, ApiError)> {
    let field = error.field.as_deref()?;
    let (name, _) = kind.defaults().into_iter().find(|(name, _)| *name == field)?;
    let (label, _) = option_texts(view, name);
    Some((name, ApiError::new(error.code, error.message.replacen(name, label, 1))))
}

/// Returns the request's fields other than options, each with its input.
fn inputs_by_field(fields: &Fields) -> Vec<(&'static str, &'static str)> {
    let mut inputs = vec![("secret", "secret"), ("map", "rules")];
    // Only the form for a new realm has an input for the name.
    if fields.get("realm").is_empty() {
        inputs.push(("realm", "name"));
    }
    inputs
}

fn render_inputs(view: &View, fields: &Fields, error: Option<&FieldError<'_>>) -> Markup {
    let labels = &view.messages().realms;
    let kind = fields.kind();
    let is_new = fields.get("realm").is_empty();
    let input = |name, (label, help)| Input {
        help,
        is_required: kind.required().contains(&name),
        ..Input::new(name, label, fields.get(name))
    };
    let name_label = view.messages().permissions.name;
    let secret_label =
        if kind.is_directory() { labels.bind_password } else { labels.client_secret };
    let secret_help = if is_new { "" } else { labels.secret_help };
    let autocreates = fields.get("autocreate") == "true";
    let is_enabled = fields.get("enabled") == "true";

    let rules = html! {
        textarea.mono #rules name="rules" rows="4" spellcheck="false"
            aria-invalid=[FieldError::is_about(error, "rules").then_some("true")] {
            (fields.get("rules"))
        }
        (FieldError::render_at(view, error, "rules", "rules"))
    };
    html! {
        @if is_new {
            (input("name", (name_label, labels.name_help)).required().render(view, error))
        }
        @for (name, _) in kind.defaults() {
            (input(name, option_texts(view, name)).render(view, error))
            @if ["client_id", "bind_dn"].contains(&name) {
                (input("secret", (secret_label, secret_help)).secret().render(view, error))
            }
        }
        div.wide { (render_field("rules", labels.rules, labels.rules_help, &rules)) }
        div.wide {
            (render_checkbox("autocreate", labels.autocreate, labels.autocreate_help, autocreates))
        }
        div.wide { (render_checkbox("enabled", labels.enabled, "", is_enabled)) }
    }
}

/// Returns the label and the help of an option.
pub(super) fn option_texts(view: &View, name: &'static str) -> (&'static str, &'static str) {
    let labels = &view.messages().realms;
    match name {
        "issuer" => (labels.issuer, labels.issuer_help),
        "client_id" => (labels.client_id, ""),
        "public_url" => (labels.public_url, labels.public_url_help),
        "scopes" => (labels.scopes, ""),
        "username_claim" => (labels.username_claim, labels.username_claim_help),
        "groups_claim" => (labels.groups_claim, ""),
        "session_lifetime" => (labels.session_lifetime, labels.session_lifetime_help),
        "token_lifetime" => (labels.token_lifetime, labels.token_lifetime_help),
        "server" => (labels.server, labels.server_help),
        "fallback_server" => (labels.fallback_server, ""),
        "base_dn" => (labels.base_dn, labels.base_dn_help),
        "bind_dn" => (labels.bind_dn, labels.bind_dn_help),
        "user_filter" => (labels.user_filter, ""),
        "user_attribute" => (labels.user_attribute, ""),
        "id_attribute" => (labels.id_attribute, labels.id_attribute_help),
        "group_dn" => (labels.group_dn, labels.group_dn_help),
        "group_filter" => (labels.group_filter, ""),
        "sync_interval" => (labels.sync_interval, labels.sync_interval_help),
        "comment" => (view.messages().permissions.comment, ""),
        other => (other, ""),
    }
}
