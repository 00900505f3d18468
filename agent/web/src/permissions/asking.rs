//! The page that asks before something ends for good: it says what that means.

use axum::response::Response;
use maud::{Markup, html};
use peerage_api::ApiError;

use super::place::Place;
use crate::datacenter::Tab;
use crate::page::{answering, wrong};
use crate::view::View;

/// What is to be thought over.
pub(super) struct Doubt {
    pub(super) title: String,
    /// What it means, and for whom.
    pub(super) means: Markup,
    /// What the button says that does it.
    pub(super) button: String,
    /// What the button says that only tries it for a while, where it can be tried.
    pub(super) trial: Option<&'static str>,
}

/// Asks whether to do `what` with what has this id. `error` tells why it was refused, if it was.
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

/// The way from a page about rights up.
pub(super) fn crumbs(view: &View) -> Markup {
    html! {
        p.crumb {
            a href="/" { (view.datacenter()) }
            a href=(Tab::Permissions.path()) { (view.words().shell.permissions) }
        }
    }
}
