//! The start page of a standalone node, with the Create Cluster and Join Cluster forms.

use axum::extract::Form;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::cluster::node::{CreateDataCenter, GetStatus, Status};
use peerage_api::{ApiError, ErrorCode};
use serde::Deserialize;

use crate::access::{administrator, identity};
use crate::page::{
    Width, render_field, render_panel, short_id, try_page, with_error_status, with_inline_code,
};
use crate::view::View;
use crate::widgets::input::{FieldError, Input};

/// The input of the forms on the start page.
#[derive(Default)]
pub(crate) struct StartPageInput<'t> {
    pub(crate) name: &'t str,
    pub(crate) token: &'t str,
    /// Why the pasted invitation string cannot be parsed, in the user's language.
    pub(crate) mistake: Option<&'t str>,
}

/// Renders the start page, with the error of the previous attempt, if any.
pub(crate) async fn render_start_page(
    view: &View,
    submitted: StartPageInput<'_>,
    error: Option<&ApiError>,
) -> Response {
    let (_, cluster_name) = view.agent.names();
    if let Some(error) = error
        && cluster_name.is_some()
    {
        // The node has joined a cluster since the form was shown, so show only the error instead of
        // the start page.
        return view.render_error_page(error);
    }
    let status = try_page!(view, view.call(GetStatus {}).await);
    let labels = &view.messages().start;
    // Without a pasted string, the error comes from Create Cluster, whose only input is the name.
    let is_about_name = submitted.token.is_empty()
        && submitted.mistake.is_none()
        && error.is_some_and(|error| error.code == ErrorCode::BadRequest);
    let name_error = error.filter(|_| is_about_name).map(|error| FieldError::at("name", error));
    let is_shown_at_input = is_about_name || submitted.mistake.is_some();
    let general_error = if is_shown_at_input { None } else { error };
    let content = html! {
        header.head {
            div { h1 { ((labels.alone)(&status.node.name)) } p.lead { (labels.lead) } }
        }
        div.stack {
            @if let Some(error) = general_error { (view.render_error(error)) }
            @if !status.notices.is_empty() {
                section.panel {
                    header { h2 { (view.messages().summary.needs_you) } }
                    ul.todo { (view.render_notice_items(&status.notices)) }
                    // Offer an identity reset if the node's key was permanently removed from its
                    // cluster, or is in use by another host.
                    @if matches!(&*status.node.state, "removed" | "refused") {
                        div.foot {
                            a.btn href=(identity::PATH) { (labels.new_identity) }
                            span.why { (labels.why_new_identity) }
                        }
                    }
                }
            }
            div.two-ways { (render_create_cluster_form(view, submitted.name, name_error.as_ref())) (render_join_form(view, submitted.token, submitted.mistake)) }
            (render_panel(labels.this_host, &render_host_details(view, &status)))
        }
    };
    with_error_status(error, view.render_page(labels.title, Width::Wide, &content))
}

fn render_create_cluster_form(
    view: &View,
    submitted: &str,
    error: Option<&FieldError<'_>>,
) -> Markup {
    let labels = &view.messages().start;

    html! {
        form.panel method="post" action="/create" {
            header { h2 { (labels.create) } }
            div.body {
                p.soft { (labels.for_first) }
                (Input::new("name", labels.name, submitted).help(labels.name_help).required().render(view, error))
                ul.dots.small { li { (labels.no_quorum) } li { (labels.no_role) } }
                p.soft.small { (with_inline_code(labels.from_backup)) }
            }
            div.foot { button.btn.primary { (labels.create_it) } }
        }
    }
}

fn render_join_form(view: &View, submitted: &str, mistake: Option<&str>) -> Markup {
    let labels = &view.messages().start;
    let token = html! {
        textarea #token name="token" rows="4" required spellcheck="false" autocomplete="off" data-sends
            autofocus[mistake.is_some()] aria-invalid=[mistake.map(|_| "true")] { (submitted) }
        @if let Some(mistake) = mistake { p.err role="alert" { i.g.fail aria-hidden="true" {} (mistake) } }
    };
    html! {
        form.panel method="post" action="/join" {
            header { h2 { (labels.join) } }
            div.body {
                p.soft { (labels.for_others) }
                (render_field("token", labels.information, labels.where_from, &token))
            }
            div.foot { button.btn.primary { (labels.read_it) } span.why { (labels.next) } }
        }
    }
}

fn render_host_details(view: &View, status: &Status) -> Markup {
    let labels = &view.messages().start;
    html! {
        dl.kv {
            dt { (labels.host_name) } dd { (status.node.name) }
            dt { (labels.reached_at) }
            dd { @for address in &status.addresses { code { (address) } " " } }
            dt { (labels.agent) }
            dd { "peerage " (status.version) ", " code { (short_id(&status.node.id)) } }
        }
    }
}

#[derive(Deserialize)]
pub(crate) struct CreateClusterForm {
    name: String,
}

pub(crate) async fn create_cluster(view: View, Form(form): Form<CreateClusterForm>) -> Response {
    let CreateClusterForm { name } = form;
    match view.call(CreateDataCenter { name: name.clone(), private: false }).await {
        Ok(_) => Redirect::to(administrator::PATH).into_response(),
        Err(error) => {
            let submitted = StartPageInput { name: &name, ..StartPageInput::default() };
            render_start_page(&view, submitted, Some(&error)).await
        }
    }
}
