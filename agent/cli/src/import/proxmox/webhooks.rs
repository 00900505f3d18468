//! Maps the fields of a webhook. Proxmox VE keeps them from ordinary users and peerage does not, so
//! whatever may be a credential becomes a secret. To *seal* a text is to move it to the field
//! `secret`, and to leave the placeholder `{{secrets.NAME}}` in its place.

use std::collections::BTreeSet;

use data_encoding::BASE64;
use peerage_api::guests::import::pve_config::decode_percent;
use serde_json::{Map, Value};

use super::syntax::{Section, decode_base64, split_properties};
use crate::import::documents::Draft;
use crate::import::report::Report;

/// Headers that hold no credential.
const PLAIN_HEADERS: [&str; 8] =
    ["accept", "click", "content-type", "markdown", "priority", "tags", "title", "user-agent"];

/// A longer word in a URL may be a token.
const WORD_CHARS_MAX: usize = 8;

/// A word in a URL that is no longer than this is ordinary whatever its characters, such as `v1`.
const SHORT_WORD_CHARS_MAX: usize = 2;

const BODY_STEP: &str = "Everyone who may read notify/ can read the body of a webhook. If one has a \
                         token, move it to the field `secret`: peerage guide notifications";

/// Decodes the fields of a webhook. Returns those that are malformed.
pub(super) fn map_webhook(
    webhook: &Section,
    draft: &mut Draft,
    report: &mut Report,
) -> Vec<&'static str> {
    let mut malformed = Vec::new();
    let mut headers = take_pairs(webhook, "header", draft, &mut malformed);
    let mut secrets = take_pairs(webhook, "secret", draft, &mut malformed);

    let mut dropped = BTreeSet::new();
    for (name, value) in &mut headers {
        let name = name.to_ascii_lowercase();
        let template = convert_template(value.as_str().unwrap_or_default(), &mut dropped);
        let is_plain_header = PLAIN_HEADERS.contains(&name.trim_start_matches("x-"));
        let sealed = seal_literals(&template, &name, &mut secrets, |text| {
            is_plain_header || ["Basic", "Bearer"].contains(&text)
        });
        *value = sealed.into();
    }

    if let Some(mut url) = draft.take("url") {
        if let Some(login) = take_login(&mut url) {
            let value = format!("Basic {}", BASE64.encode(login.as_bytes()));
            let sealed = seal_literals(&value, "login", &mut secrets, |_| false);
            headers.insert("Authorization".to_owned(), sealed.into());
        }
        draft.set("url", seal_url(&convert_template(&url, &mut dropped), &mut secrets));
    }
    match draft.take("body").map(|body| decode_base64(&body)) {
        Some(Some(body)) => {
            if ["token", "key", "pass"].iter().any(|word| body.to_lowercase().contains(word))
                && !body.contains("secrets.")
            {
                report.add_next_step(BODY_STEP);
            }
            draft.set("body", convert_template(&body, &mut dropped));
        }
        Some(None) => malformed.push("body"),
        // Without a body, peerage would send the event, and Proxmox VE sends nothing.
        None => draft.set("body", ""),
    }

    for name in dropped {
        report.skip(&draft.item(&name), "peerage's events have no such value, so it is left empty");
    }
    for (field, values) in [("header", headers), ("secret", secrets)] {
        if !values.is_empty() {
            draft.set(field, values);
        }
    }
    malformed
}

/// Removes a field whose values are `name=NAME,value=BASE64` from the draft, and returns them decoded.
fn take_pairs(
    webhook: &Section,
    field: &'static str,
    draft: &mut Draft,
    malformed: &mut Vec<&'static str>,
) -> Map<String, Value> {
    draft.take(field);
    let mut pairs = Map::new();
    for text in webhook.values(field) {
        let [name, value] = ["name", "value"].map(|key| {
            split_properties(text, "").find(|(name, _)| *name == key).map(|(_, value)| value)
        });
        match name.zip(value.and_then(decode_base64)) {
            Some((name, value)) => _ = pairs.insert(name.to_owned(), value.into()),
            None => malformed.push(field),
        }
    }
    pairs
}

/// Removes `USER:PASSWORD@` from a URL, and returns it decoded. One with placeholders stays.
fn take_login(url: &mut String) -> Option<String> {
    let start = url.find("://")? + "://".len();
    let authority = url[start..].split('/').next()?;
    let (login, _) = authority.rsplit_once('@')?;
    if login.contains("{{") {
        return None;
    }
    let decoded = decode_percent(login);
    let end = start + login.len();
    url.replace_range(start..=end, "");
    Some(decoded)
}

/// Seals the path and the query, unless they consist of ordinary words.
fn seal_url(url: &str, secrets: &mut Map<String, Value>) -> String {
    let host_start = url.find("://").map_or(0, |at| at + "://".len());
    let Some(path_start) = url[host_start..].find(['/', '?']).map(|at| host_start + at + 1) else {
        return url.to_owned();
    };
    url[..path_start].to_owned()
        + &seal_literals(&url[path_start..], "url", secrets, has_only_words)
}

fn has_only_words(text: &str) -> bool {
    // A value in the query is suspect, whatever it looks like.
    if text.trim_end_matches('=').contains('=') {
        return false;
    }
    text.split(['/', '?', '&', '=']).all(|word| {
        let is_lowercase = word.bytes().all(|byte| byte.is_ascii_lowercase());
        let chars_max = if is_lowercase { WORD_CHARS_MAX } else { SHORT_WORD_CHARS_MAX };
        word.len() <= chars_max
    })
}

/// Replaces each text between the placeholders with a new secret that is named after `place`, unless it `is_plain`.
fn seal_literals(
    mut template: &str,
    place: &str,
    secrets: &mut Map<String, Value>,
    is_plain: impl Fn(&str) -> bool,
) -> String {
    let mut sealed = String::new();
    while !template.is_empty() {
        let (literal, rest) = template.split_at(template.find("{{").unwrap_or(template.len()));
        let (placeholder, rest) = rest.split_at(rest.find("}}").map_or(rest.len(), |at| at + 2));
        let text = literal.trim();
        if text.is_empty() || is_plain(text) {
            sealed += literal;
        } else {
            let mut names = (1..).map(|number| format!("{place}-{number}"));
            let name = names.find(|name| !secrets.contains_key(name)).unwrap_or_default();
            sealed += &literal.replacen(text, &format!("{{{{secrets.{name}}}}}"), 1);
            secrets.insert(name, text.into());
        }
        sealed += placeholder;
        template = rest;
    }
    sealed
}

/// Rewrites Handlebars expressions as placeholders. The agent rejects any that are left. Values that
/// have no equivalent are added to `dropped`.
fn convert_template(mut template: &str, dropped: &mut BTreeSet<String>) -> String {
    let mut converted = String::new();
    while let Some((before, rest)) = template.split_once("{{")
        && let Some((expression, rest)) = rest.split_once("}}")
    {
        // Three braces turn off escaping, which Proxmox VE does not do anyway.
        let (expression, rest) =
            expression.strip_prefix('{').zip(rest.strip_prefix('}')).unwrap_or((expression, rest));
        let (name, filter) = match expression.split_whitespace().collect::<Vec<_>>()[..] {
            // peerage escapes each value for its place anyway.
            [name] | ["escape", name] | ["json", name @ "timestamp"] => (name, ""),
            ["json", name] => (name, "|tojson"),
            ["url-encode", name] => (name, "|urlencode"),
            _ => (expression, ""),
        };
        converted += before;
        converted += &match name {
            "fields" => r#"{"hostname": {{node|tojson}}, "type": {{kind|tojson}} }"#.to_owned(),
            "fields.hostname" => format!("{{{{node{filter}}}}}"),
            "fields.type" => format!("{{{{kind{filter}}}}}"),
            // Proxmox VE renders a field that a notification lacks as nothing.
            _ if name.starts_with("fields.") => {
                dropped.insert(name.to_owned());
                if filter == "|tojson" { "null" } else { "" }.to_owned()
            }
            _ => format!("{{{{{name}{filter}}}}}"),
        };
        template = rest;
    }
    converted + template
}
