//! The spellings of a DNS plugin: a provider's name as its type, the provider's variables as fields,
//! and `data` as Proxmox VE has it. All are stored as `type=dns`, `api` and a map in `data`.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use peerage_types::text::strip_bom;
use serde_json::{Map, Value};

use crate::check::{Fields, TYPE};
use crate::dns_provider::{DnsProvider, trim_value};

const DATA: &str = "data";

/// Returns whether a field of a plugin is a variable for its provider, such as `CF_Token`. Fields of
/// the schema are lowercase.
pub fn is_provider_variable(field: &str) -> bool {
    field.starts_with(|c: char| c.is_ascii_uppercase()) && is_variable_name(field)
}

/// Rewrites the fields that a write sets in a plugin whose current fields are `stored`.
pub(crate) fn normalize_plugin(stored: &Fields, set: &mut BTreeMap<String, Value>) {
    if let Some(provider) =
        set.get(TYPE).and_then(|name| DnsProvider::from_name(name.as_str()?.trim()))
    {
        set.insert(TYPE.to_owned(), "dns".into());
        set.entry("api".to_owned()).or_insert(provider.name().into());
    }

    let type_name = set.get(TYPE).or(stored.get(TYPE).copied()).and_then(Value::as_str);
    if !matches!(type_name, Some("dns" | "exec")) {
        return;
    }

    let api = set.get("api").or(stored.get("api").copied()).and_then(Value::as_str);
    let provider = api.and_then(DnsProvider::from_name);
    if let Some(variables) = set.get(DATA).and_then(|data| parse_data(data.as_str()?, provider)) {
        set.insert(DATA.to_owned(), variables.into());
    }
    // The variables replace the stored data as a whole. A merge would let an editor add a server's
    // URL to a token that they cannot read.
    if set.keys().any(|field| is_provider_variable(field))
        && set.get(DATA).is_none_or(Value::is_object)
    {
        let variables: Vec<_> =
            set.extract_if(.., |field, _| is_provider_variable(field)).collect();
        if let Value::Object(data) = set.entry(DATA.to_owned()).or_insert(Map::new().into()) {
            data.extend(variables);
        }
    }
}

/// Parses `KEY=VALUE` lines, their base64 encoding as in Proxmox VE's `plugins.cfg`, or the bare
/// token of a provider that needs nothing else.
fn parse_data(text: &str, provider: Option<DnsProvider>) -> Option<Map<String, Value>> {
    let text = strip_bom(text).trim();
    let decoded =
        BASE64.decode(text.as_bytes()).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    decoded
        .and_then(|text| parse_assignments(&text))
        .or_else(|| parse_assignments(text))
        .or_else(|| parse_bare_token(text, provider?))
}

/// Takes a single word for the value of the provider's first variable, if that is all it needs.
fn parse_bare_token(text: &str, provider: DnsProvider) -> Option<Map<String, Value>> {
    let data = BTreeMap::from([(provider.variables().first()?.name.to_owned(), text.to_owned())]);
    if text.contains(['=', '{', ' ', '\n']) || provider.check_data(&data).is_err() {
        return None;
    }
    Some(data.into_iter().map(|(name, value)| (name, value.into())).collect())
}

/// Parses assignments as they appear in a shell profile, one on each line.
fn parse_assignments(text: &str) -> Option<Map<String, Value>> {
    let mut variables = Map::new();
    for line in
        text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'))
    {
        let (name, value) = line.strip_prefix("export ").unwrap_or(line).split_once('=')?;
        let name = name.trim();

        if !is_variable_name(name) || variables.contains_key(name) {
            return None;
        }
        // Proxmox VE's form leaves the variables that are not needed empty.
        if let Some(value) = trim_value(value) {
            variables.insert(name.to_owned(), value.into());
        }
    }
    (!variables.is_empty()).then_some(variables)
}

fn is_variable_name(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_spelling_of_a_provider_is_stored_alike() {
        let stored = json!({"type": "dns", "api": "cf", "data": {"CF_Token": "t-1"}});
        for written in [
            json!({"type": "Cloudflare", "CF_Token": "t-1"}),
            json!({"type": "cloudflare", "data": "t-1\n"}),
            json!({"type": "dns", "api": "cf", "data": "CF_Token=t-1"}),
            json!({"type": "dns", "api": "cf", "data": "# zone\r\nexport CF_Token=\"t-1\"\r\nCF_Key=\r\n"}),
            json!({"type": "dns", "api": "cf", "data": BASE64.encode(b"CF_Token=t-1\n")}),
            stored.clone(),
        ] {
            let mut set = serde_json::from_value(written.clone()).unwrap();
            normalize_plugin(&Fields::new(), &mut set);
            assert_eq!(json!(set), stored, "{written}");
        }
    }

    #[test]
    fn ambiguous_data_is_left_for_validation_to_reject() {
        for (api, data) in
            [("ovh", "one-token"), ("own-hook", "t-1"), ("cf", "A=1\nA=2"), ("cf", "a b")]
        {
            assert_eq!(parse_data(data, DnsProvider::from_name(api)), None, "{data}");
        }
    }
}
