//! Handlers that read and write settings, and the conversions of fields that they share.
//!
//! The checks and the commit of every write are in [`super::writes`].

mod apply;
mod apply_status;
mod approvals;
mod commit_confirm;
mod conflicts;
pub(crate) mod offline;
mod options;
mod read;
pub(crate) mod schema;
mod section_status;
pub(super) mod snapshot;
mod streams;
mod template_syntax;
mod write;

use std::collections::BTreeMap;
use std::time::Duration;

use peerage_api::settings::{Fields, WrittenChange};
use peerage_api::{ApiError, ApiResult, ErrorCode, Span};
use peerage_cluster::roster::Roster;
use peerage_crdt::{Field, Path, SignedChange, TRIAL_MAX};
use serde_json::Value;

use super::failure::{bad_request, parse_field};

/// Validates the requested duration of a trial.
pub(super) fn parse_trial_duration(span: Span) -> ApiResult<Duration> {
    let duration = span.duration();
    if duration.is_zero() || duration > TRIAL_MAX {
        let message = format!("a trial must last from one second to one day, not {span}");
        return Err(bad_request(message));
    }
    Ok(duration)
}

/// Parses the field names and converts them to their canonical form.
pub(super) fn parse_fields(fields: Fields) -> ApiResult<BTreeMap<Field, Value>> {
    let mut parsed = BTreeMap::new();
    for (name, value) in fields {
        let field = parse_field(&name)?;
        if parsed.insert(field, value).is_some() {
            // Two different strings can normalize to one name, such as a combining accent and the
            // precomposed letter.
            let message = format!("the field {name:?} is set twice, with different spellings");
            return Err(bad_request(message));
        }
    }
    Ok(parsed)
}

/// Converts a change to its API representation.
pub(super) fn written_change_to_api(change: &SignedChange, roster: &Roster) -> WrittenChange {
    WrittenChange {
        set: fields_to_api(&change.path, &change.set, roster),
        unset: change.unset.iter().map(Field::to_string).collect(),
        removed: change.remove,
    }
}

/// Converts stored fields to their API representation.
pub(super) fn fields_to_api<'f>(
    path: &Path,
    fields: impl IntoIterator<Item = (&'f Field, &'f Value)>,
    roster: &Roster,
) -> Fields {
    fields
        .into_iter()
        .map(|(field, value)| {
            (field.to_string(), peerage_settings::display_value(path, field, value, roster))
        })
        .collect()
}

pub(super) fn no_document_error(path: &str) -> ApiError {
    ApiError::new(ErrorCode::NotFound, format!("there is no document {path}"))
        .hint("`peerage settings list` lists the documents")
}
