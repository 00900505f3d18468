//! Handler that lists the settings sections which this version knows.

use std::collections::BTreeMap;

use peerage_access_proto::Caller;
use peerage_api::settings::schema::{ListSections, SectionInfo};
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_settings::{SECTIONS, Section};
use serde_json::json;

use crate::api::{Agent, List, Serve};

impl Serve<ListSections> for Agent {
    async fn serve(&self, _: &Caller, request: ListSections) -> ApiResult<List<SectionInfo>> {
        let wanted = request.section.trim_end_matches('/');
        let is_match = |section: &&Section| {
            section.name == wanted || section.name.starts_with(&format!("{wanted}/"))
        };
        let found: Vec<&'static Section> = match wanted {
            "" => SECTIONS.iter().collect(),
            path => match Section::of(path) {
                Some(section) => vec![section],
                None => SECTIONS.iter().filter(is_match).collect(),
            },
        };
        if found.is_empty() {
            let message =
                format!("{wanted} is not in a built-in section, so it may have any fields");
            return Err(ApiError::new(ErrorCode::NotFound, message)
                .hint("`peerage settings schema` lists the sections"));
        }
        Ok(List::from_vec(found.into_iter().map(describe_section).collect()))
    }
}

/// Describes a section, and marks the types and fields that are stored but have no effect.
pub fn describe_section(section: &'static Section) -> SectionInfo {
    let mut info = SectionInfo::of(section);
    mark_descriptions(section, &mut info);
    annotate_json_schema(section, &mut info);
    info
}

/// Appends "(stored only)" to the description of each type and field without effect.
fn mark_descriptions(section: &Section, info: &mut SectionInfo) {
    const MARK: &str = " (stored only)";
    for kind in &mut info.types {
        if section.is_type_stored_only(&kind.name) {
            kind.about += MARK;
        }
        for field in &mut kind.fields {
            if section.is_field_stored_only(Some(&kind.name), &field.name) {
                field.about += MARK;
            }
        }
    }
    for field in &mut info.fields {
        let types = section.types.iter().map(|kind| kind.name).filter(|name| {
            !section.is_type_stored_only(name)
                && section.is_field_stored_only(Some(name), &field.name)
        });
        let types = Vec::from_iter(types).join(", ");
        if section.is_field_stored_only(None, &field.name) {
            field.about += MARK;
        } else if !types.is_empty() {
            field.about += &format!(" (stored only for {types})");
        }
    }
}

/// Adds the annotation `x-stored-only` for programs. It has the names of the `types`, and of the
/// `fields` for each type, or for `""` in a section without types.
fn annotate_json_schema(section: &Section, info: &mut SectionInfo) {
    let types = section.types.iter().map(|kind| kind.name);
    let types = Vec::from_iter(types.filter(|name| section.is_type_stored_only(name)));
    let untyped = section.types.is_empty().then_some(None);
    let fields = section.types.iter().map(Some).chain(untyped).filter_map(|of_type| {
        let type_name = of_type.map(|kind| kind.name);
        let names = section.rules(of_type).map(|rule| rule.name);
        let names =
            Vec::from_iter(names.filter(|field| section.is_field_stored_only(type_name, field)));
        (!names.is_empty()).then(|| (type_name.unwrap_or_default(), names))
    });
    let fields = BTreeMap::from_iter(fields);
    if !fields.is_empty() {
        info.json_schema["x-stored-only"] = json!({"types": types, "fields": fields});
    }
}
