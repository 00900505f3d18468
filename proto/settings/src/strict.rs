//! Applies the stricter checks for new writes to each value of a document.

use peerage_types::sealing::is_sealed;
use serde_json::Value;

use super::check::Fields;
use super::references::visit_value;
use super::violation::format_value;
use super::{Kind, Rule, Section, usable};
use crate::field_problem::FieldProblem;

/// Returns a message for each value that matches the schema but that no node could use.
pub fn unusable_values(section: &Section, fields: &Fields) -> Vec<FieldProblem> {
    let mut problems = Vec::new();
    for rule in section.rules(section.type_of(fields)) {
        let Some(value) = fields.get(rule.name).filter(|value| !is_sealed(value)) else { continue };
        let needs_items = rule.required || rule.name == "nodes";
        if needs_items && value.as_array().is_some_and(Vec::is_empty) {
            let otherwise = if rule.required { "" } else { ", or unset it for all nodes" };
            let message = format!("{} is empty: name at least one{otherwise}", rule.name);
            problems.push(FieldProblem::at(rule.name, message));
        }
        for key in value.as_object().into_iter().flat_map(|map| map.keys()) {
            if let Err(why) = check_key(rule, key) {
                let key =
                    if rule.secret { "a key".to_owned() } else { format!("the key {key:.60?}") };
                problems.push(FieldProblem::at(rule.name, format!("{key} of {} {why}", rule.name)));
            }
        }
        visit_value(&rule.kind, rule.name, value, &mut |kind, place, value| {
            if let (Kind::Text(form), Value::String(text)) = (kind, value)
                && form.fits(text)
                && let Err(why) = (form.check_usable)(text)
            {
                // The position in a list is left out, so that an existing problem is recognized
                // after the list has changed.
                let place = place.split('[').next().unwrap_or_default();
                let may_have_password = text.contains('@') && text.contains("://");
                let message = if rule.secret || may_have_password {
                    format!("{} {why}", rule.name)
                } else if text.contains('\n') {
                    format!("{place} {why}")
                } else {
                    format!("{place} {} {why}", format_value(value))
                };
                problems.push(FieldProblem::at(rule.name, message));
            }
        });
    }
    problems
}

/// Checks a key of a field that is a map.
fn check_key(rule: &Rule, key: &str) -> usable::Verdict {
    match rule.name {
        "entries" => usable::host_name(key),
        "header" | "otel-headers" => usable::header_name(key),
        "content-dirs" => {
            let content = Section::of("storage").and_then(|storage| storage.rule("content"));
            let is_known = match content.map(|rule| rule.kind) {
                Some(Kind::List(Kind::Choice(types))) => types.contains(&key),
                _ => false,
            };
            usable::require(is_known, "must be a content type, such as backup or iso")
        }
        _ => Ok(()),
    }
}
