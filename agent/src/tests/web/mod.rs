//! The web UI.

mod form_input;
mod forms;
mod navigation;
mod pages;
