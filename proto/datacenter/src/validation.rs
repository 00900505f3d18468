//! Finds what would keep a node from using a document that matches its schema.
//!
//! The schema decides which stored documents are valid, so it can never become stricter. These
//! checks apply to new writes only, and `settings status` reports them for stored documents. Where
//! possible they run the code that later applies the document.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use peerage_certs_proto::{Issuer, Shape, Spec, check_ca_is_open};
use peerage_monitor_proto::notify::{EVENT_KINDS, Matcher, Webhook};
use peerage_settings::field_problem::FieldProblem;
use peerage_settings::{Condition, Fields, Section, TYPE, deserialize_document};
use peerage_storage::{Storage, Volume, parse_block_size};
use peerage_types::notice::NoticeTopic;
use peerage_types::sealing::is_sealed;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// The bounds of the option `next-id` that apply where it sets none.
const DEFAULT_NEXT_ID_LOWER: i64 = 100;
const DEFAULT_NEXT_ID_UPPER: i64 = 1_000_000;

/// Returns a message for each reason why nodes could not use the document. A message never quotes a
/// secret. Violations of the schema are not included.
pub fn usability_problems(path: &str, fields: &Fields) -> Vec<String> {
    find_problems(path, fields).into_iter().map(|problem| problem.message).collect()
}

/// Like [`usability_problems`], with the field of each.
pub fn find_problems(path: &str, fields: &Fields) -> Vec<FieldProblem> {
    let Some(section) = Section::of(path).filter(|_| !fields.is_empty()) else { return Vec::new() };
    let mut problems = peerage_settings::unusable_values(section, fields);
    let type_name = fields.get(TYPE).and_then(|name| name.as_str()).unwrap_or_default();
    let verdict = match (section.name, type_name) {
        ("acme/accounts", _) => text(fields, "directory").map_or(Ok(()), check_ca_is_open),
        ("certs", _) => parse(path, fields).map_or(Ok(()), |spec| check_certificate(&spec)),
        ("network", "subnet") => check_subnet(fields),
        ("notify", "matcher") => check_matcher(path, fields),
        ("notify", "webhook") => check_webhook(path, fields),
        ("options", _) => check_options(fields),
        ("storage", _) => check_storage(path, fields),
        ("templates", _) => check_template(fields),
        _ => Ok(()),
    };
    problems.extend(verdict.err());
    problems
}

/// Deserializes a document without its encrypted fields, which were checked when they were set.
fn parse<T: DeserializeOwned>(path: &str, fields: &Fields) -> Option<T> {
    let plain = fields.iter().filter(|(_, value)| !is_sealed(value));
    let plain: BTreeMap<_, _> =
        plain.map(|(name, value)| ((*name).to_owned(), (*value).clone())).collect();
    deserialize_document(path, plain).ok()
}

fn text<'f>(fields: &Fields<'f>, name: &str) -> Option<&'f str> {
    fields.get(name)?.as_str()
}

fn items<'f>(fields: &Fields<'f>, name: &str) -> impl Iterator<Item = &'f Value> + use<'f> {
    fields.get(name).copied().and_then(Value::as_array).into_iter().flatten()
}

fn check_certificate(spec: &Spec) -> Result<(), FieldProblem> {
    match spec.shape {
        Shape::Shared if spec.issuer != Issuer::Manual => spec.names_of(None, None).map(drop),
        Shape::Node if spec.issuer != Issuer::Manual && spec.names.is_empty() => {
            Err(FieldProblem::at(
                "names",
                "names is missing: give the certificate at least one, such as {node}.example.org",
            ))
        }
        _ => Ok(()),
    }
}

fn check_storage(path: &str, fields: &Fields) -> Result<(), FieldProblem> {
    if text(fields, "share").is_some_and(|share| share.starts_with(['/', '\\'])) {
        return Err(FieldProblem::at(
            "share",
            "share must be the name of the share alone, without \\\\SERVER\\",
        ));
    }
    if text(fields, "blocksize").is_some_and(|size| parse_block_size(size).is_none()) {
        return Err(FieldProblem::at(
            "blocksize",
            "blocksize must be a power of two from 512 to 1m, such as 16k",
        ));
    }
    // The checks need to know which secrets are set, but not their values.
    let placeholder = Value::from("-");
    let mut with_placeholders = fields.clone();
    for value in with_placeholders.values_mut().filter(|value| is_sealed(value)) {
        *value = &placeholder;
    }
    parse::<Volume>(path, &with_placeholders).map_or(Ok(()), |volume| volume.check())?;
    let Some(storage) = parse::<Storage>(path, fields) else { return Ok(()) };
    // Only an error matters, so the name and the credentials path are placeholders.
    storage.layout("storage", Path::new("/credentials")).map(drop)
}

fn check_template(fields: &Fields) -> Result<(), FieldProblem> {
    let has_secrets = items(fields, "secrets").next().is_some();
    match text(fields, "mode").filter(|mode| has_secrets && !mode.ends_with('0')) {
        Some(mode) => Err(FieldProblem::at(
            "mode",
            format!(
                "mode {mode} lets all users access a file with secrets: use 0600, or 0640 with a group"
            ),
        )),
        None => Ok(()),
    }
}

fn check_matcher(path: &str, fields: &Fields) -> Result<(), FieldProblem> {
    parse::<Matcher>(path, fields).map(Matcher::checked).transpose()?;

    let kinds = Vec::from_iter(EVENT_KINDS.iter().copied().chain(NoticeTopic::kinds()));
    for condition in items(fields, "match-field").filter_map(Value::as_str) {
        let unknown = if let Some(names) = condition.strip_prefix("exact:kind=") {
            names.split(',').map(str::trim).find(|name| !kinds.contains(name))
        } else if let Some(pattern) = condition.strip_prefix("regex:kind=")
            && let Ok(parsed) = Condition::try_from(condition.to_owned())
            && !kinds.iter().any(|kind| parsed.matches(kind))
        {
            Some(pattern)
        } else {
            None
        };
        if let Some(unknown) = unknown {
            let closest =
                kinds.into_iter().min_by_key(|kind| strsim::damerau_levenshtein(kind, unknown));
            return Err(FieldProblem::at(
                "match-field",
                format!(
                    "match-field: no event has the kind {unknown:.40?}; did you mean {}?",
                    closest.unwrap_or_default()
                ),
            ));
        }
    }
    Ok(())
}

fn check_webhook(path: &str, fields: &Fields) -> Result<(), FieldProblem> {
    let are_secrets_known = !fields.get("secret").is_some_and(|secrets| is_sealed(secrets));
    parse::<Webhook>(path, fields)
        .map_or(Ok(()), |webhook| webhook.check_placeholders(are_secrets_known))
}

fn check_options(fields: &Fields) -> Result<(), FieldProblem> {
    let alerts =
        fields.iter().filter(|(name, value)| name.starts_with("alert-") && value.is_object());
    for (name, threshold) in alerts {
        let default_percent = ["alert-disk", "alert-inodes"].contains(name).then_some(90);
        let message = match threshold["above"].as_i64().or(default_percent) {
            None if threshold["disable"] != true => {
                format!("{name} needs an alert threshold in percent")
            }
            Some(above) if threshold["clear"].as_i64() > Some(above) => {
                format!("the alert for {name} must clear at or below its threshold of {above}%")
            }
            _ => continue,
        };
        return Err(FieldProblem::at(name, message));
    }

    let range = fields.get("next-id").copied().unwrap_or(&Value::Null);
    let lower = range["lower"].as_i64().unwrap_or(DEFAULT_NEXT_ID_LOWER);
    let upper = range["upper"].as_i64().unwrap_or(DEFAULT_NEXT_ID_UPPER);
    if lower >= upper {
        return Err(FieldProblem::at("next-id", "next-id.lower must be less than next-id.upper"));
    }
    Ok(())
}

fn check_subnet(fields: &Fields) -> Result<(), FieldProblem> {
    let Some(cidr) = text(fields, "cidr") else { return Ok(()) };
    let gateway = fields.get("gateway").and_then(|value| parse_ip(value));
    let gateway = gateway.filter(|gateway| needs_to_be_inside(gateway, cidr));
    let mut addresses = Vec::from_iter(gateway.map(|gateway| ("gateway", gateway)));
    for range in items(fields, "dhcp-range") {
        let (Some(start), Some(end)) = (parse_ip(&range["start"]), parse_ip(&range["end"])) else {
            continue;
        };
        if start > end {
            let message = format!("dhcp-range starts at {start}, after its end {end}");
            return Err(FieldProblem::at("dhcp-range", message));
        }
        addresses.extend([("dhcp-range", start), ("dhcp-range", end)]);
    }
    for (field, address) in addresses {
        if network_contains(cidr, address) == Some(false) {
            let message = format!("{field} has {address}, which is outside {cidr}");
            return Err(FieldProblem::at(field, message));
        }
    }
    Ok(())
}

/// An IPv6 gateway is often link-local, and a single routed address has its gateway elsewhere.
fn needs_to_be_inside(gateway: &IpAddr, cidr: &str) -> bool {
    match gateway {
        IpAddr::V4(_) => !cidr.ends_with("/32"),
        IpAddr::V6(ip) if ip.is_unicast_link_local() && cidr.contains(':') => false,
        IpAddr::V6(_) => !cidr.ends_with("/128"),
    }
}

fn parse_ip(value: &Value) -> Option<IpAddr> {
    value.as_str()?.parse::<IpAddr>().ok()
}

/// Returns `None` if `cidr` is malformed.
fn network_contains(cidr: &str, address: IpAddr) -> Option<bool> {
    let (network, prefix) = cidr.split_once('/')?;
    let common_bits = match (network.parse().ok()?, address) {
        (IpAddr::V4(network), IpAddr::V4(address)) => {
            (network.to_bits() ^ address.to_bits()).leading_zeros()
        }
        (IpAddr::V6(network), IpAddr::V6(address)) => {
            (network.to_bits() ^ address.to_bits()).leading_zeros()
        }
        _ => return Some(false),
    };
    Some(common_bits >= prefix.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn problem_of_a_storage_names_its_field() {
        for (type_name, field, value) in [
            ("lvm", "vgname", "--all"),
            ("zfspool", "pool", "a b"),
            ("zfspool", "blocksize", "10k"),
            ("dir", "path", "/a b"),
            ("nfs", "options", "suid"),
            ("nfs", "server", "-a"),
            ("nfs", "export", "/a,b"),
            ("cifs", "share", "a,b"),
            ("cifs", "subdir", "/a,b"),
            ("cifs", "smbversion", "3,suid"),
            ("cifs", "username", "a,b"),
        ] {
            let mut document = json!({"server": "nas", "share": "a", "export": "/a", "path": "/a"});
            document[TYPE] = json!(type_name);
            document[field] = json!(value);
            let entries = document.as_object().unwrap().iter();
            let fields: Fields = entries.map(|(name, value)| (name.as_str(), value)).collect();
            let problem = check_storage("storage/nas", &fields).expect_err(field);
            assert_eq!(problem.field.as_deref(), Some(field));
        }
    }
}
