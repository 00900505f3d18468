//! The Join Information page, which creates, lists and revokes invitations.

use axum::extract::Form;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::invites::{CreateInvite, CreatedInvite, Invite, ListInvites, RevokeInvite};
use peerage_api::{ApiError, ErrorCode};
use peerage_model::access::{Resource, Verb};
use serde::Deserialize;

use super::datacenter::{JOIN_INFORMATION as PATH, Tab};
use super::identicon::render_node_label;
use super::page::{
    render_checkbox, render_error_notice, render_field, render_panel, short_id, to_sentence,
    with_error_status, with_inline_code,
};
use super::qr::render_qr;
use super::view::View;

/// Number of recently joined members shown.
const JOINED_MAX: usize = 5;

pub(super) async fn show_invitations(view: View) -> Response {
    render_invitations_page(&view, &InviteForm::default(), None, None).await
}

/// The form for a new invitation. An empty field means the default.
#[derive(Deserialize)]
#[serde(default)]
pub(super) struct InviteForm {
    ttl: String,
    uses: String,
    names: String,
    strict: Option<bool>,
    apart: Option<bool>,
}

impl Default for InviteForm {
    fn default() -> Self {
        let (ttl, uses) = ("24h".to_owned(), "1".to_owned());
        Self { ttl, uses, names: String::new(), strict: None, apart: None }
    }
}

impl InviteForm {
    fn to_request(&self) -> Result<CreateInvite, ApiError> {
        let bad_request = |error: String| ApiError::new(ErrorCode::BadRequest, error);
        let given = |text: &str| Some(text.trim().to_owned()).filter(|text| !text.is_empty());
        let ttl = given(&self.ttl).map(|ttl| ttl.parse().map_err(|e| bad_request(format!("{e}"))));
        let uses =
            given(&self.uses).map(|uses| uses.parse().map_err(|e| bad_request(format!("{e}"))));
        Ok(CreateInvite {
            ttl: ttl.transpose()?,
            uses: uses.transpose()?.unwrap_or_default(),
            node_name: given(&self.names),
            strict: self.strict == Some(true),
            no_secret: self.apart == Some(true),
        })
    }
}

pub(super) async fn create_invitation(view: View, Form(invite_form): Form<InviteForm>) -> Response {
    let created = match invite_form.to_request() {
        Ok(request) => view.call(request).await,
        Err(error) => Err(error),
    };
    match created {
        Ok(created) => render_invitations_page(&view, &invite_form, Some(&created), None).await,
        Err(error) => render_invitations_page(&view, &invite_form, None, Some(&error)).await,
    }
}

#[derive(Deserialize)]
pub(super) struct RevokeInviteForm {
    id: String,
}

pub(super) async fn revoke_invitation(
    view: View,
    Form(revoked): Form<RevokeInviteForm>,
) -> Response {
    match view.call(RevokeInvite { id: revoked.id }).await {
        Ok(_) => Redirect::to(PATH).into_response(),
        Err(error) => {
            render_invitations_page(&view, &InviteForm::default(), None, Some(&error)).await
        }
    }
}

async fn render_invitations_page(
    view: &View,
    invite_form: &InviteForm,
    created: Option<&CreatedInvite>,
    error: Option<&ApiError>,
) -> Response {
    let invites = match view.call(ListInvites {}).await {
        Ok(invites) => invites.all(),
        Err(error) => return view.render_error_page(&error),
    };
    let labels = &view.messages().invitations;
    let content = html! {
        header.head { div { h1 { (labels.title) } p.lead { (labels.lead) } } }
        div.stack {
            @if let Some(error) = error { (render_error_notice(error)) }
            @if let Some(created) = created { (render_panel(labels.paste, &render_created_invite(view, created))) }
            @match view.render_denied_notice(Verb::INVITE.on(Resource::Root)) {
                Some(why) => (why),
                None => (render_panel(labels.new, &render_invite_form(view, invite_form, created.is_some()))),
            }
            (render_open_invites_panel(view, &invites))
            @if created.is_none() { (render_recent_members_panel(view)) }
        }
    };
    with_error_status(error, view.page_with_sidebar(labels.title, "joining", None, &content))
}

/// Renders a newly created invitation with its join string. The string is shown only this once.
fn render_created_invite(view: &View, created: &CreatedInvite) -> Markup {
    let labels = &view.messages().invitations;
    html! {
        div.with-qr {
            div.stack {
                output.token #string { (created.token) }
                div.acts.first { (view.render_copy_button("string")) }
                p { (labels.command) }
                div.cmd { code #command { (created.command) } (view.render_copy_button("command")) }
                @if let Some(password) = &created.password {
                    p { (labels.password) }
                    div.cmd { code #secret { (password) } (view.render_copy_button("secret")) }
                }
            }
            (render_qr(&created.token))
        }
        @for warning in &created.warnings {
            div.notice.warned { i.g.warn aria-hidden="true" {} div lang="en" { p { (with_inline_code(&to_sentence(warning))) } } }
        }
        // Link to the list of joined nodes in a new tab, because this page is a form response and
        // does not update live.
        div.acts {
            a.btn href=(PATH) target="_blank" { (labels.see_joined) }
            span.why { (labels.new_tab) }
        }
        div.notice {
            i.g.info aria-hidden="true" {}
            div { p { (if created.password.is_some() { labels.whoever_knows } else { labels.whoever }) " " (view.render_relative_time(&created.expires)) (view.messages().shell.stop) } }
        }
    }
}

fn render_invite_form(view: &View, invite_form: &InviteForm, was_created: bool) -> Markup {
    let labels = &view.messages().invitations;
    let ttl = html! {
        select #ttl name="ttl" {
            @for (value, text) in [("24h", labels.day), ("1h", labels.hour), ("7d", labels.week)] {
                option value=(value) selected[invite_form.ttl == value] { (text) }
            }
        }
    };
    let uses = html! { input #uses name="uses" value=(invite_form.uses) autocomplete="off"; };
    let names = html! {
        input.mono #names name="names" value=(invite_form.names) autocomplete="off" spellcheck="false";
    };
    html! {
        form method="post" action=(PATH) {
            div.fields.two {
                (render_field("ttl", labels.valid_for, "", &ttl))
                (render_field("uses", labels.uses, labels.uses_help, &uses))
                (render_field("names", labels.names, labels.names_help, &names))
                div.field {
                    (render_checkbox("strict", labels.strict, labels.strict_help, invite_form.strict == Some(true)))
                    (render_checkbox("apart", labels.apart, labels.apart_help, invite_form.apart == Some(true)))
                }
                div.acts { button.btn.(if was_created { "" } else { "primary" }) { (labels.make) } }
            }
        }
    }
}

fn render_open_invites_panel(view: &View, invites: &[Invite]) -> Markup {
    let labels = &view.messages().invitations;
    let revokes = view.denial_reason(Verb::INVITE.on(Resource::Root)).is_none();
    let open: Vec<&Invite> = invites.iter().filter(|invite| invite.state == "open").collect();
    html! {
        section.panel {
            header { h2 { (labels.open) } }
            @if open.is_empty() {
                div.body { p.soft { (labels.none_open) } }
            } @else {
                table.cards.rows {
                    thead {
                        tr {
                            th { (labels.id) } th { (labels.made_by) } th { (labels.names) }
                            th { (labels.used) } th { (labels.ends) } th { span.vh { (labels.revoke) } }
                        }
                    }
                    tbody {
                        @for invite in open {
                            tr {
                                td.lead-c { code { (short_id(&invite.id)) } }
                                td data-th=(labels.made_by) { (invite.issuer) }
                                td data-th=(labels.names) {
                                    (invite.node_name.as_deref().unwrap_or(labels.any))
                                }
                                td data-th=(labels.used) { ((labels.of)(invite.used, invite.uses)) }
                                td data-th=(labels.ends) {
                                    (view.render_relative_time(invite.expires.as_deref().unwrap_or_default()))
                                }
                                td.num {
                                    @if revokes {
                                        form method="post" action={ (PATH) "/revoke" } {
                                            input type="hidden" name="id" value=(invite.id);
                                            button.btn.danger.s-btn { (labels.revoke) }
                                        }
                                    }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Renders the most recently joined members, for a user who is waiting for a new host.
fn render_recent_members_panel(view: &View) -> Markup {
    let labels = &view.messages().invitations;
    let mut members: Vec<_> = view.current_members().collect();
    // RFC 3339 times in UTC sort as strings.
    members.sort_by(|a, b| b.joined.cmp(&a.joined));
    html! {
        section.panel {
            header { h2 { (labels.joined) } a href=(Tab::Nodes.path()) { (view.messages().shell.nodes) } }
            table.cards.rows {
                thead { tr { th { (labels.node) } th { (labels.state) } th { (labels.since) } } }
                tbody {
                    @for member in members.into_iter().take(JOINED_MAX) {
                        tr data-key=(member.id) {
                            td.lead-c { a href={ "/nodes/" (member.name) } { (render_node_label(&member.id, &member.name)) } }
                            td data-th=(labels.state) { (view.render_member_state(&member.state)) }
                            td data-th=(labels.since) {
                                (view.render_relative_time(member.joined.as_deref().unwrap_or_default()))
                            }
                        }
                    }
                }
            }
        }
    }
}
