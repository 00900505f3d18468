//! The form that adds or edits a realm. An edit sends only what the user has changed.

use std::collections::BTreeMap;

use axum::extract::{Form, Query};
use axum::response::{IntoResponse as _, Redirect, Response};
use maud::{Markup, html};
use peerage_api::realms::{
    AddRealm, GroupRule, RealmDetails, RealmOptions, RealmType, SetRealm, realm_name,
};
use peerage_api::{ApiError, ErrorCode};
use peerage_services::realms::{redirect_url, web_origin};
use serde::Deserialize;
use serde_json::Value;

use super::list::{
    FORM_PATH, MANAGE, find_realm, render_realm_layout, render_redirect_urls, type_label,
};
use crate::input::{FieldError, Input};
use crate::origin::Origin;
use crate::page::{render_checkbox, render_field};
use crate::permissions::draft::original_field_name;
use crate::permissions::tabs::Tab;
use crate::view::View;

const FLAGS: [&str; 2] = ["autocreate", "enabled"];

/// The words of the API's errors that stand for a field of another name.
const KEYWORDS: [(&str, &str); 7] = [
    ("secret", "secret"),
    ("password", "secret"),
    ("rule", "rules"),
    ("rules", "rules"),
    ("group", "rules"),
    ("name", "name"),
    ("named", "name"),
];

/// The fields of the form. `realm` is empty for a new realm.
#[derive(Deserialize)]
#[serde(transparent)]
pub(super) struct Fields(BTreeMap<String, String>);

impl Fields {
    fn new(realm: &str, kind: RealmType, options: &RealmOptions, rules: &[GroupRule]) -> Self {
        let text = |value: Value| {
            value.as_str().unwrap_or(if value == true { "true" } else { "" }).to_owned()
        };
        let mut fields = BTreeMap::from_iter(
            options.to_map().into_iter().map(|(name, value)| (name, text(value))),
        );
        fields.insert(
            "rules".into(),
            Vec::from_iter(rules.iter().map(ToString::to_string)).join("\n"),
        );
        fields.extend(
            fields.clone().into_iter().map(|(name, value)| (original_field_name(&name), value)),
        );
        fields.extend(
            [("realm", realm), ("type", kind.as_str())]
                .map(|(name, value)| (name.into(), value.into())),
        );
        Self(fields)
    }

    fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    fn kind(&self) -> RealmType {
        RealmType::named(self.get("type")).unwrap_or_default()
    }

    fn changed_options(&self) -> Result<RealmOptions, ApiError> {
        let names = self.kind().defaults().into_iter().map(|it| it.0).chain(FLAGS);
        let changed = names.filter(|name| self.get(name) != self.get(&original_field_name(name)));
        let value = |name| {
            if FLAGS.contains(&name) {
                Value::from(self.get(name) == "true")
            } else {
                self.get(name).into()
            }
        };
        serde_json::from_value(Value::from_iter(changed.map(|name| (name, value(name)))))
            .map_err(|it| ApiError::new(ErrorCode::BadRequest, it.to_string()))
    }

    /// Returns the rules that the field `name` has and the field `other` lacks.
    fn rules_only_in(&self, name: &str, other: &str) -> Result<Vec<GroupRule>, ApiError> {
        let lines = |name| self.get(name).lines().map(str::trim).filter(|it| !it.is_empty());
        lines(name).filter(|line| lines(other).all(|it| it != *line)).map(str::parse).collect()
    }
}

pub(super) async fn show_form(view: View, origin: Origin, Query(query): Query<Fields>) -> Response {
    let fields = match query.get("realm") {
        "" => {
            Fields::new("", query.kind(), &RealmOptions::default().with_defaults(query.kind()), &[])
        }
        name => match find_realm(&view, name).await {
            Ok(realm) => Fields::new(name, realm.kind, &realm.options, &realm.rules),
            Err(error) => return view.render_error_page(&error),
        },
    };
    render_form(&view.without_live_updates(), origin, &fields, None)
}

pub(super) async fn save_realm(view: View, origin: Origin, Form(fields): Form<Fields>) -> Response {
    match save(&view, &fields).await {
        Ok(realm) => Redirect::to(&format!("/realms/{}", realm.realm)).into_response(),
        Err(error) => render_form(&view, origin, &fields, Some(&error)),
    }
}

async fn save(view: &View, fields: &Fields) -> Result<RealmDetails, ApiError> {
    let options = fields.changed_options()?;
    let old_rules = original_field_name("rules");
    let map = fields.rules_only_in("rules", &old_rules)?;
    let unmap = fields.rules_only_in(&old_rules, "rules")?;
    let secret = Some(fields.get("secret").to_owned()).filter(|it| !it.is_empty());
    match fields.get("realm") {
        "" => {
            view.call(AddRealm {
                realm: fields.get("name").to_owned(),
                kind: fields.kind(),
                options,
                secret,
                map,
            })
            .await
        }
        realm => {
            view.call(SetRealm {
                realm: realm.to_owned(),
                options,
                secret,
                map,
                unmap,
                approve_trust: false,
            })
            .await
        }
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
    let keywords = Vec::from_iter(
        kind.defaults()
            .into_iter()
            .map(|it| (it.0, it.0))
            .chain(KEYWORDS)
            .filter(|it| it.1 != "name" || realm.is_empty()),
    );
    // An error that begins with an option names it by its label here.
    let labelled = error.and_then(|error| {
        let (word, rest) = error.message.split_once(' ')?;
        let (name, _) = kind.defaults().into_iter().find(|it| it.0 == word)?;
        Some((name, ApiError::new(error.code, [option_texts(view, name).0, rest].join(" "))))
    });
    let located = labelled
        .as_ref()
        .map(|(name, error)| FieldError::at(name, error))
        .or(error.map(|it| FieldError::locate(it, &keywords)));
    let title =
        if realm.is_empty() { (labels.add)(type_label(kind)) } else { (labels.edit_title)(realm) };
    let origins = match web_origin(fields.get("public_url")) {
        Some(public) => vec![public],
        None => view
            .members()
            .iter()
            .filter_map(|it| web_origin(it.web.as_ref()?))
            .chain(origin)
            .collect(),
    };
    let name =
        realm_name(realm).or(realm_name(fields.get("name"))).unwrap_or_else(|_| "NAME".to_owned());
    let is_hidden = |name: &str| {
        name.starts_with(&original_field_name("")) || ["realm", "type"].contains(&name)
    };
    let form = html! {
        (FieldError::render_general(view, located.as_ref()))
        form.panel.form #realm-form method="post" action=(FORM_PATH) {
            @for (name, value) in fields.0.iter().filter(|it| is_hidden(it.0)) { input type="hidden" name=(name) value=(value); }
            div.body.fields.two { (render_inputs(view, fields, located.as_ref())) }
            div.foot {
                button.btn.primary { (view.messages().permissions.save) }
                a.btn href=(Tab::Realms.url()) { (view.messages().shell.cancel) }
            }
        }
        @if !kind.is_directory() { (render_redirect_urls(view, origins.iter().map(|it| redirect_url(it, &name)))) }
    };
    let content = html! { header.head { h1 { (title) } } div.stack { (view.render_denied_notice(MANAGE).unwrap_or(form)) } };
    render_realm_layout(view, &title, &content, error)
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
    let secret = (
        if kind.is_directory() { labels.bind_password } else { labels.client_secret },
        if is_new { "" } else { labels.secret_help },
    );
    let rules = html! {
        textarea.mono #rules name="rules" rows="4" spellcheck="false" aria-invalid=[FieldError::is_about(error, "rules").then_some("true")] { (fields.get("rules")) }
        (FieldError::render_at(view, error, "rules", "rules"))
    };
    html! {
        @if is_new { (input("name", (view.messages().permissions.name, labels.name_help)).required().render(view, error)) }
        @for (name, _) in kind.defaults() {
            (input(name, option_texts(view, name)).render(view, error))
            @if ["client_id", "bind_dn"].contains(&name) { (input("secret", secret).secret().render(view, error)) }
        }
        div.wide { (render_field("rules", labels.rules, labels.rules_help, &rules)) }
        div.wide { (render_checkbox("autocreate", labels.autocreate, labels.autocreate_help, fields.get("autocreate") == "true")) }
        div.wide { (render_checkbox("enabled", labels.enabled, "", fields.get("enabled") == "true")) }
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
