//! Checks that the tables agree with the requests.

use std::collections::BTreeSet;

use serde::Serialize;
use serde_json::{Value, json};

use super::*;
use crate::vm::OsType;

/// Values of which each field that takes free text accepts one.
const SAMPLES: [&str; 4] = ["2", "2G", "none", "00:12.0"];

/// Returns the field `name` of a request, which may be among its hardware settings.
fn field_of(request: &impl Serialize, name: &str) -> Value {
    let request = json!(request);
    request.get(name).unwrap_or(&request["hardware"][name]).clone()
}

/// Checks that each choice, or else a plausible value, ends up in the request's field `name`.
fn assert_sets<R: Default + Serialize>(
    name: &str,
    control: &Control,
    set: fn(&mut R, &str) -> Result<(), ValueError>,
) {
    let mut request = R::default();
    if let Some(choices) = control.choices() {
        for choice in choices {
            set(&mut request, choice.value).unwrap();
            assert_eq!(field_of(&request, name).to_string().trim_matches('"'), choice.value);
        }
        assert!(set(&mut request, "unlisted").is_err(), "{name}");
    } else {
        assert!(SAMPLES.iter().any(|sample| set(&mut request, sample).is_ok()), "{name}");
        assert!(!field_of(&request, name).is_null(), "{name}");
    }
    if let Some(usual) = control.usual {
        assert_eq!(set(&mut request, usual), Ok(()), "{name}");
    }
}

#[test]
fn each_field_sets_the_request_field_of_its_name() {
    for field in VM_FIELDS {
        assert_sets(field.item.as_str(), &field.control, field.create.set);
        if let Some(change) = &field.change {
            assert_sets(field.item.as_str(), &field.control, change.set);
        }
    }
    for field in DISK_FIELDS {
        assert_sets(field.key, &field.control, field.set);
    }
    for field in CD_FIELDS {
        assert_sets(field.key, &field.control, field.set);
    }
    for field in NIC_FIELDS {
        assert_sets(field.key, &field.control, field.set);
    }
}

#[test]
fn each_field_has_its_own_name_and_an_existing_row() {
    let mut names: Vec<&str> = VM_FIELDS.iter().map(|field| field.item.as_str()).collect();
    names.extend(DISK_FIELDS.iter().map(|field| field.name));
    names.extend(NIC_FIELDS.iter().map(|field| field.name));
    names.extend(CD_FIELDS.iter().map(|field| field.name));
    let distinct: BTreeSet<_> = names.iter().collect();
    assert_eq!(distinct.len(), names.len(), "{names:?}");

    for field in VM_FIELDS {
        assert_eq!(fields_in_row(&field.row)[0].item, field.row);
    }
}

#[test]
fn item_is_its_name_in_json() {
    let device = HardwareItem::Named("disk1".to_owned());
    for item in VM_FIELDS.iter().map(|field| &field.item).chain([&device]) {
        assert_eq!(json!(item), item.as_str());
        assert_eq!(serde_json::from_value::<HardwareItem>(json!(item)).unwrap(), *item);
    }
}

#[test]
fn placeholder_of_a_new_disk_has_the_default_size_for_each_system() {
    let size = DISK_FIELDS.iter().find(|field| field.name == DISK_SIZE).unwrap();
    let Blank::Default(text) = size.control.blank else { panic!("the size has no default") };
    for os in [OsType::Linux, OsType::Windows] {
        let default = os.default_disk_size().to_string();
        assert!(text.english.contains(&default) && text.chinese.contains(&default), "{text:?}");
    }
}
