//! Grants: the table, the form that adds one, and the confirmation for removing one.

use std::collections::BTreeMap;

use maud::{Markup, html};
use peerage_access_proto::{POOLS_PATH, Privilege, Resource};
use peerage_api::access::{Grant, ListGrants, ListRoles};

use super::choices::{PATHS, list_grantees};
use super::forms::PageForms;
use super::layout::AccessConfirmation;
use super::return_to::PermissionsPage;
use super::roles::describe_role;
use crate::page::render_checkbox;
use crate::view::View;
use crate::widgets::input::Input;
use crate::widgets::table::{Column, SortKey};

/// Renders the panel for these grants. On the page of a user or group, the form grants to that user
/// or group. `path` is the object that the page is about, or empty.
pub(super) async fn render_grants_panel(
    view: &View,
    forms: PageForms<'_>,
    grants: &[Grant],
    path: &str,
) -> Markup {
    let labels = &view.messages().permissions;
    let denial = view.render_denied_notice(Privilege::AccessModify.on(Resource::Anywhere));
    html! {
        section.panel {
            header { h2 { (labels.grants_panel) } span.soft { (labels.add_up) } }
            @if grants.is_empty() { div.body { p.soft { (labels.no_grants) } } }
            @else { (render_grants_table(view, forms.page, grants, path).await) div.body { p.small.soft { (labels.apart) } } }
            @match denial {
                Some(why) => { div.foot { (why) } }
                None => (render_add_grant_form(view, forms, path).await),
            }
        }
    }
}

/// Renders the table. On the page of one `path`, a grant from elsewhere cannot be removed, because
/// that would also affect other objects.
async fn render_grants_table(
    view: &View,
    current_page: &PermissionsPage,
    grants: &[Grant],
    path: &str,
) -> Markup {
    let listed = view.visible_items(ListGrants {}).await.into_iter();
    let warnings =
        BTreeMap::from_iter(listed.filter_map(|listed| Some((listed.grant.id, listed.warning?))));
    let labels = &view.messages().permissions;
    let mut grants = Vec::from_iter(grants);
    view.sort_rows(&mut grants, |grant, column| {
        Some(SortKey::text(match column {
            "to" => &grant.to,
            "role" => &grant.role,
            "path" => &grant.path,
            "until" => grant.until.as_ref()?,
            _ => return None,
        }))
    });
    let columns = [
        Column::new("to", labels.to),
        Column::new("role", labels.role),
        Column::new("path", labels.on),
        Column::new("until", labels.until),
        Column::new("", labels.because),
        Column::actions(view),
    ];
    html! {
        table.cards.rows {
            thead { tr { (view.render_headings(&columns)) } }
            tbody { @for grant in grants { (render_grant_row(view, current_page, grant, warnings.get(&grant.id), path)) } }
        }
    }
}

fn render_grant_row(
    view: &View,
    current_page: &PermissionsPage,
    grant: &Grant,
    warning: Option<&String>,
    path: &str,
) -> Markup {
    let labels = &view.messages().permissions;
    html! {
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
                code title=(grant.path) { (view.with_names(&grant.path)) } @if grant.propagate { " " span.soft { (labels.and_below) } }
                @if let Some(warning) = warning {
                    @let label = if grant.path.starts_with(POOLS_PATH) { view.messages().pools.warning } else { labels.unmatched };
                    span.sub2 { span.s.paused { (label) } " " (view.render_phrase(warning)) }
                }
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
                @let reason = grant.reason.as_deref().unwrap_or_default();
                @if grant.id.starts_with("default:") { (view.render_phrase(reason)) } @else { (reason) }
                @if let Some(by) = &grant.by { span.sub2 { ((labels.granted_by)(&view.translate(by))) } }
            }
            td.num {
                @if !path.is_empty() && grant.path != path {
                    span.soft { (labels.inherited) }
                } @else if view.is_allowed(Privilege::AccessModify.on(Resource::Grant(&grant.id))) {
                    (current_page.render_confirmation_link("end", &grant.id, view.messages().lists.remove))
                }
            }
        }
    }
}

async fn render_add_grant_form(view: &View, forms: PageForms<'_>, path: &str) -> Markup {
    let labels = &view.messages().permissions;
    let form = forms.form(view, "grant");
    let mut roles = Vec::new();
    for role in view.visible_items(ListRoles {}).await {
        let label = match describe_role(view, &role).as_str() {
            "" => role.name,
            text => format!("{} – {text}", role.name),
        };
        roles.push((role.id, label));
    }
    let grantees = list_grantees(view).await;
    let to_input = Input::new("to", labels.to, "").placeholder("user:ada").help(labels.to_help);
    let path_input = Input { list: Some(PATHS), ..Input::new("path", labels.on, path) };
    let path_input = path_input.help(labels.path_help).required();
    // A user who manages the permissions of one path may be unable to list users and roles.
    let can_list = view.is_allowed(Privilege::AccessAudit.on(Resource::Access));
    let fields = html! {
        @match forms.page {
            PermissionsPage::User(_) | PermissionsPage::Group(_) => { input type="hidden" name="to" value=(forms.page.to_form_value()); }
            _ if can_list => (form.render_select("to", labels.to, labels.choose, grantees.iter().map(|(value, label)| (&**value, &**label)))),
            _ => (form.render_input(to_input.required())),
        }
        @if roles.is_empty() { (form.render_input(Input::new("role", labels.role, "").placeholder("Auditor").required())) }
        @else { (form.render_select("role", labels.role, labels.choose, roles.iter().map(|(id, label)| (&**id, &**label)))) }
        div.path-field { (form.render_input(path_input)) (super::choices::render_path_picker(view, &form.field_id("path")).await) }
        (form.render_input(Input::new("until", labels.until, "").help(labels.until_help)))
        (form.render_input(Input::new("reason", labels.because, "")))
        div.field { (render_checkbox("forbid", labels.forbid, labels.forbid_help, form.is_selected("forbid", "true", false))) }
    };
    form.render_collapsible_form(labels.grant, &fields, labels.grant_it)
}

/// Builds the confirmation for removing a grant: who loses which role on which path.
pub(super) fn build_removal_confirmation(view: &View, grant: &Grant) -> AccessConfirmation {
    let labels = &view.messages().permissions;
    // A grantee is `user:NAME`, `group:NAME`, `token:NAME` or `local:RANK[@HOST]`.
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
    let explanation = html! {
        dl.kv {
            dt { (labels.who) }
            dd {
                b { (who) }
                @if let Some(host) = host { " " span.soft { "(" ((labels.only_on)(host)) ")" } }
            }
            dt { (if grant.forbid { labels.regains } else { labels.loses }) }
            dd { (labels.the_role) " " b { (grant.role) } }
            dt { (labels.on) }
            dd { code title=(grant.path) { (view.with_names(&grant.path)) } @if grant.propagate { " " (labels.and_below) } }
        }
        @if kind == "local" && rank == "root" && !grant.forbid { p { (labels.root_keeps) } }
        p.soft { (if grant.forbid { labels.grants_hold } else { labels.others_hold }) }
    };
    let title = labels.end_title.to_owned();
    let button = labels.end_grant.to_owned();
    // Offer a temporary (trial) removal only for explicit grants. The API does not support it for
    // built-in default grants.
    let trial = (!grant.id.starts_with("default:")).then_some(labels.end_trial);
    AccessConfirmation { title, explanation, button, trial }
}
