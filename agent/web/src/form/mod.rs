//! Forms that are generated from the settings schema.
//!
//! A [`Draft`] holds what the user typed, and the stored values that the form started from. Only
//! fields that differ are written, so a concurrent edit of another field is preserved.

mod choices;
mod display;
mod draft;
mod errors;
mod inputs;
mod page;
mod ports;
mod refusals;
mod review;
mod widgets;

pub(super) use self::display::{
    describe_field, describe_value, field_label, render_summary, type_label,
};
pub(super) use self::draft::{Button, Draft};
pub(super) use self::errors::FormErrors;
pub(super) use self::page::{FormPage, render_stages};
pub(super) use self::refusals::render_refusals;
pub(super) use self::review::{render_changes, render_review};
