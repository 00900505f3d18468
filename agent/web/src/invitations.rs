//! The Join Information page, which creates, lists and revokes invitations.

use axum::extract::Form;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::invites::{CreateInvite, CreatedInvite, Invite, ListInvites, RevokeInvite};
use peerage_api::{ApiError, ErrorCode};
use peerage_model::access::{Resource, Verb};
use serde::Deserialize;

use super::datacenter::{JOIN_INFORMATION as PATH, Tab};
use super::identicon::node_label;
use super::page::{
    checkbox, error_notice, field, panel, short_id, to_sentence, with_error_status,
    with_inline_code,
};
use super::qr::render_qr;
use super::view::View;

/// Number of recently joined members shown.
const JOINED_MAX: usize = 5;

pub(super) async fn show(view: View) -> Response {
    page(&view, &InviteForm::default(), None, None).await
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
        let wrong = |error: String| ApiError::new(ErrorCode::BadRequest, error);
        let given = |text: &str| Some(text.trim().to_owned()).filter(|text| !text.is_empty());
        let ttl = given(&self.ttl).map(|ttl| ttl.parse().map_err(|e| wrong(format!("{e}"))));
        let uses = given(&self.uses).map(|uses| uses.parse().map_err(|e| wrong(format!("{e}"))));
        Ok(CreateInvite {
            ttl: ttl.transpose()?,
            uses: uses.transpose()?.unwrap_or_default(),
            node_name: given(&self.names),
            strict: self.strict == Some(true),
            no_secret: self.apart == Some(true),
        })
    }
}

pub(super) async fn create(view: View, Form(invite_form): Form<InviteForm>) -> Response {
    let made = match invite_form.to_request() {
        Ok(request) => view.call(request).await,
        Err(error) => Err(error),
    };
    match made {
        Ok(made) => page(&view, &invite_form, Some(&made), None).await,
        Err(error) => page(&view, &invite_form, None, Some(&error)).await,
    }
}

#[derive(Deserialize)]
pub(super) struct RevokeInviteForm {
    id: String,
}

pub(super) async fn revoke(view: View, Form(revoked): Form<RevokeInviteForm>) -> Response {
    match view.call(RevokeInvite { id: revoked.id }).await {
        Ok(_) => Redirect::to(PATH).into_response(),
        Err(error) => page(&view, &InviteForm::default(), None, Some(&error)).await,
    }
}

async fn page(
    view: &View,
    invite_form: &InviteForm,
    made: Option<&CreatedInvite>,
    error: Option<&ApiError>,
) -> Response {
    let invites = match view.call(ListInvites {}).await {
        Ok(invites) => invites.all(),
        Err(error) => return view.error_page(&error),
    };
    let words = &view.messages().invitations;
    let content = html! {
        header.head { div { h1 { (words.title) } p.lead { (words.lead) } } }
        div.stack {
            @if let Some(error) = error { (error_notice(error)) }
            @if let Some(made) = made { (panel(words.paste, &created_invite(view, made))) }
            @match view.denied_notice(Verb::INVITE.on(Resource::Root)) {
                Some(why) => (why),
                None => (panel(words.new, &form(view, invite_form, made.is_some()))),
            }
            (open_invites_panel(view, &invites))
            @if made.is_none() { (recent_members_panel(view)) }
        }
    };
    with_error_status(error, view.page_with_sidebar(words.title, "joining", None, &content))
}

/// Renders a newly created invitation with its join string. The string is shown only this once.
fn created_invite(view: &View, made: &CreatedInvite) -> Markup {
    let words = &view.messages().invitations;
    html! {
        div.with-qr {
            div.stack {
                output.token #string { (made.token) }
                div.acts.first { (view.copy_button("string")) }
                p { (words.command) }
                div.cmd { code #command { (made.command) } (view.copy_button("command")) }
                @if let Some(password) = &made.password {
                    p { (words.password) }
                    div.cmd { code #secret { (password) } (view.copy_button("secret")) }
                }
            }
            (render_qr(&made.token))
        }
        @for warning in &made.warnings {
            div.notice.warned { i.g.warn aria-hidden="true" {} div lang="en" { p { (with_inline_code(&to_sentence(warning))) } } }
        }
        // Link to the list of joined nodes in a new tab, because this page is a form response and
        // does not update live.
        div.acts {
            a.btn href=(PATH) target="_blank" { (words.see_joined) }
            span.why { (words.new_tab) }
        }
        div.notice {
            i.g.info aria-hidden="true" {}
            div { p { (if made.password.is_some() { words.whoever_knows } else { words.whoever }) " " (view.time(&made.expires)) (view.messages().shell.stop) } }
        }
    }
}

fn form(view: &View, invite_form: &InviteForm, is_made: bool) -> Markup {
    let words = &view.messages().invitations;
    let ttl = html! {
        select #ttl name="ttl" {
            @for (value, text) in [("24h", words.day), ("1h", words.hour), ("7d", words.week)] {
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
                (field("ttl", words.valid_for, "", &ttl))
                (field("uses", words.uses, words.uses_help, &uses))
                (field("names", words.names, words.names_help, &names))
                div.field {
                    (checkbox("strict", words.strict, words.strict_help, invite_form.strict == Some(true)))
                    (checkbox("apart", words.apart, words.apart_help, invite_form.apart == Some(true)))
                }
                div.acts { button.btn.(if is_made { "" } else { "primary" }) { (words.make) } }
            }
        }
    }
}

fn open_invites_panel(view: &View, invites: &[Invite]) -> Markup {
    let words = &view.messages().invitations;
    let revokes = view.denial_reason(Verb::INVITE.on(Resource::Root)).is_none();
    let open: Vec<&Invite> = invites.iter().filter(|invite| invite.state == "open").collect();
    html! {
        section.panel {
            header { h2 { (words.open) } }
            @if open.is_empty() {
                div.body { p.soft { (words.none_open) } }
            } @else {
                table.cards.rows {
                    thead {
                        tr {
                            th { (words.id) } th { (words.made_by) } th { (words.names) }
                            th { (words.used) } th { (words.ends) } th { span.vh { (words.revoke) } }
                        }
                    }
                    tbody {
                        @for invite in open {
                            tr {
                                td.lead-c { code { (short_id(&invite.id)) } }
                                td data-th=(words.made_by) { (invite.issuer) }
                                td data-th=(words.names) {
                                    (invite.node_name.as_deref().unwrap_or(words.any))
                                }
                                td data-th=(words.used) { ((words.of)(invite.used, invite.uses)) }
                                td data-th=(words.ends) {
                                    (view.time(invite.expires.as_deref().unwrap_or_default()))
                                }
                                td.num {
                                    @if revokes {
                                        form method="post" action={ (PATH) "/revoke" } {
                                            input type="hidden" name="id" value=(invite.id);
                                            button.btn.danger.s-btn { (words.revoke) }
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
fn recent_members_panel(view: &View) -> Markup {
    let words = &view.messages().invitations;
    let mut members: Vec<_> = view.current_members().collect();
    // RFC 3339 times in UTC sort as strings.
    members.sort_by(|a, b| b.joined.cmp(&a.joined));
    html! {
        section.panel {
            header { h2 { (words.joined) } a href=(Tab::Nodes.path()) { (view.messages().shell.nodes) } }
            table.cards.rows {
                thead { tr { th { (words.node) } th { (words.state) } th { (words.since) } } }
                tbody {
                    @for member in members.into_iter().take(JOINED_MAX) {
                        tr data-key=(member.id) {
                            td.lead-c { a href={ "/nodes/" (member.name) } { (node_label(&member.id, &member.name)) } }
                            td data-th=(words.state) { (view.state(&member.state)) }
                            td data-th=(words.since) {
                                (view.time(member.joined.as_deref().unwrap_or_default()))
                            }
                        }
                    }
                }
            }
        }
    }
}
