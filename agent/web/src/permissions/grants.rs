//! Grants: the table, the form that adds one, and the confirmation for removing one.

use maud::{Markup, html};
use peerage_api::access::{Grant, ListRoles};
use peerage_model::access::{Area, Resource, Verb};

use super::choices::{GRANTEES, PATHS};
use super::confirm::AccessConfirmation;
use super::draft::{FormRenderer, RejectedForm, TextInput};
use super::return_to::PermissionsPage;
use crate::page::{render_checkbox, render_field};
use crate::view::View;

/// Renders the panel for these grants. On the page of a user or group, the form grants to that user
/// or group.
pub(super) async fn render_grants_panel(
    view: &View,
    current_page: &PermissionsPage,
    grants: &[Grant],
    rejected: Option<&RejectedForm>,
) -> Markup {
    let labels = &view.messages().permissions;
    let may_not = view.render_denied_notice(Verb::modify(Area::Access).on(Resource::Anywhere));
    html! {
        section.panel {
            header { h2 { (labels.grants_panel) } span.soft { (labels.add_up) } }
            @if grants.is_empty() { div.body { p.soft { (labels.no_grants) } } }
            @else { (render_grants_table(view, current_page, grants)) div.body { p.small.soft { (labels.apart) } } }
            @match may_not {
                Some(why) => { div.foot { (why) } }
                None => (render_add_grant_form(view, current_page, rejected).await),
            }
        }
    }
}

fn render_grants_table(view: &View, current_page: &PermissionsPage, grants: &[Grant]) -> Markup {
    let labels = &view.messages().permissions;
    let may = |id| view.denial_reason(Verb::modify(Area::Access).on(Resource::Grant(id))).is_none();
    html! {
        table.cards.rows {
            thead {
                tr {
                    th { (labels.to) } th { (labels.role) } th { (labels.on) } th { (labels.until) }
                    th { (labels.because) } th { span.vh { (labels.end_it) } }
                }
            }
            tbody {
                @for grant in grants {
                    tr data-key=(grant.id) {
                        td.lead-c data-th=(labels.to) {
                            b { (grant.to) }
                            @match grant.to.as_str() {
                                "local:root" => { span.sub2 { (labels.all_roots) } }
                                "local:group" => { span.sub2 { (labels.all_groups) } }
                                "local:others" => { span.sub2 { (labels.all_others) } }
                                _ => {}
                            }
                        }
                        td data-th=(labels.role) {
                            @if grant.forbid { span.s.refuses { (labels.forbidden) " " (grant.role) } }
                            @else { (grant.role) }
                        }
                        td data-th=(labels.on) {
                            code { (grant.path) } @if grant.propagate { " " span.soft { (labels.and_below) } }
                        }
                        td data-th=(labels.until) {
                            @if let Some(until) = &grant.rests_until {
                                span.s.paused { (labels.rests) " " (view.render_relative_time(until)) }
                            } @else { @match &grant.until {
                                _ if grant.expired => span.s.expired { (labels.ended) },
                                Some(until) => (view.render_relative_time(until)),
                                None => span.soft { (labels.no_end) },
                            } }
                        }
                        td data-th=(labels.because) {
                            (grant.reason.as_deref().unwrap_or_default())
                            @if let Some(by) = &grant.by { span.sub2 { ((labels.granted_by)(by)) } }
                        }
                        td.num { @if may(&grant.id) { (current_page.render_confirmation_link("end", &grant.id, labels.end_ask)) } }
                    }
                }
            }
        }
    }
}

async fn render_add_grant_form(
    view: &View,
    current_page: &PermissionsPage,
    rejected: Option<&RejectedForm>,
) -> Markup {
    let labels = &view.messages().permissions;
    let draft = FormRenderer::new("grant", current_page, rejected);
    let roles = view.visible_items(ListRoles {}).await;
    let role = html! {
        select id=(draft.field_id("role")) name="role" required {
            option value="" { (labels.choose) }
            @for role in &roles {
                option value=(role.id) data-key=(role.id) lang=[role.built_in.then_some("en")]
                    selected[draft.is_selected("role", &role.id, false)] {
                    (role.name) @if let Some(comment) = &role.comment { " – " (comment) }
                }
            }
        }
    };
    let (whom, path) = (
        TextInput {
            example: "user:ada",
            help: labels.to_help,
            list: Some(GRANTEES),
            ..TextInput::default()
        },
        TextInput {
            example: "/",
            help: labels.path_help,
            list: Some(PATHS),
            ..TextInput::default()
        },
    );
    let until = TextInput { help: labels.until_help, ..TextInput::default() };
    let fields = html! {
        @match current_page {
            // Identify the grantee by ID, because the name can change while the page is open.
            PermissionsPage::User(_) | PermissionsPage::Group(_) => { input type="hidden" name="to" value=(current_page.to_form_value()); }
            _ => (draft.render_text_input("to", labels.to, &TextInput { is_required: true, ..whom })),
        }
        // A user who is allowed to grant only on some paths cannot list the roles, so show a text
        // input instead of a list.
        @if roles.is_empty() {
            (draft.render_text_input("role", labels.role, &TextInput { example: "Auditor", is_required: true, ..TextInput::default() }))
        } @else { (render_field(&draft.field_id("role"), labels.role, "", &role)) }
        (draft.render_text_input("path", labels.on, &TextInput { is_required: true, ..path }))
        (draft.render_text_input("until", labels.until, &until))
        (draft.render_text_input("reason", labels.because, &TextInput::default()))
        div.field {
            (render_checkbox("forbid", labels.forbid, labels.forbid_help, draft.is_selected("forbid", "true", false)))
        }
    };
    draft.render_collapsible_form(labels.grant, &fields, labels.grant_it)
}

/// Builds the confirmation for removing a grant: who loses which role on which path.
pub(super) fn build_removal_confirmation(view: &View, grant: &Grant) -> AccessConfirmation {
    let labels = &view.messages().permissions;
    let (kind, name) = grant.to.split_once(':').unwrap_or(("", &grant.to));
    let (rank, host) = match name.split_once('@') {
        Some((rank, host)) if kind == "local" => (rank, Some(host)),
        _ => (name, None),
    };
    let who = match (kind, rank) {
        ("user", _) => name.to_owned(),
        ("group", _) => (labels.whole_group)(name),
        ("token", _) => (labels.program)(name),
        (_, "root") => labels.all_roots.to_owned(),
        (_, "group") => labels.all_groups.to_owned(),
        (_, "others") => labels.all_others.to_owned(),
        _ => grant.to.clone(),
    };
    let means = html! {
        dl.kv {
            dt { (labels.who) }
            dd {
                b { (who) }
                @if let Some(host) = host { " " span.soft { "(" ((labels.only_on)(host)) ")" } }
            }
            dt { (if grant.forbid { labels.regains } else { labels.loses }) }
            dd { (labels.the_role) " " b { (grant.role) } }
            dt { (labels.on) }
            dd { code { (grant.path) } @if grant.propagate { " " (labels.and_below) } }
        }
        @if kind == "local" && rank == "root" && !grant.forbid { p { (labels.root_keeps) } }
        p.soft { (if grant.forbid { labels.grants_hold } else { labels.others_hold }) }
    };
    let (title, button) = (labels.end_title.to_owned(), labels.end_grant.to_owned());
    // Offer a temporary (trial) removal only for explicit grants. The API does not support it for
    // built-in default grants.
    let trial = (!grant.id.starts_with("default:")).then_some(labels.end_trial);
    AccessConfirmation { title, explanation: means, button, trial }
}
