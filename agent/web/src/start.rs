//! The start page of a standalone node, with the Create Cluster and Join Cluster forms.

use axum::extract::Form;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::ApiError;
use peerage_api::node::{CreateDataCenter, GetStatus, Status};
use serde::Deserialize;

use super::identicon::identicon;
use super::identity;
use super::page::{
    Width, checkbox, error_notice, field, notice_items, panel, short_id, validation_notice,
    with_error_status, with_inline_code,
};
use super::view::View;

/// The input of the forms on the start page.
#[derive(Default)]
pub(super) struct StartPageInput<'t> {
    pub(super) name: &'t str,
    pub(super) private: bool,
    pub(super) token: &'t str,
    /// Why the pasted invitation string cannot be parsed, in the user's language.
    pub(super) mistake: Option<&'t str>,
}

/// Renders the start page, with the error of the previous attempt, if any.
pub(super) async fn show(
    view: &View,
    typed: StartPageInput<'_>,
    error: Option<&ApiError>,
) -> Response {
    if let (Some(error), (_, Some(_))) = (error, view.agent.names()) {
        // The node has joined a cluster since the form was shown, so show only the error instead of
        // the start page.
        return view.error_page(error);
    }
    let status = match view.call(GetStatus {}).await {
        Ok(status) => status,
        Err(error) => return view.error_page(&error),
    };
    let words = &view.messages().start;
    let content = html! {
        header.head {
            (identicon(&status.node.id, true))
            div { h1 { ((words.alone)(&status.node.name)) } p.lead { (words.lead) } }
        }
        div.stack {
            @match (typed.mistake, error) {
                (Some(mistake), _) => (validation_notice(mistake)),
                (None, Some(error)) => (error_notice(error)),
                (None, None) => {}
            }
            @if !status.notices.is_empty() {
                section.panel {
                    header { h2 { (view.messages().summary.needs_you) } }
                    ul.todo { (notice_items(&status.notices)) }
                    // Offer an identity reset if the node's key was permanently removed from its
                    // cluster, or is in use by another host.
                    @if matches!(&*status.node.state, "removed" | "refused") {
                        div.foot {
                            a.btn href=(identity::PATH) { (words.new_identity) }
                            span.why { (words.why_new_identity) }
                        }
                    }
                }
            }
            div.two-ways { (create_form(view, typed.name, typed.private)) (join_form(view, typed.token)) }
            (panel(words.this_host, &this_host(view, &status)))
        }
    };
    with_error_status(error, view.page(words.title, Width::Wide, &content))
}

fn create_form(view: &View, typed: &str, private: bool) -> Markup {
    let words = &view.messages().start;
    let name = html! {
        input #name name="name" value=(typed) required maxlength="64" autocomplete="off";
    };
    html! {
        form.panel method="post" action="/create" {
            header { h2 { (words.create) } }
            div.body {
                p.soft { (words.for_first) }
                (field("name", words.name, words.name_help, &name))
                (checkbox("private", words.private, words.private_help, private))
                ul.dots.small { li { (words.no_quorum) } li { (words.no_role) } }
                p.soft.small { (with_inline_code(words.from_backup)) }
            }
            div.foot { button.btn.primary { (words.create_it) } }
        }
    }
}

fn join_form(view: &View, typed: &str) -> Markup {
    let words = &view.messages().start;
    let token = html! {
        textarea #token name="token" rows="4" required spellcheck="false" autocomplete="off" data-sends {
            (typed)
        }
    };
    html! {
        form.panel method="post" action="/join" {
            header { h2 { (words.join) } }
            div.body {
                p.soft { (words.for_others) }
                (field("token", words.information, words.where_from, &token))
            }
            div.foot { button.btn.primary { (words.read_it) } span.why { (words.next) } }
        }
    }
}

fn this_host(view: &View, status: &Status) -> Markup {
    let words = &view.messages().start;
    html! {
        dl.kv {
            dt { (words.host_name) } dd { (status.node.name) }
            dt { (words.reached_at) }
            dd { @for address in &status.addresses { code { (address) } " " } }
            dt { (words.agent) }
            dd { "peerage " (status.version) ", " code { (short_id(&status.node.id)) } }
        }
    }
}

#[derive(Deserialize)]
pub(super) struct CreateClusterForm {
    name: String,
    #[serde(default)]
    private: bool,
}

pub(super) async fn create(view: View, Form(form): Form<CreateClusterForm>) -> Response {
    let CreateClusterForm { name, private } = form;
    match view.call(CreateDataCenter { name: name.clone(), private }).await {
        Ok(_) => Redirect::to("/").into_response(),
        Err(error) => {
            show(
                &view,
                StartPageInput { name: &name, private, ..StartPageInput::default() },
                Some(&error),
            )
            .await
        }
    }
}
