//! The confirmation page for an irreversible change to users or permissions.

use axum::response::Response;
use maud::{Markup, html};
use peerage_api::ApiError;

use super::return_to::PermissionsPage;
use crate::menu::Page;
use crate::page::with_error_status;
use crate::view::View;

/// The content of a confirmation page.
pub(super) struct AccessConfirmation {
    pub(super) title: String,
    /// The explanation of the consequences.
    pub(super) explanation: Markup,
    /// The label of the confirm button.
    pub(super) button: String,
    /// The label of the button that applies the action temporarily, as a trial. `None` if the
    /// action does not support that.
    pub(super) trial: Option<&'static str>,
}

/// Renders the page that asks the user to confirm an action on the item `id`. `error` is why an
/// earlier attempt failed.
pub(super) fn render_confirmation(
    view: &View,
    (action_name, id): (&str, &str),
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
    with_error_status(
        error,
        view.page_with_sidebar(&confirmation.title, "permissions", None, &content),
    )
}

/// Renders the breadcrumbs of the Permissions pages.
pub(super) fn render_breadcrumbs(view: &View) -> Markup {
    html! {
        p.crumb {

            a href=(Page::Permissions.path()) { (view.messages().shell.permissions) }
        }
    }
}
