//! The three-way merge of an edit form with what others have changed since it was opened.
//!
//! A form carries the original value of each field in a hidden input. A field that the user has left
//! alone takes the current value, and one that both have changed is a clash. A form on a page with
//! live updates needs the attribute `data-whole`, so that its originals stay while it is edited.

use std::collections::{BTreeMap, BTreeSet};

use maud::{Markup, html};
use peerage_api::{ApiError, ApiResult, ErrorCode};

use super::value::truncate;
use crate::i18n::MessageCatalog;

/// The fields of a form, as text. A checkbox is `true` if it is ticked, and otherwise not submitted.
pub(crate) type Values = BTreeMap<String, String>;

/// Fields that have a meaning only together, and are merged as one. A clash is shown at the first. A
/// name that ends with `*` is a prefix.
pub(crate) type FieldSet = &'static [&'static str];

const ORIGINAL: &str = "was-";

/// Maximum number of characters that a clash shows of the other value.
const VALUE_CHARS_MAX: usize = 2000;

/// Returns the name of the hidden field that holds the original value of the field `name`.
pub(crate) fn original_field_name(name: &str) -> String {
    format!("{ORIGINAL}{name}")
}

/// Records the values with which a form is opened as its originals.
pub(crate) fn record_originals(values: &mut Values) {
    for (name, value) in values.clone() {
        values.insert(original_field_name(&name), value);
    }
    // A form that starts empty has originals too.
    values.insert(ORIGINAL.to_owned(), String::new());
}

pub(crate) fn render_originals(values: &Values) -> Markup {
    html! {
        @for (name, value) in values.iter().filter(|(name, _)| name.starts_with(ORIGINAL)) {
            input type="hidden" name=(name) value=(value);
        }
    }
}

/// Merges the `current` values into a submitted form, unless that has no originals.
///
/// # Errors
/// A field clashes. Its current value becomes its original, so saving the form again replaces it.
pub(crate) fn merge_current(
    messages: &MessageCatalog,
    form: &mut Values,
    current: &Values,
    sets: &[FieldSet],
) -> ApiResult<()> {
    let mut originals = Values::new();
    for (name, value) in &*form {
        originals.extend(name.strip_prefix(ORIGINAL).map(|name| (name.to_owned(), value.clone())));
    }
    if originals.is_empty() {
        return Ok(());
    }

    let mut units = BTreeMap::<String, BTreeSet<String>>::new();
    for name in form.keys().chain(originals.keys()).chain(current.keys()) {
        if !name.starts_with(ORIGINAL) {
            units.entry(first_of_set(sets, name).to_owned()).or_default().insert(name.clone());
        }
    }

    for (field, names) in units {
        if names.iter().all(|name| is_same_text(text(&originals, name), text(current, name))) {
            continue;
        }
        for name in &names {
            form.insert(original_field_name(name), text(current, name).to_owned());
        }

        if names.iter().all(|name| shows(form, &originals, name)) {
            form.retain(|name, _| !names.contains(name));
            form.extend(
                names.iter().filter_map(|name| Some((name.clone(), current.get(name)?.clone()))),
            );
        } else if !names.iter().all(|name| shows(form, current, name)) {
            let differing = names.iter().filter(|name| !shows(form, current, name));
            let texts = differing.map(|name| text(current, name));
            // The value of a checkbox does not say which one it is.
            let texts = Vec::from_iter(texts.filter(|text| names.len() == 1 || *text != "true"));
            return Err(clash_error(messages, texts.join(" ").trim()).at(field));
        }
    }
    Ok(())
}

/// Says that someone else has set a field to `value`, which can be empty.
pub(crate) fn clash_error(messages: &MessageCatalog, value: &str) -> ApiError {
    let message = match value {
        "" => messages.forms.clash.to_owned(),
        _ => (messages.forms.clash_with)(&truncate(value, VALUE_CHARS_MAX)),
    };
    ApiError::new(ErrorCode::Changed, message)
}

/// Compares texts. A browser preserves neither line endings nor a leading line break.
pub(crate) fn is_same_text(one: &str, other: &str) -> bool {
    one.trim().lines().eq(other.trim().lines())
}

fn first_of_set<'n>(sets: &[FieldSet], name: &'n str) -> &'n str {
    for set in sets {
        for member in *set {
            if *member == name
                || member.strip_suffix('*').is_some_and(|start| name.starts_with(start))
            {
                return set[0];
            }
        }
    }
    name
}

fn text<'v>(values: &'v Values, name: &str) -> &'v str {
    values.get(name).map_or("", String::as_str)
}

/// Returns whether a field of the form has its value in `values`. One that was not submitted is a
/// checkbox without a tick, or not in the form.
fn shows(form: &Values, values: &Values, name: &str) -> bool {
    match form.get(name) {
        Some(entered) => is_same_text(entered, text(values, name)),
        None => text(values, name) != "true",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::i18n::Language;

    const SETS: &[FieldSet] = &[&["size", "unit"], &["selection", "vm.*"]];

    fn values(text: &str) -> Values {
        let pairs = text.split('&').filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    fn submit(opened: &str, entered: &str) -> Values {
        let mut form = values(opened);
        record_originals(&mut form);
        form.retain(|name, _| name.starts_with(ORIGINAL));
        form.extend(values(entered));
        form
    }

    /// Returns the merged fields, or the field that clashes.
    fn merge(form: &mut Values, current: &str) -> Result<Values, String> {
        let messages = Language::from_accept_language("en").messages();
        let merged = merge_current(messages, form, &values(current), SETS);
        merged.map_err(|error| error.field.unwrap())?;
        let mut fields = form.clone();
        fields.retain(|name, _| !name.starts_with(ORIGINAL));
        Ok(fields)
    }

    #[test]
    fn both_changes_are_kept_unless_they_clash() {
        for (opened, entered, current, expected) in [
            ("a=1&b=1", "a=2&b=1", "a=1&b=3", Ok("a=2&b=3")),
            ("a=1", "a=2", "a=2", Ok("a=2")),
            ("a=1", "a=2", "a=3", Err("a")),
            ("a=1", "a=", "a=3", Err("a")),
            ("", "a=2", "a=3", Err("a")),
            ("a=x\ny", "a=x\r\ny", "a=z", Ok("a=z")),
            ("on=false&off=true", "off=true", "on=true", Ok("on=true")),
            ("off=true", "", "off=true", Ok("")),
            ("a=1&elsewhere=1", "a=2", "a=1&elsewhere=2", Ok("a=2&elsewhere=2")),
            ("size=4&unit=MiB", "size=8&unit=MiB", "size=4&unit=GiB", Err("size")),
            ("selection=vms", "selection=vms&vm.a=true", "selection=all", Err("selection")),
        ] {
            let merged = merge(&mut submit(opened, entered), current);
            assert_eq!(merged, expected.map(values).map_err(str::to_owned), "{opened} {entered}");
        }
    }

    #[test]
    fn each_clash_is_shown_once_and_then_replaced() {
        let mut form = submit("a=1&b=1", "a=2&b=2");
        assert_eq!(merge(&mut form, "a=3&b=3"), Err("a".to_owned()));
        assert_eq!(merge(&mut form, "a=3&b=3"), Err("b".to_owned()));
        assert_eq!(merge(&mut form, "a=3&b=3"), Ok(values("a=2&b=2")));
    }
}
