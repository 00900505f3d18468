//! The `show` commands of objects that the API only lists.

use peerage_api::{ApiError, ErrorCode};
use serde::Serialize;

use super::table::Table;
use super::text::or_unknown;
use crate::{CliResult, Console};

/// Minimum length of an ID prefix that selects an object.
const ID_PREFIX_MIN: usize = 4;

/// Returns the object with this name or ID prefix. `noun` is its command, such as `role`.
pub(crate) fn find_named<T>(
    noun: &str,
    wanted: &str,
    objects: Vec<T>,
    name_and_id: impl Fn(&T) -> (&str, &str),
) -> Result<T, ApiError> {
    let text = wanted.trim().to_lowercase();
    let (mut found, mut others): (Vec<_>, Vec<_>) =
        objects.into_iter().partition(|item| name_and_id(item).0.to_lowercase() == text);
    if found.is_empty() && text.len() >= ID_PREFIX_MIN {
        others.retain(|item| name_and_id(item).1.starts_with(&text));
        found = others;
    }

    let error = match found.len() {
        1 => return Ok(found.remove(0)),
        0 => ApiError::new(ErrorCode::NotFound, format!("there is no {noun} {wanted:?}")),
        _ => {
            ApiError::new(ErrorCode::BadRequest, format!("{wanted:?} matches more than one {noun}"))
        }
    };
    Err(error.hint(format!("`peerage {noun} list` shows the valid names")))
}

/// Prints an object as JSON, or its labelled values. An empty value is shown as a dash.
pub(crate) fn print_details(
    object: &impl Serialize,
    rows: &[(&str, &str)],
    console: &mut Console,
) -> CliResult {
    if console.wants_json() {
        return console.print_json(object);
    }
    let mut table = Table::default();
    for (label, value) in rows {
        table.add_row([*label, or_unknown(Some(value))]);
    }
    console.print_table(&table)
}
