//! The Join Information page, which creates, lists and revokes invitations.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use axum::extract::Form;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::ApiError;
use peerage_api::cluster::invites::{
    CreateInvite, CreatedInvite, Invite, ListInvites, RevokeInvite,
};
use serde::Deserialize;

use crate::menu::{JOIN_INFORMATION as PATH, Page};
use crate::page::{
    render_checkbox, render_field, render_panel, render_warning, short_id, try_page,
    with_error_status,
};
use crate::state::render_node_link;
use crate::view::View;
use crate::widgets::input::{FieldError, Input, bad_request, non_empty};
use crate::widgets::layout::Confirmation;
use crate::widgets::qr::render_qr;

/// The ID of the dialog that creates Join Information.
pub(crate) const DIALOG: &str = "join-dialog";

/// Number of recently joined members shown.
const JOINED_MAX: usize = 5;

/// Number of submitted forms that are remembered.
const SUBMITTED_MAX: usize = 64;

/// Returns the `once` numbers of recent forms, with the IDs of their invitations. A browser sends
/// the form again when its response is reloaded.
fn submitted_forms() -> MutexGuard<'static, VecDeque<(u128, String)>> {
    static SUBMITTED: Mutex<VecDeque<(u128, String)>> = Mutex::new(VecDeque::new());
    SUBMITTED.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) async fn show_invitations(view: View) -> Response {
    render_invitations_page(&view, &InviteForm::default(), None, None).await
}

/// The form for a new invitation. An empty field means the default.
#[derive(Deserialize)]
#[serde(default)]
pub(crate) struct InviteForm {
    ttl: String,
    uses: String,
    names: String,
    /// Whether the issuer must confirm each admission.
    strict: Option<bool>,
    /// Whether the secret is shown separately, as a password, and left out of the join string.
    apart: Option<bool>,
    /// A random number in hex, which identifies this submission, so that a repeat is detected.
    once: String,
}

impl Default for InviteForm {
    fn default() -> Self {
        let ttl = "24h".to_owned();
        let uses = "1".to_owned();
        Self { ttl, uses, names: String::new(), strict: None, apart: None, once: String::new() }
    }
}

impl InviteForm {
    /// Returns the request, or the field that is wrong and its error.
    fn to_request(&self, view: &View) -> Result<CreateInvite, (&'static str, ApiError)> {
        let ttl = non_empty(&self.ttl).map(|ttl| ttl.parse()).transpose();
        let uses = non_empty(&self.uses).map(|uses| uses.parse()).transpose();
        let bad_uses = view.messages().invitations.bad_uses;
        Ok(CreateInvite {
            ttl: ttl.map_err(|error| ("ttl", bad_request(error)))?,
            uses: uses.map_err(|_| ("uses", bad_request(bad_uses)))?.unwrap_or_default(),
            node_name: non_empty(&self.names),
            strict: self.strict == Some(true),
            no_secret: self.apart == Some(true),
        })
    }
}

pub(crate) async fn create_invitation(view: View, Form(form): Form<InviteForm>) -> Response {
    let once = u128::from_str_radix(&form.once, 16).ok();
    if let Some((_, id)) = submitted_forms().iter().find(|(number, _)| Some(*number) == once) {
        return Redirect::to(&format!("{PATH}?created={id}")).into_response();
    }
    let request = match form.to_request(&view) {
        Ok(request) => request,
        Err((field, error)) => {
            let error = FieldError::at(field, &error);
            return render_invitations_page(&view, &form, None, Some(&error)).await;
        }
    };
    match view.call(request).await {
        Ok(created) => {
            if let Some(once) = once {
                let mut forms = submitted_forms();
                forms.push_front((once, created.id.clone()));
                forms.truncate(SUBMITTED_MAX);
            }
            // The join string cannot be fetched again, so updates come from a page without it.
            view.refresh_url.get_or_init(|| format!("{PATH}?created={}", created.id));
            render_invitations_page(&view, &form, Some(&created), None).await
        }
        Err(error) => {
            let error = FieldError::locate(&error, &[("node_name", "names")]);
            render_invitations_page(&view, &form, None, Some(&error)).await
        }
    }
}

#[derive(Deserialize)]
pub(crate) struct RevokeInviteForm {
    id: String,
}

pub(crate) async fn revoke_invitation(
    view: View,
    Form(revoked): Form<RevokeInviteForm>,
) -> Response {
    match view.call(RevokeInvite { id: revoked.id }).await {
        Ok(_) => Redirect::to(PATH).into_response(),
        Err(error) => {
            let error = FieldError::general(&error);
            render_invitations_page(&view, &InviteForm::default(), None, Some(&error)).await
        }
    }
}

async fn render_invitations_page(
    view: &View,
    form: &InviteForm,
    created: Option<&CreatedInvite>,
    error: Option<&FieldError<'_>>,
) -> Response {
    let invites = try_page!(view, view.call(ListInvites {}).await).all();
    let labels = &view.messages().invitations;
    let created_id =
        created.map(|invite| invite.id.clone()).or_else(|| view.query_value("created"));
    let created_invite = invites.iter().find(|invite| Some(&invite.id) == created_id.as_ref());
    let content = html! {
        p.crumb { a href=(Page::Cluster.path()) { (Page::Cluster.label(view.language)) } }
        header.head { div { h1 { (labels.title) } p.lead { (labels.lead) } } }
        div.stack {
            (FieldError::render_general(view, error))
            @if let Some(invite) = created_invite {
                (render_progress(view, invite))
                div #created data-keep {
                    @match created {
                        Some(created) => (render_panel(labels.paste, &render_created_invite(view, created))),
                        None => @if invite.state == "open" { p { (labels.shown_once) " " button.btn popovertarget=(DIALOG) { (labels.new) } } },
                    }
                }
            }
            @match view.render_denied_notice(Privilege::MemberInvite.on(Resource::Root)) {
                Some(why) => (why),
                None if created_invite.is_some() => (render_dialog(view)),
                None => form.panel method="post" action=(PATH) {
                    header { h2 { (labels.new) } }
                    div.body { (render_invite_fields(view, form, error)) }
                    div.foot { button.btn.primary { (labels.make) } }
                },
            }
            (render_recent_members_panel(view))
            (render_open_invites_panel(view, &invites))
        }
    };
    let response = view.page_with_sidebar(labels.title, "joining", None, &content);
    with_error_status(error.map(|failure| failure.error), response)
}

/// Renders which nodes have joined with an invitation, and whether it admits more.
fn render_progress(view: &View, invite: &Invite) -> Markup {
    let labels = &view.messages().invitations;
    let is_open = invite.state == "open";
    let admitted = view.agent.nodes_admitted_with(&invite.id);
    let mut joined =
        Vec::from_iter(view.current_members().filter(|member| admitted.contains(&member.id)));
    joined.sort_by(|a, b| b.joined.cmp(&a.joined));
    html! {
        div.notice.good[invite.used > 0].spent[!is_open] #progress role="status" {
            i.g.(if invite.used > 0 { "pass" } else if is_open { "turning" } else { "stopped" }) aria-hidden="true" {}
            div {
                @for member in joined.iter().take(JOINED_MAX) { p { b { (render_node_link(&member.id, &member.name)) (labels.has_joined) } } }
                @if is_open { p { (labels.waiting) " " span.soft { (labels.used) " " ((labels.of)(invite.used, invite.uses)) } } }
                @else {
                    p { (if invite.state == "used up" { labels.used_up } else { labels.no_longer_valid }) }
                    p { button.btn popovertarget=(DIALOG) { (labels.new) } }
                }
            }
        }
    }
}

/// Renders the dialog that creates Join Information.
pub(crate) fn render_dialog(view: &View) -> Markup {
    let labels = &view.messages().invitations;
    let body = html! { p { (labels.dialog_lead) } (render_invite_fields(view, &InviteForm::default(), None)) };
    Confirmation {
        id: DIALOG,
        title: labels.title,
        action: PATH,
        body,
        button: labels.make,
        is_destructive: false,
    }
    .render(view)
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
            (render_warning(html! { p { (view.render_message(warning)) } }))
        }
        // Without script the page does not update, and reloading it would lose the string.
        div.acts.no-js {
            a.btn href=(PATH) target="_blank" { (labels.see_joined) }
            span.why { (labels.new_tab) }
        }
        div.notice {
            i.g.info aria-hidden="true" {}
            div { p { (if created.password.is_some() { labels.whoever_knows } else { labels.whoever }) " " (view.render_relative_time(&created.expires)) (view.messages().shell.stop) } }
        }
    }
}

fn render_invite_fields(view: &View, form: &InviteForm, error: Option<&FieldError<'_>>) -> Markup {
    let labels = &view.messages().invitations;
    let ttl = html! {
        select #ttl name="ttl" {
            @for (value, text) in [("1h", labels.hour), ("24h", labels.day), ("7d", labels.week)] {
                option value=(value) selected[form.ttl == value] { (text) }
            }
        }
        (FieldError::render_at(view, error, "ttl", "ttl"))
    };
    let is_strict = form.strict == Some(true);
    let is_apart = form.apart == Some(true);
    html! {
        input type="hidden" name="once" value=(format!("{:x}", rand::random::<u128>()));
        div.fields.two {
            (Input::new("uses", labels.uses, &form.uses).help(labels.uses_help).render(view, error))
            (render_field("ttl", labels.valid_for, "", &ttl))
        }
        details open[is_strict || is_apart || !form.names.is_empty()] {
            summary { (view.messages().forms.advanced) }
            div.fields {
                (Input::new("names", labels.names, &form.names).help(labels.names_help).render(view, error))
                (render_checkbox("strict", labels.strict, labels.strict_help, is_strict))
                (render_checkbox("apart", labels.apart, labels.apart_help, is_apart))
            }
        }
    }
}

fn render_open_invites_panel(view: &View, invites: &[Invite]) -> Markup {
    let labels = &view.messages().invitations;
    let may_revoke = view.is_allowed(Privilege::MemberInvite.on(Resource::Root));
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
                                    @if may_revoke {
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
            header { h2 { (labels.joined) } a href=(Page::Cluster.path()) { (view.messages().shell.nodes) } }
            table.cards.rows {
                thead { tr { th { (labels.node) } th { (labels.state) } th { (labels.since) } } }
                tbody {
                    @for member in members.into_iter().take(JOINED_MAX) {
                        tr data-key=(member.id) {
                            td.lead-c { (render_node_link(&member.id, &member.name)) }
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
