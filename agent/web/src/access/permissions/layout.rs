//! The layouts that users, groups and roles share: the page of one of them, and the confirmation of
//! an irreversible change.

use axum::response::Response;
use maud::{Markup, html};
use peerage_api::ApiError;

use super::forms::{RejectedForm, render_unshown_error};
use super::return_to::PermissionsPage;
use crate::menu::Page;
use crate::page::with_error_status;
use crate::view::View;

pub(super) struct AccessConfirmation {
    pub(super) title: String,
    pub(super) explanation: Markup,
    pub(super) button: String,
    /// The label of the button that applies the action temporarily, as a trial. `None` if the
    /// action does not support that.
    pub(super) trial: Option<&'static str>,
}

impl AccessConfirmation {
    /// Returns a confirmation without a trial, whose button repeats its title.
    pub(super) fn new(title: String, explanation: Markup) -> Self {
        Self { button: title.clone(), title, explanation, trial: None }
    }
}

/// Renders the page that asks the user to confirm an action on the item `id`. `error` is why an
/// earlier attempt failed.
pub(super) fn render_confirmation(
    view: &View,
    action_name: &str,
    id: &str,
    return_page: &PermissionsPage,
    confirmation: &AccessConfirmation,
    error: Option<&ApiError>,
) -> Response {
    let content = html! {
        (render_breadcrumbs(view))
        header.head { h1 { (confirmation.title) } }
        div.stack.page-narrow {
            @if let Some(error) = error { (view.render_error(error)) }
            form.panel method="post" action={ "/permissions/" (action_name) } {
                div.body { (confirmation.explanation) }
                div.foot {
                    (return_page.render_hidden_return_field())
                    input type="hidden" name="id" value=(id);
                    @if let Some(trial) = confirmation.trial {
                        button.btn.primary name="try" value="true" { (trial) }
                    }
                    button.btn.danger.primary[confirmation.trial.is_none()] { (confirmation.button) }
                    a.btn href=(return_page.path()) autofocus { (view.messages().shell.cancel) }
                }
            }
        }
    };
    let response = view.page_with_sidebar(&confirmation.title, "permissions", None, &content);
    with_error_status(error, response)
}

/// Renders the page of a user, group or role. Its `panels` are rendered beforehand, so that an error
/// is not repeated above the form that shows it.
pub(super) fn render_item_page(
    view: &View,
    name: &str,
    facts: &Markup,
    buttons: Option<Markup>,
    panels: &Markup,
    rejected: Option<&RejectedForm>,
) -> Response {
    let content = html! {
        (render_breadcrumbs(view))
        header.head {
            div { h1 { (name) } ul.facts { (facts) } }
            @if let Some(buttons) = buttons { div.acts { (buttons) } }
        }
        div.stack { (render_unshown_error(view, rejected)) (panels) }
    };
    let error = rejected.map(|rejected| &rejected.error);
    with_error_status(error, view.page_with_sidebar(name, "permissions", None, &content))
}

fn render_breadcrumbs(view: &View) -> Markup {
    html! { p.crumb { a href=(Page::Permissions.path()) { (view.messages().shell.permissions) } } }
}
