//! The page that resets this node's identity, so that it can join again after it was removed.

use axum::response::{IntoResponse, Redirect, Response};
use maud::html;
use peerage_access_proto::{Privilege, Resource};
use peerage_api::ApiError;
use peerage_api::cluster::node::{IdentityReset, ResetIdentity};

use crate::page::{Width, with_error_status};
use crate::view::View;

pub(crate) const PATH: &str = "/new-identity";

pub(crate) async fn show_reset_form(view: View) -> Response {
    match view.agent.names().1 {
        // A node in a cluster must leave it before resetting its identity, so redirect to the start
        // page.
        Some(_) => Redirect::to("/").into_response(),
        None => render_reset_confirmation(&view, None),
    }
}

pub(crate) async fn reset_identity(view: View) -> Response {
    match view.call(ResetIdentity { identity: true }).await {
        Ok(reset) => render_reset_result(&view, &reset),
        Err(error) => render_reset_confirmation(&view, Some(&error)),
    }
}

fn render_reset_confirmation(view: &View, error: Option<&ApiError>) -> Response {
    let labels = &view.messages().start;
    let content = html! {
        div.stack {
            @if let Some(error) = error { (view.render_error(error)) }
            @match view.render_denied_notice(Privilege::NodeModify.on(Resource::ThisNode)) {
                Some(why) => (why),
                None => {
                    form.panel method="post" action=(PATH) {
                        header { h1 { (labels.take_identity) } }
                        div.body {
                            p { (labels.identity_means) }
                            p { (labels.identity_restarts) }
                        }
                        div.foot {
                            button.btn.danger.primary { (labels.take_identity) }
                            a.btn href="/" { (view.messages().shell.cancel) }
                        }
                    }
                }
            }
        }
    };
    with_error_status(error, view.render_page(labels.take_identity, Width::Narrow, &content))
}

/// Renders the result of an identity reset. The agent restarts with the new identity right
/// afterwards.
fn render_reset_result(view: &View, reset: &IdentityReset) -> Response {
    let labels = &view.messages().start;
    let content = html! {
        div.stack {
            header.head { h1 { (labels.identity_taken) } }
            section.panel {
                div.body {
                    p { (labels.sign_in_again) }
                    div.cmd { code #command { "peerage ui" } (view.render_copy_button("command")) }
                    dl.kv {
                        @if let Some(backup) = &reset.backup {
                            dt { (labels.former_data) } dd { code { (backup) } }
                        }
                        @if let Some(old_key) = &reset.old_key {
                            dt { (labels.former_key) } dd { code { (old_key) } }
                        }
                    }
                }
            }
        }
    };
    view.render_page(labels.identity_taken, Width::Narrow, &content)
}
