//! Grants: the table, the form that adds one, and the confirmation for removing one.

use maud::{Markup, html};
use peerage_api::access::{Grant, ListRoles};
use peerage_model::access::{Area, Resource, Verb};

use super::choices::{GRANTEES, PATHS};
use super::confirm::AccessConfirmation;
use super::draft::{FormRenderer, RejectedForm, TextInput};
use super::return_to::PermissionsPage;
use crate::page::{checkbox, field};
use crate::view::View;

/// Renders the panel for these grants. On the page of a user or group, the form grants to that user
/// or group.
pub(super) async fn panel(
    view: &View,
    place: &PermissionsPage,
    grants: &[Grant],
    refused: Option<&RejectedForm>,
) -> Markup {
    let words = &view.messages().permissions;
    let may_not = view.denied_notice(Verb::modify(Area::Access).on(Resource::Anywhere));
    html! {
        section.panel {
            header { h2 { (words.grants_panel) } span.soft { (words.add_up) } }
            @if grants.is_empty() { div.body { p.soft { (words.no_grants) } } }
            @else { (table(view, place, grants)) div.body { p.small.soft { (words.apart) } } }
            @match may_not {
                Some(why) => { div.foot { (why) } }
                None => (add_form(view, place, refused).await),
            }
        }
    }
}

fn table(view: &View, place: &PermissionsPage, grants: &[Grant]) -> Markup {
    let words = &view.messages().permissions;
    let may = |id| view.denial_reason(Verb::modify(Area::Access).on(Resource::Grant(id))).is_none();
    html! {
        table.cards.rows {
            thead {
                tr {
                    th { (words.to) } th { (words.role) } th { (words.on) } th { (words.until) }
                    th { (words.because) } th { span.vh { (words.end_it) } }
                }
            }
            tbody {
                @for grant in grants {
                    tr data-key=(grant.id) {
                        td.lead-c data-th=(words.to) {
                            b { (grant.to) }
                            @match grant.to.as_str() {
                                "local:root" => { span.sub2 { (words.all_roots) } }
                                "local:group" => { span.sub2 { (words.all_groups) } }
                                "local:others" => { span.sub2 { (words.all_others) } }
                                _ => {}
                            }
                        }
                        td data-th=(words.role) {
                            @if grant.forbid { span.s.refuses { (words.forbidden) " " (grant.role) } }
                            @else { (grant.role) }
                        }
                        td data-th=(words.on) {
                            code { (grant.path) } @if grant.propagate { " " span.soft { (words.and_below) } }
                        }
                        td data-th=(words.until) {
                            @if let Some(until) = &grant.rests_until {
                                span.s.paused { (words.rests) " " (view.time(until)) }
                            } @else { @match &grant.until {
                                _ if grant.expired => span.s.expired { (words.ended) },
                                Some(until) => (view.time(until)),
                                None => span.soft { (words.no_end) },
                            } }
                        }
                        td data-th=(words.because) {
                            (grant.reason.as_deref().unwrap_or_default())
                            @if let Some(by) = &grant.by { span.sub2 { ((words.granted_by)(by)) } }
                        }
                        td.num { @if may(&grant.id) { (place.confirm_link("end", &grant.id, words.end_ask)) } }
                    }
                }
            }
        }
    }
}

async fn add_form(view: &View, place: &PermissionsPage, refused: Option<&RejectedForm>) -> Markup {
    let words = &view.messages().permissions;
    let draft = FormRenderer::new("grant", place, refused);
    let roles = view.visible_items(ListRoles {}).await;
    let role = html! {
        select id=(draft.id("role")) name="role" required {
            option value="" { (words.choose) }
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
            help: words.to_help,
            list: Some(GRANTEES),
            ..TextInput::default()
        },
        TextInput {
            example: "/",
            help: words.path_help,
            list: Some(PATHS),
            ..TextInput::default()
        },
    );
    let until = TextInput { help: words.until_help, ..TextInput::default() };
    let fields = html! {
        @match place {
            // Identify the grantee by ID, because the name can change while the page is open.
            PermissionsPage::User(_) | PermissionsPage::Group(_) => { input type="hidden" name="to" value=(place.to_form_value()); }
            _ => (draft.text_input("to", words.to, &TextInput { is_required: true, ..whom })),
        }
        // A user who is allowed to grant only on some paths cannot list the roles, so show a text
        // input instead of a list.
        @if roles.is_empty() {
            (draft.text_input("role", words.role, &TextInput { example: "Auditor", is_required: true, ..TextInput::default() }))
        } @else { (field(&draft.id("role"), words.role, "", &role)) }
        (draft.text_input("path", words.on, &TextInput { is_required: true, ..path }))
        (draft.text_input("until", words.until, &until))
        (draft.text_input("reason", words.because, &TextInput::default()))
        div.field {
            (checkbox("forbid", words.forbid, words.forbid_help, draft.is_selected("forbid", "true", false)))
        }
    };
    draft.collapsible(words.grant, &fields, words.grant_it)
}

/// Builds the confirmation for removing a grant: who loses which role on which path.
pub(super) fn confirm_removal(view: &View, grant: &Grant) -> AccessConfirmation {
    let words = &view.messages().permissions;
    let (kind, name) = grant.to.split_once(':').unwrap_or(("", &grant.to));
    let (rank, host) = match name.split_once('@') {
        Some((rank, host)) if kind == "local" => (rank, Some(host)),
        _ => (name, None),
    };
    let who = match (kind, rank) {
        ("user", _) => name.to_owned(),
        ("group", _) => (words.whole_group)(name),
        ("token", _) => (words.program)(name),
        (_, "root") => words.all_roots.to_owned(),
        (_, "group") => words.all_groups.to_owned(),
        (_, "others") => words.all_others.to_owned(),
        _ => grant.to.clone(),
    };
    let means = html! {
        dl.kv {
            dt { (words.who) }
            dd {
                b { (who) }
                @if let Some(host) = host { " " span.soft { "(" ((words.only_on)(host)) ")" } }
            }
            dt { (if grant.forbid { words.regains } else { words.loses }) }
            dd { (words.the_role) " " b { (grant.role) } }
            dt { (words.on) }
            dd { code { (grant.path) } @if grant.propagate { " " (words.and_below) } }
        }
        @if kind == "local" && rank == "root" && !grant.forbid { p { (words.root_keeps) } }
        p.soft { (if grant.forbid { words.grants_hold } else { words.others_hold }) }
    };
    let (title, button) = (words.end_title.to_owned(), words.end_grant.to_owned());
    // Offer a temporary (trial) removal only for explicit grants. The API does not support it for
    // built-in default grants.
    let trial = (!grant.id.starts_with("default:")).then_some(words.end_trial);
    AccessConfirmation { title, explanation: means, button, trial }
}
