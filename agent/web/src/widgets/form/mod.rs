//! Forms that are generated from the settings schema.
//!
//! A [`Draft`] holds what the user typed, and the stored values that the form started from. Only
//! fields that differ are written, so a concurrent edit of another field is preserved.
//!
//! A form has two steps. `page` renders the first, with a control from `widgets` for each field.
//! `errors` validates what is submitted, and `review` then shows the changes before they are saved.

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

pub(crate) use self::display::{
    describe_default, describe_value, field_label, render_summary, type_label,
};
pub(crate) use self::draft::{Button, Draft};
pub(crate) use self::errors::FormErrors;
pub(crate) use self::page::{FormPage, FormStep, render_stages};
pub(crate) use self::refusals::render_refusals;
pub(crate) use self::review::{render_changes, render_review};
