//! Converts what a user writes to the form that is stored.
//!
//! Every way of writing a document passes through here, so the CLI, the API, forms and files accept
//! the same spellings. What is not recognized is
//! left for validation to reject.

use std::collections::{BTreeMap, BTreeSet};

use peerage_types::sealing::is_sealed;
use peerage_types::values::parse_json_strict;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::check::{Fields, TYPE};
use super::{Kind, Rule, Section, spelling};
use crate::dns_provider::plugin_spelling;

/// The integer fields that count seconds, and so accept a duration such as `90 days`.
const SECONDS_FIELDS: [&str; 11] = [
    "interval",
    "lifetime",
    "otel-timeout",
    "retry",
    "self-check-timeout",
    "splay",
    "takeover",
    "timeout",
    "validation-delay",
    "wait",
    "wait-max",
];

/// Maximum number of names in one key of `hosts.entries`.
const ALIASES_MAX: usize = 16;

/// Normalizes the fields that a write sets in the document at `path`, whose current fields are
/// `stored`. A value that equals the stored one stays, so applying an export changes nothing.
pub fn normalize_fields(path: &str, stored: &Fields, set: &mut BTreeMap<String, Value>) {
    let Some(section) = Section::of(path) else { return };
    if !section.types.is_empty()
        && let Some(Value::String(name)) = set.get_mut(TYPE)
    {
        let types = Vec::from_iter(section.types.iter().map(|of_type| of_type.name));
        *name = normalize_choice(&types, name);
    }
    if section.name == "acme/plugins" {
        plugin_spelling::normalize_plugin(stored, set);
    }

    // A network share is mounted below `/mnt` by default.
    if let Some(id) = path.strip_prefix("storage/")
        && matches!(set.get(TYPE).and_then(Value::as_str), Some("cephfs" | "cifs" | "nfs"))
    {
        let default =
            stored.get("path").map_or_else(|| format!("/mnt/{id}").into(), |path| (*path).clone());
        set.entry("path".to_owned()).or_insert(default);
    }
    if section.name == "storage" && set.get(TYPE).is_some_and(|name| name == "restic") {
        let default = stored.get("content").map_or_else(|| ["backup"].into(), |&list| list.clone());
        set.entry("content".to_owned()).or_insert(default);
    }

    let type_name = set.get(TYPE).or(stored.get(TYPE).copied()).and_then(Value::as_str);
    let rules = section.rules(type_name.and_then(|name| section.of_type(name)));

    // The name in `Name <address>` becomes the default author.
    if let Some(sender) = set.get("from-address").and_then(Value::as_str)
        && let (name, _) = spelling::split_mailbox(sender)
        && !name.is_empty()
    {
        let name = Value::from(name);
        set.entry("author".to_owned()).or_insert(name);
    }

    for rule in rules {
        let Some(value) = set.get_mut(rule.name) else { continue };
        let is_unchanged = stored.get(rule.name) == Some(&&*value);
        if !is_unchanged && !is_sealed(value) {
            *value = normalize_field(section, rule, value.take());
        }
    }
}

fn normalize_field(section: &Section, rule: &Rule, value: Value) -> Value {
    match (section.name, rule.name, value) {
        ("hosts", "entries", value) => split_aliases(normalize(&rule.kind, value)),
        // A JSON body, written as part of a JSON or YAML file.
        ("notify", "body", json @ (Value::Object(_) | Value::Array(_))) => json.to_string().into(),
        (_, name, Value::String(text)) if SECONDS_FIELDS.contains(&name) => {
            let seconds = spelling::parse_integer(&text).or_else(|| spelling::parse_seconds(&text));
            seconds.map_or(Value::String(text), Value::from)
        }
        (_, _, value) => normalize(&rule.kind, value),
    }
}

fn normalize(kind: &Kind, value: Value) -> Value {
    match (kind, value) {
        (Kind::List(each), Value::Array(items)) => {
            items.into_iter().flat_map(|item| normalize_items(each, item)).collect()
        }
        (Kind::List(_), Value::Null) => Value::Null,
        (Kind::List(each), item) => match item.as_str().and_then(parse_json) {
            Some(items) => normalize(kind, Value::Array(items)),
            None => normalize_items(each, item).into(),
        },
        (Kind::Named(each), Value::Object(map)) => {
            map.into_iter().map(|(key, value)| (key, normalize(each, value))).collect()
        }
        (Kind::Group(rules), Value::Object(mut map)) => {
            for rule in *rules {
                if let Some(value) = map.get_mut(rule.name) {
                    *value = normalize(&rule.kind, value.take());
                }
            }
            map.into()
        }
        (Kind::Named(_) | Kind::Group(_), Value::String(text)) => {
            let mut parsed = parse_json(&text);
            if parsed.is_none() && matches!(kind, Kind::Group(_)) {
                parsed = parse_properties(&text);
            }
            match parsed {
                Some(map) => normalize(kind, Value::Object(map)),
                None => text.into(),
            }
        }
        (_, Value::String(text)) => parse_scalar(kind, &text).unwrap_or(Value::String(text)),
        // A float may not print as it was typed, so it becomes no text.
        (Kind::Text(_), Value::Number(number)) if number.is_f64() => number.into(),
        (_, scalar @ (Value::Number(_) | Value::Bool(_))) => {
            parse_scalar(kind, &scalar.to_string()).unwrap_or(scalar)
        }
        (_, other) => other,
    }
}

/// Parses a list or a map that was read from a file or a prompt, and so arrives as a string.
fn parse_json<T: DeserializeOwned>(text: &str) -> Option<T> {
    parse_json_strict(&spelling::trim(text)).ok()
}

/// Normalizes one item of a list. A string may hold several.
fn normalize_items(each: &Kind, item: Value) -> Vec<Value> {
    let parts = match (each, item.as_str()) {
        (Kind::Group(_), _) | (_, None) => return vec![normalize(each, item)],
        (Kind::Text(form), Some(text)) => (form.split)(text),
        (_, Some(text)) => spelling::split_words(text),
    };
    parts
        .into_iter()
        .filter(|part| !part.trim().is_empty())
        .map(|part| normalize(each, part.into()))
        .collect()
}

fn parse_scalar(kind: &Kind, text: &str) -> Option<Value> {
    match kind {
        Kind::Text(form) => Some((form.normalize)(text).into()),
        Kind::Choice(words) => Some(normalize_choice(words, text).into()),
        Kind::Switch => spelling::parse_switch(text).map(Value::from),
        Kind::Whole(..) => {
            spelling::parse_integer(text.strip_suffix(".0").unwrap_or(text)).map(Value::from)
        }
        Kind::Document(section, _) => {
            let name = spelling::trim(text);
            Some(name.strip_prefix(&format!("{section}/")).unwrap_or(&name).into())
        }
        Kind::Node => Some(spelling::trim(text).into()),
        Kind::List(_) | Kind::Group(_) | Kind::Named(_) => None,
    }
}

fn normalize_choice(words: &[&str], text: &str) -> String {
    let text = spelling::trim(text);
    // YAML 1.1 tools turn an unquoted `off` or `no` into false.
    let matching = words.iter().find(|word| {
        word.eq_ignore_ascii_case(&text) || (text == "false" && ["off", "no"].contains(word))
    });
    matching.map_or(text, |word| (*word).to_owned())
}

/// Parses a property string of Proxmox VE, such as `keep-last=3,keep-daily=7`.
fn parse_properties(text: &str) -> Option<Map<String, Value>> {
    let mut map = Map::new();
    for property in text.split(',') {
        let (key, value) = property.split_once('=')?;
        if map.insert(key.trim().to_owned(), value.into()).is_some() {
            return None;
        }
    }
    Some(map)
}

/// Gives each name in a key such as `git.example.org git` an entry of its own.
fn split_aliases(entries: Value) -> Value {
    let Some(lists) = entries.as_object().filter(|map| map.values().all(Value::is_array)) else {
        return entries;
    };
    let mut split: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    for (names, addresses) in lists {
        let mut aliases = spelling::split_words(names);
        aliases.retain(|name| !name.is_empty());
        // Each alias copies the addresses. An absurd entry stays whole, and is rejected.
        if aliases.len() > ALIASES_MAX {
            aliases = vec![names];
        } else if aliases.is_empty() {
            aliases = vec![""];
        }
        for name in aliases {
            let list = split.entry(spelling::host(name)).or_default();
            list.extend(addresses.as_array().into_iter().flatten().cloned());
        }
    }
    for addresses in split.values_mut() {
        let mut distinct = BTreeSet::new();
        addresses.retain(|address| distinct.insert(address.to_string()));
    }
    split.into_iter().collect()
}
