//! The confirmation page for an irreversible change to users or permissions.

use axum::response::Response;
use maud::{Markup, html};
use peerage_api::ApiError;

use super::place::Place;
use crate::datacenter::Tab;
use crate::page::{answering, wrong};
use crate::view::View;

/// The content of a confirmation page.
pub(super) struct Doubt {
    pub(super) title: String,
    /// The explanation of the consequences.
    pub(super) means: Markup,
    /// The label of the confirm button.
    pub(super) button: String,
    /// The label of the trial button, if the action supports a trial.
    pub(super) trial: Option<&'static str>,
}

/// Renders the confirmation of the action `what` on the item `id`. `error` is why an earlier
/// attempt failed.
pub(super) fn page(
    view: &View,
    (what, id): (&str, &str),
    place: &Place,
    doubt: &Doubt,
    error: Option<&ApiError>,
) -> Response {
    let content = html! {
        (crumbs(view))
        header.head { h1 { (doubt.title) } }
        div.stack.page-narrow {
            @if let Some(error) = error { (wrong(error)) }
            form.panel method="post" action={ "/permissions/" (what) } {
                div.body { (doubt.means) }
                div.foot {
                    (place.field())
                    input type="hidden" name="id" value=(id);
                    @if let Some(trial) = doubt.trial {
                        button.btn.primary name="try" value="true" { (trial) }
                    }
                    button.btn.danger.primary[doubt.trial.is_none()] { (doubt.button) }
                    a.btn href=(place.path()) { (view.words().shell.cancel) }
                }
            }
        }
    };
    answering(error, view.framed(&doubt.title, "rights", None, &content))
}

/// Renders the breadcrumbs of the Permissions pages.
pub(super) fn crumbs(view: &View) -> Markup {
    html! {
        p.crumb {
            a href="/" { (view.datacenter()) }
            a href=(Tab::Permissions.path()) { (view.words().shell.permissions) }
        }
    }
}
