//! The table of realms, and the parts that their pages share.

use std::collections::BTreeSet;

use axum::response::Response;
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Requirement, Resource};
use peerage_api::access::realms::{ListRealms, RealmDetails, RealmType};
use peerage_api::monitor::doctor::{Finding, Level};
use peerage_api::{ApiError, ErrorCode};

use crate::access::permissions::layout::AccessConfirmation;
use crate::access::permissions::return_to::PermissionsPage;
use crate::access::permissions::tabs::Tab;
use crate::page::with_error_status;
use crate::view::View;
use crate::widgets::table::Column;

/// The path of the form. The parameter `realm` edits that realm, and `type` adds a realm.
pub(super) const FORM_PATH: &str = "/edit-realm";

pub(super) const MANAGE: Requirement<'static> = Privilege::AccessModify.on(Resource::Root);

pub(in crate::access::permissions) async fn render_realms_panel(view: &View) -> Markup {
    let labels = &view.messages().realms;
    let may_manage = view.is_allowed(MANAGE);
    let realms = match view.call(ListRealms {}).await {
        Ok(realms) => realms,
        Err(error) => return view.render_error(&error),
    };
    let headings = [labels.realm, labels.kind, labels.provider, labels.users, labels.status];
    let mut columns: Vec<_> =
        headings.into_iter().map(|heading| Column::new("", heading)).collect();
    columns.push(Column::actions(view));

    html! {
        section.panel #realms {
            header { h2 { (labels.realms) } }
            @if realms.is_empty() { div.body { p.soft { (labels.none) } } }
            @else {
                table.cards {
                    thead { tr { (view.render_headings(&columns)) } }
                    tbody {
                        @for realm in &realms {
                            tr data-key=(realm.realm) {
                                td.lead-c data-th=(labels.realm) {
                                    a href={ "/realms/" (realm.realm) } { b { (realm.realm) } }
                                }
                                td data-th=(labels.kind) { (type_label(realm.kind)) }
                                td.break data-th=(labels.provider) {
                                    (realm.options.destinations().join(" "))
                                }
                                td data-th=(labels.users) { (realm.users) }
                                td data-th=(labels.status) { (render_status(view, realm)) }
                                td.do { @if may_manage { (render_buttons(view, realm)) } }
                            }
                        }
                    }
                }
            }
            @if may_manage {
                div.foot {
                    @for kind in RealmType::ALL {
                        a.btn.s-btn href={ (FORM_PATH) "?type=" (kind.as_str()) } {
                            ((labels.add)(type_label(kind)))
                        }
                    }
                }
            }
        }
    }
}

pub(in crate::access::permissions) async fn build_removal_confirmation(
    view: &View,
    name: &str,
) -> Option<AccessConfirmation> {
    let labels = &view.messages().realms;
    let details = find_realm(view, name).await.ok()?;
    let title = (labels.remove_title)(&details.realm);
    Some(AccessConfirmation::new(title, html! { p { (labels.remove_means) } }))
}

pub(super) async fn find_realm(view: &View, name: &str) -> Result<RealmDetails, ApiError> {
    let realm = view.call(ListRealms {}).await?.into_iter().find(|details| details.realm == name);
    realm.ok_or_else(|| ApiError::new(ErrorCode::NotFound, "this object no longer exists"))
}

pub(super) fn type_label(kind: RealmType) -> &'static str {
    match kind {
        RealmType::Oidc => "OpenID Connect",
        RealmType::Ldap => "LDAP",
        RealmType::Ad => "Active Directory",
        RealmType::Freeipa => "FreeIPA",
    }
}

pub(super) fn render_buttons(view: &View, realm: &RealmDetails) -> Markup {
    let labels = &view.messages().lists;
    html! {
        a.btn.quiet.s-btn href={ (FORM_PATH) "?realm=" (realm.realm) } { (labels.edit) }
        (PermissionsPage::All.render_confirmation_link("remove-realm", &realm.realm, labels.remove))
    }
}

/// Renders the worst problem's level, or else when the realm was last seen to work.
pub(super) fn render_status(view: &View, realm: &RealmDetails) -> Markup {
    let labels = &view.messages().realms;
    let worst_level = realm.problems.iter().map(|problem| problem.level).max();
    let success_label =
        if realm.kind.is_directory() { labels.last_sync } else { labels.last_sign_in };
    html! {
        @if let Some(level) = worst_level {
            (render_level(view, level))
        } @else if realm.options.enabled == Some(false) {
            span.s.refuses { (labels.disabled) }
        } @else if let Some(time) = &realm.last_success {
            span { (success_label) " " (view.render_time(time)) }
        } @else {
            span.soft { (labels.unknown) }
        }
    }
}

fn render_level(view: &View, level: Level) -> Markup {
    let labels = &view.messages().realms;
    let (class, label) = match level {
        Level::Ok => ("pass", labels.ok),
        Level::Warning => ("warn", labels.warning),
        Level::Failed => ("fail", labels.failed),
    };
    html! { span.s.(class) { (label) } }
}

pub(super) fn render_findings(view: &View, findings: &[Finding]) -> Markup {
    html! {
        table.cards #findings {
            tbody {
                @for finding in findings {
                    tr {
                        td.lead-c { (render_level(view, finding.level)) }
                        td.break {
                            div {
                                p { (view.render_message(&finding.message)) }
                                @if let Some(remedy) = &finding.remedy {
                                    p.soft { (view.render_message(remedy)) }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

pub(super) fn render_redirect_urls(view: &View, urls: impl IntoIterator<Item = String>) -> Markup {
    let labels = &view.messages().realms;
    let urls: BTreeSet<_> = urls.into_iter().collect();
    html! {
        section.panel #redirects {
            header { h2 { (labels.redirects) } }
            div.body {
                p.soft { (labels.redirects_help) }
                @for url in urls { p { code.break { (url) } } }
            }
        }
    }
}

pub(super) fn render_realm_layout(
    view: &View,
    title: &str,
    content: &Markup,
    error: Option<&ApiError>,
) -> Response {
    let content = html! {
        p.crumb { a href=(Tab::Realms.url()) { (view.messages().realms.realms) } }
        (content)
    };
    with_error_status(error, view.page_with_sidebar(title, "permissions", None, &content))
}
