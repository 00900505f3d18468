//! Finds all errors in the Create VM form, so that the user can correct them at once.
//!
//! The parser and the VM's node each stop at their first error. So the faulty field is reset in a
//! copy of the entries, and the copy is checked again in a dry run.

use peerage_api::guests::vms::CreateVm;

use crate::guests::vms::widgets::choices::NONE;
use crate::guests::vms::widgets::entries::{Entries, EntryError};
use crate::view::View;

/// Maximum number of further dry runs for one submission.
const DRY_RUNS_MAX: usize = 5;

/// The fields that a node checks regardless of the image. Without the image that the user meant,
/// its verdict on any other field could be wrong.
const INDEPENDENT_OF_IMAGE: [&str; 5] = ["name", "memory", "cores", "tag", "mac"];

type Parser = fn(&View, &Entries) -> Result<CreateVm, EntryError>;

/// Adds the errors in the other fields to `first`.
pub(super) async fn add_further_errors(
    view: &View,
    mut entries: Entries,
    parse: Parser,
    first: &mut EntryError,
) {
    let Some(mut faulty_field) = first.field.clone() else { return };
    let mut dry_runs = 0;
    // Each round resets another field, so this ends.
    loop {
        reset(&mut entries, &faulty_field);
        let next_error = match parse(view, &entries) {
            Err(error) => error,
            Ok(_) if dry_runs == DRY_RUNS_MAX => return,
            Ok(request) => {
                dry_runs += 1;
                let Err(refusal) = view.call(CreateVm { dry_run: true, ..request }).await else {
                    return;
                };
                let field = refusal.field.as_deref().unwrap_or_default();
                let was_image_reset = first.about("image").is_some();
                if was_image_reset && !INDEPENDENT_OF_IMAGE.contains(&field) {
                    return;
                }
                let error = EntryError::from(refusal);
                // A field that is blank now can only be refused because another one was reset.
                if entries.raw(error.field.as_deref().unwrap_or_default()).is_empty() {
                    return;
                }
                error
            }
        };
        // Stop at an error that names no field, or a field that was reset already.
        match &next_error.field {
            Some(field) if first.about(field).is_none() => faulty_field.clone_from(field),
            _ => return,
        }
        let mut others = std::mem::take(&mut first.others).into_vec();
        others.push(next_error);
        first.others = others.into();
    }
}

/// Gives a field a value that is not refused.
fn reset(entries: &mut Entries, field: &str) {
    match field {
        "name" => entries.set("name", format!("vm-{:08x}", rand::random::<u32>())),
        "image" => entries.set("image", NONE),
        // A gateway needs an address.
        "ip" => {
            entries.set("ip", "");
            entries.set("gateway", "");
        }
        _ => entries.set(field, ""),
    }
}
