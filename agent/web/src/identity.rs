//! The page that resets this node's identity, so that it can join again after it was removed.

use axum::response::{IntoResponse, Redirect, Response};
use maud::html;
use peerage_api::ApiError;
use peerage_api::node::{IdentityReset, ResetIdentity};
use peerage_model::access::{Area, Resource, Verb};

use super::page::{Width, error_notice, with_error_status};
use super::view::View;

/// URL path of the page.
pub(super) const PATH: &str = "/new-identity";

/// Shows the confirmation form.
pub(super) async fn show(view: View) -> Response {
    match view.agent.names().1 {
        // A node in a cluster must leave it before resetting its identity, so redirect to the start
        // page.
        Some(_) => Redirect::to("/").into_response(),
        None => confirm_page(&view, None),
    }
}

pub(super) async fn reset(view: View) -> Response {
    match view.call(ResetIdentity { identity: true }).await {
        Ok(reset) => result_page(&view, &reset),
        Err(error) => confirm_page(&view, Some(&error)),
    }
}

fn confirm_page(view: &View, error: Option<&ApiError>) -> Response {
    let words = &view.messages().start;
    let content = html! {
        div.stack {
            @if let Some(error) = error { (error_notice(error)) }
            @match view.denied_notice(Verb::modify(Area::Node).on(Resource::ThisNode)) {
                Some(why) => (why),
                None => {
                    form.panel method="post" action=(PATH) {
                        header { h1 { (words.take_identity) } }
                        div.body {
                            p { (words.identity_means) }
                            p { (words.identity_restarts) }
                        }
                        div.foot {
                            button.btn.danger.primary { (words.take_identity) }
                            a.btn href="/" { (view.messages().shell.cancel) }
                        }
                    }
                }
            }
        }
    };
    with_error_status(error, view.page(words.take_identity, Width::Narrow, &content))
}

/// Renders the result of an identity reset. The agent restarts with the new identity right
/// afterwards.
fn result_page(view: &View, reset: &IdentityReset) -> Response {
    let words = &view.messages().start;
    let content = html! {
        div.stack {
            header.head { h1 { (words.identity_taken) } }
            section.panel {
                div.body {
                    p { (words.sign_in_again) }
                    div.cmd { code #command { "peerage ui" } (view.copy_button("command")) }
                    dl.kv {
                        @if let Some(backup) = &reset.backup {
                            dt { (words.former_data) } dd { code { (backup) } }
                        }
                        @if let Some(old_key) = &reset.old_key {
                            dt { (words.former_key) } dd { code { (old_key) } }
                        }
                    }
                }
            }
        }
    };
    view.page(words.identity_taken, Width::Narrow, &content)
}
